//! Combines [power cuts](power_cuts) and up to three accidents with the files of any nodes, while messages are stored
//! and [others are consumed](churn).
//!
//! Nodes in service must never differ. While every group has an intact majority, the cluster must repair itself and lose
//! nothing. Otherwise it must stop and say why, or report what it has lost, unless a majority cannot know of its loss.

pub mod check;
mod churn;
pub mod clients;
mod files;
mod power_cuts;
mod presence;

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{bail, ensure};
use rand::seq::{IndexedRandom as _, SliceRandom as _};
use rollcall_chaos::cluster::{ChaosCluster, NodeExit};
use rollcall_simulator::disk::copy_volume;
use tokio::time::{Instant, sleep};

use crate::logs;
use check::NodeComparison;
use churn::Churn;
use clients::{AcknowledgedNumbers, SESSION_COUNT};
use files::{DataCondition, FileAccident};
use presence::WatchedSockets;

const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// How long a cluster with an intact majority may take to repair all nodes. It replaces empty ones one at a time.
const REPAIR_TIMEOUT: Duration = Duration::from_secs(150);
/// How long any other cluster is given to serve again.
const MAJORITY_LOST_TIMEOUT: Duration = Duration::from_secs(15);
/// Parts of the log messages by which a cluster that does not serve says why.
const EXPLANATIONS: [&str; 4] = [
    "data on this node is damaged",
    "no leader that could let this node join",
    "another node has committed other entries",
    "waiting to be contacted by its leader",
];
const NO_MAJORITY_REPORT: &str = "this node reaches no majority of the cluster";
const DIVERGENCE_REPORT: &str = "the cluster has lost what only this node has";
const LOST_BODIES_REPORT: &str = "no other replica has sent";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Accident {
    File(FileAccident),
    VolumeRolledBack,
    VolumeEmpty,
    VolumesSwapped,
    /// The node is killed soon after its start, when it is repairing any earlier damage.
    CrashDuringRepair,
}

const ACCIDENTS: [Accident; 13] = [
    Accident::File(FileAccident::Missing),
    Accident::File(FileAccident::Missing),
    Accident::File(FileAccident::Flipped),
    Accident::File(FileAccident::Flipped),
    Accident::File(FileAccident::Flipped),
    Accident::File(FileAccident::Truncated),
    Accident::File(FileAccident::RolledBack),
    Accident::VolumeRolledBack,
    Accident::VolumeRolledBack,
    Accident::VolumeEmpty,
    Accident::VolumesSwapped,
    Accident::CrashDuringRepair,
    Accident::CrashDuringRepair,
];
/// How often all of a seed's accidents are restores of a volume, as after a restore of the whole cluster.
const RESTORE_PROBABILITY: f64 = 0.15;

/// One seed's run.
pub struct AccidentRun<'a> {
    cluster: &'a mut ChaosCluster,
    conditions: Vec<DataCondition>,
    was_emptied: Vec<bool>,
    /// Whether a node was rolled back or emptied, whatever else has happened to it.
    has_forgotten: Vec<bool>,
    /// The nodes whose files any accident has touched.
    victims: BTreeSet<usize>,
    is_running: Vec<bool>,
    /// The errors with which nodes have refused to run.
    exit_errors: Vec<String>,
    acknowledged: AcknowledgedNumbers,
    compared_states: u64,
}

impl<'a> AccidentRun<'a> {
    fn new(cluster: &'a mut ChaosCluster) -> Self {
        let size = cluster.size();
        AccidentRun {
            cluster,
            conditions: vec![DataCondition::Intact; size],
            was_emptied: vec![false; size],
            has_forgotten: vec![false; size],
            victims: BTreeSet::new(),
            is_running: vec![true; size],
            exit_errors: Vec::new(),
            acknowledged: AcknowledgedNumbers::default(),
            compared_states: 0,
        }
    }

