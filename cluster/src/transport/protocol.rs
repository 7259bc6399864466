//! The version of the protocol between nodes. Nodes with different versions reject each other, and both log why.

use tonic::{Request, Status};

/// The version of the protocol between nodes. Only equal versions are compatible.
pub(crate) const PROTOCOL_VERSION: u32 = 2;
/// The start of a node's `user-agent` header, which is followed by its protocol version.
const USER_AGENT_PREFIX: &str = "rollcall-node/";

/// Returns the `user-agent` that this node sends with every request.
pub(crate) fn user_agent() -> String {
    format!("{USER_AGENT_PREFIX}{PROTOCOL_VERSION}")
}

/// Rejects a request from a node with another protocol version.
///
/// Every request is checked, because an existing member that restarts with another version never asks to join.
pub(crate) fn check_protocol_version(request: Request<()>) -> Result<Request<()>, Status> {
    let user_agent = request.metadata().get("user-agent").and_then(|agent| agent.to_str().ok());
    let caller_version = user_agent.and_then(|agent| agent.strip_prefix(USER_AGENT_PREFIX)?.split(' ').next());
    match caller_version {
        Some(version) if version != PROTOCOL_VERSION.to_string() => Err(Status::failed_precondition(format!(
            "this node speaks node protocol {PROTOCOL_VERSION}, the caller {version}: run compatible versions"
        ))),
        // A proxy may have replaced the header. `Hello` checks the version too.
        Some(_) | None => Ok(request),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn is_accepted(agent: &str) -> bool {
        let mut request = Request::new(());
        request.metadata_mut().insert("user-agent", agent.parse().expect("invalid header value"));
        check_protocol_version(request).is_ok()
    }

    #[test]
    fn caller_with_other_protocol_version_is_rejected() {
        assert!(is_accepted(&format!("{} tonic/0.14", user_agent())) && is_accepted("tonic/0.14"));
        assert!(!is_accepted("rollcall-node/1 tonic/0.14") && !is_accepted("rollcall-node/20"));
    }
}
