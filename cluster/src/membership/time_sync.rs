//! Keeps the cluster's two clocks right, on the roster leader.
//!
//! After all nodes were stopped, it advances log time by the downtime that a majority of the voters has measured. It
//! also points the [`ClusterClock`] at the median of the voters' wall clocks.

use std::sync::Arc;
use std::time::Duration;

use rollcall_schema::ids::LogTime;
use rollcall_schema::roster::{ExpireSessions, roster_command};
use tokio::time::timeout;

use crate::consensus::cluster_clock::ClusterClock;
use crate::consensus::groups::RaftGroup;
use crate::consensus::peer_monitor::PeerMonitor;
use crate::consensus::propose::RosterClient;
use crate::node::downtime::{DowntimeClock, LOG_TIME_TOLERANCE_MS, median_offset_ms, quorum_time};
use crate::replica::RosterReplica;

/// Adjusts log time and the cluster's wall clock from the clocks that the voters report in their pings.
pub(crate) struct TimeSync {
    pub replica: Arc<RosterReplica>,
    /// The roster group.
    pub group: Arc<RaftGroup>,
    pub proposals: RosterClient,
    pub peer_monitor: PeerMonitor,
    pub downtime_clock: Arc<DowntimeClock>,
    pub cluster_clock: Arc<ClusterClock>,
}

impl TimeSync {
    /// Adjusts both clocks once. Call it only while this node leads the roster.
    pub(crate) async fn tick(&self) {
        let me = self.replica.node_id();
        let clock = self.replica.clock();
        let voters = self.group.voters();
        let others: Vec<_> = voters.iter().filter_map(|voter| self.peer_monitor.clock_offsets(*voter)).collect();
        let wall_offsets = others.iter().map(|clocks| clocks.wall_clock_ms).chain([0]);
        self.cluster_clock.set_offset_ms(median_offset_ms(wall_offsets.collect()));
        let local_estimate = voters.contains(&me).then(|| self.downtime_clock.now().max(clock.now()));
        let estimates = others.iter().map(|clocks| clocks.log_time()).chain(local_estimate);
        let Some(time) = quorum_time(voters.len(), estimates.collect()) else { return };
        if time <= clock.now().after(LOG_TIME_TOLERANCE_MS) {
            return;
        }
        let downtime = Duration::from_secs(time.since(clock.now()) / 1_000);
        tracing::info!(?downtime, "advancing log time after cluster downtime");
        clock.observe(time);
        // Any entry records the new time in the log, so propose an empty command.
        if let Err(error) = self.proposals.propose(roster_command::Kind::Expire(ExpireSessions::default())).await {
            tracing::debug!(%error, "failed to commit advanced log time");
        }
    }
}

/// Waits until log time includes the downtime of the cluster.
///
/// `started_at` is this node's estimate of log time at its start. Its clock may be wrong, so the log may never get
/// there, and the wait ends after `max_wait`.
pub(crate) async fn wait_for_downtime(replica: &RosterReplica, started_at: LogTime, max_wait: Duration) {
    let mut applied = replica.applied();
    let includes_downtime = applied.wait_for(|_| replica.roster().time().after(LOG_TIME_TOLERANCE_MS) >= started_at);
    drop(timeout(max_wait, includes_downtime).await);
}