    /// Runs the accidents on a cluster that is ready. Returns what was compared, and how the run has ended.
    pub async fn execute(cluster: &'a mut ChaosCluster) -> anyhow::Result<Vec<(String, u64)>> {
        let size = cluster.size();
        let ports = cluster.mqtt_ports()[..size].to_vec();
        for session in 0..SESSION_COUNT {
            clients::create_offline_session(ports[0], session).await?;
        }
        let mut run = AccidentRun::new(cluster);
        let publisher = tokio::spawn(clients::keep_publishing(ports.clone(), run.acknowledged.clone()));
        let churn = Churn::start(&ports).await?;
        let power_cuts = power_cuts::cause(run.cluster, &run.acknowledged).await?;
        // The accidents may excuse any loss, so whatever compaction or a power cut has lost must be found now.
        let mut consumed = churn.check_all_arrive().await?;
        check::read_all_bodies(&run.cluster.api, size).await?;
        logs::check_that_only_damaged_nodes_repair(&BTreeSet::new(), size)?;
        // A repair rewrites files too.
        let compactions = logs::count(power_cuts::REWRITE_MESSAGE);
        let sockets = WatchedSockets::connect(&ports).await?;
        run.take_volume_snapshots().await?;
        let voters = check::fetch_voters(&run.cluster.api).await?;
        let acknowledged_before = run.cause_accidents().await?;
        churn.stop_publishing();

        let affects_majority = |is_affected: &dyn Fn(usize) -> bool| {
            voters.iter().any(|group| group.iter().filter(|node| is_affected(**node)).count() * 2 > group.len())
        };
        let has_intact_majority = !affects_majority(&|node| run.conditions[node] >= DataCondition::Damaged);
        let may_lose_silently = affects_majority(&|node| run.has_forgotten[node]);
        let timeout = if has_intact_majority { REPAIR_TIMEOUT } else { MAJORITY_LOST_TIMEOUT };
        let is_repaired = run.wait_for_repairs(timeout).await?;
        ensure!(is_repaired || !has_intact_majority, "P14: not all nodes are back: {:?}", run.exit_errors);
        run.watch_for(Duration::from_secs(1)).await?;
        publisher.abort();

        let lost = run.find_lost_messages().await?;
        let is_reported = logs::count(DIVERGENCE_REPORT) + logs::count(LOST_BODIES_REPORT) > 0;
        run.check_loss(lost.as_deref(), has_intact_majority, is_reported || may_lose_silently, acknowledged_before)?;
        if has_intact_majority {
            consumed = churn.check_all_arrive().await?;
        }
        churn.finish()?;
        let compared_events = run.compare_idle_nodes(has_intact_majority).await?;
        let ready_nodes = run.poll().await?.ready_nodes;
        let compared_sockets = sockets.compare_with_history(&run.cluster.api, &ready_nodes).await?;
        let set_aside_count = logs::count("set files aside");
        let healthy_nodes =
            if has_intact_majority { logs::check_that_only_damaged_nodes_repair(&run.victims, size)? } else { 0 };
        let has_lost = lost.as_ref().is_some_and(|lost| !lost.is_empty());
        let acknowledged = run.acknowledged.lock().len() * SESSION_COUNT;
        let counts = [
            ("states compared", run.compared_states),
            ("events compared", compared_events),
            ("sockets compared", compared_sockets),
            ("messages checked", if lost.is_some() { acknowledged as u64 } else { 0 }),
            ("consumed messages checked", consumed),
            ("compactions checked", compactions),
            ("healthy nodes checked", healthy_nodes),
            ("intact majority: repaired", has_intact_majority.into()),
            ("no intact majority: lost nothing", (!has_intact_majority && lost.is_some() && !has_lost).into()),
            ("no intact majority: stopped", lost.is_none().into()),
            ("no intact majority: reported loss", (has_lost && is_reported).into()),
            ("majority rolled back: silent loss", (has_lost && !is_reported).into()),
            ("times files were set aside", set_aside_count),
        ];
        let mut counts = counts.map(|(name, count)| (name.to_owned(), count)).to_vec();
        for moment in power_cuts::POWER_CUT_MOMENTS {
            let hits = power_cuts.iter().filter(|hit| **hit == moment).count();
            counts.push((format!("power cuts at {moment:?} checked"), hits as u64));
        }
        Ok(counts)
    }

    /// Checks that the cluster has lost messages, or has stopped, only as far as the accidents excuse. `lost` is `None` if it
    /// has stopped.
    fn check_loss(
        &self,
        lost: Option<&[u32]>,
        has_intact_majority: bool,
        is_excused: bool,
        acknowledged_before: usize,
    ) -> anyhow::Result<()> {
        match lost {
            None => {
                ensure!(!has_intact_majority, "P14: the sessions cannot be resumed");
                let is_explained =
                    !self.exit_errors.is_empty() || EXPLANATIONS.iter().any(|text| logs::count(text) > 0);
                // If the other nodes are empty, the one with data knows only that they are missing.
                let is_majority_empty =
                    self.was_emptied.iter().filter(|empty| **empty).count() * 2 > self.cluster.size();
                let is_explained = is_explained || (is_majority_empty && logs::count(NO_MAJORITY_REPORT) > 0);
                ensure!(is_explained, "the cluster has stopped without saying why");
            }
            Some([]) => {}
            Some(lost) => {
                ensure!(!has_intact_majority, "P4: messages are lost although a majority is intact: {lost:?}");
                ensure!(is_excused, "messages are lost without a report: {lost:?}");
                let is_new_cluster = logs::count("formed a cluster") > 1;
                // One more PUBACK may have been on its way during the last accident.
                let is_recent = |number: &u32| {
                    self.acknowledged.lock().iter().skip(acknowledged_before + 1).any(|later| later == number)
                };
                ensure!(is_new_cluster || !lost.iter().any(is_recent), "P4: later messages are lost too: {lost:?}");
            }
        }
        Ok(())
    }

