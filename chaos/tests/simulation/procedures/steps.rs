//! The procedures of the manual, each as an operator follows it.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::ensure;
use clap::ValueEnum;
use rand::seq::{IndexedRandom as _, SliceRandom as _};
use rollcall_chaos::api::{Method, StatusCode};
use rollcall_chaos::disk::damage::truncate_log;
use rollcall_chaos::net::LinkCondition;
use rollcall_simulator::{clock, disk};
use tokio::time::sleep;

use super::full_disks::FULL_DISK_PROCEDURES;
use super::nodes::{MAX_NODES, REPLICAS, SETTLE_TIMEOUT};
use super::{DISK_RESERVE_BYTES, Disturbance, ProcedureRun, sleep_up_to};
use crate::{hosts, logs};

pub(super) const MAX_DOWNTIME_MS: u64 = 3_000;
const MAX_STALE_DNS_MS: u64 = 15_000;
/// Long enough for an empty node to form a cluster and acknowledge messages.
const ISOLATION_TIME: Duration = Duration::from_secs(4);
/// Longer than a node keeps its clients without a lease, and than it takes to declare it down.
const MAX_PARTITION_MS: u64 = 12_000;
/// Longer than a node takes to notice a full disk, even after a pause.
const FULL_DISK_TIME: Duration = Duration::from_secs(8);
/// A part of the message by which a node reports that what it has acknowledged is not in its former cluster.
const SECOND_CLUSTER_REPORT: &str = "has formed a second cluster";

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
pub enum Procedure {
    Grow,
    Shrink,
    /// This and the next are the case of `Grow` and `Shrink` in which shards return to the node that was their only voter.
    GrowToFive,
    ShrinkWithStarvedFirstNode,
    RollingRestart,
    Upgrade,
    RollBack,
    ReplaceCertificates,
    ReloadConfiguration,
    AssignZones,
    ChangeAddresses,
    /// Pods return with each other's addresses, while DNS still has the old ones.
    SwapAddresses,
    HealPartition,
    ReplaceDisk,
    /// Like `ReplaceDisk`, but the other nodes cannot reach the empty one at first.
    ReplaceDiskInIsolation,
    EnlargeFullDisks,
    FillOneDisk,
    ExhaustMemory,
    RepairLog,
    Recover,
    Restore,
    /// Each node restores its own share.
    RestoreOnAllNodes,
    MoveToAnotherPlace,
    LoseTwoDisks,
    TestBackup,
    RestartWithSlowCopies,
    GrowWithSlowCopies,
    ChangeSubscriptions,
    Split,
    ChangeReplicas,
    RecoverDuringSplit,
    BackUpDuringSplit,
    GrowToSix,
    RecoverWithOutdatedShard,
    RecoverWithOutdatedRoster,
    LoseShard,
    LoseChildShard,
    ReplaceNodeWithFullDisks,
    GrowWithFullDisks,
    SplitWithFullDisks,
    RestoreWithFullDisks,
}

impl Procedure {
    /// Returns whether it moves shards while the operator stops no node.
    pub(super) fn moves_shards(self) -> bool {
        matches!(
            self,
            Self::Grow
                | Self::GrowToFive
                | Self::GrowToSix
                | Self::GrowWithFullDisks
                | Self::Shrink
                | Self::ReplaceDisk
                | Self::ChangeReplicas
        )
    }
}

/// Each procedure with its weight.
pub const PROCEDURE_WEIGHTS: [(Procedure, u32); 41] = [
    (Procedure::Grow, 5),
    (Procedure::Shrink, 5),
    (Procedure::GrowToFive, 3),
    (Procedure::ShrinkWithStarvedFirstNode, 5),
    (Procedure::RollingRestart, 1),
    (Procedure::Upgrade, 5),
    (Procedure::RollBack, 5),
    (Procedure::ReplaceCertificates, 8),
    (Procedure::ReloadConfiguration, 1),
    (Procedure::AssignZones, 2),
    (Procedure::ChangeAddresses, 2),
    (Procedure::SwapAddresses, 2),
    (Procedure::HealPartition, 1),
    (Procedure::ReplaceDisk, 3),
    (Procedure::ReplaceDiskInIsolation, 2),
    (Procedure::EnlargeFullDisks, 1),
    (Procedure::FillOneDisk, 3),
    (Procedure::ExhaustMemory, 2),
    (Procedure::RepairLog, 3),
    (Procedure::Recover, 1),
    (Procedure::Restore, 1),
    (Procedure::RestoreOnAllNodes, 3),
    (Procedure::MoveToAnotherPlace, 1),
    (Procedure::LoseTwoDisks, 6),
    (Procedure::TestBackup, 2),
    (Procedure::RestartWithSlowCopies, 3),
    (Procedure::GrowWithSlowCopies, 2),
    (Procedure::ChangeSubscriptions, 4),
    (Procedure::Split, 5),
    (Procedure::ChangeReplicas, 4),
    (Procedure::RecoverDuringSplit, 3),
    (Procedure::BackUpDuringSplit, 2),
    (Procedure::GrowToSix, 3),
    (Procedure::RecoverWithOutdatedShard, 5),
    (Procedure::RecoverWithOutdatedRoster, 4),
    (Procedure::LoseShard, 5),
    (Procedure::LoseChildShard, 3),
    (Procedure::ReplaceNodeWithFullDisks, 9),
    (Procedure::GrowWithFullDisks, 4),
    (Procedure::SplitWithFullDisks, 3),
    (Procedure::RestoreWithFullDisks, 4),
];

