//! The roles of operators, and which one each request needs.

use std::fmt;

use axum::http::Method;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// Orchestrators probe the first two without credentials. The others are for people who are not signed in yet.
const OPEN: [&str; 5] = ["/healthz", "/readyz", "/api/v1/signin", "/api/v1/signin/start", "/api/v1/signin/callback"];
/// These contain what clients have published, or name their topics: viewers may not read them. `*` stands for one segment.
const MESSAGES: [&str; 4] =
    ["/api/v1/messages", "/api/v1/retained", "/api/v1/nodes/*/log", "/api/v1/sessions/*/packets"];
/// Everything that the cluster has stored.
const EVERYTHING: [&str; 1] = ["/api/v1/backup"];

/// What operators may change. It keeps the cluster running, and does not decide who may do what.
const OPERATING: [(Method, &str); 14] = [
    (Method::DELETE, "/api/v1/sessions/*"),
    (Method::POST, "/api/v1/publish"),
    (Method::POST, "/api/v1/rrpc"),
    (Method::DELETE, "/api/v1/retained"),
    (Method::POST, "/api/v1/nodes/*/drain"),
    (Method::POST, "/api/v1/rebalance"),
    (Method::POST, "/api/v1/sinks/*/dead-letters/retry"),
    (Method::POST, "/api/v1/sinks/*/pause"),
    (Method::POST, "/api/v1/sinks/*/resume"),
    (Method::POST, "/api/v1/sinks/*/replay"),
    (Method::POST, "/api/v1/sinks/*/test"),
    (Method::DELETE, "/api/v5/clients/*"),
    (Method::POST, "/api/v5/publish"),
    (Method::POST, "/api/v5/publish/bulk"),
];

/// Each role may also do what the roles before it may.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum Role {
    /// Scrapes `/metrics`.
    Metrics,
    /// Reads everything except backups, messages and logs.
    Viewer,
    /// Keeps the cluster running: [`OPERATING`], and reads messages.
    Operator,
    /// May do everything.
    Admin,
}

impl Role {
    /// The role that a request needs, or `None` if everybody may send it.
    pub fn needed(method: &Method, path: &str) -> Option<Self> {
        let is_link = is_link(path);
        match (is_harmless(method), path) {
            (true, path) if OPEN.contains(&path) || is_link => None,
            (true, "/metrics") => Some(Role::Metrics),
            (true, path) if EVERYTHING.contains(&path) => Some(Role::Admin),
            (true, path) if MESSAGES.iter().any(|of| fits(of, path)) => Some(Role::Operator),
            (true, _) => Some(Role::Viewer),
            (false, "/api/v5/login") => None,
            // Somebody whose session has just ended can sign out, too.
            (false, "/api/v1/signin") => (method != Method::DELETE).then_some(Role::Viewer),
            (false, path) if OPERATING.iter().any(|(allowed, of)| allowed == method && fits(of, path)) => {
                Some(Role::Operator)
            }
            (false, _) => Some(Role::Admin),
        }
    }

    /// The configuration key of its token.
    pub fn key(self) -> &'static str {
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

/// `pattern` has `*` for one segment; so have the paths of the OpenAPI document, as `{name}`.
fn fits(pattern: &str, path: &str) -> bool {
    let (mut wanted, mut given) = (pattern.split('/'), path.split('/'));
    loop {
        match (wanted.next(), given.next()) {
            (None, None) => return true,
            (Some(wanted), Some(given)) if wanted == "*" || wanted == given => {}
            _ => return false,
        }
    }
}

/// Whether webhooks get this path as a link, with a code instead of a token.
fn is_link(path: &str) -> bool {
    fits("/api/v1/sinks/*/validate", path)
}

/// Whether the path belongs to EMQX's API. API keys are valid there, and nowhere else.
pub fn is_emqx(path: &str) -> bool {
    path.starts_with("/api/v5/")
}

pub fn is_harmless(method: &Method) -> bool {
    method == Method::GET || method == Method::HEAD
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn operators_keep_the_cluster_running_and_do_not_decide_who_may_do_what() {
        let needed = |method: Method, path: &str| Role::needed(&method, path);
        for (method, path) in [
            (Method::DELETE, "/api/v1/sessions/pump-7"),
            (Method::POST, "/api/v1/nodes/node-1/drain"),
            (Method::POST, "/api/v1/publish"),
            (Method::GET, "/api/v1/retained"),
        ] {
            assert_eq!(needed(method, path), Some(Role::Operator), "{path}");
        }
        for (method, path) in [
            (Method::DELETE, "/api/v1/sessions"),
            (Method::DELETE, "/api/v1/nodes/node-1"),
            (Method::PUT, "/api/v1/users/eve"),
            (Method::POST, "/api/v1/device-certificates/1b/revoke"),
            (Method::POST, "/api/v1/campaigns/a/pause"),
            (Method::POST, "/api/v1/reload"),
            (Method::GET, "/api/v1/backup"),
        ] {
            assert_eq!(needed(method, path), Some(Role::Admin), "{path}");
        }
        assert_eq!(needed(Method::GET, "/api/v1/sessions"), Some(Role::Viewer));
        assert_eq!(needed(Method::GET, "/api/v1/signin"), None);
        assert_eq!(needed(Method::POST, "/api/v1/signin"), Some(Role::Viewer), "it takes a token");
    }
}
