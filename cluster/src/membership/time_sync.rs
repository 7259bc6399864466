//! What the roster's leader does for the time: where all nodes were stopped, the log's goes on from what a majority of the
//! voters has counted; and dates are those of the clock in their middle.

use std::sync::Arc;
use std::time::Duration;

use rollcall_proto::ids::LogTime;
use rollcall_proto::schema::roster::{ExpireSessions, roster_command};
use tokio::time::timeout;

use crate::consensus::cluster_clock::ClusterClock;
use crate::consensus::groups::RaftGroup;
use crate::consensus::propose::RosterClient;
use crate::consensus::peer_monitor::PeerMonitor;
use crate::node::downtime::{DowntimeClock, LOG_TIME_TOLERANCE_MS, quorum_time, median_offset_ms};
use crate::replica::RosterReplica;

pub(crate) struct TimeSync {
    pub replica: Arc<RosterReplica>,
    /// The roster's.
    pub group: Arc<RaftGroup>,
    pub proposals: RosterClient,
    pub peer_monitor: PeerMonitor,
    pub downtime_clock: Arc<DowntimeClock>,
    pub cluster_clock: Arc<ClusterClock>,
}

impl TimeSync {
    /// As the roster's leader.
    pub(crate) async fn tick(&self) {
        let me = self.replica.node_id();
        let clock = self.replica.clock();
        let voters = self.group.voters();
        let others: Vec<_> = voters.iter().filter_map(|voter| self.peer_monitor.clock_offsets(*voter)).collect();
        let wall_offsets = others.iter().map(|clocks| clocks.wall_clock_ms).chain([0]);
        self.cluster_clock.set_offset_ms(median_offset_ms(wall_offsets.collect()));
        let own = voters.contains(&me).then(|| self.downtime_clock.now().max(clock.now()));
        let counted = others.iter().map(|clocks| clocks.log_time()).chain(own);
        let Some(time) = quorum_time(voters.len(), counted.collect()) else { return };
        if time <= clock.now().after(LOG_TIME_TOLERANCE_MS) {
            return;
        }
        tracing::info!(seconds = time.since(clock.now()) / 1_000, "the cluster was away for so long");
        clock.observe(time);
        // Any entry takes it along.
        if let Err(error) = self.proposals.propose(roster_command::Kind::Expire(ExpireSessions::default())).await {
            tracing::debug!(%error, "the time has to wait");
        }
    }
}

/// Waits until the log's time includes the time for which the cluster was stopped. `started_at` is this node's own count at its
/// start. Its clock may be wrong, so that the log never gets there: hence `max_wait`.
pub(crate) async fn wait_for_downtime(replica: &RosterReplica, started_at: LogTime, max_wait: Duration) {
    let mut applied = replica.applied();
    let counted = applied.wait_for(|_| replica.roster().time().after(LOG_TIME_TOLERANCE_MS) >= started_at);
    drop(timeout(max_wait, counted).await);
}
