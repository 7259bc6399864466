//! Chooses the inboxes that get a retained message in the log entry that retains it.
//!
//! The message is routed after that commit as usual, but without them. So a session that has subscribed in between gets
//! it too.

use rollcall_proto::message::Message;
use rollcall_proto::packet::QoS;
use rollcall_schema::shard::{InboxTarget, ShardTargets};

use super::Router;

/// A broadcast takes the usual path, on which its list of targets is packed.
const MAX_SUBSCRIBED_SESSIONS: usize = 16;

impl Router {
    /// Returns the inboxes of sessions that subscribe to a retained message, and are in the shard of its topic.
    pub fn inboxes_to_copy_to(&self, message: &Message) -> Vec<InboxTarget> {
        // QoS 2 needs all copies or none, and at QoS 0 nobody waits.
        if message.qos != QoS::AtLeastOnce {
            return Vec::new();
        }
        // Only the usual path counts copies towards a quota.
        let has_quota = |tenant| self.cluster.quotas_of(tenant).max_queued_bytes.is_some();
        if self.cluster.tenant_of(&message.topic).is_some_and(has_quota) {
            return Vec::new();
        }
        let routes = self.topic_routes(&message.topic);
        // The conditions of sinks and the receipts are decided once, for all targets together.
        let is_plain = routes.internal_sessions.is_empty() && !routes.has_receipts;
        if !is_plain || routes.inbox_targets.session_count() > MAX_SUBSCRIBED_SESSIONS {
            return Vec::new();
        }
        let shard = self.cluster.shard_of(&message.topic);
        let mut inboxes = routes.inbox_targets.for_message(message).into_iter();
        inboxes.find(|inboxes| inboxes.shard() == shard).map(|inboxes| inboxes.targets).unwrap_or_default()
    }
}

/// Removes the targets that have the message already. A session whose subscriptions have changed since gets it again, because
/// the copy lacks their QoS or identifiers.
pub(super) fn remove_copied_targets(inboxes: &mut Vec<ShardTargets>, copied: &[InboxTarget]) {
    for shard in inboxes.iter_mut() {
        shard.targets.retain(|target| !copied.contains(target));
    }
    inboxes.retain(|shard| !shard.targets.is_empty());
}
