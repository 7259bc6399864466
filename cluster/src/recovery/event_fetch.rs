//! Fetches events that are damaged on this node from the other nodes.

use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;
use rollcall_proto::ids::NodeId;
use rollcall_proto::schema::node::EventsRequest;
use tokio::time::timeout;
use tonic::Code;

use crate::consensus::context::NodeContext;

/// How long another node may take to send the next chunk.
const CHUNK_TIMEOUT: Duration = Duration::from_secs(10);

/// What the other nodes have of a range of events.
pub(super) struct FetchedEvents {
    /// The longest end of the range that one of them has.
    pub events: Vec<(u64, Bytes)>,
    /// Whether asking again cannot give more: the range is complete, or every node has sent all that it has.
    pub is_final: bool,
}

pub(super) async fn fetch_events(context: &NodeContext, seqs: Range<u64>) -> FetchedEvents {
    let others: Vec<(NodeId, String)> = {
        let roster = context.replica.roster();
        let others = roster.nodes().filter(|node| node.id() != context.replica.node_id());
        others.map(|node| (node.id(), node.rpc_address.clone())).collect()
    };
    // A node that is not up may have an outdated list of the others.
    let mut fetched = FetchedEvents { events: Vec::new(), is_final: context.replica.is_up() };
    for (node, address) in others {
        match fetch_from(context, node, &address, seqs.clone()).await {
            Some(events) if events.len() == seqs.clone().count() => return FetchedEvents { events, is_final: true },
            Some(events) if events.len() > fetched.events.len() => fetched.events = events,
            Some(_) => {}
            None => fetched.is_final = false,
        }
    }
    fetched
}

/// Returns the end of `seqs` that one node has, which is empty if its copy is damaged too. Returns `None` if the node
/// does not respond, or has not come that far yet.
async fn fetch_from(context: &NodeContext, node: NodeId, address: &str, seqs: Range<u64>) -> Option<Vec<(u64, Bytes)>> {
    let mut client = context.peers.dedicated_client(&context.groups.addresses().lookup_or(node, address)).ok()?;
    let request = EventsRequest { after_seq: seqs.start - 1, until_seq: seqs.end - 1, to: node.0 };
    let mut events = Vec::new();
    let mut last_seq = 0;
    let mut chunks = match timeout(CHUNK_TIMEOUT, client.events(request)).await.ok()? {
        Ok(response) => response.into_inner(),
        Err(status) => return (status.code() == Code::DataLoss).then(Vec::new),
    };
    while last_seq < seqs.end - 1 {
        let chunk = match timeout(CHUNK_TIMEOUT, chunks.message()).await.ok()? {
            Ok(chunk) => chunk?,
            Err(status) => return (status.code() == Code::DataLoss).then(Vec::new),
        };
        // The node may have deleted old events since the previous chunk.
        if chunk.seqs.first() != Some(&(last_seq + 1)) {
            events.clear();
        }
        last_seq = *chunk.seqs.last()?;
        events.extend(chunk.seqs.into_iter().zip(chunk.records).filter(|(seq, _)| seqs.contains(seq)));
    }
    Some(events)
}
