//! Wills from the end of their connection until they have reached all subscribers.
//!
//! While its connection lasts, a will is part of the session. Afterwards it passes through these states, once each,
//! however often commands are retried:
//!
//! 1. *Waiting*: its delay has not passed. Resuming the session cancels it, and so does `RevokeWills`.
//! 2. *Firing*: it is due, and its shard must first commit it as a retained message. Wills without RETAIN skip this
//!    state.
//! 3. *Matched*: it is numbered and published to the subscriptions that exist at this log entry. It is kept until
//!    `DropWills`.

mod commands;

use std::collections::BTreeMap;
use std::sync::Arc;

use rollcall_proto::client_id::{ClientId, SharedClientId};
use rollcall_proto::tenant::{self, Tenant};
use rollcall_schema::ids::{Epoch, LogTime};
use rollcall_schema::roster::{self as wire, RosterSnapshotHeader, SessionWill, WillId, WillState};

use crate::sorted_map::SortedMap;

/// The will of an ended connection, kept until it has reached all subscribers: it is waiting for its delay, being
/// published, or published but not yet delivered everywhere.
#[derive(Debug, Clone, PartialEq)]
pub struct PendingWill {
    pub client_id: SharedClientId,
    /// The epoch of the connection that left the will.
    pub epoch: Epoch,
    pub will: Arc<SessionWill>,
    /// The log time at which the will delay interval ends.
    pub due_at: LogTime,
    /// Its position in the order in which wills were published. 0 until it is published.
    pub number: u64,
    /// When the will was published, that is, matched against the subscriptions. 0 until then.
    pub matched_at: LogTime,
    /// For a retained will: the index at which its shard's log stored it. 0 until the will is published.
    pub retained_index: u64,
}

/// All pending wills. Each is in exactly one of `waiting`, `firing` and `matched`.
#[derive(Debug, Clone, Default)]
pub struct WillStore {
    /// The wills whose delay has not passed, by client id. A session has at most one, and only while it is offline.
    waiting: SortedMap<SharedClientId, Arc<PendingWill>>,
    /// An index of `waiting` by due time.
    by_due_time: SortedMap<(LogTime, SharedClientId), ()>,
    /// The due wills that their shards have yet to commit as retained messages, by client id and epoch.
    firing: SortedMap<(SharedClientId, Epoch), Arc<PendingWill>>,
    /// The published wills that have not been dropped yet, by number.
    matched: SortedMap<u64, Arc<PendingWill>>,
    /// The numbers in `matched`, by client id and epoch.
    matched_numbers: SortedMap<(SharedClientId, Epoch), u64>,
    /// The number of the last published will.
    last_number: u64,
    /// All published wills up to this number are in their subscribers' inboxes.
    delivered_up_to: u64,
    /// The total message size of all waiting wills.
    waiting_bytes: u64,
    /// The total message size of all firing and matched wills.
    bytes: u64,
    /// The total message size of each tenant's wills, in all three states.
    bytes_by_tenant: SortedMap<Tenant, u64>,
}

impl WillStore {
    /// Creates an empty store that continues the numbering of a snapshot.
    pub(super) fn from_header(header: &RosterSnapshotHeader) -> WillStore {
        WillStore {
            last_number: header.last_will_number,
            delivered_up_to: header.wills_delivered,
            ..WillStore::default()
        }
    }

    pub(super) fn write_header(&self, header: &mut RosterSnapshotHeader) {
        header.will_count = (self.waiting.len() + self.firing.len() + self.matched.len()) as u64;
        header.last_will_number = self.last_number;
        header.wills_delivered = self.delivered_up_to;
    }

    /// Returns the total message size of a tenant's pending wills.
    pub fn bytes_of_tenant(&self, name: &str) -> u64 {
        self.bytes_by_tenant.get(name).copied().unwrap_or_default()
    }

    /// Calls `change` with the total of the will's tenant, if it has one, and the will's size.
    fn update_tenant(&mut self, will: &PendingWill, change: impl FnOnce(&mut u64, u64)) {
        let Some(name) = tenant::name_in(&will.client_id) else { return };
        let bytes = will.will.message.len() as u64;
        self.bytes_by_tenant.update_or_default(name, || Tenant::of(&will.client_id), |total| change(total, bytes));
    }

