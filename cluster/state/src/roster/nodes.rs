//! The cluster's nodes and their lifecycle: coming up with a new epoch, draining, stopping, being declared down and
//! leaving. Also counts the connections of each node epoch.

mod lifecycle;

use std::collections::{BTreeMap, BTreeSet};

use rollcall_schema::ids::{LogTime, NodeEpoch, NodeId};
use rollcall_schema::roster::{
    NodePresenceConfig, NodeRecord, NodeState, OrphanedSessions, Reason, RosterBatch, RosterOutcome,
    RosterSnapshotHeader, TakeoverKind, roster_outcome,
};

use super::clock::RosterClock;
use super::effects::done;
use super::level::DEVICE_PRESENCE;
use super::session::{NEVER_EXPIRES, SessionOwner};
use super::zones::NodeZones;
use crate::batch_history::BatchHistory as _;
use crate::page_map::PAGE_COUNT;
use crate::stable_hash::stable_hash;

/// An event that is logged sooner than this after it happened has the time of its log entry.
pub(super) const MIN_REPORTED_DELAY_MS: u64 = 1_000;

/// The roster's nodes.
///
/// Each connection is counted once: in its node's record while that epoch is current, and as an orphan afterwards.
#[derive(Debug, Clone, Default)]
pub struct NodeTable {
    records: BTreeMap<NodeId, NodeRecord>,
    /// The sessions still to be reaped, by node and ended epoch.
    orphans: BTreeMap<(NodeId, NodeEpoch), OrphanedSessions>,
    /// Nodes that were removed from the cluster and can never come up again.
    removed: BTreeSet<NodeId>,
}

impl NodeTable {
    pub fn iter(&self) -> impl Iterator<Item = &NodeRecord> {
        self.records.values()
    }

    pub fn get(&self, id: NodeId) -> Option<&NodeRecord> {
        self.records.get(&id)
    }

    /// Returns the node with this name. While a node is being replaced, two share its name, and the one that is not
    /// leaving is returned.
    pub fn named(&self, name: &str) -> Option<&NodeRecord> {
        self.records.values().filter(|node| node.name == name).min_by_key(|node| node.leaving)
    }

    /// Returns whether `epoch` is the node's current epoch and has not ended.
    pub fn is_current(&self, node: NodeId, epoch: NodeEpoch) -> bool {
        self.records.get(&node).is_some_and(|record| {
            record.epoch() == epoch && matches!(record.state(), NodeState::Up | NodeState::Draining)
        })
    }

    /// Iterates over the nodes that are [up or draining](Self::is_current), with their epochs.
    pub fn current_epochs(&self) -> impl Iterator<Item = (NodeId, NodeEpoch)> {
        self.iter().map(|node| (node.id(), node.epoch())).filter(|(id, epoch)| self.is_current(*id, *epoch))
    }

    /// Returns whether a node is a member that has stopped, or was declared down.
    pub fn is_down(&self, node: NodeId) -> bool {
        self.records.get(&node).is_some_and(|record| !self.is_current(node, record.epoch()))
    }

    /// Returns whether the node was a member and has been removed from the cluster, or left behind by a recovery.
    pub fn was_removed(&self, id: NodeId) -> bool {
        self.removed.contains(&id) || self.get(id).is_some_and(|node| node.leaving && node.rpc_address.is_empty())
    }

    /// Returns whether any node is leaving or has been removed, also by a recovery or a restore.
    pub fn has_removed(&self) -> bool {
        !self.removed.is_empty() || self.leaving().is_some()
    }

    /// Returns a node that is being removed from the cluster, if there is one.
    pub fn leaving(&self) -> Option<&NodeRecord> {
        self.records.values().find(|node| node.leaving)
    }

    /// Iterates over the ended node epochs whose sessions still have to be reaped.
    pub fn orphans(&self) -> impl Iterator<Item = &OrphanedSessions> {
        self.orphans.values()
    }

