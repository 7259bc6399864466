//! Keeps the state that stays in memory within what the smallest node can hold.
//!
//! A node charges the [cost](rollcall_state::cost) of a command before it proposes it. Commands that remove state are free.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use rollcall_proto::time::BootTime;
use rollcall_schema::ids::NodeId;
use rollcall_schema::node::StateReport;
use rollcall_schema::roster::TenantQuota;
use rollcall_util::clock::boottime;

use super::groups::RaftGroups;
use crate::admission::ReachedLimit;
use crate::node::disk_space::DiskSpaceMonitor;
use crate::replica::RosterReplica;

/// The memory for the program, its caches and messages, unless that is more than half of `node.max_memory`.
const MAX_WORKING_MEMORY_BYTES: u64 = 512 << 20;
/// The state may take this fraction (1/N) of a disk, which holds two snapshots of it and a log of the same size.
const DISK_DIVISOR: u64 = 3;
/// The smallest budget. The program itself needs more memory than that.
const MIN_BUDGET_BYTES: u64 = 4 << 20;
/// The shards and the reports of other nodes are read again after this time, or once this much has been charged.
const MAX_ESTIMATE_AGE: Duration = Duration::from_millis(100);
const MAX_UNMEASURED_BYTES: u64 = 256 << 10;

/// What is added to the state.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum StateGrowth {
    RetainedTopic,
    /// A session, a subscription or a will.
    Session,
    /// Little that ends with its connection, or a client that returns to its session.
    Connection,
    RegistryEntry,
}

impl StateGrowth {
    /// Returns how much of the budget may be in use afterwards. The last room is for those who can free some: clients that
    /// delete what they have made, and operators who set a quota or block a client.
    fn max_percent(self) -> u64 {
        match self {
            Self::RetainedTopic => 80,
            Self::Session => 90,
            Self::Connection => 95,
            Self::RegistryEntry => 100,
        }
    }
}

/// How much state there is, and how much there may be.
#[derive(Debug, Clone, Copy)]
pub struct StateUse {
    pub used_bytes: u64,
    pub budget_bytes: u64,
}

/// One tenant's part of the budget.
pub(crate) struct TenantShare<'a> {
    pub tenant: &'a str,
    /// What the tenant has left, apart from its reservations.
    pub free_bytes: u64,
}

/// The budget as this node sees it.
pub(crate) struct StateBudget {
    max_memory_bytes: u64,
    replica: Arc<RosterReplica>,
    groups: Arc<RaftGroups>,
    disk_space: Arc<DiskSpaceMonitor>,
    reports: Mutex<BTreeMap<NodeId, StateReport>>,
    ledger: Mutex<Ledger>,
}

#[derive(Default)]
struct Ledger {
    /// The smallest budget and the most retained topics of any node.
    estimate: StateReport,
    estimate_expires_at: BootTime,
    unmeasured_bytes: u64,
    /// The lowest cost of the roster since this budget has applied.
    min_roster_bytes: Option<u64>,
    /// The cost of the commands that this node has in flight.
    reserved_bytes: u64,
    reserved_by_tenant: BTreeMap<Box<str>, u64>,
}

impl Ledger {
    /// Returns how much state there may be after a growth of this kind.
    fn max_bytes(&mut self, growth: StateGrowth, roster_bytes: u64) -> u64 {
        let threshold = |growth: StateGrowth| self.estimate.budget_bytes / 100 * growth.max_percent();
        // State from a larger budget, or from a version without one, must not take the room of those who can free some.
        let min_roster_bytes =
            *self.min_roster_bytes.insert(roster_bytes.min(self.min_roster_bytes.unwrap_or(u64::MAX)));
        let inherited_bytes = min_roster_bytes + self.estimate.retained_topic_bytes;
        let excess_bytes = inherited_bytes.saturating_sub(threshold(StateGrowth::Session));
        match growth {
            StateGrowth::RetainedTopic | StateGrowth::Session => threshold(growth),
            StateGrowth::Connection | StateGrowth::RegistryEntry => threshold(growth) + excess_bytes,
        }
    }
}

/// Counts the cost of a command until it is dropped. Keep it until the command is applied.
pub(crate) struct StateReservation<'a> {
    budget: &'a StateBudget,
    bytes: u64,
    tenant: Option<Box<str>>,
}

impl StateBudget {
    pub fn new(
        max_memory_bytes: u64,
        replica: Arc<RosterReplica>,
        groups: Arc<RaftGroups>,
        disk_space: Arc<DiskSpaceMonitor>,
    ) -> Self {
        let reports = Mutex::default();
        StateBudget { max_memory_bytes, replica, groups, disk_space, reports, ledger: Mutex::default() }
    }

    /// Returns what this node tells the others.
    pub fn local_report(&self) -> StateReport {
        let shards = self.groups.all().into_iter().filter_map(|group| self.groups.shard(group.group_id));
        StateReport {
            budget_bytes: budget_bytes(self.max_memory_bytes, self.disk_space.usage().total_bytes),
            retained_topic_bytes: shards.map(|replica| replica.shard().retained_topic_bytes()).sum(),
        }
    }

