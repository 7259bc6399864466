//! The roles of admin API callers. Each route declares the lowest role that may use it.

use std::fmt;

use axum::http::Method;
use rollcall_config::OidcSection;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// A caller's role. Each role includes the permissions of those before it: `metrics`, `viewer`, `operator`, `admin`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum Role {
    /// May scrape `/metrics`.
    Metrics,
    /// May read everything except backups, messages and logs.
    Viewer,
    /// May operate the cluster and read messages, but not change access control.
    Operator,
    /// May do everything.
    Admin,
}

impl Role {
    /// Returns whether the role may see the topics and payloads of messages.
    pub(crate) fn may_read_messages(self) -> bool {
        self >= Role::Operator
    }

    /// Returns the highest role that any of a user's OIDC groups maps to.
    pub(crate) fn highest_for_oidc_groups(config: &OidcSection, groups: &[String]) -> Option<Self> {
        let roles =
            [(&config.admins, Role::Admin), (&config.operators, Role::Operator), (&config.viewers, Role::Viewer)];
        roles.into_iter().find(|(members, _)| groups.iter().any(|group| members.contains(group))).map(|(_, role)| role)
    }

    /// Returns the configuration key of this role's token.
    pub(crate) fn token_config_key(self) -> &'static str {
        match self {
            Role::Metrics => "http.metrics_token",
            Role::Viewer => "http.viewer_token",
            Role::Operator => "http.operator_token",
            Role::Admin => "http.token",
        }
    }
}

impl fmt::Display for Role {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Role::Metrics => "metrics",
            Role::Viewer => "viewer",
            Role::Operator => "operator",
            Role::Admin => "admin",
        })
    }
}

/// Returns whether the path belongs to the EMQX API, the only place where API keys are valid.
pub fn is_emqx_path(path: &str) -> bool {
    path.starts_with("/api/v5/")
}

/// Returns whether the HTTP method is GET or HEAD.
pub fn is_safe_method(method: &Method) -> bool {
    method == Method::GET || method == Method::HEAD
}
