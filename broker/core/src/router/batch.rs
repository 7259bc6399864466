//! Batching of consecutive messages that have the same subscribers.

use std::sync::Arc;

use rollcall_cluster::forward::{NodeLink, Qos0Connections};
use rollcall_cluster::{Cluster, SpillAllowance};
use rollcall_proto::message::Message;
use rollcall_proto::topic::{TopicName, TopicNameBuf};
use rollcall_proto::trie::DecidingLevels;
use rollcall_schema::ids::NodeId;
use rollcall_telemetry::sketch::KeyRun;

use super::topic_routes::TopicRoutes;

/// Consecutive messages with the same routes that have been routed but not yet passed to their subscribers.
///
/// Each subscriber and link is woken once for all of them. Wakeups and cache lines that move between cores are the
/// largest costs of a message. A batch lasts for at most one turn of a connection, or one frame of a link.
#[derive(Default)]
pub struct PublishBatch {
    pub(super) routes: Option<Arc<TopicRoutes>>,
    pub(super) last_match: Option<LastMatch>,
    /// The messages for the local subscribers.
    pub(super) messages: Vec<Arc<Message>>,
    /// Whether one of them may have receipts, or is a receipt.
    pub(super) needs_trackers: bool,
    /// The persistent sessions that get the QoS 1 and 2 messages among them, unless `routes` decides that.
    pub(super) qos0_connections: Option<Qos0Connections>,
    pub(super) links: BatchLinks,
    /// The messages on the latest topic that are not in the traffic by topic yet.
    pub(super) topic_run: KeyRun,
    /// The work of filters since the publisher's task last let others run because of it.
    pub(super) filter_steps: usize,
    /// Like `filter_steps`, this outlasts a flush.
    pub(crate) spill_allowance: SpillAllowance,
}

/// The topic for which a batch's routes were last looked up.
pub(super) struct LastMatch {
    pub topic: TopicNameBuf,
    pub deciding_levels: DecidingLevels,
    /// The generation of the routing table.
    pub generation: u64,
}

impl PublishBatch {
    /// Returns whether the batch's routes are known to be those of this topic, without matching it.
    pub(super) fn has_routes_for(&self, topic: &TopicName, generation: u64) -> bool {
        let applies =
            |last: &LastMatch| last.generation == generation && last.deciding_levels.apply_to(&last.topic, topic);
        self.last_match.as_ref().is_some_and(applies)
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
