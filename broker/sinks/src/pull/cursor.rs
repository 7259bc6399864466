//! How far the consumers of a pull sink are, and which events they have received but not acknowledged. This is a pure
//! state machine; times are those of the roster's log.

use rollcall_proto::ids::{LogTime, Seq};
use serde::{Deserialize, Serialize};

use crate::journal::SinkPosition;

/// How many events consumers may have at the same time: all of them are stored with every change.
pub const MAX_UNACKNOWLEDGED_EVENTS: usize = 1_000;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PullCursor {
    /// All events up to this one were received at least once, or are not for this sink.
    #[serde(flatten)]
    pub position: SinkPosition,
    /// Sorted by `seq`.
    #[serde(default)]
    pub deliveries: Vec<PullDelivery>,
    /// The revision of the sink whose dead letters are among the deliveries.
    #[serde(default)]
    pub revision: u64,
}

/// An event that was received and not acknowledged.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PullDelivery {
    pub seq: u64,
    /// How often it was received.
    pub count: u32,
    /// When it was received for the first time.
    pub first: u64,
    /// From then on, it can be received again.
    pub until: u64,
    /// The consumer has given it back, so its token is no longer valid.
    #[serde(default)]
    pub released: bool,
}

impl PullDelivery {
    /// Each time an event is received, it gets another token.
    pub fn lock_token(&self) -> String {
        format!("{}.{}.{}", self.seq, self.first, self.count)
    }

    pub fn first_received_at(&self) -> LogTime {
        LogTime(self.first)
    }
}

impl PullCursor {
    pub fn has_room(&self) -> bool {
        self.deliveries.len() < MAX_UNACKNOWLEDGED_EVENTS
    }

    fn find_index(&self, seq: Seq) -> Result<usize, usize> {
        self.deliveries.binary_search_by_key(&seq.0, |delivery| delivery.seq)
    }

    /// Events that can be received again.
    pub fn due_deliveries(&self, now: LogTime) -> Vec<PullDelivery> {
        self.deliveries.iter().filter(|delivery| delivery.until <= now.0).cloned().collect()
    }

    /// When the next event can be received again.
    pub fn next_due(&self) -> Option<LogTime> {
        self.deliveries.iter().map(|delivery| LogTime(delivery.until)).min()
    }

    /// A consumer receives this event, and nobody else does for `lock` milliseconds.
    pub fn receive(&mut self, seq: Seq, now: LogTime, lock_ms: u64) -> PullDelivery {
        let index = self.find_index(seq).unwrap_or_else(|index| {
            self.deliveries.insert(index, PullDelivery { seq: seq.0, ..PullDelivery::default() });
            index
        });
        let delivery = &mut self.deliveries[index];
        if delivery.count == 0 {
            delivery.first = now.0;
        }
        delivery.count += 1;
        delivery.until = now.after(lock_ms).0;
        delivery.released = false;
        delivery.clone()
    }

    /// A dead letter can be received again, as if it never had been. False if there is no room for it.
    pub fn requeue_dead_letter(&mut self, seq: Seq) -> bool {
        let Err(index) = self.find_index(seq) else { return true };
        if self.has_room() {
            self.deliveries.insert(index, PullDelivery { seq: seq.0, released: true, ..PullDelivery::default() });
            return true;
        }
        false
    }

    /// The event that this token locks. `None` if the lock has expired, or was never there.
    pub fn find_locked(&mut self, token: &str, now: LogTime) -> Option<&mut PullDelivery> {
        let seq = token.split('.').next()?.parse().ok()?;
        let index = self.find_index(Seq(seq)).ok()?;
        let delivery = &mut self.deliveries[index];
        (!delivery.released && now.0 < delivery.until && delivery.lock_token() == token).then_some(delivery)
    }

    /// Nobody will receive this event again.
    pub fn settle(&mut self, seq: Seq) {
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
        assert_eq!((first.count, cursor.due_deliveries(LogTime(159)).len(), cursor.next_due()), (1, 0, Some(LogTime(160))));

        let released = cursor.find_locked(&second.lock_token(), LogTime(110)).expect("it is locked");
        released.released = true;
        released.until = 130;
        assert!(cursor.find_locked(&second.lock_token(), LogTime(111)).is_none(), "whoever gave it back has it no more");
        assert!(cursor.due_deliveries(LogTime(129)).is_empty(), "the release has a delay");
        assert_eq!(cursor.due_deliveries(LogTime(130)).iter().map(|delivery| delivery.seq).collect::<Vec<_>>(), [9]);

        assert!(cursor.find_locked(&first.lock_token(), LogTime(160)).is_none(), "the lock has expired");
        let again = cursor.receive(Seq(7), LogTime(160), LOCK_MS);
        assert_eq!((again.count, again.first), (2, 100));
        assert!(cursor.find_locked(&first.lock_token(), LogTime(161)).is_none(), "it is another consumer's now");
        assert!(cursor.find_locked(&again.lock_token(), LogTime(161)).is_some());
        cursor.settle(Seq(7));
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
        assert!(cursor.requeue_dead_letter(Seq(3)), "it is there already");
        assert_eq!(cursor.due_deliveries(LogTime(101)).len(), 1);
        assert_eq!(cursor.receive(Seq(3), LogTime(101), LOCK_MS).count, 1);
    }

    #[test]
    fn stored_cursor_parses_as_a_sink_position() {
        let mut cursor = PullCursor::default();
        cursor.position.after = 17;
        cursor.position.missed = 2;
        cursor.receive(Seq(17), LogTime(100), LOCK_MS);
        let stored = serde_json::to_vec(&cursor).expect("JSON");
        assert_eq!(serde_json::from_slice::<PullCursor>(&stored).expect("a cursor"), cursor);
        assert_eq!(serde_json::from_slice::<SinkPosition>(&stored).expect("a position"), cursor.position);
    }
}
