//! Messages in a row on one topic travel together.

use std::sync::Arc;

use rollcall_cluster::Cluster;
use rollcall_cluster::forward::NodeLink;
use rollcall_proto::ids::NodeId;
use rollcall_proto::message::Message;

use super::topic_routes::TopicRoutes;

/// Messages on one topic that were routed and not handed over yet. They are matched once, and each subscriber and each
/// link is woken once for all of them: wake-ups, and memory that two cores write in turn, cost more than everything
/// else that is done for a message.
///
/// A batch lasts no longer than one turn of a connection, or one frame of a link.
#[derive(Default)]
pub struct PublishBatch {
    pub(super) routes: Option<Arc<TopicRoutes>>,
    /// For the subscribers of this node.
    pub(super) messages: Vec<Arc<Message>>,
    pub(super) links: BatchLinks,
}

impl PublishBatch {
    /// Whether messages on the topic go another way than those in the batch.
    pub(super) fn needs_flush_before(&self, topic: &str, generation: u64) -> bool {
        self.routes.as_ref().is_some_and(|routes| !routes.is_for(topic, generation))
    }
}

/// The links that the messages of a batch were put into.
#[derive(Default)]
pub(super) struct BatchLinks(Vec<(NodeId, Arc<NodeLink>)>);

impl BatchLinks {
    /// `None` while the node is not up.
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
