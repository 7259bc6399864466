//! Confirms in the roster's log that this node is alive, so that the history knows when its connections were last open
//! if it dies.

use std::sync::Arc;
use std::time::Duration;

use rollcall_schema::roster::roster_command;

use crate::consensus::leader_service::LeaderService;
use crate::consensus::roster_queue::RosterClient;
use crate::node::clock::next_tick;
use crate::node::config::ClusterNodeConfig;
use crate::replica::RosterReplica;
use crate::replica::presence_history::PresenceHistory;

/// How often the node checks whether a heartbeat is due.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// The task that proposes `ReportAlive` for this node.
pub(crate) struct PresenceHeartbeat {
    pub config: Arc<ClusterNodeConfig>,
    pub replica: Arc<RosterReplica>,
    pub leader_service: Arc<LeaderService>,
    pub presence: Arc<PresenceHistory>,
    pub proposals: RosterClient,
}

impl PresenceHeartbeat {
    /// Proposes the heartbeats of this node. Never returns.
    pub(crate) async fn run(self) {
        let report = self.config.presence.to_report();
        loop {
            next_tick(CHECK_INTERVAL).await;
            if self.is_due()
                && let Err(error) = self.proposals.propose(roster_command::Kind::ReportAlive(report)).await
            {
                tracing::debug!(%error, "failed to commit a heartbeat");
            }
        }
    }

    /// Any batch of this node counts as a heartbeat. The leader sends them also without connections, so that a gap in
    /// the log means an outage.
    fn is_due(&self) -> bool {
        let report = self.config.presence.to_report();
        let is_leader = self.leader_service.leader_term().is_some();
        let is_up = self.replica.is_up();
        let next_check_ms = self.presence.now_ms() + CHECK_INTERVAL.as_millis() as u64;
        let roster = self.replica.roster();
        let node = roster.nodes().get(self.replica.node_id()).filter(|_| is_up);
        node.is_some_and(|node| {
            let is_overdue = next_check_ms.abs_diff(node.alive_at_ms) >= report.heartbeat_interval_ms;
            node.presence != Some(report) || (is_overdue && (is_leader || node.connections > 0))
        })
    }
}
