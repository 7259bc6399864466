//! The commands of a node's lifecycle: coming up with a new epoch, draining, stopping, being declared down and leaving
//! the cluster. Also reaps the sessions that an ended epoch still owns.

use rollcall_schema::ids::{NodeEpoch, NodeId};
use rollcall_schema::roster::{
    self as log, NodeDown, NodeRecord, NodeState, NodeUp, OrphanedSessions, ReapOrphans, Reason, roster_outcome,
};

use super::Roster;
use super::effects::{ProposingNode, RosterEffects, conflict, done, stale};
use super::session::{ConnectionEnd, SessionOwner};
use crate::page_map::PAGE_COUNT;

impl Roster {
    /// Starts a new epoch for a node, and ends its previous one. A retry with the same boot id returns the current
    /// epoch.
    pub(super) fn apply_node_up(
        &mut self,
        id: NodeId,
        up: &NodeUp,
        effects: &mut RosterEffects,
    ) -> roster_outcome::Kind {
        if self.removed_nodes.contains(&id) {
            return conflict("it was removed from the cluster; empty its node.data_dir to let it join as a new one");
        }
        let name_owner = self
            .nodes
            .values()
            .find(|other| other.name == up.name && other.id() != id && !is_leaving_and_not_running(other));
        if let Some(other) = name_owner {
            return conflict(&format!("the name {} belongs to another node of this cluster ({})", up.name, other.id()));
        }
        let known = self.nodes.get(&id);
        if let Some(node) = known.filter(|node| node.boot_id == up.boot_id && self.is_current(id, node.epoch())) {
            return roster_outcome::Kind::NodeEpoch(log::NodeEpochGranted { epoch: node.epoch });
        }
        let (ended, leaving) = known.map_or((NodeEpoch(0), false), |node| (node.epoch(), node.leaving));
        let zone = known.map(|node| node.zone.clone()).unwrap_or_default();
        let presence = known.and_then(|node| node.presence);
        if self.is_current(id, ended) {
            self.end_epoch(id, false);
            effects.fenced_nodes.push((id, ended));
        }
        let epoch = ended.next().0;
        let node = NodeRecord {
            id: id.0,
            name: up.name.clone(),
            mqtt_address: up.mqtt_address.clone(),
            rpc_address: up.rpc_address.clone(),
            http_address: up.http_address.clone(),
            version: up.version.clone(),
            epoch,
            boot_id: up.boot_id,
            state_since_ms: self.wall_time_ms,
            state: NodeState::Up.into(),
            leaving,
            zone,
            presence,
            ..NodeRecord::default()
        };
        self.nodes.insert(id, node);
        self.mark_alive(id, self.time);
        roster_outcome::Kind::NodeEpoch(log::NodeEpochGranted { epoch })
    }

    /// Marks the proposer as draining, so that its claims are refused.
    pub(super) fn apply_node_draining(&mut self, proposer: &ProposingNode) -> roster_outcome::Kind {
        self.set_node_state(proposer.node, NodeState::Draining);
        done()
    }

    /// Ends the proposer's epoch after a graceful stop.
    pub(super) fn apply_node_stopped(&mut self, proposer: &ProposingNode) -> roster_outcome::Kind {
        self.end_epoch(proposer.node, true);
        self.set_node_state(proposer.node, NodeState::Stopped);
        done()
    }

    /// Declares a node dead. This takes constant time: its sessions become orphans, which are reaped by later commands.
    pub(super) fn apply_node_down(&mut self, down: &NodeDown, effects: &mut RosterEffects) -> roster_outcome::Kind {
        if !self.is_current(down.node(), down.epoch()) {
            return stale();
        }
        self.end_epoch(down.node(), false);
        self.set_node_state(down.node(), NodeState::Down);
        effects.fenced_nodes.push((down.node(), down.epoch()));
        done()
    }

    /// Marks a node as leaving the cluster. Only one may leave at a time, so that no Raft group loses two members at
    /// once.
    pub(super) fn apply_node_leaving(&mut self, id: NodeId) -> roster_outcome::Kind {
        if let Some(other) = self.leaving_node().filter(|other| other.id() != id) {
            return conflict(&format!("{} is leaving: one node at a time", other.name));
        }
        if self.nodes.len() == 1 {
            return conflict("it is the only node of the cluster");
        }
        let Some(node) = self.nodes.get_mut(&id) else { return stale() };
        node.leaving = true;
        done()
    }

