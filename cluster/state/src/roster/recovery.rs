//! The command that records a disaster recovery or a restore, and what the roster remembers of it.

use rollcall_schema::ids::Epoch;
use rollcall_schema::roster::{ClusterRecovered, RecoveryRecord, roster_outcome};

use super::Roster;
use super::effects::{RosterEffects, done};
use super::level::{BODY_FILES, RECOVERY_GENERATIONS};
use super::upgrade::finalize_level;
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
        self.nodes.abandon_others(cluster_recovered.node(), self.clock, effects);
        self.shards.recover(cluster_recovered, effects);
        if !cluster_recovered.splits.is_empty() {
            self.group_queues().update_shards(effects);
        }
        if !cluster_recovered.survivors.is_empty() {
            self.nodes.add_survivors(cluster_recovered, self.clock);
            // Older versions would replay this entry differently, so there is no way back. The level is that of the first
            // release that writes it, because every later one must apply it in the same way.
            finalize_level(&mut self.registry, BODY_FILES);
        }
        if cluster_recovered.generation > 0 {
            self.begin_generation(cluster_recovered);
        }
        done()
    }

    fn begin_generation(&mut self, cluster_recovered: &ClusterRecovered) {
        self.recovery = Some(RecoveryRecord {
            generation: cluster_recovered.generation,
            roster_index: cluster_recovered.roster_index,
            intact_shards: cluster_recovered.intact_shards.clone(),
            last_event_seq: self.seq.0,
            last_will_number: self.wills.last_number(),
        });
        self.shared_groups.end_lost_queues(self.clock.time);
        finalize_level(&mut self.registry, RECOVERY_GENERATIONS);
    }

    /// Returns the latest recovery, if it has begun a [generation](crate::generation).
    pub fn recovery(&self) -> Option<&RecoveryRecord> {
        self.recovery.as_ref()
    }

    /// Returns the current generation, which is 0 until the first recovery.
    pub fn generation(&self) -> u64 {
        self.recovery.as_ref().map_or(0, |recovery| recovery.generation)
    }

    /// Returns the epoch above which new connections are numbered. Shards may know lower ones that the roster has lost.
    pub(super) fn base_epoch(&self) -> Epoch {
        Epoch(base_number(self.generation()))
    }
}
