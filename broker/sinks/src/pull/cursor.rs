//! The state of a pull sink: its position, and the events that consumers have received but not acknowledged.
//!
//! This is a pure state machine. Times are in the roster's log time.

use rollcall_schema::ids::{LogTime, Seq};
use serde::{Deserialize, Serialize};

use crate::journal::SinkPosition;

/// The limit on unacknowledged events, because all of them are stored again with every change.
pub const MAX_UNACKNOWLEDGED_EVENTS: usize = 1_000;

/// The position and the unacknowledged events of a pull sink, as stored in the registry.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PullCursor {
    /// All events up to this position were received at least once, or do not match the sink's filters.
    #[serde(flatten)]
    pub position: SinkPosition,
    /// The unacknowledged events, sorted by `seq`.
    #[serde(default)]
    pub deliveries: Vec<PullDelivery>,
    /// The sink revision up to which retried dead letters have been added to `deliveries`.
    #[serde(default)]
    pub revision: u64,
}

/// An event that a consumer has received but not acknowledged.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PullDelivery {
    pub seq: u64,
    /// How many times the event has been received.
    pub count: u32,
    /// The log time at which the event was first received.
    #[serde(rename = "first")]
    pub first_received_at_ms: u64,
    /// The log time from which the event can be received again.
    #[serde(rename = "until")]
    pub available_at_ms: u64,
    /// Whether the consumer has released the event, which invalidates its lock token.
    #[serde(default)]
    pub released: bool,
}

impl PullDelivery {
    /// Returns the lock token, which is different each time the event is received.
    pub fn lock_token(&self) -> String {
        format!("{}.{}.{}", self.seq, self.first_received_at_ms, self.count)
    }

    pub fn first_received_at(&self) -> LogTime {
        LogTime(self.first_received_at_ms)
    }
}

impl PullCursor {
    pub fn has_room(&self) -> bool {
        self.deliveries.len() < MAX_UNACKNOWLEDGED_EVENTS
    }

    fn find_index(&self, seq: Seq) -> Result<usize, usize> {
        self.deliveries.binary_search_by_key(&seq.0, |delivery| delivery.seq)
    }

    /// Returns the events that can be received again.
    pub fn due_deliveries(&self, now: LogTime) -> Vec<PullDelivery> {
        self.deliveries.iter().filter(|delivery| delivery.available_at_ms <= now.0).cloned().collect()
    }

    /// Returns the earliest time at which an event can be received again.
    pub fn next_due(&self) -> Option<LogTime> {
        self.deliveries.iter().map(|delivery| LogTime(delivery.available_at_ms)).min()
    }

    /// Records that a consumer receives this event, and locks it for `lock_ms`.
    pub fn receive(&mut self, seq: Seq, now: LogTime, lock_ms: u64) -> PullDelivery {
        let index = self.find_index(seq).unwrap_or_else(|index| {
            self.deliveries.insert(index, PullDelivery { seq: seq.0, ..PullDelivery::default() });
            index
        });
        let delivery = &mut self.deliveries[index];
        if delivery.count == 0 {
            delivery.first_received_at_ms = now.0;
        }
        delivery.count += 1;
        delivery.available_at_ms = now.after(lock_ms).0;
        delivery.released = false;
        delivery.clone()
    }

    /// Makes a dead letter available again, with its count reset. Returns false if the cursor is full.
    pub fn requeue_dead_letter(&mut self, seq: Seq) -> bool {
        let Err(index) = self.find_index(seq) else { return true };
        if self.has_room() {
            self.deliveries.insert(index, PullDelivery { seq: seq.0, released: true, ..PullDelivery::default() });
            return true;
        }
        false
    }

