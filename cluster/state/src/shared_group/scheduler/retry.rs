//! What a scheduler does with messages that are not acknowledged: timeouts, retries and dead letters.

use super::lanes::LaneState;
use super::member::HeldMessage;
use super::{GroupScheduler, MemberId};

/// The failed deliveries of one message.
#[derive(Debug, Default)]
pub(super) struct FailedAttempts {
    count: u32,
    /// The members that may not receive it.
    pub refused_by: Vec<MemberId>,
    /// The persistent session that held it last.
    pub last_session: Option<u64>,
}

/// Why a message becomes a dead letter.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DeadLetterReason {
    /// Too many of its deliveries have failed.
    MaxDeliveries,
    /// No member may receive it, and no other member is expected.
    Refused,
}

impl DeadLetterReason {
    /// Returns the name that logs and dead letters show.
    pub fn as_str(self) -> &'static str {
        match self {
            DeadLetterReason::MaxDeliveries => "max_deliveries",
            DeadLetterReason::Refused => "refused",
        }
    }
}

/// A message to publish as a dead letter. Its lane waits for [`GroupScheduler::finish_dead_letter`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DeadLetter {
    pub position: u64,
    pub reason: DeadLetterReason,
    key: u64,
}

impl GroupScheduler {
    /// Takes messages back from members that hang, or whose node has been unreachable for `detach_timeout_ms`, and
    /// retries parked lanes.
    pub fn handle_timeouts(&mut self, now_ms: u64, detach_timeout_ms: u64) {
        let ids: Vec<MemberId> = self.members.keys().copied().collect();
        for id in ids {
            match self.members.get(&id).and_then(|member| member.detached_at_ms) {
                Some(detached_at_ms) if now_ms >= detached_at_ms + detach_timeout_ms => self.remove_member(id, now_ms),
                Some(_) => {}
                None => self.check_ack_timeout(id, now_ms),
            }
        }
        while let Some(key) = self.lanes.next_due(now_ms) {
            self.retry_parked(key);
        }
    }

    fn check_ack_timeout(&mut self, id: MemberId, now_ms: u64) {
        let timeout_ms = self.ack_timeout_ms();
        let Some(member) = self.members.get_mut(&id) else { return };
        let Some((oldest, is_responsive)) = member.timed_out(now_ms, timeout_ms) else { return };
        member.is_unresponsive = !is_responsive;
        self.revoke(id, |message| !is_responsive || message.key == oldest.key, now_ms);
        self.count_failure(oldest.position, oldest.key);
    }

    fn ack_timeout_ms(&self) -> u64 {
        self.settings.ack_timeout.as_millis() as u64
    }

    /// Takes the selected messages back from a member, and makes them wait in their lanes.
    pub(super) fn revoke(&mut self, id: MemberId, is_selected: impl Fn(&HeldMessage) -> bool, now_ms: u64) {
        let Some(member) = self.members.get(&id) else { return };
        let session = member.session;
        let selected: Vec<HeldMessage> = member.held().copied().filter(is_selected).collect();
        for message in selected {
            self.release(id, message.position, now_ms);
            self.requeue(message).last_session = session;
            if let Some(member) = self.members.get_mut(&id) {
                member.add_revoked(message.position, message.bytes);
            }
        }
    }

    /// Makes a released message wait in its lane again, and returns its attempts.
    pub(super) fn requeue(&mut self, message: HeldMessage) -> &mut FailedAttempts {
        self.lanes.update(message.key, |lane| lane.add_waiting(message.position));
        self.attempts.entry(message.position).or_default()
    }

    /// Counts a failed delivery of a waiting message, and makes it a dead letter after too many.
    ///
    /// Only a member's oldest message is charged. The others may just have been queued behind the one that it failed on.
    pub(super) fn count_failure(&mut self, position: u64, key: u64) {
        let attempts = self.attempts.entry(position).or_default();
        attempts.count += 1;
        if attempts.count >= self.settings.max_deliveries {
            self.begin_dead_letter(DeadLetter { position, reason: DeadLetterReason::MaxDeliveries, key });
        }
    }

    /// Handles the first waiting message of a free lane, if no connected member can get it.
    pub(super) fn handle_no_recipient(&mut self, position: u64, key: u64, now_ms: u64) {
        let refused_by = self.attempts.get(&position).map_or(&[][..], |attempts| &attempts.refused_by);
        let is_refusing = |id: &&MemberId| self.members.get(id).is_some_and(|member| member.is_active());
        let refusals = refused_by.iter().filter(is_refusing).count();
        if refusals > 0 && self.expected_members.is_some_and(|expected| refusals >= expected) {
            self.begin_dead_letter(DeadLetter { position, reason: DeadLetterReason::Refused, key });
        } else {
            let retry_at_ms = now_ms + self.ack_timeout_ms();
            self.lanes.update(key, |lane| lane.state = LaneState::Parked { retry_at_ms });
        }
    }

    /// Offers a parked message again, as permissions may have changed. The wait counts as a failed delivery if the
    /// message was refused, or is the one that a member is stuck on.
    fn retry_parked(&mut self, key: u64) {
        let first = self.lanes.update(key, |lane| {
            lane.state = LaneState::Active;
            lane.first_waiting()
        });
        let Some(position) = first else { return };
        let refused_by = self.attempts.get_mut(&position).map(|attempts| std::mem::take(&mut attempts.refused_by));
        let was_refused = refused_by.is_some_and(|members| !members.is_empty());
        if was_refused || self.members.values().any(|member| member.oldest_revoked() == Some(position)) {
            self.count_failure(position, key);
        }
    }

    fn begin_dead_letter(&mut self, letter: DeadLetter) {
        self.lanes.update(letter.key, |lane| lane.state = LaneState::DeadLettering);
        self.dead_letters.push_back(letter);
    }

    /// Takes the next message that must be published as a dead letter.
    pub fn next_dead_letter(&mut self) -> Option<DeadLetter> {
        self.dead_letters.pop_front()
    }

    /// Removes a dead letter from the queue or, unless `is_removed`, starts its deliveries over.
    pub fn finish_dead_letter(&mut self, letter: DeadLetter, is_removed: bool, now_ms: u64) {
        let DeadLetter { position, reason, key } = letter;
        if is_removed {
            self.complete(position, key);
        } else if let Some(attempts) = self.attempts.get_mut(&position) {
            attempts.count = 0;
        }
        // A refused message would become a dead letter again at once.
        let must_wait = !is_removed && reason == DeadLetterReason::Refused;
        let retry_at_ms = now_ms + self.ack_timeout_ms();
        self.lanes.update(key, |lane| {
            if lane.state == LaneState::DeadLettering {
                lane.state = if must_wait { LaneState::Parked { retry_at_ms } } else { LaneState::Active };
            }
        });
    }
}