    fn volume_snapshot(&self, node: usize) -> PathBuf {
        self.cluster.data_dir(node).with_extension("volume-snapshot")
    }

    /// Copies each node's volume at a slightly different time, and lets the cluster run on.
    async fn take_volume_snapshots(&mut self) -> anyhow::Result<()> {
        sleep(random_duration(4_000)).await;
        for node in self.shuffled_nodes() {
            copy_volume(self.cluster.data_dir(node), &self.volume_snapshot(node))?;
            sleep(random_duration(400)).await;
        }
        sleep(random_duration(3_000)).await;
        Ok(())
    }

    fn shuffled_nodes(&self) -> Vec<usize> {
        let mut nodes: Vec<usize> = (0..self.cluster.size()).collect();
        nodes.shuffle(&mut rand::rng());
        nodes
    }

    /// Causes the accidents, together or one after the other. Returns how many messages were acknowledged before the last.
    async fn cause_accidents(&mut self) -> anyhow::Result<usize> {
        let is_restore = rand::random_bool(RESTORE_PROBABILITY);
        let are_simultaneous = is_restore || rand::random();
        if are_simultaneous && rand::random() {
            self.kill(&self.shuffled_nodes()).await?;
        }
        let mut nodes = self.shuffled_nodes();
        let mut acknowledged_before = 0;
        let mut victim = nodes[0];
        for _ in 0..if is_restore { 3 } else { rand::random_range(1..=3) } {
            let accident =
                if is_restore { Accident::VolumeRolledBack } else { *ACCIDENTS.choose(&mut rand::rng()).unwrap() };
            if accident == Accident::CrashDuringRepair {
                self.start_stopped_nodes(Duration::ZERO).await?;
                self.watch_for(random_duration(1_500)).await?;
            } else {
                let steps = if is_restore { 1 } else { rand::random_range(0..nodes.len()) };
                nodes.rotate_left(steps);
                victim = nodes[0];
            }
            self.kill(&[victim]).await?;
            self.apply(accident, victim, nodes[nodes.len() - 1]).await?;
            acknowledged_before = self.acknowledged.lock().len();
            if !are_simultaneous {
                self.start_stopped_nodes(random_duration(2_000)).await?;
            }
        }
        self.start_stopped_nodes(random_duration(6_000)).await?;
        Ok(acknowledged_before)
    }

    /// Applies an accident to a stopped node. `other` is the node with which it may swap volumes.
    async fn apply(&mut self, accident: Accident, node: usize, other: usize) -> anyhow::Result<()> {
        let data_dir = self.cluster.data_dir(node).to_owned();
        let mut path = PathBuf::new();
        let condition = match accident {
            Accident::File(accident) => {
                let condition;
                (path, condition) = accident.apply(&data_dir, &self.volume_snapshot(node))?;
                // The cluster may not know the node's new id yet, and the older files belong to its old one.
                let lacks_identity = self.was_emptied[node] && condition > DataCondition::Intact;
                if lacks_identity { DataCondition::Unidentified } else { condition }
            }
            Accident::VolumeRolledBack => {
                files::replace(&data_dir, &self.volume_snapshot(node))?;
                DataCondition::Forgotten
            }
            Accident::VolumeEmpty => {
                self.cluster.wipe(node)?;
                self.was_emptied[node] = true;
                DataCondition::Forgotten
            }
            Accident::VolumesSwapped if other != node => {
                self.kill(&[other]).await?;
                files::swap(&data_dir, self.cluster.data_dir(other))?;
                self.conditions[other] = DataCondition::Unidentified;
                DataCondition::Unidentified
            }
            Accident::VolumesSwapped | Accident::CrashDuringRepair => DataCondition::Intact,
        };
        eprintln!(
            "{:.3?}: {accident:?} {} on node-{node}: {condition:?}",
            rollcall_simulator::clock::now(),
            path.display()
        );
        self.conditions[node] = self.conditions[node].max(condition);
        self.has_forgotten[node] |= condition == DataCondition::Forgotten;
        self.victims.extend((accident != Accident::CrashDuringRepair).then_some(node));
        Ok(())
    }