    /// Finds the event that this token locks. Returns `None` if the token is unknown or its lock has expired.
    pub fn find_locked(&mut self, token: &str, now: LogTime) -> Option<&mut PullDelivery> {
        let seq = token.split('.').next()?.parse().ok()?;
        let index = self.find_index(Seq(seq)).ok()?;
        let delivery = &mut self.deliveries[index];
        (!delivery.released && now.0 < delivery.available_at_ms && delivery.lock_token() == token).then_some(delivery)
    }

    /// Removes an event, so that it is never received again.
    pub fn remove_delivery(&mut self, seq: Seq) {
        if let Ok(index) = self.find_index(seq) {
            self.deliveries.remove(index);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LOCK_MS: u64 = 60;

    #[test]
    fn event_is_redelivered_only_after_lock_expiry_or_release() {
        let mut cursor = PullCursor::default();
        let [first, second] = [Seq(7), Seq(9)].map(|seq| cursor.receive(seq, LogTime(100), LOCK_MS));
        assert_eq!(
            (first.count, cursor.due_deliveries(LogTime(159)).len(), cursor.next_due()),
            (1, 0, Some(LogTime(160)))
        );

        let released = cursor.find_locked(&second.lock_token(), LogTime(110)).expect("event should be locked");
        released.released = true;
        released.available_at_ms = 130;
        assert!(cursor.find_locked(&second.lock_token(), LogTime(111)).is_none(), "a released token is invalid");
        assert!(cursor.due_deliveries(LogTime(129)).is_empty(), "the release has a delay");
        assert_eq!(cursor.due_deliveries(LogTime(130)).iter().map(|delivery| delivery.seq).collect::<Vec<_>>(), [9]);

        assert!(cursor.find_locked(&first.lock_token(), LogTime(160)).is_none(), "the lock has expired");
        let again = cursor.receive(Seq(7), LogTime(160), LOCK_MS);
        assert_eq!((again.count, again.first_received_at_ms), (2, 100));
        assert!(cursor.find_locked(&first.lock_token(), LogTime(161)).is_none(), "the event has a new lock token");
        assert!(cursor.find_locked(&again.lock_token(), LogTime(161)).is_some());
        cursor.remove_delivery(Seq(7));
        assert!(cursor.find_locked(&again.lock_token(), LogTime(161)).is_none() && cursor.deliveries.len() == 1);
    }

    #[test]
    fn malformed_lock_token_is_rejected() {
        let mut cursor = PullCursor::default();
        cursor.receive(Seq(7), LogTime(100), LOCK_MS);
        for token in ["", "7", "7.100", "7.100.2", "8.100.1", "-7.100.1", "7.100.1 "] {
            assert!(cursor.find_locked(token, LogTime(101)).is_none(), "{token:?}");
        }
    }

    #[test]
    fn dead_letters_are_requeued_while_there_is_room() {
        let mut cursor = PullCursor::default();
        for seq in 1..MAX_UNACKNOWLEDGED_EVENTS as u64 {
            cursor.receive(Seq(seq * 2), LogTime(100), LOCK_MS);
        }
        assert!(cursor.requeue_dead_letter(Seq(3)) && !cursor.requeue_dead_letter(Seq(5)), "there was room for one");
        assert!(cursor.requeue_dead_letter(Seq(3)), "it is already requeued");
        assert_eq!(cursor.due_deliveries(LogTime(101)).len(), 1);
        assert_eq!(cursor.receive(Seq(3), LogTime(101), LOCK_MS).count, 1);
    }

    #[test]
    fn stored_cursor_parses_as_a_sink_position() {
        let mut cursor = PullCursor::default();
        cursor.position.after = 17;
        cursor.position.missed = 2;
        cursor.receive(Seq(17), LogTime(100), LOCK_MS);
        let stored = serde_json::to_vec(&cursor).expect("JSON conversion failed");
        assert_eq!(serde_json::from_slice::<PullCursor>(&stored).expect("failed to parse cursor"), cursor);
        assert_eq!(serde_json::from_slice::<SinkPosition>(&stored).expect("failed to parse position"), cursor.position);
    }
}