    fn add_waiting(&mut self, will: Arc<PendingWill>) {
        self.by_due_time.insert((will.due_at, will.client_id.clone()), ());
        self.waiting_bytes += will.will.message.len() as u64;
        self.update_tenant(&will, |total, bytes| *total += bytes);
        self.waiting.insert(will.client_id.clone(), will);
    }

    fn take_waiting(&mut self, client_id: &ClientId) -> Option<Arc<PendingWill>> {
        let will = self.waiting.remove(client_id)?;
        self.by_due_time.remove(&(will.due_at, will.client_id.clone()));
        self.waiting_bytes -= will.will.message.len() as u64;
        self.update_tenant(&will, |total, bytes| *total -= bytes);
        Some(will)
    }

    fn add_firing(&mut self, will: Arc<PendingWill>) {
        self.bytes += will.will.message.len() as u64;
        self.update_tenant(&will, |total, bytes| *total += bytes);
        self.firing.insert((will.client_id.clone(), will.epoch), will);
    }

    fn take_firing(&mut self, client_id: &ClientId, epoch: Epoch) -> Option<Arc<PendingWill>> {
        let will = self.firing.remove(&(SharedClientId::from(client_id), epoch))?;
        self.bytes -= will.will.message.len() as u64;
        self.update_tenant(&will, |total, bytes| *total -= bytes);
        Some(will)
    }

    fn add_matched(&mut self, will: Arc<PendingWill>) {
        self.bytes += will.will.message.len() as u64;
        self.update_tenant(&will, |total, bytes| *total += bytes);
        self.matched_numbers.insert((will.client_id.clone(), will.epoch), will.number);
        self.matched.insert(will.number, will);
    }

    fn remove_matched(&mut self, number: u64) {
        if let Some(will) = self.matched.remove(&number) {
            self.bytes -= will.will.message.len() as u64;
            self.update_tenant(&will, |total, bytes| *total -= bytes);
            self.matched_numbers.remove(&(will.client_id.clone(), will.epoch));
        }
    }

    /// Panics if the indexes or counters disagree with the wills.
    pub(super) fn check_invariants(&self) {
        let due = self.waiting.iter().map(|(client_id, will)| ((will.due_at, client_id.clone()), ()));
        let due: BTreeMap<_, _> = due.collect();
        assert!(self.by_due_time.iter().eq(due.iter()), "wills by the time at which they are due");
        let numbers = self.matched.iter().map(|(number, will)| ((will.client_id.clone(), will.epoch), *number));
        let numbers: BTreeMap<_, _> = numbers.collect();
        assert!(self.matched_numbers.iter().eq(numbers.iter()), "matched wills by client id and epoch");
        assert_eq!(
            self.waiting_bytes,
            self.waiting.iter().map(|(_, will)| will.will.message.len() as u64).sum::<u64>()
        );
        let published = self.firing.iter().map(|(_, will)| will).chain(self.matched.iter().map(|(_, will)| will));
        assert_eq!(self.bytes, published.map(|will| will.will.message.len() as u64).sum::<u64>());
        assert!(self.delivered_up_to <= self.last_number);
        let mut recounted = WillStore::default();
        self.iter().for_each(|will| recounted.update_tenant(will, |total, bytes| *total += bytes));
        assert_eq!(self.bytes_by_tenant, recounted.bytes_by_tenant, "size of the wills by tenant");
    }

    /// Returns all wills as snapshot records.
    pub(super) fn records(&self) -> impl Iterator<Item = wire::PendingWillRecord> {
        let waiting = self.waiting.iter().map(|(_, will)| will.to_wire(WillState::Waiting));
        let firing = self.firing.iter().map(|(_, will)| will.to_wire(WillState::Firing));
        let matched = self.matched.iter().map(|(_, will)| will.to_wire(WillState::Matched));
        waiting.chain(firing).chain(matched)
    }

    /// Adds a will from a snapshot.
    pub(super) fn restore(&mut self, record: wire::PendingWillRecord) {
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
            client_id: SharedClientId::from_validated(record.client_id),
            will: Arc::new(record.will.unwrap_or_default()),
            due_at: LogTime(record.due_at_ms),
            number: record.number,
            matched_at: LogTime(record.matched_at_ms),
            retained_index: record.retained_index,
        }
    }

    /// Returns the id by which commands refer to this will.
    pub fn id(&self) -> WillId {
        WillId { client_id: self.client_id.to_string(), epoch: self.epoch.0, retained_index: self.retained_index }
    }
}
