//! What a scheduler does with messages that are not acknowledged: retries with backoff, parking, dead letters and timers.

use rollcall_schema::shard::DeadLetterReason;

use super::lanes::LaneState;
use super::member::{HeldMessage, Member};
use super::{MemberId, SharedGroupScheduler};

/// How often the parked lanes are offered again, since an authorization server may change its decisions at any time.
const RECHECK_INTERVAL_MS: u64 = 10_000;
/// The interval grows by this much for each parked lane, so that rechecks take a small share of the time.
const RECHECK_INTERVAL_PER_LANE_MS: u64 = 1;
/// How long a claim may outlast its member. The member's node releases it in that time if it has not sent the message.
const CLAIM_RELEASE_TIMEOUT_MS: u64 = 2_000;
/// How soon such a claim is checked again.
const CLAIM_POLL_INTERVAL_MS: u64 = 100;
/// The shortest delay for a message that found no room among the dead letters.
const MIN_DEAD_LETTER_RETRY_MS: u64 = 1_000;

/// The history of a message that has come back from a member, or was refused.
#[derive(Debug, Default)]
pub(super) struct DeliveryRecord {
    /// How many of its assignments may have reached a client.
    pub delivery_count: u32,
    failure_count: u32,
    /// It has failed or timed out, and may do so again.
    pub is_retry: bool,
    delayed_until_ms: u64,
    is_dead_letter: bool,
    /// When it was first found claimed without a member.
    orphaned_at_ms: Option<u64>,
    /// The members that cannot take it.
    pub refused_by: Vec<MemberId>,
    /// The persistent session that held it last.
    pub last_session: Option<u64>,
}

/// A message that must become a dead letter. Its lane waits for [`SharedGroupScheduler::finish_dead_letter`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DeadLetter {
    pub position: u64,
    pub reason: DeadLetterReason,
    pub delivery_count: u32,
    key: u64,
}

impl SharedGroupScheduler {
    /// Ends delays, and takes the messages back from members whose node has been unreachable for `detach_timeout_ms`.
    pub fn handle_timeouts(&mut self, now_ms: u64, detach_timeout_ms: u64) {
        let ids: Vec<MemberId> = self.members.keys().copied().collect();
        for id in ids {
            let Some(member) = self.members.get_mut(&id) else { continue };
            member.is_paused = false;
            match member.detached_at_ms {
                Some(detached_at_ms) if now_ms >= detached_at_ms + detach_timeout_ms => self.remove_member(id, now_ms),
                Some(_) => {}
                None => self.charge_stuck_message(id, now_ms),
            }
        }
        while let Some(key) = self.lanes.next_due(now_ms) {
            self.refresh_lane(key, now_ms);
        }
        if now_ms >= self.recheck_at_ms {
            self.members.values_mut().for_each(Member::forget_missing_permissions);
            self.lanes.recheck_parked();
            let parked_count = self.lanes.parked_count() as u64;
            self.recheck_at_ms = now_ms + RECHECK_INTERVAL_MS + parked_count * RECHECK_INTERVAL_PER_LANE_MS;
        }
    }

    /// Counts another failure for each `ack_timeout` that a member keeps a message that no other member can get.
    fn charge_stuck_message(&mut self, id: MemberId, now_ms: u64) {
        let timeout_ms = self.ack_timeout_ms();
        let Some(member) = self.members.get_mut(&id) else { return };
        let Some(message) = member.oldest_revoked().filter(|_| now_ms >= member.stuck_since_ms + timeout_ms) else {
            return;
        };
        let lane = self.lanes.get(message.key);
        if lane.is_some_and(|lane| lane.state == LaneState::Parked && lane.first_waiting() == Some(message.position)) {
            member.stuck_since_ms = now_ms;
            self.count_failure(message, now_ms);
        }
    }

    fn ack_timeout_ms(&self) -> u64 {
        self.settings.ack_timeout.as_millis() as u64
    }

    /// Takes a message back from a member that has not acknowledged it in time.
    ///
    /// `is_failure` is set only for the oldest message of a connection. The others may just have been queued behind it.
    pub(super) fn time_out(&mut self, id: MemberId, position: u64, is_failure: bool, now_ms: u64) {
        let Some(message) = self.revoke(id, position, now_ms) else { return };
        self.records.entry(position).or_default().is_retry = true;
        if is_failure { self.count_failure(message, now_ms) } else { self.refresh_lane(message.key, now_ms) }
    }

    /// Takes a message back from a member whose client may have it, and makes it wait in its lane.
    pub(super) fn revoke(&mut self, id: MemberId, position: u64, now_ms: u64) -> Option<HeldMessage> {
        let message = self.release(id, position)?;
        let member = self.members.get_mut(&id)?;
        member.add_revoked(message, now_ms);
        let session = member.session;
        let record = self.requeue(message, now_ms);
        record.delivery_count += 1;
        record.last_session = session;
        Some(message)
    }

