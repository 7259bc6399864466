//! Withdraws a node with an almost full disk from the shards that can do without it.
//!
//! A shard can if its other voters are a quorum of nodes that respond, have room and have caught up. Publishes then go on,
//! and the local replica gives up its leadership and [refuses](crate::node::low_disk) entries. It still votes. It takes part
//! again when the disk has room, when that quorum is lost, or when catching up would free space.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use rollcall_schema::ids::{GroupId, NodeId};
use rollcall_schema::node::PingReply;
use tokio::time::timeout;

use super::watchdog::transfer_leadership;
use crate::consensus::groups::RaftGroups;
use crate::consensus::peer_monitor::{PINGS_PER_LEASE, PeerMonitor};
use crate::consensus::quorum::is_quorum;
use crate::node::clock::next_tick;
use crate::node::config::ClusterNodeConfig;
use crate::node::disk_space::DiskSpaceMonitor;
use crate::node::low_disk::ReplicaAdmission;
use crate::replica::RosterReplica;

/// How often the decision is renewed while the disk is almost full.
const LOW_DISK_INTERVAL: Duration = Duration::from_millis(100);
/// A replica catches up in order to free space if that shrinks it by this much, and by this fraction (1/N) of its size.
const MIN_FREED_BYTES: u64 = 1 << 20;
const MIN_FREED_DIVISOR: u64 = 8;

/// The other voters of a shard that have room and have caught up, if they are a quorum.
#[derive(Debug, Default, PartialEq)]
struct QuorumWithRoom {
    voters: BTreeSet<NodeId>,
    /// All voters that they know, with or without room.
    known_voters: BTreeSet<NodeId>,
    /// The size of the shard's messages on those voters.
    stored_bytes: u64,
}

/// The task that decides which shards can do without this node, and withdraws from them while its disk is almost full.
pub(crate) struct LowDiskTask {
    pub config: Arc<ClusterNodeConfig>,
    pub replica: Arc<RosterReplica>,
    pub groups: Arc<RaftGroups>,
    pub disk_space: Arc<DiskSpaceMonitor>,
    pub admission: Arc<ReplicaAdmission>,
    pub peer_monitor: Arc<PeerMonitor>,
    /// The dispensable shards as of the last announcement to the peers, or `None` if the disk had room.
    pub announced: Option<BTreeSet<GroupId>>,
}

impl LowDiskTask {
    pub(crate) async fn run(mut self) {
        let mut low_nodes = self.disk_space.watch();
        loop {
            let quorums = self.update_dispensable_shards();
            self.withdraw_from(&quorums).await;
            // A node with room decides too, so that no publish is refused at the moment when its disk becomes low.
            let interval =
                if self.disk_space.is_low() { LOW_DISK_INTERVAL } else { self.config.route_lease / PINGS_PER_LEASE };
            tokio::select! {
                biased;
                _ = low_nodes.changed() => {}
                () = next_tick(interval) => {}
            }
        }
    }

    /// Decides which shards can do without this node, and announces a change. Returns those shards if the disk is low.
    fn update_dispensable_shards(&mut self) -> BTreeMap<GroupId, QuorumWithRoom> {
        let Self { config, replica, disk_space, admission, .. } = self;
        let quorums = quorums_with_room(&self.peer_monitor.recent_replies(config.route_lease));
        admission.set_dispensable(replica.node_id(), quorums.keys().copied().collect());
        let is_low = disk_space.is_low();
        let status = is_low.then(|| quorums.keys().copied().collect());
        if status != self.announced {
            self.announced = status;
            self.peer_monitor.announce_disk_status();
        }
        if is_low { quorums } else { BTreeMap::new() }
    }

    /// Withdraws from these shards, and resumes all others.
    async fn withdraw_from(&self, quorums: &BTreeMap<GroupId, QuorumWithRoom>) {
        let Self { groups, admission, .. } = self;
        let mut withdrawn = BTreeSet::new();
        // A learner goes on as far as its entries fit. It is the repair of a shard for which no other node has room.
        for (shard_id, quorum) in quorums.iter().filter(|(_, quorum)| quorum.known_voters.contains(&groups.node_id())) {
            let Some((group, shard)) = groups.get(*shard_id).zip(groups.shard(*shard_id)) else { continue };
            let own_bytes = shard.shard().body_bytes();
            if group.leader_term().is_some() {
                // A Raft instance that is waiting for the disk may never take the request.
                drop(timeout(LOW_DISK_INTERVAL, transfer_leadership(&group, &quorum.voters, &quorum.voters)).await);
            } else if !would_free_space(own_bytes, quorum.stored_bytes) {
                withdrawn.insert(*shard_id);
                shard.set_paused(true);
            }
        }
        let previous = admission.set_withdrawn(&withdrawn);
        for shard in previous.difference(&withdrawn).filter_map(|shard_id| groups.shard(*shard_id)) {
            shard.set_paused(false);
        }
    }
}

