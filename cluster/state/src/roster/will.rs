//! Wills: kept with the session, and from the end of the connection on by themselves, until everyone has them.
//!
//! A will that was left waits for its delay; once it is due a retained one is *firing* until its shard has committed it;
//! *matched* it is published. It goes through these once, whatever commands are repeated.

mod commands;

use std::collections::BTreeMap;
use std::sync::Arc;

use rollcall_proto::ids::{Epoch, LogTime};
use rollcall_proto::schema::roster::{self as wire, SessionWill, WillId, WillState};

use crate::sorted_map::SortedMap;

/// What one connection left.
#[derive(Debug, Clone, PartialEq)]
pub struct PendingWill {
    pub client_id: Arc<str>,
    /// Epoch of the connection that left it.
    pub epoch: Epoch,
    pub will: Arc<SessionWill>,
    /// Milliseconds since 1970.
    pub due_at: LogTime,
    /// Its place in the order in which wills were matched; 0 before.
    pub number: u64,
    /// Milliseconds since 1970; 0 before.
    pub matched_at: LogTime,
    /// Where a retained will lies in its shard's log; 0 before it does.
    pub retained_index: u64,
}

/// Each will is in one of them.
#[derive(Debug, Clone, Default)]
pub(super) struct WillStore {
    /// By client id: a session has at most one, while it is offline.
    waiting: SortedMap<Arc<str>, Arc<PendingWill>>,
    /// The same ones, by the time at which they are due.
    by_due_time: SortedMap<(LogTime, Arc<str>), ()>,
    firing: SortedMap<(Arc<str>, Epoch), Arc<PendingWill>>,
    /// By number.
    matched: SortedMap<u64, Arc<PendingWill>>,
    /// Their numbers, by whose they are.
    matched_numbers: SortedMap<(Arc<str>, Epoch), u64>,
    /// Number of the last one that was matched.
    last_number: u64,
    /// All matched ones up to this number are in the inboxes that they are for.
    delivered_up_to: u64,
    /// How many bytes the messages of all firing and matched wills take.
    bytes: u64,
}

impl WillStore {
    /// None; the last one matched was that, and the last one that all inboxes have.
    pub fn new(last_number: u64, delivered_up_to: u64) -> WillStore {
        WillStore { last_number, delivered_up_to, ..WillStore::default() }
    }

    pub fn len(&self) -> usize {
        self.waiting.len() + self.firing.len() + self.matched.len()
    }

    fn add_waiting(&mut self, will: Arc<PendingWill>) {
        self.by_due_time.insert((will.due_at, will.client_id.clone()), ());
        self.waiting.insert(will.client_id.clone(), will);
    }

    fn take_waiting(&mut self, client_id: &str) -> Option<Arc<PendingWill>> {
        let will = self.waiting.remove(client_id)?;
        self.by_due_time.remove(&(will.due_at, will.client_id.clone()));
        Some(will)
    }

    fn add_firing(&mut self, will: Arc<PendingWill>) {
        self.bytes += will.will.message.len() as u64;
        self.firing.insert((will.client_id.clone(), will.epoch), will);
    }

    fn take_firing(&mut self, client_id: &str, epoch: Epoch) -> Option<Arc<PendingWill>> {
        let will = self.firing.remove(&(Arc::from(client_id), epoch))?;
        self.bytes -= will.will.message.len() as u64;
        Some(will)
    }

    fn add_matched(&mut self, will: Arc<PendingWill>) {
        self.bytes += will.will.message.len() as u64;
        self.matched_numbers.insert((will.client_id.clone(), will.epoch), will.number);
        self.matched.insert(will.number, will);
    }

    fn remove_matched(&mut self, number: u64) {
        if let Some(will) = self.matched.remove(&number) {
            self.bytes -= will.will.message.len() as u64;
            self.matched_numbers.remove(&(will.client_id.clone(), will.epoch));
        }
    }

    /// Panics if the tables disagree.
    pub fn check_invariants(&self) {
        let due = self.waiting.iter().map(|(client_id, will)| ((will.due_at, client_id.clone()), ()));
        let due: BTreeMap<_, _> = due.collect();
        assert!(self.by_due_time.iter().eq(due.iter()), "wills by the time at which they are due");
        let numbers = self.matched.iter().map(|(number, will)| ((will.client_id.clone(), will.epoch), *number));
        let numbers: BTreeMap<_, _> = numbers.collect();
        assert!(self.matched_numbers.iter().eq(numbers.iter()), "matched wills by whose they are");
        let published = self.firing.iter().map(|(_, will)| will).chain(self.matched.iter().map(|(_, will)| will));
        assert_eq!(self.bytes, published.map(|will| will.will.message.len() as u64).sum::<u64>());
        assert!(self.delivered_up_to <= self.last_number);
    }

    /// As a snapshot holds them.
    pub fn records(&self) -> impl Iterator<Item = wire::PendingWillRecord> {
        let waiting = self.waiting.iter().map(|(_, will)| will.to_wire(WillState::Waiting));
        let firing = self.firing.iter().map(|(_, will)| will.to_wire(WillState::Firing));
        let matched = self.matched.iter().map(|(_, will)| will.to_wire(WillState::Matched));
        waiting.chain(firing).chain(matched)
    }

    /// Takes back one of [`Self::records`].
    pub fn restore(&mut self, record: wire::PendingWillRecord) {
        let state = record.state();
        let will = Arc::new(PendingWill::from_wire(record));
        match state {
            WillState::Waiting | WillState::Unspecified => self.add_waiting(will),
            WillState::Firing => self.add_firing(will),
            WillState::Matched => self.add_matched(will),
        }
    }
}

impl PendingWill {
    fn to_wire(&self, state: WillState) -> wire::PendingWillRecord {
        wire::PendingWillRecord {
            client_id: self.client_id.to_string(),
            epoch: self.epoch.0,
            will: Some((*self.will).clone()),
            state: state.into(),
            due_at_ms: self.due_at.0,
            number: self.number,
            matched_at_ms: self.matched_at.0,
            retained_index: self.retained_index,
        }
    }

    fn from_wire(record: wire::PendingWillRecord) -> PendingWill {
        PendingWill {
            epoch: record.epoch(),
            client_id: record.client_id.into(),
            will: Arc::new(record.will.unwrap_or_default()),
            due_at: LogTime(record.due_at_ms),
            number: record.number,
            matched_at: LogTime(record.matched_at_ms),
            retained_index: record.retained_index,
        }
    }

    pub fn id(&self) -> WillId {
        WillId { client_id: self.client_id.to_string(), epoch: self.epoch.0, retained_index: self.retained_index }
    }
}
