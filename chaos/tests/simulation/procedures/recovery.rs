//! The procedures that rebuild a cluster from the disks that are left, or from a backup.

use std::collections::BTreeSet;
use std::num::NonZeroU32;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use rand::seq::SliceRandom as _;
use rollcall_cluster::recover::RecoveryPlan;
use rollcall_cluster::restore::RestoreNodes;
use rollcall_simulator::clock;
use rollcall_simulator::network::NETWORK;
use tokio::sync::oneshot;
use tokio::time::sleep;

use super::nodes::{MAX_NODES, SETTLE_TIMEOUT, has_caught_up};
use super::steps::MAX_DOWNTIME_MS;
use super::{ProcedureRun, sleep_up_to};
use crate::hosts;
use crate::tools::OfflineTool;

/// Long enough for a restored node to remove the backup's nodes.
const DRILL_TIME: Duration = Duration::from_secs(3);

impl ProcedureRun<'_> {
    pub(super) async fn recover(&mut self) -> anyhow::Result<()> {
        // All replicas are equal after a quiet moment, so only the shards that the survivor lacks are lost.
        self.messages.pause().await;
        let survivor = self.nodes.any_member();
        let has_all_groups = self.nodes.groups_on(survivor).await?.iter().all(|group| has_caught_up(group, survivor));
        self.kill_all().await?;
        if !self.recover_disks(&[survivor]).await?.lost_shards.is_empty() || !has_all_groups {
            self.messages.excuse(|_| true);
        }
        if !has_all_groups {
            self.load.excuse_repeats();
        }
        self.rebuild_from(&[survivor]).await
    }

    /// Takes a backup, goes on for a while, and kills all nodes.
    async fn back_up_and_lose_everything(&mut self) -> anyhow::Result<Vec<u8>> {
        let requested_at = clock::now();
        let backup = self.nodes.download_backup().await?;
        self.load.run_lost_round(&self.nodes.mqtt_ports_without(&[])).await;
        self.kill_all().await?;
        self.messages.pause().await;
        // In the first procedure, the whole backlog was acknowledged at the instant of the request.
        self.messages.excuse(|message| message.acknowledged_at > requested_at);
        Ok(backup)
    }

    pub(super) async fn restore_on_all_nodes(&mut self) -> anyhow::Result<()> {
        let backup = self.back_up_and_lose_everything().await?;
        let members = self.some_members(self.nodes.members.len());
        if rand::random() {
            (0..MAX_NODES).for_each(|node| self.nodes.assign_new_address(node));
            let peers = self.nodes.members.clone();
            members.iter().for_each(|node| self.nodes.set_peers(*node, &peers));
        }
        let mut reports = Vec::new();
        for node in &members {
            self.nodes.cluster.wipe(*node)?;
            let (output, report) = oneshot::channel();
            self.run_tool(*node, OfflineTool::RestoreReport(output)).await?;
            reports.push(report.await?);
        }
        for node in &members {
            // Each node may get the reports in another order.
            reports.shuffle(&mut rand::rng());
            self.run_tool(*node, OfflineTool::RestoreShare(backup.clone(), RestoreNodes::new(reports.clone())?))
                .await?;
        }
        self.rebuild_from(&members).await
    }

    pub(super) async fn restore(&mut self, has_new_addresses: bool) -> anyhow::Result<()> {
        let backup = self.back_up_and_lose_everything().await?;
        let first = self.nodes.any_member();
        if has_new_addresses {
            (0..MAX_NODES).for_each(|node| self.nodes.assign_new_address(node));
            self.nodes.set_peers(first, &BTreeSet::new());
        }
        self.nodes.cluster.wipe(first)?;
        // 0 keeps the number of shards.
        let shards = NonZeroU32::new(rand::random_range(0..=4));
        self.run_tool(first, OfflineTool::Restore(backup, shards)).await?;
        self.rebuild_from(&[first]).await
    }

    /// Loses two disks, while a third is out of date. Each group keeps a current replica, so no message may be lost.
    pub(super) async fn lose_two_disks(&mut self) -> anyhow::Result<()> {
        let mut current = self.some_members(self.nodes.members.len());
        let outdated = current.remove(0);
        self.nodes.cluster.kill(&[outdated]).await?;
        sleep_up_to(MAX_DOWNTIME_MS).await;
        self.messages.pause().await;

        let groups = self.nodes.groups_on(current[0]).await?;
        self.nodes.cluster.kill(&current).await?;
        let has_all_groups =
            |nodes: &Vec<usize>| groups.iter().all(|group| nodes.iter().any(|node| has_caught_up(group, *node)));
        let pairs = current.iter().flat_map(|one| current.iter().map(move |other| [*one, *other]));
        let without = |lost: [usize; 2]| current.iter().copied().filter(|node| !lost.contains(node)).collect();
        let choice = pairs.filter(|[one, other]| one != other).map(without).find(has_all_groups);
        // Shards that are moving may leave no such pair.
        let mut survivors = choice.unwrap_or(current);
        survivors.insert(rand::random_range(0..=survivors.len()), outdated);
        eprintln!("{:.3?}: {survivors:?} survive, and node-{outdated} is out of date", clock::now());

        let lost_shards = self.recover_disks(&survivors).await?.lost_shards;
        ensure!(lost_shards.is_empty(), "the plan discards {lost_shards:?}");
        self.rebuild_from(&survivors).await
    }

    pub(super) async fn recover_disks(&mut self, survivors: &[usize]) -> anyhow::Result<RecoveryPlan> {
        let mut reports = Vec::new();
        for node in survivors {
            let (output, report) = oneshot::channel();
            self.run_tool(*node, OfflineTool::Report(output)).await?;
            reports.push(report.await?);
        }
        let plan = RecoveryPlan::new(reports)?;
        for node in survivors {
            self.run_tool(*node, OfflineTool::Recover(plan.clone())).await?;
        }
        Ok(plan)
    }

    /// Opens a backup beside the running cluster, and fails if the copy connects to anything.
    pub(super) async fn test_backup(&mut self) -> anyhow::Result<()> {
        let backup = self.nodes.download_backup().await?;
        let copy = self.nodes.unused_node().context("there is no machine left")?;
        self.nodes.cluster.wipe(copy)?;
        self.nodes.assign_new_address(copy);
        self.nodes.set_peers(copy, &BTreeSet::new());
        self.run_tool(copy, OfflineTool::Restore(backup, None)).await?;
        self.disturb();

        let earlier_calls = NETWORK.lock().calls_to_other_nodes(copy);
        self.nodes.cluster.spawn(copy)?;
        self.nodes.cluster.wait_until_ready(copy).await?;
        sleep(DRILL_TIME).await;
        let calls = NETWORK.lock().calls_to_other_nodes(copy) - earlier_calls;
        ensure!(calls == 0, "the restored copy has opened {calls} connections to the running cluster");
        self.nodes.cluster.kill(&[copy]).await
    }

    async fn run_tool(&mut self, node: usize, tool: OfflineTool) -> anyhow::Result<()> {
        hosts::select_tool(node, tool);
        self.nodes.cluster.spawn(node)?;
        self.nodes.cluster.wait_for_clean_exit(node, SETTLE_TIMEOUT).await
    }

    pub(super) async fn kill_all(&mut self) -> anyhow::Result<()> {
        let members: Vec<usize> = self.nodes.members.iter().copied().collect();
        self.nodes.cluster.kill(&members).await
    }

    /// Starts the recovered or restored nodes one by one, and lets the other members join with empty disks.
    pub(super) async fn rebuild_from(&mut self, survivors: &[usize]) -> anyhow::Result<()> {
        let first = survivors[0];
        let members = std::mem::replace(&mut self.nodes.members, survivors.iter().copied().collect());
        for node in survivors {
            self.nodes.cluster.spawn(*node)?;
            sleep_up_to(MAX_DOWNTIME_MS).await;
        }
        self.nodes.wait_until_settled().await?;
        // This comes first, before further entries bring the numbers of a group back to where they were.
        self.check_new_load().await.context("on the survivors")?;
        self.publish_on_members();
        self.disturb();
        members.into_iter().filter(|node| !survivors.contains(node)).try_for_each(|node| self.join_empty(node, first))
    }
}
