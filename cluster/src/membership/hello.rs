//! The request with which a node introduces itself to whichever node has an address.

use std::collections::{BTreeMap, BTreeSet};

use futures_util::future::join_all;
use rollcall_schema::ids::NodeId;
use rollcall_schema::node::{HelloReply, HelloRequest};
use tokio::time::timeout;
use tonic::Status;

use crate::node::config::ClusterNodeConfig;
use crate::transport::peers::PeerConnections;
use crate::transport::protocol::PROTOCOL_VERSION;

/// Introduces this node to a peer, which responds with its identity and whether it has a cluster.
pub(crate) async fn hello(
    config: &ClusterNodeConfig,
    peers: &PeerConnections,
    me: NodeId,
    address: &str,
) -> Result<HelloReply, Status> {
    let mut client = peers.client_at(address).map_err(|error| Status::invalid_argument(error.to_string()))?;
    let request = HelloRequest {
        cluster: config.cluster_name.clone(),
        node: me.0,
        name: config.node_name.clone(),
        protocol_version: PROTOCOL_VERSION,
        rpc_address: config.rpc_advertise.clone(),
    };
    let call = timeout(config.rpc_timeout, client.hello(request));
    let reply = call.await.map_err(|_| Status::deadline_exceeded("no answer"))??.into_inner();
    match disconnect_if_other_peer(config, peers, address, &reply.rpc_address) {
        Some(reason) => Err(Status::unavailable(reason)),
        None => Ok(reply),
    }
}

/// Sends a [`hello`] to all `addresses` at once, and returns the responses by address.
pub(crate) async fn hello_all(
    config: &ClusterNodeConfig,
    peers: &PeerConnections,
    me: NodeId,
    addresses: BTreeSet<String>,
) -> BTreeMap<String, HelloReply> {
    let replies = join_all(addresses.iter().map(|address| hello(config, peers, me, address))).await;
    addresses.into_iter().zip(replies).filter_map(|(address, reply)| Some((address, reply.ok()?))).collect()
}

/// Closes the connection to `address` if the node that has responded there advertises another of `cluster.peers`, and
/// returns the reason. Any other address may be an alias of the right node.
pub(crate) fn disconnect_if_other_peer(
    config: &ClusterNodeConfig,
    peers: &PeerConnections,
    address: &str,
    advertised: &str,
) -> Option<String> {
    if advertised == address || !config.peers.iter().any(|peer| peer == advertised) {
        return None;
    }
    let reason = format!("the node of {advertised} responds at this address");
    peers.disconnect(address, &reason);
    Some(reason)
}
