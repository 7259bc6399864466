//! Sends proposals and read index requests as separate gRPC calls, while the cluster may have nodes that do not accept
//! them on the peer stream.

use rollcall_schema::ids::NodeId;
use rollcall_schema::node::{peer_reply, peer_request};

use crate::transport::peers::PeerConnections;

/// Makes a call, and returns `None` if it fails.
pub(super) async fn call_without_stream(
    peers: &PeerConnections,
    node: NodeId,
    address: &str,
    call: peer_request::Call,
) -> Option<peer_reply::Result> {
    let mut client = peers.client(node, address).ok()?;
    let reply = match call {
        peer_request::Call::Propose(request) => {
            client.propose(request).await.map(|reply| peer_reply::Result::Proposed(reply.into_inner()))
        }
        peer_request::Call::Confirm(request) => {
            client.confirm(request).await.map(|reply| peer_reply::Result::Confirmed(reply.into_inner()))
        }
    };
    reply.inspect_err(|status| tracing::debug!(%status, %address, "request to leader failed")).ok()
}