    pub fn record_report(&self, node: NodeId, report: StateReport) {
        self.reports.lock().insert(node, report);
    }

    /// Returns the size of the state and its budget, which may be a moment old. The caller must not hold a lock on
    /// replicated state.
    pub fn current_use(&self) -> StateUse {
        let estimate = self.current_ledger().estimate;
        let used_bytes = self.replica.cost_bytes() + estimate.retained_topic_bytes;
        StateUse { used_bytes, budget_bytes: estimate.budget_bytes }
    }

    /// Locks the ledger, and renews its estimate if that has expired.
    fn current_ledger(&self) -> MutexGuard<'_, Ledger> {
        let ledger = self.ledger.lock();
        if boottime() < ledger.estimate_expires_at {
            return ledger;
        }
        // The measurement waits for locks on replicated state, and reservations must not wait with it.
        drop(ledger);
        let mut estimate = self.local_report();
        {
            let roster = self.replica.roster();
            let mut reports = self.reports.lock();
            reports.retain(|node, _| roster.nodes().get(*node).is_some());
            for (node, report) in reports.iter() {
                // A node that is down must be able to start again. But it cannot report that topics were deleted.
                estimate.budget_bytes = estimate.budget_bytes.min(report.budget_bytes);
                if !roster.nodes().is_down(*node) {
                    estimate.retained_topic_bytes = estimate.retained_topic_bytes.max(report.retained_topic_bytes);
                }
            }
        }
        let mut ledger = self.ledger.lock();
        if estimate.budget_bytes != ledger.estimate.budget_bytes {
            ledger.min_roster_bytes = None;
        }
        ledger.estimate = estimate;
        ledger.estimate_expires_at = boottime() + MAX_ESTIMATE_AGE;
        ledger.unmeasured_bytes = 0;
        ledger
    }

    /// Reserves room for what a command adds. The caller must not hold a lock on replicated state.
    pub fn reserve(
        &self,
        growth: StateGrowth,
        bytes: u64,
        share: Option<TenantShare<'_>>,
    ) -> Result<StateReservation<'_>, ReachedLimit> {
        let mut reservation = StateReservation { budget: self, bytes: 0, tenant: None };
        if bytes == 0 {
            return Ok(reservation);
        }
        let mut ledger = self.current_ledger();
        // The use is read under the lock. A command that has released its reservation by now is applied, and so is in it.
        let roster_bytes = self.replica.cost_bytes();
        let used_bytes = roster_bytes + ledger.estimate.retained_topic_bytes;
        let reserved_of = |share: &TenantShare<'_>| ledger.reserved_by_tenant.get(share.tenant).copied().unwrap_or(0);
        if share.as_ref().is_some_and(|share| reserved_of(share) + bytes > share.free_bytes) {
            return Err(ReachedLimit::Tenant(TenantQuota::SessionMemory));
        }
        if used_bytes + ledger.reserved_bytes + bytes > ledger.max_bytes(growth, roster_bytes) {
            return Err(ReachedLimit::State);
        }
        ledger.reserved_bytes += bytes;
        ledger.unmeasured_bytes += bytes;
        if ledger.unmeasured_bytes > MAX_UNMEASURED_BYTES {
            ledger.estimate_expires_at = BootTime::default();
        }
        reservation.bytes = bytes;
        if let Some(TenantShare { tenant, .. }) = share {
            *ledger.reserved_by_tenant.entry(tenant.into()).or_default() += bytes;
            reservation.tenant = Some(tenant.into());
        }
        Ok(reservation)
    }
}

impl Drop for StateReservation<'_> {
    fn drop(&mut self) {
        self.release(self.bytes);
    }
}

impl StateReservation<'_> {
    /// Ends the reservation for a part that has been applied.
    pub fn release(&mut self, bytes: u64) {
        let bytes = bytes.min(self.bytes);
        if bytes == 0 {
            return;
        }
        self.bytes -= bytes;
        let mut ledger = self.budget.ledger.lock();
        ledger.reserved_bytes -= bytes;
        if let Some(tenant) = &self.tenant
            && let Some(reserved) = ledger.reserved_by_tenant.get_mut(tenant)
        {
            *reserved -= bytes;
            if *reserved == 0 {
                ledger.reserved_by_tenant.remove(tenant);
            }
        }
    }
}

/// Returns the budget of one node. A third of the memory beyond the working memory stays free.
fn budget_bytes(max_memory_bytes: u64, disk_bytes: u64) -> u64 {
    let working_bytes = MAX_WORKING_MEMORY_BYTES.min(max_memory_bytes / 2);
    ((max_memory_bytes - working_bytes) / 3 * 2).min(disk_bytes / DISK_DIVISOR).max(MIN_BUDGET_BYTES)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn budget_follows_the_memory_unless_the_disk_is_small() {
        let mib = |memory_mib: u64, disk_mib: u64| budget_bytes(memory_mib << 20, disk_mib << 20) >> 20;
        assert_eq!([128, 512, 1_024, 8_192].map(|memory_mib| mib(memory_mib, 100_000)), [42, 170, 341, 5_120]);
        assert_eq!([300, 1].map(|disk_mib| mib(8_192, disk_mib)), [100, 4]);
    }
}
