//! What one node knows about the storage of one tenant: its last reading, and what it has admitted since.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use rollcall_proto::time::BootTime;
use rollcall_schema::ids::GroupId;
use rollcall_schema::node::StoredByTenant;
use rollcall_state::tenants::TenantQuotas;
use tokio::sync::watch;

/// For this long, a reading is enough to refuse a message. So a flood at a full quota causes ten readings a second.
const FRESH_READING_AGE: Duration = Duration::from_millis(100);
const IDLE_TIME: Duration = Duration::from_secs(600);

/// How much of one quota a node may admit.
#[derive(Debug, Clone, Copy)]
pub(super) struct Allowance {
    pub limit: u64,
    /// The most that it admits between two readings.
    pub step: u64,
}

#[derive(Debug)]
pub(super) struct StorageAccount {
    /// Those in the registry, with the generation from which they were read.
    pub quotas: Option<(u64, TenantQuotas)>,
    by_shard: BTreeMap<GroupId, StoredByTenant>,
    /// The sum of `by_shard`. `None` before the first reading.
    stored: Option<StoredByTenant>,
    fresh_until: BootTime,
    /// What was admitted since the last reading began.
    admitted: StoredByTenant,
    /// The shards to which this node has written since a reading last began.
    written: BTreeSet<GroupId>,
    reading: Option<Reading>,
    used_at: BootTime,
}

#[derive(Debug)]
struct Reading {
    /// The part of `admitted` that it will include.
    included: StoredByTenant,
    /// Dropping it wakes those that wait.
    finished: watch::Sender<()>,
}

impl StorageAccount {
    pub fn new(now: BootTime) -> Self {
        StorageAccount {
            quotas: None,
            by_shard: BTreeMap::new(),
            stored: None,
            fresh_until: BootTime::default(),
            admitted: StoredByTenant::default(),
            written: BTreeSet::new(),
            reading: None,
            used_at: now,
        }
    }

    /// Returns whether `cost` fits into the quota on the `figure`, or `None` if only a new reading can tell.
    pub fn has_room(
        &mut self,
        figure: fn(StoredByTenant) -> u64,
        cost: StoredByTenant,
        Allowance { limit, step }: Allowance,
        now: BootTime,
    ) -> Option<bool> {
        self.used_at = now;
        let stored = figure(self.stored?);
        let admitted = figure(self.admitted);
        let cost = figure(cost);
        let is_fresh = now < self.fresh_until;
        // Directly after a reading, one message may be larger than a step. It could otherwise never be stored.
        let is_within_step = admitted + cost <= step || (is_fresh && admitted <= step);
        if is_within_step && stored + admitted + cost <= limit {
            return Some(true);
        }
        // What was admitted may have replaced other messages, or be delivered by now, so only a reading can refuse.
        (is_fresh && stored + cost > limit).then_some(false)
    }

    pub fn charge(&mut self, cost: StoredByTenant, shards: impl IntoIterator<Item = GroupId>) {
        self.admitted = sum([self.admitted, cost]);
        self.written.extend(shards);
    }

    /// Makes the next refusal wait for a reading that includes a removal from this shard.
    pub fn record_removal(&mut self, shard: GroupId) {
        self.fresh_until = BootTime::default();
        self.written.insert(shard);
    }

    /// Returns a channel that closes when the current reading ends. If none was in progress, the caller must make it, and gets
    /// the shards that were written to.
    pub fn join_reading(&mut self) -> (watch::Receiver<()>, Option<BTreeSet<GroupId>>) {
        if let Some(reading) = &self.reading {
            return (reading.finished.subscribe(), None);
        }
        let (finished, receiver) = watch::channel(());
        self.reading = Some(Reading { included: self.admitted, finished });
        (receiver, Some(std::mem::take(&mut self.written)))
    }

