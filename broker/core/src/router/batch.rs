//! Batching of consecutive messages on the same topic.

use std::sync::Arc;

use rollcall_cluster::Cluster;
use rollcall_cluster::forward::NodeLink;
use rollcall_proto::ids::NodeId;
use rollcall_proto::message::Message;

use super::topic_routes::TopicRoutes;

/// Consecutive messages on one topic that have been routed but not yet passed to their subscribers.
///
/// They are matched once, and each subscriber and link is woken once for all of them. Wakeups and cache lines that move
/// between cores are the largest costs of a message. A batch lasts for at most one turn of a connection, or one frame
/// of a link.
#[derive(Default)]
pub struct PublishBatch {
    pub(super) routes: Option<Arc<TopicRoutes>>,
    /// The messages for the local subscribers.
    pub(super) messages: Vec<Arc<Message>>,
    pub(super) links: BatchLinks,
}

impl PublishBatch {
    /// Returns whether the batch holds messages for another topic, or for an older generation of the routes.
    pub(super) fn needs_flush_before(&self, topic: &str, generation: u64) -> bool {
        self.routes.as_ref().is_some_and(|routes| !routes.is_for(topic, generation))
    }
}

/// The links that hold messages of a batch and must be flushed with it.
#[derive(Default)]
pub(super) struct BatchLinks(Vec<(NodeId, Arc<NodeLink>)>);

impl BatchLinks {
    /// Returns the link to `node` and remembers it for the flush. Returns `None` if the node is not up.
    pub(super) fn link_to(&mut self, cluster: &Cluster, node: NodeId) -> Option<Arc<NodeLink>> {
        if let Some((_, link)) = self.0.iter().find(|(known, _)| *known == node) {
            return Some(link.clone());
        }
        let link = cluster.links().link_to(node)?;
        self.0.push((node, link.clone()));
        Some(link)
    }

    pub(super) fn flush(&mut self) {
        while let Some((_, link)) = self.0.pop() {
            link.flush();
        }
    }
}
