//! Follows the procedures of `docs/guides/operations.md` and `docs/guides/recovery.md` in any order, while messages are
//! stored and nodes are starved, paused or lose power.
//!
//! After each procedure, the nodes must form one cluster with all its replicas, and no node with intact data may have
//! called itself diverged or set data aside. Then a round of [load] must keep all guarantees. At the end, every
//! acknowledged message must have arrived, unless its loss was announced.

mod certificates;
mod delayed;
mod disturbance;
mod full_disks;
mod load;
mod lost_history;
mod low_disk;
mod low_memory;
mod messages;
mod nodes;
mod recovery;
mod scripts;
mod shards;
mod slow_copies;
mod steps;
mod subscriptions;
mod versions;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering;
use std::time::Duration;

use anyhow::Context as _;
use rand::seq::IndexedRandom as _;
use rollcall_chaos::cluster::ChaosCluster;
use rollcall_simulator::clock;
use rollcall_simulator::machines::{self, CpuShare};
use tokio::task::JoinSet;

use crate::hosts::{self, SimulatedHosts};
use crate::logs;
use certificates::NodeCertificates;
use disturbance::{Disturbance, INTERRUPTED_MOVES};
use full_disks::{FULL_DISK_PROCEDURES, FullDisks, MAX_LOG_BYTES};
use load::LoadRounds;
use messages::MessageLedger;
pub use nodes::MAX_NODES;
use nodes::ManagedNodes;
use steps::PROCEDURE_WEIGHTS;
pub use steps::Procedure;

pub const DISK_RESERVE_BYTES: u64 = 256 << 10;
const PROCEDURES_PER_SEED: usize = 4;
/// The numbers of nodes with which a cluster begins, and their weights.
const INITIAL_SIZES: [(usize, u32); 3] = [(1, 3), (3, 1), (MAX_NODES, 1)];
/// How often the nodes use TLS, and how often they begin with an older version.
const TLS_PROBABILITY: f64 = 0.15;
const OLD_VERSION_PROBABILITY: f64 = 0.25;
/// How often the logs are kept short. Some seeds must take no snapshots, and those cannot have nearly full disks.
const SHORT_LOGS_PROBABILITY: f64 = 0.6;
/// How many messages are stored first. The long backlog gives logs that take more than one append to replicate.
const SHORT_BACKLOG: u32 = 10;
const LONG_BACKLOG: u32 = 300;

/// One seed's run.
pub struct ProcedureRun<'a> {
    nodes: ManagedNodes<'a>,
    messages: MessageLedger,
    load: LoadRounds,
    hosts: SimulatedHosts,
    disturbance: Option<Disturbance>,
    disturbance_tasks: JoinSet<()>,
    /// The nodes whose data the current procedure has damaged or deleted.
    damaged: BTreeSet<usize>,
    /// Set while the current procedure keeps the disks nearly full.
    full_disks: Option<FullDisks>,
    /// The smallest reserve that each node may have. One that starts on a small disk keeps a smaller one until it restarts.
    min_reserve_bytes: [u64; MAX_NODES],
    certificates: Option<NodeCertificates>,
    /// Whether the nodes have yet to be upgraded.
    has_old_version: bool,
    /// Whether the logs are short enough for [nearly full disks](full_disks).
    has_short_logs: bool,
}

