//! The roles of operators. Each route states which one it needs.

use std::fmt;

use axum::http::Method;
use rollcall_config::OidcSection;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// Each role may also do what the roles before it may.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum Role {
    /// Scrapes `/metrics`.
    Metrics,
    /// Reads everything except backups, messages and logs.
    Viewer,
    /// Keeps the cluster running, and reads messages. Does not decide who may do what.
    Operator,
    /// May do everything.
    Admin,
}

impl Role {
    /// Whether it may see the topics and the content of what clients publish.
    pub(crate) fn may_read_messages(self) -> bool {
        self >= Role::Operator
    }

    /// The highest role that any of a person's groups has.
    pub(crate) fn from_groups(config: &OidcSection, groups: &[String]) -> Option<Self> {
        let roles =
            [(&config.admins, Role::Admin), (&config.operators, Role::Operator), (&config.viewers, Role::Viewer)];
        roles.into_iter().find(|(members, _)| groups.iter().any(|group| members.contains(group))).map(|(_, role)| role)
    }

    /// The configuration key of its token.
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

/// Whether the path belongs to EMQX's API. API keys are valid there, and nowhere else.
pub fn is_emqx_path(path: &str) -> bool {
    path.starts_with("/api/v5/")
}

pub fn is_safe_method(method: &Method) -> bool {
    method == Method::GET || method == Method::HEAD
}
