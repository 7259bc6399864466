//! Decides when a client has failed on a message from a group's queue: it does not acknowledge it, or disconnects.
//!
//! There is one timer for all of a connection's groups. It runs for the oldest unacknowledged message, from when that
//! became the oldest, so time behind other messages does not count. Only that message is charged with a failure.

use std::collections::{HashSet, VecDeque};
use std::time::Duration;

use rollcall_cluster::Settlement;
use rollcall_proto::packet::PacketId;
use rollcall_proto::reason::DisconnectReason;
use rollcall_proto::session::Session;
use rollcall_proto::time::BootTime;
use rollcall_state::shared_group::scheduler::MAX_UNACKNOWLEDGED_BYTES;
use rollcall_util::clock::boottime;

use super::groups::{InFlightMessage, SharedGroupMemberships};

/// Measures a client's progress on the messages from its groups.
#[derive(Default)]
pub(super) struct AckTimer {
    /// The unsettled messages that have not timed out, oldest first, each with the number of its membership.
    pending: VecDeque<(PacketId, u64)>,
    /// While there are none: a membership whose messages cannot be sent, because the window or the socket is full.
    blocked_membership: Option<u64>,
    started_at: BootTime,
    /// Whether the client has acknowledged a later message since then.
    has_acknowledged_later: bool,
    /// How many of the oldest messages it has passed over, by acknowledging a later one.
    skipped_count: usize,
    /// The messages that have timed out, but still occupy the window.
    timed_out_count: usize,
    timed_out_bytes: usize,
}

impl AckTimer {
    pub(super) fn on_taken(&mut self, id: PacketId, membership: u64, now: BootTime) {
        if self.pending.is_empty() {
            self.blocked_membership = None;
            self.restart(now);
        }
        self.pending.push_back((id, membership));
    }

    pub(super) fn on_settled(&mut self, id: PacketId, message: &InFlightMessage, is_acknowledged: bool) {
        if message.is_timed_out {
            self.timed_out_count -= 1;
            self.timed_out_bytes -= message.bytes;
            return self.restart(boottime());
        }
        let Some(index) = self.pending.iter().position(|(pending, _)| *pending == id) else { return };
        self.pending.remove(index);
        if index < self.skipped_count {
            self.skipped_count -= 1;
        } else if is_acknowledged {
            self.skipped_count = index;
        }
        if index == 0 {
            self.restart(boottime());
        } else {
            self.has_acknowledged_later |= is_acknowledged;
        }
    }

    fn restart(&mut self, now: BootTime) {
        self.started_at = now;
        self.has_acknowledged_later = false;
    }
}

impl SharedGroupMemberships {
    /// Returns when [`Self::handle_timeout`] must be called.
    pub(super) fn ack_deadline(&self) -> Option<BootTime> {
        Some(self.timer.started_at + self.current_timeout()?)
    }

    /// Returns the `ack_timeout` of the group whose message the timer runs for.
    fn current_timeout(&self) -> Option<Duration> {
        let oldest = self.timer.pending.front().map(|(_, membership)| *membership);
        self.memberships.get(&oldest.or(self.timer.blocked_membership)?)?.member.ack_timeout()
    }

    /// Runs the timer for messages that cannot be sent, unless it runs for one that was.
    pub(super) fn watch_blocked_messages(&mut self, now: BootTime) {
        if !self.timer.pending.is_empty() {
            return;
        }
        let blocked = self.next_with_messages();
        if std::mem::replace(&mut self.timer.blocked_membership, blocked).is_none() {
            self.timer.restart(now);
        }
    }

    /// Returns whether timed-out messages leave no room for others.
    pub(super) fn is_clogged(&self) -> bool {
        self.timer.timed_out_count >= self.window().max(1) || self.timer.timed_out_bytes >= MAX_UNACKNOWLEDGED_BYTES
    }