    /// Ends a reading. `figures` is `None` if it has failed, and may lack shards that were not `written` to.
    pub fn finish_reading(
        &mut self,
        figures: Option<Vec<(GroupId, StoredByTenant)>>,
        written: BTreeSet<GroupId>,
        now: BootTime,
    ) {
        let Some(Reading { included, .. }) = self.reading.take() else { return };
        let Some(figures) = figures else { return self.written.extend(written) };
        self.by_shard.extend(figures);
        self.by_shard.retain(|_, stored| *stored != StoredByTenant::default());
        self.stored = Some(sum(self.by_shard.values().copied()));
        self.fresh_until = now + FRESH_READING_AGE;
        self.admitted.retained_messages -= included.retained_messages;
        self.admitted.retained_bytes -= included.retained_bytes;
        self.admitted.retained_topic_bytes -= included.retained_topic_bytes;
        self.admitted.queued_bytes -= included.queued_bytes;
    }

    pub fn is_idle(&self, now: BootTime) -> bool {
        self.reading.is_none() && now.since(self.used_at) > IDLE_TIME
    }
}

pub(super) fn sum(parts: impl IntoIterator<Item = StoredByTenant>) -> StoredByTenant {
    parts.into_iter().fold(StoredByTenant::default(), |total, part| StoredByTenant {
        retained_messages: total.retained_messages + part.retained_messages,
        retained_bytes: total.retained_bytes + part.retained_bytes,
        retained_topic_bytes: total.retained_topic_bytes + part.retained_topic_bytes,
        queued_bytes: total.queued_bytes + part.queued_bytes,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const ALLOWANCE: Allowance = Allowance { limit: 100, step: 10 };

    fn bytes(queued_bytes: u64) -> StoredByTenant {
        StoredByTenant { queued_bytes, ..StoredByTenant::default() }
    }

    fn at(millis: u64) -> BootTime {
        BootTime::default() + Duration::from_millis(millis)
    }

    fn offer(account: &mut StorageAccount, cost: u64, millis: u64) -> Option<bool> {
        let has_room = account.has_room(|stored| stored.queued_bytes, bytes(cost), ALLOWANCE, at(millis))?;
        if has_room {
            account.charge(bytes(cost), [GroupId(1)]);
        }
        Some(has_room)
    }

    fn read(account: &mut StorageAccount, stored: Option<u64>, millis: u64) -> BTreeSet<GroupId> {
        let written = account.join_reading().1.unwrap();
        account.finish_reading(stored.map(|stored| vec![(GroupId(1), bytes(stored))]), written.clone(), at(millis));
        written
    }

    #[test]
    fn old_reading_admits_one_step_and_refuses_nothing() {
        let mut account = StorageAccount::new(at(0));
        assert_eq!(offer(&mut account, 1, 0), None);
        read(&mut account, Some(0), 0);
        assert_eq!([6, 4, 1].map(|cost| offer(&mut account, cost, 5_000)), [Some(true), Some(true), None]);
        read(&mut account, Some(95), 5_000);
        assert_eq!([6, 5, 1].map(|cost| offer(&mut account, cost, 5_000)), [Some(false), Some(true), None]);
        assert_eq!(offer(&mut account, 6, 6_000), None);
    }

    #[test]
    fn message_above_a_step_is_admitted_once_per_reading() {
        let mut account = StorageAccount::new(at(0));
        read(&mut account, Some(0), 0);
        assert_eq!([40, 40].map(|cost| offer(&mut account, cost, 1)), [Some(true), None]);
    }

    #[test]
    fn failed_reading_forgets_nothing() {
        let mut account = StorageAccount::new(at(0));
        read(&mut account, Some(0), 0);
        assert_eq!(offer(&mut account, 10, 1_000), Some(true));
        read(&mut account, None, 1_000);
        assert_eq!(offer(&mut account, 1, 1_000), None);
        assert_eq!(read(&mut account, Some(10), 1_000), [GroupId(1)].into());
    }
}
