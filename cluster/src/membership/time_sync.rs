//! Keeps the cluster's two clocks right, on the roster leader.
//!
//! After all nodes were stopped, it advances log time by the downtime that a majority of the voters has measured. It
//! also points the cluster's wall clock at the median of the voters' wall clocks.

use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use rollcall_schema::ids::{LogTime, NodeId};
use rollcall_schema::roster::{ExpireSessions, roster_command};
use tokio::time::timeout;

use crate::consensus::groups::RaftGroup;
use crate::consensus::leader_service::LeaderService;
use crate::consensus::peer_monitor::PeerMonitor;
use crate::consensus::roster_queue::RosterClient;
use crate::node::config::ClusterNodeConfig;
use crate::node::downtime::{
    DowntimeClock, LOG_TIME_TOLERANCE_MS, RUNNING_TOLERANCE_MS, median_offset_ms, quorum_time,
};
use crate::replica::RosterReplica;
use crate::transport::peers::PeerConnections;

/// Adjusts log time and the cluster's wall clock from the clocks that the voters report in their pings.
pub(crate) struct TimeSync {
    pub config: Arc<ClusterNodeConfig>,
    pub replica: Arc<RosterReplica>,
    pub leader_service: Arc<LeaderService>,
    pub peers: PeerConnections,
    pub downtime_clock: Arc<DowntimeClock>,
    /// The roster group.
    pub group: Arc<RaftGroup>,
    pub proposals: RosterClient,
    pub peer_monitor: Arc<PeerMonitor>,
}

impl TimeSync {
    /// Adjusts both clocks once. Call it only while this node leads the roster.
    ///
    /// Returns false if the downtime is still undecided. The roster commits nothing until then.
    pub(crate) async fn tick(&self) -> bool {
        let Self { replica, downtime_clock, leader_service, .. } = self;
        let clock = replica.clock();
        let voters = self.group.voters();
        let others: Vec<_> = voters.iter().filter_map(|voter| self.peer_monitor.clock_offsets(*voter)).collect();
        let wall_offsets = others.iter().map(|clocks| clocks.wall_clock_ms).chain([0]);
        leader_service.cluster_clock().set_offset_ms(median_offset_ms(wall_offsets.collect()));
        let is_undecided = downtime_clock.has_undecided_downtime(clock);
        let time = if is_undecided {
            let Some(time) = self.request_quorum_time().await else { return false };
            time
        } else {
            let local_estimate = voters.contains(&replica.node_id()).then(|| downtime_clock.now().max(clock.now()));
            let estimates = others.iter().map(|clocks| clocks.log_time()).chain(local_estimate);
            quorum_time(voters.len(), estimates.collect()).unwrap_or_default()
        };
        let downtime_ms = time.since(clock.now());
        let tolerance_ms = if is_undecided { LOG_TIME_TOLERANCE_MS } else { RUNNING_TOLERANCE_MS };
        if downtime_ms <= tolerance_ms {
            downtime_clock.mark_decided();
            return true;
        }
        let downtime = Duration::from_millis(downtime_ms);
        tracing::info!(?downtime, "advancing log time after cluster downtime");
        clock.observe(time);
        downtime_clock.mark_decided();
        // Any entry records the new time in the log, so propose an empty command.
        if let Err(error) = self.proposals.propose(roster_command::Kind::Expire(ExpireSessions::default())).await {
            tracing::debug!(%error, "failed to commit advanced log time");
        }
        true
    }

    /// Returns the log time that the first majority of voters to respond has reached. The periodic pings cannot
    /// supply it, because they only go to nodes that the roster lists as up.
    async fn request_quorum_time(&self) -> Option<LogTime> {
        let voters = self.group.voters();
        let mut requests: FuturesUnordered<_> = voters.iter().map(|voter| self.request_estimate(*voter)).collect();
        let mut estimates = Vec::new();
        while estimates.len() <= voters.len() / 2 {
            estimates.extend(requests.next().await?);
        }
        quorum_time(voters.len(), estimates)
    }

    async fn request_estimate(&self, voter: NodeId) -> Option<LogTime> {
        let Self { replica, downtime_clock, peers, config, .. } = self;
        if voter == replica.node_id() {
            return Some(downtime_clock.now());
        }
        let reply = peers.ping(voter, &self.group.address_of(voter)?, config.rpc_timeout).await?;
        Some(LogTime(reply.log_time_ms))
    }
}

/// Waits until log time includes the downtime of the cluster. Call it once this node has registered.
///
/// `started_at` is this node's estimate of log time at its start. Its clock may be wrong, so the log may never get
/// there, and the wait ends after `max_wait`.
pub(crate) async fn wait_for_downtime(
    replica: &RosterReplica,
    downtime_clock: &DowntimeClock,
    started_at: LogTime,
    max_wait: Duration,
) {
    let mut applied = replica.applied();
    let includes_downtime = applied.wait_for(|_| replica.roster().time().after(RUNNING_TOLERANCE_MS) >= started_at);
    drop(timeout(max_wait, includes_downtime).await);
    downtime_clock.discard_if_reached(replica.clock().now(), RUNNING_TOLERANCE_MS);
}
