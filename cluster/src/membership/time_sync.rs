//! Keeps the cluster's two clocks right, on the roster leader.
//!
//! A leader that has just restarted first asks the voters for the log time. It takes the time of a voter that has kept running.
//! If all of them were stopped, it adds the downtime that a majority has measured. It also points the cluster's wall clock at the
//! median of the voters' wall clocks.

use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use rollcall_proto::time::BootTime;
use rollcall_schema::ids::{LogTime, NodeId};
use rollcall_util::clock::boottime;

use crate::consensus::groups::RaftGroup;
use crate::consensus::leader_service::LeaderService;
use crate::consensus::peer_monitor::PeerMonitor;
use crate::node::config::ClusterNodeConfig;
use crate::node::downtime::{DowntimeClock, median_offset_ms, quorum_time};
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
    pub peer_monitor: Arc<PeerMonitor>,
}

/// The current log time according to one voter.
struct VoterTime {
    time: LogTime,
    /// Whether it has been running since it last applied a current entry.
    has_kept_running: bool,
}

impl TimeSync {
    /// Adjusts both clocks once. Call it only while this node leads the roster.
    ///
    /// Returns false if the downtime is still undecided. The roster commits nothing until then.
    pub(crate) async fn tick(&self) -> bool {
        let voters = self.group.voters();
        let offsets = voters.iter().filter_map(|voter| self.peer_monitor.clock_offset_ms(*voter)).chain([0]);
        self.leader_service.cluster_clock().set_offset_ms(median_offset_ms(offsets.collect()));
        if self.downtime_clock.is_decided() {
            return true;
        }
        let Some(time) = self.request_log_time().await else { return false };
        // Another leader may have decided while the voters responded. Its decision stands, because the downtime is added only once.
        if self.downtime_clock.is_decided() {
            return true;
        }
        let clock = self.replica.clock();
        let downtime = Duration::from_millis(time.since(clock.now()));
        if !downtime.is_zero() {
            tracing::info!(?downtime, "advancing log time after cluster downtime");
            clock.observe(time);
        }
        self.downtime_clock.mark_decided();
        true
    }

    /// Returns the log time of a voter that has kept running, or else the one that a majority has reached, or `None` if too few respond.
    /// The periodic pings cannot supply it, because they only go to nodes that the roster lists as up.
    async fn request_log_time(&self) -> Option<LogTime> {
        let voters = self.group.voters();
        let mut requests: FuturesUnordered<_> = voters.iter().map(|voter| self.request_estimate(*voter)).collect();
        let mut estimates = Vec::new();
        // A majority is not enough, because machines that have rebooted together can agree on a wrong time.
        while let Some(estimate) = requests.next().await {
            let Some(VoterTime { time, has_kept_running }) = estimate else { continue };
            // Such a voter needs no wall clock to know the time. It would also continue with that time once it leads.
            if has_kept_running {
                return Some(time);
            }
            estimates.push((time, boottime()));
        }
        // Waiting for a voter that does not respond has taken time too. A log that has not begun has no time to advance.
        let current = |(time, received_at): (LogTime, BootTime)| {
            if time == LogTime(0) { time } else { time.after(boottime().since(received_at).as_millis() as u64) }
        };
        quorum_time(voters.len(), estimates.into_iter().map(current).collect())
    }

    async fn request_estimate(&self, voter: NodeId) -> Option<VoterTime> {
        let Self { replica, downtime_clock, peers, config, .. } = self;
        if voter == replica.node_id() {
            return Some(VoterTime { time: downtime_clock.log_time(replica.clock()), has_kept_running: false });
        }
        let reply = peers.ping(voter, &self.group.address_of(voter)?, config.rpc_timeout).await?;
        Some(VoterTime { time: LogTime(reply.log_time_ms), has_kept_running: reply.is_downtime_decided })
    }
}
