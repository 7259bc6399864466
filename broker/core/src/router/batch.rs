//! Messages in a row on one topic travel together.

use std::sync::Arc;

use rollcall_cluster::Cluster;
use rollcall_cluster::forward::Link;
use rollcall_proto::ids::NodeId;
use rollcall_proto::message::Message;

use super::matched::Matched;

/// Messages on one topic that were routed and not handed over yet. They are matched once, and each subscriber and each
/// link is woken once for all of them: wake-ups, and memory that two cores write in turn, cost more than everything
/// else that is done for a message.
///
/// A batch lasts no longer than one turn of a connection, or one frame of a link.
#[derive(Default)]
pub struct Batch {
    pub(super) matched: Option<Arc<Matched>>,
    /// For the subscribers of this node.
    pub(super) messages: Vec<Arc<Message>>,
    pub(super) links: UsedLinks,
}

impl Batch {
    /// Whether messages on the topic go another way than those in the batch.
    pub(super) fn is_for_other(&self, topic: &str, generation: u64) -> bool {
        self.matched.as_ref().is_some_and(|matched| !matched.is_for(topic, generation))
    }
}

/// The links that the messages of a batch were put into.
#[derive(Default)]
pub(super) struct UsedLinks(Vec<(NodeId, Arc<Link>)>);

impl UsedLinks {
    /// `None` while the node is not up.
    pub(super) fn to(&mut self, cluster: &Cluster, node: NodeId) -> Option<Arc<Link>> {
        if let Some((_, link)) = self.0.iter().find(|(known, _)| *known == node) {
            return Some(link.clone());
        }
        let link = cluster.links().to(node)?;
        self.0.push((node, link.clone()));
        Some(link)
    }

    pub(super) fn flush(&mut self) {
        while let Some((_, link)) = self.0.pop() {
            link.flush();
        }
    }
}
