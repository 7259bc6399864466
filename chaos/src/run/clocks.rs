//! Injects the clock-jump fault: sets a node's wall clock to arbitrary offsets, and partitions other leaders until that
//! node leads.

use std::time::Duration;

use crate::cluster::ChaosCluster;
use crate::history::FaultSpan;
use crate::net::LinkCondition;
use crate::run::inject::{ChaosInjector, leader_or_first_node};
use crate::run::schedule::{FaultKind, PlannedFault};

/// How long the leader stays partitioned to force an election: longer than an election takes.
const ELECTION_WAIT: Duration = Duration::from_millis(1_500);
/// How many elections are forced at most to make a node the leader. Each may choose another node.
const MAX_FORCED_ELECTIONS: usize = 4;

impl ChaosInjector {
    /// Sets three offsets in turn, and finally corrects the clock, as a late response from a time server would.
    pub(super) async fn inject_clock_jumps(
        &self,
        cluster: &mut ChaosCluster,
        planned: &PlannedFault,
        node: usize,
    ) -> anyhow::Result<()> {
        let [before, leading, last] = planned.clock_offsets_secs;
        self.set_clock_offset(cluster, node, before)?;
        tokio::time::sleep(planned.duration / 4).await;
        self.make_leader(cluster, node).await?;
        self.set_clock_offset(cluster, node, leading)?;
        tokio::time::sleep(planned.duration / 4).await;
        self.set_clock_offset(cluster, node, last)?;
        tokio::time::sleep(planned.duration / 4).await;
        self.set_clock_offset(cluster, node, 0)?;
        tokio::time::sleep(planned.duration / 4).await;
        Ok(())
    }

    fn set_clock_offset(&self, cluster: &ChaosCluster, node: usize, seconds: i64) -> anyhow::Result<()> {
        self.set_status(format!("the clock of node-{node} is off by {seconds} s"));
        cluster.set_clock_offset(node, seconds)
    }

    /// Partitions the leader until `node` is elected. Each partition is recorded as a separate fault, because the
    /// checkers excuse nothing for a clock jump.
    async fn make_leader(&self, cluster: &mut ChaosCluster, node: usize) -> anyhow::Result<()> {
        for _ in 0..MAX_FORCED_ELECTIONS {
            let current_leader = leader_or_first_node(cluster).await?;
            if current_leader == node {
                self.set_status(format!("node-{node} leads"));
                return Ok(());
            }
            let started_at = self.recorder.now();
            cluster.set_all_links_of(current_leader, LinkCondition::CUT)?;
            tokio::time::sleep(ELECTION_WAIT).await;
            cluster.heal_network()?;
            let healed_at = self.recorder.now();
            self.wait_for_recovery(cluster, healed_at).await?;
            let span = FaultSpan {
                fault: FaultKind::PartitionLeader,
                nodes: vec![current_leader],
                cut_peer: None,
                started_at,
                healed_at,
                recovered_at: self.recorder.now(),
            };
            self.recorder.update(|history| history.spans.push(span));
        }
        Ok(())
    }
}
