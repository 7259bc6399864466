//! Sends proposals, read index requests and pings on the peer stream.

use rollcall_schema::ids::NodeId;
use rollcall_schema::node::{PeerRequest, peer_reply, peer_request};

use crate::transport::peers::{PeerConnections, Traffic};

/// Sends a request to another node. Returns `None` if it fails. The caller must limit the wait.
pub(super) async fn call_peer(
    peers: &PeerConnections,
    node: NodeId,
    address: &str,
    call: peer_request::Call,
) -> Option<peer_reply::Result> {
    let traffic = match &call {
        peer_request::Call::Propose(request) => Traffic::of_group(request.group()),
        peer_request::Call::Confirm(_) | peer_request::Call::Ping(_) => Traffic::Control,
    };
    let request = PeerRequest { to: node.0, call: Some(call), ..PeerRequest::default() };
    let reply = peers.stream(traffic, node, address).ok()?.call(request).await;
    reply.inspect_err(|error| tracing::debug!(%error, address, "request to another node failed")).ok()?.result
}
