//! The command that records a disaster recovery or a restore, and what the roster remembers of it.

use rollcall_schema::ids::{Epoch, NodeEpoch, NodeId};
use rollcall_schema::roster::{ClusterRecovered, NodeRecord, NodeState, RecoveryRecord, roster_outcome};

use super::Roster;
use super::effects::{RosterEffects, done};
use super::level::{BODY_FILES, RECOVERY_GENERATIONS};
use crate::generation::base_number;

impl Roster {
    /// Marks all former nodes as down and leaving, and resets the placements to the replicas that have survived.
    ///
    /// The recovery tool writes this command directly into the log, after a quorum has been lost for good.
    pub(super) fn apply_cluster_recovered(
        &mut self,
        cluster_recovered: &ClusterRecovered,
        effects: &mut RosterEffects,
    ) -> roster_outcome::Kind {
        if cluster_recovered.unique_ids {
            self.enable_unique_ids();
        }
        let others: Vec<(NodeId, NodeEpoch)> = self.nodes.values().map(|node| (node.id(), node.epoch())).collect();
        for (id, epoch) in others.into_iter().filter(|(id, _)| *id != cluster_recovered.node()) {
            if self.is_current(id, epoch) {
                self.end_epoch(id, false);
                effects.fenced_nodes.push((id, epoch));
            }
            self.set_node_state(id, NodeState::Down);
            if let Some(node) = self.nodes.get_mut(&id) {
                node.leaving = true;
            }
        }
        self.recover_splits(&cluster_recovered.splits, effects);
        for placement in &mut self.placements {
            placement.formed = cluster_recovered.shards.contains(&placement.shard);
            placement.members = if placement.formed { vec![cluster_recovered.node] } else { Vec::new() };
        }
        if !cluster_recovered.survivors.is_empty() {
            self.add_survivors(cluster_recovered);
            // Older versions would replay this entry differently, so there is no way back. The level is that of the first
            // release that writes it, because every later one must apply it in the same way.
            self.finalize_level(BODY_FILES);
        }
        if cluster_recovered.generation > 0 {
            self.begin_generation(cluster_recovered);
        }
        effects.placements_changed = true;
        done()
    }

    fn begin_generation(&mut self, cluster_recovered: &ClusterRecovered) {
        self.recovery = Some(RecoveryRecord {
            generation: cluster_recovered.generation,
            roster_index: cluster_recovered.roster_index,
            intact_shards: cluster_recovered.intact_shards.clone(),
            last_event_seq: self.seq.0,
            last_will_number: self.last_will_number(),
        });
        // A queue's incarnation is the log time of its creation. Those that only the lost entries knew now count as
        // ended, so that their shards delete them.
        self.shared_groups.last_incarnation = self.shared_groups.last_incarnation.max(Epoch(self.time.0));
        self.finalize_level(RECOVERY_GENERATIONS);
    }

    fn add_survivors(&mut self, cluster_recovered: &ClusterRecovered) {
        // The cluster of a restored backup may still be running, and nothing here may call it.
        for former in self.nodes.values_mut() {
            former.rpc_address.clear();
            former.http_address.clear();
        }
        // As members that are down, they keep their replicas however late they start.
        for survivor in &cluster_recovered.survivors {
            let node = NodeRecord {
                id: survivor.id,
                name: survivor.name.clone(),
                rpc_address: survivor.rpc_address.clone(),
                zone: self.node_named(&survivor.name).map(|former| former.zone.clone()).unwrap_or_default(),
                state: NodeState::Down.into(),
                state_since_ms: self.wall_time_ms,
                ..NodeRecord::default()
            };
            self.nodes.insert(node.id(), node);
        }
        for placement in &mut self.placements {
            if let Some(recovered) = cluster_recovered.placements.iter().find(|other| other.shard == placement.shard) {
                placement.clone_from(recovered);
            }
        }
    }

    /// Returns the latest recovery, if it has begun a [generation](crate::generation).
    pub fn recovery(&self) -> Option<&RecoveryRecord> {
        self.recovery.as_ref()
    }

    /// Returns the current generation, which is 0 until the first recovery.
    pub fn generation(&self) -> u64 {
        self.recovery.as_ref().map_or(0, |recovery| recovery.generation)
    }

    /// Returns the feature level that a new member must support. A recovery writes its entry before the level has risen.
    pub fn min_member_level(&self) -> u32 {
        if self.recovery.is_some() { self.level().max(RECOVERY_GENERATIONS) } else { self.level() }
    }

    /// Returns the epoch above which new connections are numbered. Shards may know lower ones that the roster has lost.
    pub(super) fn base_epoch(&self) -> Epoch {
        Epoch(base_number(self.generation()))
    }
}