    /// Frees for other members the oldest message, those of its group that the client has long passed over, and the rest
    /// of their keys. If the client has acknowledged nothing since it became the oldest, the same goes for all messages
    /// whose groups have no longer timeout.
    fn time_out_oldest(&mut self, timeout: Duration, now: BootTime) {
        let oldest_membership = self.timer.pending.front().map(|(_, number)| *number);
        let mut stalled = Vec::new();
        if !self.timer.has_acknowledged_later {
            let is_due = |own: Option<Duration>| own.is_some_and(|own| own <= timeout);
            let due = self.memberships.iter().filter(|(_, membership)| is_due(membership.member.ack_timeout()));
            stalled.extend(due.map(|(number, _)| *number));
        }
        let skipped_count = std::mem::take(&mut self.timer.skipped_count);
        let mut freed_keys = HashSet::new();
        for (index, (id, number)) in std::mem::take(&mut self.timer.pending).into_iter().enumerate() {
            let Some(&InFlightMessage { key, taken_at, .. }) = self.in_flight.get(&id) else { continue };
            let is_skipped = index < skipped_count;
            let is_due = Some(number) == oldest_membership
                && (index == 0 || is_skipped && now >= taken_at + timeout || key != 0 && freed_keys.contains(&key));
            if is_due {
                freed_keys.insert(key);
            }
            if is_due || stalled.contains(&number) {
                self.time_out(id, index == 0);
            } else {
                self.timer.pending.push_back((id, number));
                self.timer.skipped_count += usize::from(is_skipped);
            }
        }
        stalled.into_iter().for_each(|number| self.report_stalled(number));
        self.timer.blocked_membership = None;
        self.timer.restart(now);
    }

    fn time_out(&mut self, id: PacketId, is_oldest: bool) {
        let window = self.window();
        let Some(message) = self.in_flight.get_mut(&id) else { return };
        message.is_timed_out = true;
        self.timer.timed_out_count += 1;
        self.timer.timed_out_bytes += message.bytes;
        if let Some(membership) = self.memberships.get_mut(&message.membership) {
            membership.interrupt_key(message.key, window);
            membership.member.time_out(message.position, is_oldest && message.is_sent);
        }
    }

    /// Makes a membership the last choice of its dispatcher, and returns the messages that it has not taken.
    fn report_stalled(&mut self, number: u64) {
        let window = self.window();
        let Some(membership) = self.memberships.get_mut(&number) else { return };
        membership.member.report_stalled();
        for message in membership.member.take_messages(usize::MAX) {
            membership.interrupt_key(message.key, window);
            membership.member.settle(message.position, Settlement::Returned);
        }
    }

    /// Leaves all groups because the connection has closed.
    pub(super) fn leave(mut self, reason: DisconnectReason, session: &Session) {
        // A PUBREC has made a message the client's [MQTT 5.0 §4.3.3].
        let received: Vec<PacketId> = self.in_flight.keys().copied().filter(|id| session.awaits_pubcomp(*id)).collect();
        received.into_iter().for_each(|id| self.settle(id, Settlement::Completed));
        // A client that is stuck on a timed-out message has not begun the next one.
        if is_caused_by_client(reason)
            && self.timer.timed_out_count == 0
            && let Some((oldest, _)) = self.timer.pending.front().copied()
            && self.in_flight.get(&oldest).is_some_and(|message| message.is_sent)
        {
            self.time_out(oldest, true);
        }
        let is_unsent = |id: &PacketId| self.in_flight.get(id).is_some_and(|message| !message.is_sent);
        let unsent: Vec<PacketId> = self.timer.pending.iter().map(|(id, _)| *id).filter(is_unsent).collect();
        unsent.into_iter().for_each(|id| self.settle(id, Settlement::Returned));
    }
}

/// Returns whether the end of a connection may be the client's reaction to a message.
fn is_caused_by_client(reason: DisconnectReason) -> bool {
    use DisconnectReason::{KeepAliveTimeout, Normal, NotAuthorized, TakenOver, TcpClosed};
    // An MQTT 3 client is disconnected as not authorized if it publishes a result on a forbidden topic.
    matches!(reason, Normal | TcpClosed | KeepAliveTimeout | TakenOver | NotAuthorized)
}

impl SharedGroupMemberships {
    /// Times out the oldest message from a group, if its deadline has passed. While the broker holds the
    /// client's input back, the timer starts anew.
    pub(super) fn handle_timeout(&mut self, session: &mut Session, is_input_held: bool, now: BootTime) {
        let Some(timeout) = self.current_timeout().filter(|timeout| now >= self.timer.started_at + *timeout) else {
            return;
        };
        if is_input_held {
            return self.timer.restart(now);
        }
        self.time_out_oldest(timeout, now);
        let has_only_timed_out = self.timer.pending.is_empty() && self.timer.timed_out_count > 0;
        if has_only_timed_out && session.available_window() == 0 {
            session.disconnect_for_ack_timeout();
        }
    }
}
