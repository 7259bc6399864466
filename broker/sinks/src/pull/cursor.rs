//! How far the consumers of a pull sink are, and which events they have received but not acknowledged. This is a pure
//! state machine; times are those of the roster's log.

use rollcall_proto::ids::{LogTime, Seq};
use serde::{Deserialize, Serialize};

use crate::journal::Position;

/// How many events consumers may have at the same time: all of them are stored with every change.
pub const MOST: usize = 1_000;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Cursor {
    /// All events up to this one were received at least once, or are not for this sink.
    #[serde(flatten)]
    pub position: Position,
    /// Sorted by `seq`.
    #[serde(default)]
    pub deliveries: Vec<Delivery>,
    /// The revision of the sink whose dead letters are among the deliveries.
    #[serde(default)]
    pub revision: u64,
}

/// An event that was received and not acknowledged.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Delivery {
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

impl Delivery {
    /// Each time an event is received, it gets another token.
    pub fn token(&self) -> String {
        format!("{}.{}.{}", self.seq, self.first, self.count)
    }

    pub fn first(&self) -> LogTime {
        LogTime(self.first)
    }
}

impl Cursor {
    pub fn has_room(&self) -> bool {
        self.deliveries.len() < MOST
    }

    fn place(&self, seq: Seq) -> Result<usize, usize> {
        self.deliveries.binary_search_by_key(&seq.0, |delivery| delivery.seq)
    }

    /// Events that can be received again.
    pub fn due(&self, now: LogTime) -> Vec<Delivery> {
        self.deliveries.iter().filter(|delivery| delivery.until <= now.0).cloned().collect()
    }

    /// When the next event can be received again.
    pub fn next_due(&self) -> Option<LogTime> {
        self.deliveries.iter().map(|delivery| LogTime(delivery.until)).min()
    }

    /// A consumer receives this event, and nobody else does for `lock` milliseconds.
    pub fn receive(&mut self, seq: Seq, now: LogTime, lock: u64) -> Delivery {
        let place = self.place(seq).unwrap_or_else(|place| {
            self.deliveries.insert(place, Delivery { seq: seq.0, ..Delivery::default() });
            place
        });
        let delivery = &mut self.deliveries[place];
        if delivery.count == 0 {
            delivery.first = now.0;
        }
        delivery.count += 1;
        delivery.until = now.after(lock).0;
        delivery.released = false;
        delivery.clone()
    }

    /// A dead letter can be received again, as if it never had been. False if there is no room for it.
    pub fn take_back(&mut self, seq: Seq) -> bool {
        let Err(place) = self.place(seq) else { return true };
        if self.has_room() {
            self.deliveries.insert(place, Delivery { seq: seq.0, released: true, ..Delivery::default() });
            return true;
        }
        false
    }

    /// The event that this token locks. `None` if the lock has expired, or was never there.
    pub fn locked(&mut self, token: &str, now: LogTime) -> Option<&mut Delivery> {
        let seq = token.split('.').next()?.parse().ok()?;
        let place = self.place(Seq(seq)).ok()?;
        let delivery = &mut self.deliveries[place];
        (!delivery.released && now.0 < delivery.until && delivery.token() == token).then_some(delivery)
    }

    /// Nobody will receive this event again.
    pub fn settle(&mut self, seq: Seq) {
        if let Ok(place) = self.place(seq) {
            self.deliveries.remove(place);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LOCK: u64 = 60;

    #[test]
    fn an_event_is_received_again_only_when_its_lock_has_expired_or_was_released() {
        let mut cursor = Cursor::default();
        let [first, second] = [Seq(7), Seq(9)].map(|seq| cursor.receive(seq, LogTime(100), LOCK));
        assert_eq!((first.count, cursor.due(LogTime(159)).len(), cursor.next_due()), (1, 0, Some(LogTime(160))));

        let released = cursor.locked(&second.token(), LogTime(110)).expect("it is locked");
        released.released = true;
        released.until = 130;
        assert!(cursor.locked(&second.token(), LogTime(111)).is_none(), "whoever gave it back has it no more");
        assert!(cursor.due(LogTime(129)).is_empty(), "the release has a delay");
        assert_eq!(cursor.due(LogTime(130)).iter().map(|delivery| delivery.seq).collect::<Vec<_>>(), [9]);

        assert!(cursor.locked(&first.token(), LogTime(160)).is_none(), "the lock has expired");
        let again = cursor.receive(Seq(7), LogTime(160), LOCK);
        assert_eq!((again.count, again.first), (2, 100));
        assert!(cursor.locked(&first.token(), LogTime(161)).is_none(), "it is another consumer's now");
        assert!(cursor.locked(&again.token(), LogTime(161)).is_some());
        cursor.settle(Seq(7));
        assert!(cursor.locked(&again.token(), LogTime(161)).is_none() && cursor.deliveries.len() == 1);
    }

    #[test]
    fn nonsense_is_no_token() {
        let mut cursor = Cursor::default();
        cursor.receive(Seq(7), LogTime(100), LOCK);
        for token in ["", "7", "7.100", "7.100.2", "8.100.1", "-7.100.1", "7.100.1 "] {
            assert!(cursor.locked(token, LogTime(101)).is_none(), "{token:?}");
        }
    }

    #[test]
    fn dead_letters_come_back_as_far_as_there_is_room() {
        let mut cursor = Cursor::default();
        for seq in 1..MOST as u64 {
            cursor.receive(Seq(seq * 2), LogTime(100), LOCK);
        }
        assert!(cursor.take_back(Seq(3)) && !cursor.take_back(Seq(5)), "there was room for one");
        assert!(cursor.take_back(Seq(3)), "it is there already");
        assert_eq!(cursor.due(LogTime(101)).len(), 1);
        assert_eq!(cursor.receive(Seq(3), LogTime(101), LOCK).count, 1);
    }

    #[test]
    fn others_read_the_position_of_a_cursor_as_that_of_any_sink() {
        let mut cursor = Cursor::default();
        cursor.position.after = 17;
        cursor.position.missed = 2;
        cursor.receive(Seq(17), LogTime(100), LOCK);
        let stored = serde_json::to_vec(&cursor).expect("JSON");
        assert_eq!(serde_json::from_slice::<Cursor>(&stored).expect("a cursor"), cursor);
        assert_eq!(serde_json::from_slice::<Position>(&stored).expect("a position"), cursor.position);
    }
}