    async fn kill(&mut self, nodes: &[usize]) -> anyhow::Result<()> {
        self.cluster.kill(nodes).await?;
        nodes.iter().for_each(|node| self.is_running[*node] = false);
        Ok(())
    }

    /// Starts the stopped nodes in any order, with up to `max_gap` after each.
    async fn start_stopped_nodes(&mut self, max_gap: Duration) -> anyhow::Result<()> {
        for node in self.shuffled_nodes() {
            if !std::mem::replace(&mut self.is_running[node], true) {
                self.cluster.spawn(node)?;
                self.watch_for(if rand::random() { max_gap } else { Duration::ZERO }).await?;
            }
        }
        Ok(())
    }

    /// Keeps comparing the nodes for some time.
    async fn watch_for(&mut self, duration: Duration) -> anyhow::Result<()> {
        let end = Instant::now() + duration;
        // Processes start between two steps of the simulation.
        sleep(Duration::from_millis(10)).await;
        while Instant::now() + POLL_INTERVAL < end {
            self.poll().await?;
        }
        tokio::time::sleep_until(end).await;
        Ok(())
    }

    /// Waits a moment, restarts diverged nodes as `rollcall serve` does, and compares the nodes in service.
    async fn poll(&mut self) -> anyhow::Result<NodeComparison> {
        sleep(POLL_INTERVAL).await;
        for node in 0..self.cluster.size() {
            match self.cluster.poll_exit(node)? {
                Some(NodeExit::Failed(error)) if error.starts_with("the data of this node differs") => {
                    if self.is_running[node] {
                        self.cluster.spawn(node)?;
                    }
                }
                Some(NodeExit::Failed(error)) if !self.exit_errors.contains(&error) => self.exit_errors.push(error),
                Some(NodeExit::Failed(_) | NodeExit::Clean | NodeExit::Killed) | None => {}
            }
        }
        let comparison = check::compare_states(&self.cluster.api, self.cluster.size()).await?;
        self.compared_states += comparison.compared_count;
        Ok(comparison)
    }

    /// Returns whether all nodes that need no operator have become ready in time.
    async fn wait_for_repairs(&mut self, timeout: Duration) -> anyhow::Result<bool> {
        let deadline = Instant::now() + timeout;
        while Instant::now() < deadline {
            let ready = self.poll().await?.ready_nodes;
            let is_done = |node| ready.contains(&node) || self.conditions[node] == DataCondition::Unidentified;
            if !ready.is_empty() && (0..self.cluster.size()).all(is_done) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Returns the acknowledged messages that some session does not get, or `None` if a session cannot be resumed.
    async fn find_lost_messages(&mut self) -> anyhow::Result<Option<Vec<u32>>> {
        let Some(node) = self.poll().await?.ready_nodes.choose(&mut rand::rng()).copied() else { return Ok(None) };
        let port = self.cluster.mqtt_ports()[node];
        let collecting = (0..SESSION_COUNT).map(|session| clients::collect(port, session));
        let Ok(received) = futures_util::future::try_join_all(collecting).await else { return Ok(None) };
        let mut lost = self.acknowledged.lock().clone();
        lost.retain(|number| received.iter().any(|numbers| !numbers.contains(number)));
        Ok(Some(lost))
    }

    /// Waits until the nodes in service are at the same indexes and can read their events. Returns how many events were
    /// compared.
    async fn compare_idle_nodes(&mut self, must_converge: bool) -> anyhow::Result<u64> {
        let deadline = Instant::now() + if must_converge { REPAIR_TIMEOUT } else { 4 * POLL_INTERVAL };
        // Damaged events are given up only once every node has responded.
        let may_wait_for_events = !must_converge || self.conditions.contains(&DataCondition::Unidentified);
        while Instant::now() < deadline {
            let comparison = self.poll().await?;
            let compared = check::compare_events(&self.cluster.api, &comparison.ready_nodes).await?;
            if !comparison.has_lag && (compared.is_some() || may_wait_for_events) {
                return Ok(compared.unwrap_or(0));
            }
        }
        if must_converge {
            bail!("P14: the replicas do not converge, or events remain unreadable");
        }
        Ok(0)
    }
}

fn random_duration(max_ms: u64) -> Duration {
    Duration::from_millis(rand::random_range(0..=max_ms))
}
