//! Adds a retained message to inboxes in the entry that retains it, which saves its publisher a commit.
//!
//! Subscribers must get the messages on a topic in the order in which they were retained. The node of the previous one
//! may still be delivering it, which no replica can know. So only a message whose topic was not written lately is copied.

use rollcall_schema::ids::{LogIndex, LogTime};
use rollcall_schema::shard::{SetRetained, ShardBatch};

use super::Shard;
use super::bodies::LazyBody;
use super::effects::ShardEffects;
use super::overflow::MessageOrigin;
use super::recent_topics::RecentTopics;
use crate::message::{with_queued_at, with_retained_index};
use crate::page_map::fnv1a;

/// How long a retained message counts as being delivered. Publishers remember their predecessors no longer than this.
const DELIVERY_TIME_MS: u64 = 8_000;
/// Stands for the writes from before the shard began to record them.
const ANY_TOPIC_HASH: u64 = 0;

/// The log time of each topic's last write.
#[derive(Debug, Clone, Default)]
pub(super) struct RecentRetainedWrites {
    pub times: RecentTopics<DELIVERY_TIME_MS>,
}

impl RecentRetainedWrites {
    /// Forgets old writes. The first batch that allows copies begins the recording, which then covers all batches.
    pub fn begin_batch(&mut self, batch: &ShardBatch, now: LogTime, retained_count: usize) {
        if self.is_recording() {
            self.times.rotate_if_due(now);
        } else if batch.copies_retained {
            self.times.period_start = now;
            if retained_count > 0 {
                self.times.insert(ANY_TOPIC_HASH, now.0);
            }
        }
    }

    fn is_recording(&self) -> bool {
        self.times.period_start != LogTime::NEVER
    }

    /// Records a write. Returns whether an earlier message on the topic may still be on its way to subscribers.
    pub fn record(&mut self, topic: &str, now: LogTime) -> bool {
        if !self.is_recording() {
            return true;
        }
        let topic_hash = fnv1a(topic);
        let last_write = self.times.get(topic_hash).max(self.times.get(ANY_TOPIC_HASH));
        self.times.insert(topic_hash, now.0);
        last_write.is_some_and(|at| now < LogTime(at).after(DELIVERY_TIME_MS))
    }
}

impl Shard {
    /// Offers a message that was just retained at `index` to all inboxes of its command, or to none. Returns whether it did.
    pub(super) fn copy_to_inboxes(
        &mut self,
        retain: &SetRetained,
        index: LogIndex,
        effects: &mut ShardEffects,
    ) -> bool {
        let Some(copies) = &retain.copies else { return false };
        // The command follows its topic through a split, and the inboxes may have gone elsewhere.
        if copies.targets.iter().any(|target| self.has_split_off(&target.client_id)) {
            return false;
        }
        let message = with_retained_index(&with_queued_at(&retain.message, copies.queued_at_ms), index.0);
        self.retained_order.record(&message);
        let mut body = LazyBody::new(&message, self.expiry_time(retain.expires_in_ms));
        // Only the queue of a group can reject a message, and none is among the targets.
        self.enqueue_for_targets(&mut body, &copies.targets, MessageOrigin::Refusable, None, effects);
        body.release(&mut self.bodies);
        true
    }
}