    /// Makes a released message wait in its lane again, and returns its record.
    pub(super) fn requeue(&mut self, message: HeldMessage, now_ms: u64) -> &mut DeliveryRecord {
        self.lanes.update(message.key, |lane| lane.add_waiting(message.position));
        self.refresh_lane(message.key, now_ms);
        let record = self.records.entry(message.position).or_default();
        record.orphaned_at_ms = None;
        record
    }

    /// Counts a failed delivery of a waiting message. It is delayed, or becomes a dead letter after too many.
    pub(super) fn count_failure(&mut self, message: HeldMessage, now_ms: u64) {
        let record = self.records.entry(message.position).or_default();
        record.failure_count += 1;
        record.is_retry = true;
        if record.failure_count >= self.settings.max_deliveries {
            return self.begin_dead_letter(message.position, message.key, DeadLetterReason::MaxDeliveries, now_ms);
        }
        record.delayed_until_ms = now_ms + self.settings.retry_delay(record.failure_count).as_millis() as u64;
        self.refresh_lane(message.key, now_ms);
    }

    pub(super) fn is_retry(&self, position: u64) -> bool {
        self.records.get(&position).is_some_and(|record| record.is_retry)
    }

    /// Returns the state of a lane that starts with this message, unless it is parked.
    pub(super) fn state_for(&self, position: u64, now_ms: u64) -> LaneState {
        match self.records.get(&position) {
            Some(record) if record.is_dead_letter => LaneState::DeadLettering,
            Some(record) if now_ms < record.delayed_until_ms => {
                LaneState::Delayed { until_ms: record.delayed_until_ms }
            }
            Some(record) if record.is_retry => LaneState::Retry,
            Some(_) | None => LaneState::Ready,
        }
    }

    /// Sets the state of a lane according to its first waiting message.
    pub(super) fn refresh_lane(&mut self, key: u64, now_ms: u64) {
        if let Some(position) = self.lanes.first_waiting(key) {
            let state = self.state_for(position, now_ms);
            self.lanes.update(key, |lane| lane.state = state);
        }
    }

    /// Sets a lane aside because no connected member can take its first message. That is no failed delivery.
    pub(super) fn park(&mut self, position: u64, key: u64) {
        self.lanes.update(key, |lane| lane.state = LaneState::Parked);
        let Some(record) = self.records.get_mut(&position) else { return };
        record.refused_by = Vec::new();
        if record.delivery_count == 0 && !record.is_retry {
            self.records.remove(&position);
        }
    }

    /// Handles a waiting message that a clean session has claimed. No other member may get it [MQTT-4.8.2-5], so it
    /// becomes a dead letter once that session is gone.
    pub(super) fn handle_claimed(&mut self, position: u64, key: u64, now_ms: u64) {
        if self.members.values().any(|member| member.has_revoked(position)) {
            return self.park(position, key);
        }
        let record = self.records.entry(position).or_default();
        if now_ms >= *record.orphaned_at_ms.get_or_insert(now_ms) + CLAIM_RELEASE_TIMEOUT_MS {
            return self.begin_dead_letter(position, key, DeadLetterReason::SessionEnded, now_ms);
        }
        record.delayed_until_ms = now_ms + CLAIM_POLL_INTERVAL_MS;
        self.refresh_lane(key, now_ms);
    }

    pub(super) fn begin_dead_letter(&mut self, position: u64, key: u64, reason: DeadLetterReason, now_ms: u64) {
        let record = self.records.entry(position).or_default();
        record.is_dead_letter = true;
        self.dead_letters.push_back(DeadLetter { position, reason, delivery_count: record.delivery_count.max(1), key });
        self.refresh_lane(key, now_ms);
    }

    /// Takes the next message that must become a dead letter.
    pub fn next_dead_letter(&mut self) -> Option<DeadLetter> {
        // One that was acknowledged in the meantime has no record.
        std::iter::from_fn(|| self.dead_letters.pop_front()).find(|letter| self.records.contains_key(&letter.position))
    }

    /// Finishes a dead letter or, unless `is_stored`, retries the message after the longest delay.
    pub fn finish_dead_letter(&mut self, letter: DeadLetter, is_stored: bool, now_ms: u64) {
        if is_stored {
            return self.finish(letter.position, letter.key);
        }
        if let Some(record) = self.records.get_mut(&letter.position) {
            record.is_dead_letter = false;
            record.is_retry = true;
            let delay_ms = self.settings.retry_delay(u32::MAX).as_millis() as u64;
            record.delayed_until_ms = now_ms + delay_ms.max(MIN_DEAD_LETTER_RETRY_MS);
        }
        self.refresh_lane(letter.key, now_ms);
    }
}
