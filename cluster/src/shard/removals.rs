//! Counts and logs the messages that leave a shard's inboxes undelivered.

use std::time::Duration;

use rollcall_state::inbox::ShardEffects;
use rollcall_state::shared_group::subscription_of_inbox;
use rollcall_util::throttle::LogThrottle;

use crate::node::meters::ClusterMetrics;

/// The minimum time between two warnings about full queues of one kind.
const OVERFLOW_WARNING_INTERVAL: Duration = Duration::from_secs(60);

/// Reports the removals of one shard. Every replica makes them, so each method must be called on one node only.
#[derive(Default)]
pub(super) struct RemovalReporter {
    overflow_warnings: LogThrottle,
    receipt_warnings: LogThrottle,
    delay_warnings: LogThrottle,
}

impl RemovalReporter {
    /// Reports the messages that overflow policies have dropped.
    pub(super) fn report_overflow(&self, effects: &ShardEffects, meters: &ClusterMetrics) {
        meters.inbox_dropped.increment(effects.dropped_messages);
        meters.receipts_dropped.increment(effects.receipts_in_full_inboxes);
        // The observer logs the drops of sessions.
        let subscription = effects.full_inboxes.iter().find_map(|(inbox_id, _)| subscription_of_inbox(inbox_id));
        if subscription.is_some() && self.overflow_warnings.allows(OVERFLOW_WARNING_INTERVAL) {
            tracing::warn!(
                subscription,
                "dropped messages or dead letters of a shared subscription, and possibly of others: it is full. To keep more, declare the group with a higher max_messages, max_bytes or max_dead_letters"
            );
        }
    }

    /// Reports a delayed message that the shard has refused. At QoS 0, its publisher does not learn of that.
    pub(super) fn report_refused_delay(&self, meters: &ClusterMetrics) {
        meters.delay_refused.increment(1);
        if self.delay_warnings.allows(OVERFLOW_WARNING_INTERVAL) {
            tracing::warn!(
                "refused a delayed message, and possibly others: delayed.max_messages or delayed.max_bytes is reached"
            );
        }
    }

    /// Reports all other removals, and the receipts that were dropped.
    pub(super) fn report_removals(&self, effects: &ShardEffects, meters: &ClusterMetrics) {
        meters.inbox_expired.increment(effects.expired_messages);
        meters.inbox_discarded.increment(effects.ended_inboxes.iter().map(|(_, messages)| messages).sum());
        meters.inbox_cancelled.increment(effects.cancellations.len() as u64 + effects.cancelled_delayed_messages);
        meters.inbox_damaged.increment(effects.damaged_messages);
        meters.receipts_dropped.increment(effects.dropped_receipts);
        if effects.dropped_receipts > 0 && self.receipt_warnings.allows(OVERFLOW_WARNING_INTERVAL) {
            tracing::warn!(receipts = effects.dropped_receipts, "dropped receipts: their queue is full");
        }
        meters.group_dead_letters.increment(effects.stored_dead_letters);
        for (inbox_id, messages) in &effects.deleted_queues {
            meters.group_deleted.increment(*messages);
            let subscription = subscription_of_inbox(inbox_id);
            tracing::warn!(subscription, messages, "deleted the messages of a shared subscription that has ended");
        }
    }
}
