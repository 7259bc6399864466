//! Makes a shard agree with the other Raft groups again after a recovery. [`crate::generation`] lists what can differ.

use std::sync::Arc;

use rollcall_proto::packet::QoS;
use rollcall_schema::ids::{Epoch, LogIndex};
use rollcall_schema::shard::{HandoffOrigin, InboxTarget, OriginKind, RecoveryNotice};

use super::Shard;
use super::effects::ShardEffects;
use super::queue::Inbox;
use super::retained_order::OutdatedRetainedDetector;
use crate::generation::{SKIPPED_POSITIONS, base_number};
use crate::receipts::NO_SESSION;
use crate::roster::INTERNAL_USERNAME;
use crate::shared_group::subscription_of_inbox;

impl Shard {
    /// Returns the generation of the latest recovery that the shard has adopted, or 0.
    pub fn generation(&self) -> u64 {
        self.recovery.map_or(0, |recovery| recovery.generation)
    }

    /// Returns the number above which the epochs and handoffs of the current generation are numbered.
    pub(super) fn base_number(&self) -> u64 {
        base_number(self.generation())
    }

    /// Begins the generation of a recovery, unless the shard has done so already.
    ///
    /// Only nodes with ids from after the recovery send the notice, and each does so in its first batch. So all earlier
    /// entries are from before the recovery, and all later commands from after it.
    pub(super) fn adopt_recovery(&mut self, notice: &RecoveryNotice) {
        if notice.generation <= self.generation() {
            return;
        }
        self.recovery = Some(*notice);
        self.next_handoff_number = self.next_handoff_number.max(self.base_number() + 1);
        // No connection has survived, so no copy of a retained message is on its way.
        self.retained_order = OutdatedRetainedDetector::default();
        let client_ids: Vec<Arc<str>> = self.inboxes.iter().map(|entry| entry.key.clone()).collect();
        for client_id in client_ids {
            if let Some(inbox) = self.inboxes.get_mut(&client_id) {
                inbox.adopt_recovery(notice);
                if inbox.must_skip_positions(&client_id, notice) {
                    inbox.next_position += SKIPPED_POSITIONS;
                }
            }
        }
    }

    /// Returns whether this is the origin of a QoS 2 handoff from before the latest recovery.
    pub(super) fn is_former_qos2_handoff(&self, origin: Option<&HandoffOrigin>) -> bool {
        origin.is_some_and(|origin| origin.kind() == OriginKind::ExactlyOnce && origin.number < self.base_number())
    }

    /// Gives a session from before the latest recovery an empty inbox, if the shard has none for its incarnation. Returns
    /// whether it did. `origin` is that of the message for which the inbox is needed.
    ///
    /// The shard may have lost the entry that opened the inbox. Or the roster has lost a clean start, and has returned to
    /// the session before it. If the session has ended after all, the periodic cleanup closes the new inbox.
    pub(super) fn restore_inbox_of(
        &mut self,
        target: &InboxTarget,
        origin: Option<&HandoffOrigin>,
        effects: &mut ShardEffects,
    ) -> bool {
        let Some(recovery) = self.recovery else { return false };
        if target.incarnation >= self.base_number() || target.client_id == NO_SESSION {
            return false;
        }
        if self.inboxes.get(&target.client_id).is_some_and(|inbox| !self.may_replace(inbox, target, origin)) {
            return false;
        }
        let is_internal = target.client_id.starts_with(INTERNAL_USERNAME);
        let limits = if is_internal { recovery.internal_session_limits } else { recovery.session_limits };
        let inbox = Inbox {
            epoch: target.incarnation(),
            roster_index: LogIndex(recovery.roster_index),
            limits: limits.unwrap_or_default(),
            ..self.new_session_inbox(target.incarnation())
        };
        self.remove_inbox(&target.client_id, effects);
        self.insert_empty_inbox(&target.client_id, inbox);
        true
    }

    /// Returns an empty inbox. That of a session from before a recovery avoids the packet ids that a lost one began with.
    pub(super) fn new_session_inbox(&self, incarnation: Epoch) -> Inbox {
        let skipped = if self.predates_recovery(incarnation) { self.generation() * SKIPPED_POSITIONS } else { 0 };
        Inbox { next_position: 1 + skipped, ..Inbox::new(incarnation) }
    }

    /// Returns whether a message for another incarnation shows that the recovered roster does not have this inbox's.
    fn may_replace(&self, inbox: &Inbox, target: &InboxTarget, origin: Option<&HandoffOrigin>) -> bool {
        if !self.predates_recovery(inbox.epoch) {
            return false;
        }
        match origin.filter(|origin| origin.number < self.base_number()).map(HandoffOrigin::kind) {
            // The target comes from the recovered roster, which has only one such incarnation for each client id.
            None => true,
            // The target comes from the recovered roster's log, but its session may have been replaced since.
            Some(OriginKind::Will) => target.incarnation() > inbox.incarnation,
            // The target may come from the part of the log that the roster has lost.
            Some(OriginKind::ExactlyOnce) => false,
        }
    }

    /// Returns whether a connection with this epoch was granted before the latest recovery.
    pub(super) fn predates_recovery(&self, epoch: Epoch) -> bool {
        epoch.0 < self.base_number()
    }
}

impl Inbox {
    /// Returns whether the receiver of this inbox may hold the packet ids of its next positions.
    fn must_skip_positions(&self, inbox_id: &str, notice: &RecoveryNotice) -> bool {
        // The members of a group assign their own packet ids.
        if subscription_of_inbox(inbox_id).is_some() {
            return false;
        }
        // A bridge derives its packet ids from positions, like a client. But a gap between a sink's messages makes its lag
        // and its replay range inexact, so a sink gets none without a sign that it needs one.
        let has_only_qos1 = || !self.is_empty() && self.queue.iter().all(|(_, entry)| entry.qos != QoS::ExactlyOnce);
        !(inbox_id.starts_with(INTERNAL_USERNAME) && notice.is_intact && has_only_qos1())
    }

    fn adopt_recovery(&mut self, notice: &RecoveryNotice) {
        // With a higher index, the inbox would outlive its session. With a higher `seq`, it would skip new events.
        self.roster_index = self.roster_index.min(LogIndex(notice.roster_index));
        self.events_acked_up_to = self.events_acked_up_to.map(|seq| seq.min(notice.last_event_seq));
        self.events_sent_up_to = self.events_sent_up_to.min(notice.last_event_seq);
        let Some(extras) = &mut self.extras else { return };
        // The client may have completed these exchanges in the lost entries. Its next messages with the same packet ids
        // would then be acknowledged as duplicates, and dropped. Without the ids, an old message may repeat instead.
        if !notice.is_intact {
            extras.inbound_qos2_ids.clear();
        }
        // Even a majority has lost entries, if its volumes were restored from snapshots.
        extras.possibly_completed_qos2_ids.clone_from(&extras.inbound_qos2_ids);
    }
}