/// Returns the shards in which the nodes that have given `replies` are a quorum with room.
///
/// The memberships come from the replies too, because that of a withdrawn replica may be outdated.
fn quorums_with_room(replies: &BTreeMap<NodeId, PingReply>) -> BTreeMap<GroupId, QuorumWithRoom> {
    let is_healthy =
        |reply: &PingReply| !(reply.low_disk_space || reply.unhealthy_disk || reply.fenced || reply.is_stopping);
    let mut quorums: BTreeMap<GroupId, QuorumWithRoom> = BTreeMap::new();
    let mut voter_sets: BTreeMap<GroupId, Vec<BTreeSet<NodeId>>> = BTreeMap::new();
    for (node, reply) in replies.iter().filter(|(_, reply)| is_healthy(reply)) {
        for summary in &reply.shards {
            let quorum = quorums.entry(summary.shard()).or_default();
            quorum.voters.insert(*node);
            quorum.stored_bytes = quorum.stored_bytes.max(summary.stored_bytes);
            quorum.known_voters.extend(summary.voter_sets.iter().flat_map(|voters| voters.ids()));
            let reported = summary.voter_sets.iter().map(|voters| voters.ids().collect());
            voter_sets.entry(summary.shard()).or_default().extend(reported);
        }
    }
    quorums.retain(|shard, quorum| is_quorum(&voter_sets[shard], |voter| quorum.voters.contains(&voter)));
    quorums
}

/// Returns whether the other voters have deleted enough of what this replica still holds.
fn would_free_space(own_bytes: u64, current_bytes: u64) -> bool {
    own_bytes.saturating_sub(current_bytes) >= MIN_FREED_BYTES.max(own_bytes / MIN_FREED_DIVISOR)
}

#[cfg(test)]
mod tests {
    use rollcall_schema::node::{ShardSummary, VoterSet};

    use super::*;

    fn voter_of(voter_sets: &[&[u64]]) -> PingReply {
        let voter_sets = voter_sets.iter().map(|ids| VoterSet { ids: ids.to_vec() }).collect();
        PingReply {
            shards: vec![ShardSummary { shard: 1, voter_sets, ..ShardSummary::default() }],
            ..PingReply::default()
        }
    }

    /// Returns whether node 1 is dispensable if these are the replies of the nodes from 2 on.
    fn is_dispensable(replies: &[&PingReply]) -> bool {
        let replies = (2..).map(NodeId).zip(replies.iter().copied().cloned()).collect();
        quorums_with_room(&replies).contains_key(&GroupId(1))
    }

    #[test]
    fn node_is_dispensable_only_if_the_others_are_a_quorum() {
        assert!(!is_dispensable(&[]));
        assert!(!is_dispensable(&[&voter_of(&[&[1, 2]])]));
        let of_three = voter_of(&[&[1, 2, 3]]);
        assert!(is_dispensable(&[&of_three, &of_three]));
        assert!(!is_dispensable(&[&of_three]));
        let of_five = voter_of(&[&[1, 2, 3, 4, 5]]);
        assert!(is_dispensable(&[&of_five, &of_five, &of_five]));
        assert!(!is_dispensable(&[&of_five, &of_five]));
    }

    #[test]
    fn sick_or_lagging_voter_does_not_count() {
        let healthy = voter_of(&[&[1, 2, 3]]);
        let others = [
            PingReply { low_disk_space: true, ..healthy.clone() },
            PingReply { unhealthy_disk: true, ..healthy.clone() },
            PingReply { fenced: true, ..healthy.clone() },
            PingReply { is_stopping: true, ..healthy.clone() },
            PingReply::default(),
        ];
        assert!(others.iter().all(|other| !is_dispensable(&[&healthy, other])));
    }

    #[test]
    fn membership_change_needs_a_quorum_of_both_sides() {
        let joint = voter_of(&[&[1, 2, 3], &[1, 2, 4]]);
        assert!(!is_dispensable(&[&joint, &joint]));
        assert!(is_dispensable(&[&joint, &joint, &joint]));
    }

    #[test]
    fn replica_catches_up_only_for_a_substantial_deletion() {
        let results = [(100, 0), (100, 80), (100, 95), (100, 200), (0, 0)]
            .map(|(own_mib, current_mib)| would_free_space(own_mib << 20, current_mib << 20));
        assert_eq!(results, [true, true, false, false, false]);
    }
}
