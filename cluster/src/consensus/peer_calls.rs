//! Sends proposals, read index requests and pings: on the peer stream, or as separate gRPC calls while the cluster may
//! have nodes that do not accept them there.

use std::time::Duration;

use rollcall_schema::ids::NodeId;
use rollcall_schema::node::{PeerRequest, peer_reply, peer_request};
use rollcall_state::roster::level::{PEER_CALLS, PEER_PINGS};
use tokio::time::timeout;

use super::context::NodeContext;
use crate::transport::peers::PeerClient;

/// Sends a request to another node. Returns `None` if it fails, or has no response within `max_wait`.
pub(super) async fn call_peer(
    context: &NodeContext,
    node: NodeId,
    address: &str,
    call: peer_request::Call,
    max_wait: Duration,
) -> Option<peer_reply::Result> {
    let min_level = match call {
        peer_request::Call::Propose(_) | peer_request::Call::Confirm(_) => PEER_CALLS,
        peer_request::Call::Ping(_) => PEER_PINGS,
    };
    if context.replica.roster().level() < min_level {
        let calling = Box::pin(call_without_stream(context.peers.client(node, address).ok()?, call));
        let reply = timeout(max_wait, calling).await.ok()?;
        return reply.inspect_err(|status| tracing::debug!(%status, address, "request to another node failed")).ok();
    }
    let request = PeerRequest { to: node.0, call: Some(call), ..PeerRequest::default() };
    let reply = timeout(max_wait, context.peers.stream(node, address).ok()?.call(request)).await.ok()?;
    reply.inspect_err(|error| tracing::debug!(%error, address, "request to another node failed")).ok()?.result
}

async fn call_without_stream(mut client: PeerClient, call: peer_request::Call) -> tonic::Result<peer_reply::Result> {
    Ok(match call {
        peer_request::Call::Propose(request) => {
            peer_reply::Result::Proposed(client.propose(request).await?.into_inner())
        }
        peer_request::Call::Confirm(request) => {
            peer_reply::Result::Confirmed(client.confirm(request).await?.into_inner())
        }
        peer_request::Call::Ping(request) => peer_reply::Result::Status(client.ping(request).await?.into_inner()),
    })
}
