//! Which messages nodes exchange. Nodes of different protocols do not talk, and both say why.

use tonic::{Request, Status};

pub(crate) const PROTOCOL_VERSION: u32 = 2;
/// How a caller tells its protocol, with the number after it: the beginning of its `user-agent`.
const USER_AGENT_PREFIX: &str = "rollcall-node/";

/// What this node calls itself in every request.
pub(crate) fn user_agent() -> String {
    format!("{USER_AGENT_PREFIX}{PROTOCOL_VERSION}")
}

/// Before anything a caller says is read: a node that was a member before it was given another version never asks whether it
/// may come.
pub(crate) fn check_protocol_version(request: Request<()>) -> Result<Request<()>, Status> {
    let user_agent = request.metadata().get("user-agent").and_then(|agent| agent.to_str().ok());
    let caller_version = user_agent.and_then(|agent| agent.strip_prefix(USER_AGENT_PREFIX)?.split(' ').next());
    match caller_version {
        Some(version) if version != PROTOCOL_VERSION.to_string() => Err(Status::failed_precondition(format!(
            "this node speaks node protocol {PROTOCOL_VERSION}, the caller {version}: run compatible versions"
        ))),
        // Versions before this was told say it by `SimConnect`.
        Some(_) | None => Ok(request),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn is_accepted(agent: &str) -> bool {
        let mut request = Request::new(());
        request.metadata_mut().insert("user-agent", agent.parse().expect("a header"));
        check_protocol_version(request).is_ok()
    }

    #[test]
    fn caller_with_other_protocol_version_is_rejected() {
        assert!(is_accepted(&format!("{} tonic/0.14", user_agent())) && is_accepted("tonic/0.14"));
        assert!(!is_accepted("rollcall-node/1 tonic/0.14") && !is_accepted("rollcall-node/20"));
    }
}