    /// Removes a leaving node for good. It must have stopped, and hold no shards and no orphans.
    pub(super) fn apply_node_removed(&mut self, id: NodeId, effects: &mut RosterEffects) -> roster_outcome::Kind {
        let Some(node) = self.nodes.get(&id) else { return stale() };
        let holds_data = self.placements.iter().any(|placement| placement.is_on(id))
            || self.orphans.keys().any(|(node, _)| *node == id);
        if !is_leaving_and_not_running(node) || holds_data {
            return conflict("the node still serves");
        }
        self.nodes.remove(&id);
        self.removed_nodes.insert(id);
        effects.placements_changed = true;
        done()
    }

    pub(super) fn set_node_state(&mut self, id: NodeId, state: NodeState) {
        let wall_time_ms = self.wall_time_ms;
        if let Some(node) = self.nodes.get_mut(&id) {
            node.set_state(state);
            node.state_since_ms = wall_time_ms;
        }
    }

    /// Turns the connections of a node's current epoch into orphans. `drained` says whether the node stopped
    /// gracefully.
    pub(super) fn end_epoch(&mut self, id: NodeId, drained: bool) {
        let Some(node) = self.nodes.get_mut(&id) else { return };
        let remaining = std::mem::take(&mut node.connections);
        if remaining > 0 {
            let NodeRecord { epoch, alive_at_ms, .. } = *node;
            let orphans = OrphanedSessions { node: id.0, epoch, remaining, next_page: 0, drained, alive_at_ms };
            self.orphans.insert((id, node.epoch()), orphans);
        }
    }

    /// Disconnects orphans page by page, continuing where the last command stopped, until `limit` is reached. A page is
    /// always finished.
    pub(super) fn reap(
        &mut self,
        proposer: &ProposingNode,
        reap: &ReapOrphans,
        effects: &mut RosterEffects,
    ) -> roster_outcome::Kind {
        let key = (reap.node(), reap.epoch());
        let Some(orphans) = self.orphans.get(&key) else { return stale() };
        let mut page = orphans.next_page as usize;
        let mut released = 0;
        while page < PAGE_COUNT && released < reap.limit && self.orphans.contains_key(&key) {
            released += self.reap_page(proposer, page, key, effects);
            page += 1;
        }
        if page == PAGE_COUNT {
            self.orphans.remove(&key);
        } else if let Some(orphans) = self.orphans.get_mut(&key) {
            orphans.next_page = page as u32;
        }
        done()
    }

    /// Disconnects the sessions in one page that the ended epoch owns, and returns their number.
    fn reap_page(
        &mut self,
        proposer: &ProposingNode,
        page: usize,
        node_epoch: (NodeId, NodeEpoch),
        effects: &mut RosterEffects,
    ) -> u32 {
        let orphaned: Vec<_> = self
            .sessions
            .page(page)
            .filter(|entry| entry.value.owner.is_some_and(|owner| (owner.node, owner.node_epoch) == node_epoch))
            .cloned()
            .collect();
        let released = orphaned.len() as u32;
        for session in orphaned {
            self.disconnect(proposer, session, &ConnectionEnd::new(Reason::ServerInternalError), effects);
        }
        released
    }

    /// Returns the disconnect reason for a connection whose node epoch has ended.
    pub(super) fn orphan_disconnect_reason(&self, owner: SessionOwner) -> Reason {
        match self.orphans.get(&(owner.node, owner.node_epoch)) {
            Some(orphans) if orphans.drained => Reason::GoAway,
            Some(_) | None => Reason::ServerInternalError,
        }
    }

    /// Subtracts an ended connection from its node's count, or from the orphans if that node epoch has ended.
    pub(super) fn uncount_connection(&mut self, owner: SessionOwner, is_current: bool) {
        if is_current {
            if let Some(node) = self.nodes.get_mut(&owner.node) {
                node.connections -= 1;
            }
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
}

/// Returns whether a node is leaving and no longer runs, so that its name can be reused.
fn is_leaving_and_not_running(node: &NodeRecord) -> bool {
    node.leaving && matches!(node.state(), NodeState::Down | NodeState::Stopped)
}