    /// Returns the members that are not leaving.
    pub fn staying(&self) -> Vec<NodeId> {
        self.iter().filter(|node| !node.leaving).map(|node| node.id()).collect()
    }

    /// Returns the zones of all nodes.
    pub fn zones(&self) -> NodeZones {
        self.iter().map(|node| (node.id(), node.zone.clone())).collect()
    }

    /// Returns the highest limit of the nodes that stay in the cluster, or [`NEVER_EXPIRES`] if one of them has none.
    pub fn session_expiry_limit_secs(&self) -> u32 {
        let staying = self.records.values().filter(|node| !node.leaving);
        staying.map(|node| node.session_expiry_max_secs.unwrap_or(NEVER_EXPIRES)).max().unwrap_or(NEVER_EXPIRES)
    }

    /// Iterates over the names of the nodes that stay in the cluster, each with its limits if it has reported them.
    pub fn presence_configs(&self) -> impl Iterator<Item = (&str, Option<NodePresenceConfig>)> {
        self.records.values().filter(|node| !node.leaving).map(|node| (node.name.as_str(), node.presence))
    }

    /// Returns the largest size limit of any node.
    pub fn agreed_presence_max_bytes(&self, own_bytes: u64) -> u64 {
        self.presence_configs().filter_map(|(_, config)| Some(config?.max_bytes)).fold(own_bytes, u64::max)
    }

    /// Returns whether the connection's node epoch has not ended.
    pub(super) fn is_running(&self, owner: SessionOwner) -> bool {
        self.is_current(owner.node, owner.node_epoch)
    }

    /// Returns the disconnect reason for a connection whose node epoch has ended.
    pub(super) fn orphan_disconnect_reason(&self, owner: SessionOwner) -> Reason {
        match self.orphans.get(&(owner.node, owner.node_epoch)) {
            Some(orphans) if orphans.drained => Reason::GoAway,
            Some(_) | None => Reason::ServerInternalError,
        }
    }

    /// Returns when the node of a connection was last alive, if its epoch has ended or it does not answer.
    pub(super) fn lost_node_alive_at_ms(&self, owner: SessionOwner, takeover: TakeoverKind) -> Option<u64> {
        let alive_at_ms = match self.orphans.get(&(owner.node, owner.node_epoch)) {
            Some(orphans) => orphans.alive_at_ms,
            None if takeover == TakeoverKind::NodeUnreachable => self.records.get(&owner.node)?.alive_at_ms,
            None => return None,
        };
        Some(alive_at_ms).filter(|at_ms| *at_ms > 0)
    }

    /// Counts a new connection of a node's current epoch.
    pub(super) fn count_connection(&mut self, id: NodeId) {
        self.update(id, |node| node.connections += 1);
    }

    /// Subtracts an ended connection from its node's count, or from the orphans if that node epoch has ended.
    pub(super) fn uncount_connection(&mut self, owner: SessionOwner) {
        if self.is_running(owner) {
            self.update(owner.node, |node| node.connections -= 1);
            return;
        }
        let key = (owner.node, owner.node_epoch);
        if let Some(orphans) = self.orphans.get_mut(&key) {
            orphans.remaining -= 1;
            if orphans.remaining == 0 {
                self.orphans.remove(&key);
            }
        }
    }

    /// Returns the page of the session table at which the reaping of an ended epoch continues, if it still has orphans.
    pub(super) fn next_orphan_page(&self, node_epoch: (NodeId, NodeEpoch)) -> Option<usize> {
        self.orphans.get(&node_epoch).map(|orphans| orphans.next_page as usize)
    }

    /// Records that the orphans in that page are disconnected.
    pub(super) fn finish_orphan_page(&mut self, node_epoch: (NodeId, NodeEpoch)) {
        let Some(orphans) = self.orphans.get_mut(&node_epoch) else { return };
        orphans.next_page += 1;
        if orphans.next_page as usize == PAGE_COUNT {
            self.orphans.remove(&node_epoch);
        }
    }