impl ProcedureRun<'_> {
    /// Returns a random procedure that the manual allows for the cluster.
    pub(super) fn pick_procedure(&self) -> Procedure {
        let weight = |(procedure, weight): &(Procedure, u32)| if self.allows(*procedure) { *weight } else { 0 };
        PROCEDURE_WEIGHTS.choose_weighted(&mut rand::rng(), weight).unwrap().0
    }

    fn allows(&self, procedure: Procedure) -> bool {
        let size = self.nodes.members.len();
        if FULL_DISK_PROCEDURES.contains(&procedure) && !self.has_short_logs {
            return false;
        }
        match procedure {
            Procedure::Grow | Procedure::GrowToSix | Procedure::GrowWithSlowCopies | Procedure::TestBackup => {
                size < MAX_NODES
            }
            Procedure::LoseTwoDisks => size >= 5,
            Procedure::GrowToFive => size < 5,
            Procedure::ShrinkWithStarvedFirstNode => size > REPLICAS,
            Procedure::Shrink
            | Procedure::SwapAddresses
            | Procedure::HealPartition
            | Procedure::AssignZones
            | Procedure::ChangeSubscriptions
            | Procedure::RestoreOnAllNodes
            | Procedure::Recover => size > 1,
            Procedure::ReplaceDisk
            | Procedure::ReplaceDiskInIsolation
            | Procedure::RepairLog
            | Procedure::RestartWithSlowCopies => size >= 3,
            Procedure::Upgrade => self.has_old_version,
            Procedure::RollBack => self.has_old_version && size > 1,
            Procedure::LoseChildShard | Procedure::GrowWithFullDisks => size < MAX_NODES,
            Procedure::LoseShard | Procedure::ReplaceNodeWithFullDisks => size > REPLICAS,
            Procedure::FillOneDisk
            | Procedure::RestoreWithFullDisks
            | Procedure::ChangeReplicas
            | Procedure::RecoverWithOutdatedShard
            | Procedure::RecoverWithOutdatedRoster => size >= 3,
            Procedure::ReplaceCertificates => self.certificates.is_some() && size > 1,
            Procedure::Split
            | Procedure::RecoverDuringSplit
            | Procedure::BackUpDuringSplit
            | Procedure::SplitWithFullDisks
            | Procedure::RollingRestart
            | Procedure::ReloadConfiguration
            | Procedure::ChangeAddresses
            | Procedure::EnlargeFullDisks
            | Procedure::ExhaustMemory
            | Procedure::Restore
            | Procedure::MoveToAnotherPlace => true,
        }
    }

    pub(super) async fn follow(&mut self, procedure: Procedure) -> anyhow::Result<()> {
        let size = self.nodes.members.len();
        match procedure {
            Procedure::Grow => self.grow_to(rand::random_range(size + 1..=MAX_NODES)),
            Procedure::Shrink => self.shrink_to(rand::random_range(1..size), false).await,
            Procedure::GrowToFive => self.grow_to(5),
            Procedure::ShrinkWithStarvedFirstNode => {
                self.disturbance = self.nodes.members.first().copied().map(Disturbance::Starved);
                self.shrink_to(REPLICAS, true).await
            }
            Procedure::RollingRestart => self.restart_each_node().await,
            Procedure::Upgrade => self.upgrade().await,
            Procedure::RollBack => self.upgrade_and_roll_back().await,
            Procedure::ReplaceCertificates => self.replace_certificates().await,
            Procedure::ReloadConfiguration => self.nodes.request(Method::POST, "reload", |_| false).await,
            Procedure::AssignZones => {
                let zone = |node: usize| format!("zone-{}", (node + rand::random_range(0..2)) % 3);
                (0..MAX_NODES).for_each(|node| hosts::configure(node, "node.zone", zone(node)));
                self.restart_each_node().await
            }
            Procedure::ChangeAddresses => self.change_addresses().await,
            Procedure::SwapAddresses => self.swap_addresses().await,
            Procedure::HealPartition => {
                self.disturb();
                self.nodes.cluster.set_all_links_of(self.nodes.any_member(), LinkCondition::CUT)?;
                sleep_up_to(MAX_PARTITION_MS).await;
                self.nodes.cluster.heal_network()
            }
            Procedure::ReplaceDisk => self.replace_disk(false).await,
            Procedure::ReplaceDiskInIsolation => self.replace_disk(true).await,
            Procedure::EnlargeFullDisks => self.fill_and_enlarge_disks().await,
            Procedure::FillOneDisk => self.fill_one_disk().await,
            Procedure::ExhaustMemory => self.exhaust_memory().await,
            Procedure::RepairLog => self.damage_log().await,
            Procedure::Recover => self.recover().await,
            Procedure::Restore => self.restore(false).await,
            Procedure::RestoreOnAllNodes => self.restore_on_all_nodes().await,
            Procedure::MoveToAnotherPlace => self.restore(true).await,
            Procedure::LoseTwoDisks => self.lose_two_disks().await,
            Procedure::TestBackup => self.test_backup().await,
            Procedure::RestartWithSlowCopies => self.restart_with_slow_copies().await,
            Procedure::GrowWithSlowCopies => self.grow_with_slow_copies().await,
            Procedure::ChangeSubscriptions => self.change_subscriptions().await,
            Procedure::Split => self.split().await,
            Procedure::ChangeReplicas => self.change_replicas().await,
            Procedure::RecoverDuringSplit => self.recover_during_split().await,
            Procedure::BackUpDuringSplit => self.back_up_during_split().await,
            Procedure::GrowToSix => self.grow_to(6),
            Procedure::RecoverWithOutdatedShard => self.recover_with_outdated_shard().await,
            Procedure::RecoverWithOutdatedRoster => self.recover_with_outdated_roster().await,
            Procedure::LoseShard => self.lose_shard().await,
            Procedure::LoseChildShard => self.lose_child_shard().await,
            Procedure::ReplaceNodeWithFullDisks => self.replace_node_with_full_disks().await,
            Procedure::GrowWithFullDisks => self.grow_with_full_disks().await,
            Procedure::SplitWithFullDisks => self.split_with_full_disks().await,
            Procedure::RestoreWithFullDisks => self.restore_with_full_disks().await,
        }
    }

    fn grow_to(&mut self, size: usize) -> anyhow::Result<()> {
        self.disturb();
        self.join_empty_nodes(size)
    }

    /// Starts empty nodes until there are `size` members.
    pub(super) fn join_empty_nodes(&mut self, size: usize) -> anyhow::Result<()> {
        let existing = self.nodes.any_member();
        let unused: Vec<usize> = (0..MAX_NODES).filter(|node| !self.nodes.members.contains(node)).collect();
        let count = size - self.nodes.members.len();
        unused[..count].iter().try_for_each(|node| self.join_empty(*node, existing))
    }

    /// Starts a node with an empty disk. It lists itself and one existing node.
    pub(super) fn join_empty(&mut self, node: usize, existing: usize) -> anyhow::Result<()> {
        self.nodes.cluster.wipe(node)?;
        self.nodes.set_peers(node, &BTreeSet::from([existing, node]));
        self.nodes.members.insert(node);
        self.nodes.cluster.spawn(node)
    }

    /// Removes nodes one at a time. Helm always removes the last one.
    async fn shrink_to(&mut self, size: usize, is_helm: bool) -> anyhow::Result<()> {
        self.disturb();
        while self.nodes.members.len() > size {
            let node =
                if is_helm || rand::random() { *self.nodes.members.last().unwrap() } else { self.nodes.any_member() };
            self.nodes.members.remove(&node);
            // A request that has timed out may have removed it.
            let is_gone = |status| status == StatusCode::NOT_FOUND;
            self.nodes.request(Method::DELETE, &format!("nodes/node-{node}"), is_gone).await?;
            self.nodes.cluster.wait_for_clean_exit(node, SETTLE_TIMEOUT).await?;
            self.nodes.wait_until_settled().await?;
        }
        Ok(())
    }

    async fn restart_each_node(&mut self) -> anyhow::Result<()> {
        self.disturb();
        for node in self.nodes.members.clone() {
            self.nodes.restart(node, || ()).await?;
        }
        self.nodes.request(Method::POST, "rebalance", |_| false).await
    }

    /// Returns at least `min_count` members, in random order.
    pub(super) fn some_members(&self, min_count: usize) -> Vec<usize> {
        let mut nodes: Vec<usize> = self.nodes.members.iter().copied().collect();
        nodes.shuffle(&mut rand::rng());
        nodes.truncate(rand::random_range(min_count..=nodes.len()));
        nodes
    }

    async fn change_addresses(&mut self) -> anyhow::Result<()> {
        let moving = self.some_members(1);
        self.nodes.cluster.kill(&moving).await?;
        moving.iter().for_each(|node| self.nodes.assign_new_address(*node));
        let members = self.nodes.members.clone();
        for node in &members {
            // A list must contain the node's own address. One node that moves alone needs no other.
            let needs_list = self.nodes.has_peers(*node) || moving.len() > 1;
            if moving.contains(node) {
                self.nodes.set_peers(*node, &if needs_list { members.clone() } else { BTreeSet::new() });
            }
        }
        self.start_after_downtime(&moving).await
    }

    async fn swap_addresses(&mut self) -> anyhow::Result<()> {
        let moving = self.some_members(2);
        self.nodes.cluster.kill(&moving).await?;
        self.nodes.rotate_addresses(&moving);
        self.start_after_downtime(&moving).await?;
        sleep_up_to(MAX_STALE_DNS_MS).await;
        self.nodes.update_dns();
        Ok(())
    }

    async fn start_after_downtime(&mut self, nodes: &[usize]) -> anyhow::Result<()> {
        sleep_up_to(MAX_DOWNTIME_MS).await;
        nodes.iter().try_for_each(|node| self.nodes.cluster.spawn(*node))?;
        self.disturb();
        Ok(())
    }

    /// Kills a node whose data is about to be lost. It is often one without peers, which cannot ask for the data.
    async fn kill_victim(&mut self) -> anyhow::Result<usize> {
        let without_peers = self.nodes.members.iter().copied().find(|node| !self.nodes.has_peers(*node));
        let node = without_peers.filter(|_| rand::random()).unwrap_or_else(|| self.nodes.any_member());
        eprintln!("{:.3?}: node-{node} loses its data", clock::now());
        self.damaged.insert(node);
        self.nodes.cluster.kill(&[node]).await?;
        Ok(node)
    }

    async fn replace_disk(&mut self, is_isolated: bool) -> anyhow::Result<()> {
        let node = self.kill_victim().await?;
        self.nodes.cluster.wipe(node)?;
        if is_isolated {
            self.nodes.cluster.set_all_links_of(node, LinkCondition::CUT)?;
        }
        self.start_after_downtime(&[node]).await?;
        if is_isolated {
            sleep(ISOLATION_TIME).await;
        }
        self.nodes.cluster.heal_network()
    }

    async fn fill_and_enlarge_disks(&mut self) -> anyhow::Result<()> {
        self.disturb();
        let full = self.some_members(1);
        full.iter().for_each(|node| disk::limit_free_bytes(*node, Some(DISK_RESERVE_BYTES - 1)));
        sleep(FULL_DISK_TIME).await;
        let warned = logs::take_nodes_that_logged(&["the disk is almost full"]);
        ensure!(warned == BTreeSet::from_iter(full), "the nodes {warned:?} have reported a full disk");
        (0..MAX_NODES).for_each(|node| disk::limit_free_bytes(node, None));
        Ok(())
    }

    async fn damage_log(&mut self) -> anyhow::Result<()> {
        let node = self.kill_victim().await?;
        let data_dir = self.nodes.cluster.data_dir(node);
        if rand::random() {
            truncate_log(data_dir)?;
        } else {
            std::fs::remove_dir_all(data_dir.join("raft-log"))?;
        }
        self.start_after_downtime(&[node]).await
    }

    /// Stops expecting what an empty node has acknowledged since `started_at` in a cluster of its own, if it has said so.
    /// Only a node that the others could not reach in time may do that.
    pub(super) fn excuse_reported_second_cluster(
        &self,
        procedure: Procedure,
        started_at: Duration,
    ) -> anyhow::Result<()> {
        for node in logs::take_nodes_that_logged(&[SECOND_CLUSTER_REPORT]) {
            let was_unreachable = procedure == Procedure::ReplaceDiskInIsolation || self.disturbance.is_some();
            ensure!(was_unreachable && self.damaged.contains(&node), "node-{node} has formed a second cluster");
            let port = self.nodes.mqtt_port(node);
            self.messages.excuse(|message| message.port == port && message.acknowledged_at > started_at);
        }
        Ok(())
    }
}