impl<'a> ProcedureRun<'a> {
    /// Starts a cluster and follows random procedures, or those of `script` from a single node. Returns how often each was
    /// done, and what was compared.
    pub async fn execute(
        cluster: &'a mut ChaosCluster<SimulatedHosts>,
        script: &[Procedure],
    ) -> anyhow::Result<Vec<(String, u64)>> {
        let hosts = cluster.hosts().clone();
        let size =
            if script.is_empty() { INITIAL_SIZES.choose_weighted(&mut rand::rng(), |size| size.1)?.0 } else { 1 };
        let is_wanted = |procedures: &[Procedure], probability| {
            procedures.iter().any(|wanted| script.contains(wanted))
                || script.is_empty() && rand::random_bool(probability)
        };
        let uses_tls = is_wanted(&[Procedure::ReplaceCertificates], TLS_PROBABILITY);
        let tls_dir = cluster.data_dir(0).with_file_name("tls");
        let certificates = uses_tls.then(|| NodeCertificates::install(tls_dir)).transpose()?;
        let has_old_version = is_wanted(&[Procedure::Upgrade, Procedure::RollBack], OLD_VERSION_PROBABILITY);
        if has_old_version {
            versions::install_old_version();
        }
        let has_short_logs = is_wanted(&FULL_DISK_PROCEDURES, SHORT_LOGS_PROBABILITY);
        if has_short_logs {
            hosts::limit_snapshot_threshold(MAX_LOG_BYTES);
        }
        let nodes = ManagedNodes::start(cluster, size).await?;
        let backlog = if script.is_empty() && rand::random() { SHORT_BACKLOG } else { LONG_BACKLOG };
        let messages = MessageLedger::start(nodes.mqtt_port(0), backlog).await?;
        let load = LoadRounds::new(&nodes.cluster.api, 0).await?;
        let mut run = ProcedureRun {
            nodes,
            messages,
            load,
            hosts,
            disturbance: None,
            disturbance_tasks: JoinSet::new(),
            damaged: BTreeSet::new(),
            full_disks: None,
            min_reserve_bytes: [DISK_RESERVE_BYTES; MAX_NODES],
            certificates,
            has_old_version,
            has_short_logs,
        };
        run.check_new_load().await.context("before the first procedure")?;
        run.publish_on_members();

        let mut done: BTreeMap<Procedure, u64> =
            PROCEDURE_WEIGHTS.iter().map(|(procedure, _)| (*procedure, 0)).collect();
        let mut healthy_nodes = 0;
        for step in 0..if script.is_empty() { PROCEDURES_PER_SEED } else { script.len() } {
            let procedure = script.get(step).copied().unwrap_or_else(|| run.pick_procedure());
            run.disturbance = run.pick_disturbance(procedure);
            let description = format!("{procedure:?} on {:?}, {:?}", run.nodes.members, run.disturbance);
            eprintln!("{:.3?}: {description}", clock::now());
            let result = run.follow_and_settle(procedure).await;
            // This comes first, because it is the likely cause of any other failure.
            healthy_nodes += logs::check_that_only_damaged_nodes_repair(&run.damaged, run.nodes.members.len())?;
            result.context(description)?;
            run.damaged.clear();
            *done.entry(procedure).or_default() += 1;
        }

        let checked_messages = run.messages.check_all_arrive(run.nodes.mqtt_port(run.nodes.any_member())).await?;
        let mut counts = vec![
            ("states compared".to_owned(), run.nodes.compared_states),
            ("messages checked".to_owned(), checked_messages),
            ("deliveries of new load checked".to_owned(), run.load.checked_deliveries),
            ("healthy nodes checked".to_owned(), healthy_nodes),
            ("moves interrupted".to_owned(), INTERRUPTED_MOVES.load(Ordering::Relaxed)),
        ];
        counts.extend(done.into_iter().map(|(procedure, count)| (format!("{procedure:?}"), count)));
        Ok(counts)
    }

    async fn follow_and_settle(&mut self, procedure: Procedure) -> anyhow::Result<()> {
        let waiting_message = self.publish_delayed(procedure).await?;
        let started_at = clock::now();
        self.follow(procedure).await?;
        self.nodes.wait_until_settled().await?;
        self.disturbance_tasks.shutdown().await;
        (0..MAX_NODES).for_each(|node| machines::set_cpu_share(node, CpuShare::Full));
        self.excuse_reported_second_cluster(procedure, started_at)?;
        self.check_new_load().await?;
        if let Some(message) = waiting_message {
            self.expect_delayed(message).await?;
        }
        self.enlarge_filled_disks().await?;
        self.publish_on_members();
        Ok(())
    }

    /// Runs a round of load on all members. The ledger's publisher stops, because it would only cost time.
    async fn check_new_load(&mut self) -> anyhow::Result<()> {
        self.messages.publish_on(Vec::new());
        self.load.run_round(&self.nodes.mqtt_ports_without(&[])).await
    }

    fn publish_on_members(&self) {
        self.messages.publish_on(self.nodes.mqtt_ports_without(&[]));
    }

    fn pick_disturbance(&self, procedure: Procedure) -> Option<Disturbance> {
        if matches!(procedure, Procedure::Split | Procedure::SplitWithFullDisks) && rand::random() {
            return Some(Disturbance::PowerCutDuringSplit);
        }
        if procedure.moves_shards() && rand::random() {
            return Some(Disturbance::PowerCutDuringMove);
        }
        // The oldest member has the longest history.
        let node = if rand::random() { *self.nodes.members.first()? } else { self.nodes.any_member() };
        *[None, Some(Disturbance::Starved(node)), Some(Disturbance::Paused(node))].choose(&mut rand::rng())?
    }

    /// Starts the procedure's disturbance.
    fn disturb(&mut self) {
        if let Some(disturbance) = self.disturbance {
            self.disturbance_tasks.spawn(disturbance.run(self.hosts.clone()));
        }
    }
}

async fn sleep_up_to(max_ms: u64) {
    tokio::time::sleep(Duration::from_millis(rand::random_range(0..=max_ms))).await;
}