    /// Records that a node, and so its connections, were alive when it proposed the oldest command of a batch.
    ///
    /// That may be seconds before the batch is logged, and a node that was cut off may have closed them meanwhile.
    pub(super) fn mark_alive(&mut self, id: NodeId, proposed_at: LogTime, clock: RosterClock, level: u32) {
        let Some(node) = self.records.get_mut(&id).filter(|_| level >= DEVICE_PRESENCE) else { return };
        let delay_ms = clock.time.since(proposed_at);
        node.alive_at_ms = if delay_ms < MIN_REPORTED_DELAY_MS {
            clock.wall_time_ms
        } else {
            clock.wall_time_ms.saturating_sub(delay_ms).max(node.alive_at_ms)
        };
    }

    /// Remembers the outcomes of a node's batch, for a retry.
    pub(super) fn record_batch(&mut self, batch: &RosterBatch, outcomes: &[RosterOutcome]) {
        self.update(batch.node(), |node| node.record(batch.number, batch.in_flight_before, outcomes));
    }

    /// Returns a hash that changes whenever a node comes up or goes down.
    pub fn epochs_hash(&self) -> u64 {
        let hash_node = |node: &NodeRecord| {
            let is_up = u8::from(self.is_current(node.id(), node.epoch()));
            stable_hash(&[&node.id.to_le_bytes(), &node.epoch.to_le_bytes(), &[is_up]])
        };
        self.iter().map(hash_node).fold(0, u64::wrapping_add)
    }

    pub(super) fn set_zone(&mut self, id: NodeId, zone: &str) -> roster_outcome::Kind {
        self.update(id, |node| zone.clone_into(&mut node.zone));
        done()
    }

    /// Records a node's `session.expiry_max`, until it comes up again.
    pub(super) fn set_session_expiry_limit(&mut self, id: NodeId, max_secs: Option<u32>) -> roster_outcome::Kind {
        self.update(id, |node| node.session_expiry_max_secs = max_secs);
        done()
    }

    pub(super) fn set_presence_config(&mut self, id: NodeId, config: NodePresenceConfig) -> roster_outcome::Kind {
        self.update(id, |node| node.presence = Some(config));
        done()
    }

    fn update(&mut self, id: NodeId, change: impl FnOnce(&mut NodeRecord)) {
        if let Some(node) = self.records.get_mut(&id) {
            change(node);
        }
    }

    pub(super) fn from_header(header: &RosterSnapshotHeader) -> Self {
        NodeTable {
            records: header.nodes.iter().map(|node| (node.id(), node.clone())).collect(),
            orphans: header.orphans.iter().map(|orphans| ((orphans.node(), orphans.epoch()), *orphans)).collect(),
            removed: header.removed.iter().copied().map(NodeId).collect(),
        }
    }

    pub(super) fn write_header(&self, header: &mut RosterSnapshotHeader) {
        let NodeTable { records, orphans, removed } = self;
        header.nodes = records.values().cloned().collect();
        header.orphans = orphans.values().copied().collect();
        header.removed = removed.iter().map(|node| node.0).collect();
    }

    /// Panics unless the counts are those of these connections.
    pub(super) fn check_invariants(&self, owners: impl Iterator<Item = SessionOwner>) {
        let mut owned = BTreeMap::<_, u64>::new();
        for owner in owners {
            *owned.entry((owner.node, owner.node_epoch)).or_default() += 1;
        }
        for node in self.iter() {
            let is_current = self.is_current(node.id(), node.epoch());
            let count = if is_current { owned.remove(&(node.id(), node.epoch())).unwrap_or(0) } else { 0 };
            assert_eq!(node.connections, count, "connections of node {}", node.id());
        }
        let orphaned: BTreeMap<_, _> = self.orphans.iter().map(|(key, orphans)| (*key, orphans.remaining)).collect();
        assert_eq!(owned, orphaned, "orphans of ended node epochs");
    }
}
