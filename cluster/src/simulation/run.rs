//! Runs one simulation from its seed to the verdicts.
//!
//! A cluster forms, and clients work while faults are injected. Then it heals, the clients finish, and the checkers
//! evaluate the recorded history.

use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, UNIX_EPOCH};

use prost::Message as _;
use rand::rngs::SmallRng;
use rand::{Rng as _, SeedableRng as _};
use rollcall_chaos::check::{self, Verdict};
use rollcall_chaos::disk::damage;
use rollcall_chaos::durable::check::{ReceivedMessages, SentMessages};
use rollcall_chaos::durable::plan::StreamPlan;
use rollcall_chaos::history::{DrainRecord, DurableHistory, FaultSpan, LoggedEvent, LoggedEventKind, RunHistory};
use rollcall_chaos::run::schedule::FaultKind;
use rollcall_proto::ids::{GroupId, Seq};
use rollcall_proto::schema::roster::{self, ConnectionLimits, lifecycle_event};
use turmoil::{Builder, Sim};

use super::disks::SyncMode;
use super::node::{NodeProcess, RunningNodes, node_config, node_name};
use super::recorder::{HistoryRecorder, SimPhase};
use super::sim_client::ClientContext;
use super::{appliance, clients, clocks, collector, disks, filler, gates, monotonic, seeded_rng};
use crate::node::config::ClusterNodeConfig;

const NODE_COUNT: usize = 3;
/// The ids of the Raft groups: the roster and the only shard.
const RAFT_GROUPS: [u32; 2] = [0, 1];
/// The cluster's connection limit. It is lower than the number of clients.
const MAX_CONNECTIONS: u64 = 12;
/// The simulated time that passes in one step.
const TICK_INTERVAL: Duration = Duration::from_millis(3);
/// The longest delay of a message between nodes while no network fault is injected.
const MAX_HEALTHY_LINK_LATENCY: Duration = Duration::from_millis(3);
const MIN_LATENCY: Duration = Duration::from_micros(100);
/// The longest round trip when the nodes are far apart.
const MAX_ROUND_TRIP: Duration = Duration::from_millis(250);
/// The maximum delay of a message on a link that a fault has slowed.
const SLOW_LINK_MAX_LATENCY: Duration = Duration::from_millis(60);
/// How long a flapping link stays down, and how long it stays up.
const FLAP_INTERVAL: Duration = Duration::from_millis(90);
/// How long the cluster may take to form or heal, and clients to finish.
const PHASE_TIMEOUT: Duration = Duration::from_secs(60);
/// How long the cluster runs after the clients have finished. It is longer than it takes to detect a dead node and reap
/// its sessions.
const SETTLE_TIME: Duration = Duration::from_secs(4);
/// The probability that a fault also skews one node's wall clock, permanently.
const CLOCK_SKEW_PROBABILITY: f64 = 0.3;
/// The maximum skew of a node's wall clock, in either direction: one month.
const MAX_CLOCK_SKEW_MS: i64 = 30 * 86_400_000;
/// The number of clients that stay until the end, to observe the wills and status messages of the others.
const OBSERVER_CLIENTS: usize = 2;
/// The maximum number of faults in one simulation.
const MAX_FAULTS: u32 = 3;
const SUBSCRIBER_COUNT: usize = 2;
/// The probability that a simulation includes the client that fills the disks.
const DISK_FILLER_PROBABILITY: f64 = 0.2;
/// The simulated wall-clock time at the start: 1 January 2026.
const START_UNIX_SECS: u64 = 1_767_225_600;

/// The results of one simulation.
pub(super) struct SimulationReport {
    pub verdicts: Vec<Verdict>,
    /// A hash of the whole history, by which runs are compared.
    pub digest: u64,
    pub faults: Vec<FaultKind>,
    /// The number of lifecycle events.
    pub events: usize,
    /// The number of acknowledged publishes.
    pub acknowledged: usize,
    pub simulated_time: Duration,
}

/// An error that ends a simulation before the checkers can run.
#[derive(Debug, thiserror::Error)]
pub(super) enum SimulationError {
    #[error("failed to create or damage a data directory: {0}")]
    Io(#[from] io::Error),
    /// A node or client returned an error. It is kept as text, because turmoil's errors cannot leave their thread.
    #[error("a simulated host failed: {message}")]
    HostFailed { message: String },
    /// `nodes` describes the state of each node.
    #[error("{unmet_condition} within {PHASE_TIMEOUT:?}: {nodes:?}")]
    Timeout { unmet_condition: &'static str, nodes: Vec<String> },
    #[error("P14: node-{node} did not exit after its disk failed")]
    SurvivedDiskFailure { node: usize },
}

/// Runs the simulation for a seed. Call it on a new thread, because it takes over that thread's randomness and clock.
///
/// # Errors
/// If the cluster does not form, heal or become quiescent in time.
pub(super) fn simulate(seed: u64) -> Result<SimulationReport, SimulationError> {
    seeded_rng::seed_thread(seed);
    monotonic::freeze();
    let ram_disk = Path::new("/dev/shm");
    let temp_parent = if ram_disk.is_dir() { ram_disk.to_path_buf() } else { std::env::temp_dir() };
    let root = tempfile::Builder::new().prefix("rollcall-simulation-").tempdir_in(temp_parent)?;
    let mut simulation = Simulation::new(seed, root.path());
    let report = simulation.run();
    simulation.crash_all();
    report
}

/// A running simulation: its hosts, its history, and the generator that picks faults.
struct Simulation<'a> {
    sim: Sim<'a>,
    running_nodes: RunningNodes,
    recorder: HistoryRecorder,
    rng: SmallRng,
    /// The parent of the nodes' data directories.
    root: PathBuf,
    /// The number of clients that have not finished.
    active_clients: Arc<AtomicUsize>,
}

impl<'a> Simulation<'a> {
    fn new(seed: u64, root: &Path) -> Self {
        let mut sim = Builder::new()
            .rng_seed(seed)
            .epoch(UNIX_EPOCH + Duration::from_secs(START_UNIX_SECS))
            .tick_duration(TICK_INTERVAL)
            .min_message_latency(MIN_LATENCY)
            .max_message_latency(MAX_HEALTHY_LINK_LATENCY)
            .tcp_capacity(4_096)
            .simulation_duration(Duration::from_secs(3_600))
            .enable_random_order()
            .build();
        let running_nodes = RunningNodes::new(NODE_COUNT);
        for node in 0..NODE_COUNT {
            let limits = ConnectionLimits { max_connections: Some(MAX_CONNECTIONS), ..ConnectionLimits::default() };
            let config = ClusterNodeConfig { limits, ..node_config(node, NODE_COUNT, root) };
            let running_nodes: RunningNodes = running_nodes.clone();
            let root: PathBuf = config.data_dir.clone();
            sim.host(node_name(node), move || {
                NodeProcess {
                    node,
                    config: config.clone(),
                    running_nodes: running_nodes.clone(),
                    data_dir: root.clone(),
                }
                .run()
            });
        }
        let recorder = HistoryRecorder::new(MAX_CONNECTIONS);
        let plan = StreamPlan { root: "streams".into(), publishers: 1, topics: 1, subscribers: SUBSCRIBER_COUNT };
        let received = (0..SUBSCRIBER_COUNT).map(|_| ReceivedMessages::default()).collect();
        let durable = DurableHistory {
            started_at: Duration::ZERO,
            plan: plan.clone(),
            sent: SentMessages::default(),
            received,
            unacknowledged: 0,
        };
        recorder.update(|history| history.durable = Some(durable));
        let active_clients = Arc::new(AtomicUsize::new(0));
        let context = ClientContext {
            running_nodes: running_nodes.clone(),
            node_count: NODE_COUNT,
            recorder: recorder.clone(),
            plan,
            subscribed_receivers: Arc::default(),
            publisher_finished: Arc::default(),
            last_device_status: Arc::default(),
        };
        sim.client("clients", run_clients(context, seed, active_clients.clone()));
        Simulation {
            sim,
            running_nodes,
            recorder,
            rng: SmallRng::seed_from_u64(seed),
            root: root.to_owned(),
            active_clients,
        }
    }

    fn run(&mut self) -> Result<SimulationReport, SimulationError> {
        self.advance_until("the cluster did not form", Self::is_ready)?;
        for _ in 0..self.rng.random_range(1..=MAX_FAULTS) {
            self.inject_fault()?;
        }
        self.recorder.phase.send_replace(SimPhase::Finishing);
        self.advance_until("clients did not finish", |simulation| {
            simulation.active_clients.load(Ordering::Relaxed) == OBSERVER_CLIENTS
        })?;
        self.advance(SETTLE_TIME)?;
        self.recorder.phase.send_replace(SimPhase::Closing);
        self.advance_until("the last clients did not finish", |simulation| {
            simulation.active_clients.load(Ordering::Relaxed) == 0
        })?;
        self.advance_until("the cluster did not become quiescent", Self::is_quiescent)?;
        Ok(self.evaluate())
    }

    fn step(&mut self) -> Result<(), SimulationError> {
        let result = self.sim.step();
        super::ELAPSED_BETWEEN_STEPS.set(Some(self.sim.elapsed()));
        result.map(drop).map_err(|error| SimulationError::HostFailed { message: error.to_string() })
    }

    /// Runs the simulation for a span of virtual time.
    fn advance(&mut self, time: Duration) -> Result<(), SimulationError> {
        let end = self.sim.elapsed() + time;
        while self.sim.elapsed() < end {
            self.step()?;
        }
        Ok(())
    }

    /// Runs the simulation until `done` holds, or fails with `unmet_condition` after [`PHASE_TIMEOUT`].
    fn advance_until(
        &mut self,
        unmet_condition: &'static str,
        done: impl Fn(&Self) -> bool,
    ) -> Result<(), SimulationError> {
        let end = self.sim.elapsed() + PHASE_TIMEOUT;
        while !done(self) {
            if self.sim.elapsed() > end {
                let nodes: Vec<String> = (0..NODE_COUNT).map(|node| self.running_nodes.describe(node)).collect();
                return Err(SimulationError::Timeout { unmet_condition, nodes });
            }
            self.advance(TICK_INTERVAL * 10)?;
        }
        Ok(())
    }

    fn is_ready(&self) -> bool {
        (0..NODE_COUNT).all(|node| self.running_nodes.is_ready(node))
    }

    /// Returns whether no client is connected, no orphans are left, and all nodes have applied the same entries.
    fn is_quiescent(&self) -> bool {
        let states = (0..NODE_COUNT).map(|node| {
            let broker = self.running_nodes.broker(node)?;
            let roster = broker.cluster().roster();
            let quiet = roster.connections() == 0 && roster.orphans().next().is_none();
            drop(roster);
            quiet.then(|| RAFT_GROUPS.map(|group| self.state_digest(node, GroupId(group)).map(|(index, _)| index)))
        });
        let states: Vec<_> = states.collect();
        states.iter().all(|state| state.is_some() && *state == states[0])
    }

    /// Injects one random fault, removes it again, and waits until all nodes are ready.
    fn inject_fault(&mut self) -> Result<(), SimulationError> {
        let quiet = Duration::from_millis(self.rng.random_range(50..400));
        self.advance(quiet)?;
        let one = self.rng.random_range(0..NODE_COUNT);
        // Chooses between the two forms of a fault that has them: its direction, or one node or all.
        let variant = self.rng.random_bool(0.5);
        let other = (one + self.rng.random_range(1..NODE_COUNT)) % NODE_COUNT;
        let duration = Duration::from_millis(self.rng.random_range(50..3_000));
        let started_at = self.sim.elapsed();
        let all = || (0..NODE_COUNT).collect::<Vec<_>>();
        if self.rng.random_bool(CLOCK_SKEW_PROBABILITY) {
            let node = self.rng.random_range(0..NODE_COUNT);
            let skew_ms = self.rng.random_range(-MAX_CLOCK_SKEW_MS..MAX_CLOCK_SKEW_MS);
            clocks::set_skew(node, skew_ms);
        }
        let (fault, nodes) = match self.rng.random_range(0..15) {
            0 => (FaultKind::Kill, vec![one]),
            1 => (FaultKind::KillAll, all()),
            2 => (FaultKind::Partition, vec![one]),
            3 => (FaultKind::OneWay, vec![one]),
            4 => (FaultKind::CutPair, vec![one, other]),
            5 => (FaultKind::Slow, vec![one]),
            6 => (FaultKind::Flap, vec![one]),
            7 => (FaultKind::SlowDisk, vec![one]),
            8 => (FaultKind::HangingDisk, if variant { vec![one] } else { all() }),
            9 => (FaultKind::SyncError, vec![one]),
            10 => (FaultKind::FlippedBit, vec![one]),
            11 => (FaultKind::TruncatedLog, vec![one]),
            12 => (FaultKind::RolledBack, vec![one]),
            13 => (FaultKind::Distance, all()),
            _ => (FaultKind::RollingRestart, vec![one]),
        };
        tracing::info!(?fault, ?nodes, variant, at = ?self.sim.elapsed(), ?duration, "injecting fault");
        match fault {
            FaultKind::Kill | FaultKind::KillAll => self.crash_and_restart(&nodes, duration)?,
            FaultKind::RollingRestart => self.drain_and_restart(one, duration / 4)?,
            FaultKind::SlowDisk => self.delay_syncs(&nodes, SyncMode::Slow(duration / 4), duration)?,
            FaultKind::HangingDisk => self.delay_syncs(&nodes, SyncMode::Hang, 2 * duration)?,
            FaultKind::SyncError => self.fail_syncs(one, duration)?,
            FaultKind::FlippedBit | FaultKind::TruncatedLog | FaultKind::RolledBack => {
                self.restart_with_damaged_disk(fault, one, duration)?
            }
            FaultKind::Distance => self.add_wan_latency(duration)?,
            _ => self.disturb_network(fault, &nodes, variant, duration)?,
        }
        let healed_at = self.sim.elapsed();
        self.advance_until("the cluster did not heal", Self::is_ready)?;
        let span = FaultSpan { fault, nodes, started_at, healed_at, recovered_at: self.sim.elapsed() };
        self.recorder.update(|history| history.spans.push(span));
        Ok(())
    }

    fn crash_and_restart(&mut self, nodes: &[usize], after: Duration) -> Result<(), SimulationError> {
        for &node in nodes {
            self.crash(node);
        }
        self.advance(after)?;
        for &node in nodes {
            self.sim.bounce(node_name(node));
        }
        Ok(())
    }

    /// Slows or hangs the disks of `nodes`. The other nodes must keep their leases, and so must all nodes if all disks
    /// are affected.
    fn delay_syncs(&mut self, nodes: &[usize], mode: SyncMode, duration: Duration) -> Result<(), SimulationError> {
        // Wait first, because leadership transfers after the previous fault would need the disks.
        self.advance(SETTLE_TIME / 2)?;
        nodes.iter().for_each(|node| disks::set_sync_mode(*node, mode));
        self.advance(duration)?;
        for node in (0..NODE_COUNT).filter(|node| nodes.len() == NODE_COUNT || !nodes.contains(node)) {
            if !self.running_nodes.broker(node).is_some_and(|broker| broker.cluster().leases().may_keep_connections()) {
                let finding = format!("P14: node-{node} lost its lease after {mode:?} of {nodes:?}");
                self.recorder.update(|history| history.findings.push(finding));
            }
        }
        nodes.iter().for_each(|node| disks::set_sync_mode(*node, SyncMode::Normal));
        Ok(())
    }

    /// Makes a node's syncs fail, checks that it exits, and restarts it.
    fn fail_syncs(&mut self, node: usize, duration: Duration) -> Result<(), SimulationError> {
        disks::set_sync_mode(node, SyncMode::Fail);
        self.advance(TICK_INTERVAL * 10 + duration / 2)?;
        if self.running_nodes.broker(node).is_none_or(|broker| broker.cluster().supervisor().failure().is_none()) {
            return Err(SimulationError::SurvivedDiskFailure { node });
        }
        disks::set_sync_mode(node, SyncMode::Normal);
        self.crash_and_restart(&[node], duration / 2)
    }

    /// Kills a node, and restarts it with damaged or outdated files.
    fn restart_with_damaged_disk(
        &mut self,
        fault: FaultKind,
        node: usize,
        duration: Duration,
    ) -> Result<(), SimulationError> {
        let data_dir = self.root.join(node_name(node));
        let volume_snapshot = self.root.join("volume-snapshot");
        if fault == FaultKind::RolledBack {
            damage::copy_replicated_dirs(&data_dir, &volume_snapshot)?;
            self.advance(duration)?;
        }
        self.crash(node);
        let dir = damage::REPLICATED_DIRS[self.rng.random_range(0..damage::REPLICATED_DIRS.len())];
        let damaged = match fault {
            FaultKind::RolledBack => damage::copy_replicated_dirs(&volume_snapshot, &data_dir),
            FaultKind::TruncatedLog => damage::truncate_log(&data_dir),
            _ => damage::flip_bit(&data_dir.join(dir)).map(drop),
        };
        damaged?;
        self.advance(duration / 4)?;
        self.sim.bounce(node_name(node));
        Ok(())
    }

    /// Gives all links the latency of a wide-area network for a while.
    fn add_wan_latency(&mut self, duration: Duration) -> Result<(), SimulationError> {
        let one_way = self.rng.random_range(SLOW_LINK_MAX_LATENCY / 2..=MAX_ROUND_TRIP / 2);
        let pairs = (0..NODE_COUNT).map(|node| (node_name(node), node_name((node + 1) % NODE_COUNT)));
        for (one, other) in pairs.clone() {
            self.sim.set_link_latency(one, other, one_way);
        }
        self.advance(duration)?;
        for (one, other) in pairs {
            self.sim.set_link_latency(one.clone(), other.clone(), MIN_LATENCY);
            self.sim.set_link_max_message_latency(one, other, MAX_HEALTHY_LINK_LATENCY);
        }
        Ok(())
    }

    fn crash(&mut self, node: usize) {
        self.running_nodes.remove(node);
        self.sim.crash(node_name(node));
    }

    /// Stops a node gracefully, and restarts it `after` that.
    fn drain_and_restart(&mut self, node: usize, after: Duration) -> Result<(), SimulationError> {
        let started_at = self.sim.elapsed();
        self.running_nodes.request_drain(node);
        self.advance_until("a node did not drain", |simulation| simulation.running_nodes.is_stopped(node))?;
        let exited_at = self.sim.elapsed();
        self.recorder.update(|history| history.drains.push(DrainRecord { node, started_at, exited_at }));
        self.crash_and_restart(&[node], after)
    }

    /// Blocks or slows the network around one node, or between two.
    fn disturb_network(
        &mut self,
        fault: FaultKind,
        nodes: &[usize],
        outbound: bool,
        duration: Duration,
    ) -> Result<(), SimulationError> {
        let one = nodes[0];
        let others: Vec<usize> = match nodes.get(1) {
            Some(other) => vec![*other],
            None => (0..NODE_COUNT).filter(|node| *node != one).collect(),
        };
        let directions = others.iter().flat_map(|other| [(one, *other), (*other, one)]);
        // A one-way fault affects either all traffic from the node or all traffic to it.
        let directions: Vec<_> =
            directions.filter(|(from, _)| fault != FaultKind::OneWay || (*from == one) == outbound).collect();
        let end = self.sim.elapsed() + duration;
        while self.sim.elapsed() < end {
            let rest = end - self.sim.elapsed();
            for (from, to) in &directions {
                self.set_link_fault(fault, *from, *to, true);
            }
            self.advance(if fault == FaultKind::Flap { FLAP_INTERVAL.min(rest) } else { rest })?;
            for (from, to) in &directions {
                self.set_link_fault(fault, *from, *to, false);
            }
            if fault == FaultKind::Flap {
                self.advance(FLAP_INTERVAL)?;
            }
        }
        Ok(())
    }

    fn set_link_fault(&mut self, fault: FaultKind, from: usize, to: usize, is_faulty: bool) {
        let from_ip = self.sim.lookup(node_name(from));
        let to_ip = self.sim.lookup(node_name(to));
        match (fault, is_faulty) {
            (FaultKind::Slow, true) => {
                self.sim.set_link_max_message_latency(node_name(from), node_name(to), SLOW_LINK_MAX_LATENCY)
            }
            (FaultKind::Slow, false) => {
                self.sim.set_link_max_message_latency(node_name(from), node_name(to), MAX_HEALTHY_LINK_LATENCY)
            }
            (_, true) => gates::block_traffic(from_ip, to_ip),
            (_, false) => gates::unblock_traffic(from_ip, to_ip),
        }
    }

    /// Adds the nodes' final states to the history, and runs the checkers.
    fn evaluate(&mut self) -> SimulationReport {
        let mut history = self.recorder.take_history();
        let logs: Vec<Vec<roster::LifecycleEvent>> = (0..NODE_COUNT).map(|node| self.logged_events(node)).collect();
        history.logs = logs
            .iter()
            .map(|log| log.iter().map(|event| (event.seq, hash(&event.encode_to_vec()))).collect())
            .collect();
        history.events = logs[0].iter().map(to_history_event).collect();
        if disks::any_disk_overflowed() {
            history.findings.push("a node exceeded its disk capacity".into());
        }
        for group in RAFT_GROUPS {
            let states: Vec<_> = (0..NODE_COUNT).map(|node| self.state_digest(node, GroupId(group))).collect();
            if states.iter().any(|state| *state != states[0]) {
                history.findings.push(format!("P5: the nodes have different states of group {group}"));
            }
        }
        let acknowledged = |durable: &DurableHistory| durable.sent.0.values().flatten().flatten().count();
        SimulationReport {
            verdicts: check::check_all(&history),
            digest: history_digest(&history),
            faults: history.spans.iter().map(|span| span.fault).collect(),
            events: history.events.len(),
            acknowledged: history.durable.as_ref().map_or(0, acknowledged),
            simulated_time: self.sim.elapsed(),
        }
    }

    fn logged_events(&self, node: usize) -> Vec<roster::LifecycleEvent> {
        let Some(broker) = self.running_nodes.broker(node) else { return Vec::new() };
        let read = broker.cluster().events().read(Seq(0), usize::MAX);
        read.map_or(Vec::new(), |records| records.iter().map(|record| record.event.clone()).collect())
    }

    /// Returns the node's applied index of a group, and a hash of that group's state.
    fn state_digest(&self, node: usize, group: GroupId) -> Option<(u64, u64)> {
        let mut fingerprint = Vec::new();
        let index =
            self.running_nodes.broker(node)?.cluster().write_state_fingerprint(group, &mut fingerprint)?.ok()?;
        Some((index.0, hash(&fingerprint)))
    }

    fn crash_all(&mut self) {
        for node in 0..NODE_COUNT {
            self.crash(node);
        }
    }
}

/// Runs all client workloads until each has finished.
async fn run_clients(context: ClientContext, seed: u64, active_clients: Arc<AtomicUsize>) -> turmoil::Result {
    let mut tasks = tokio::task::JoinSet::new();
    let mut number = seed.wrapping_mul(1_000);
    macro_rules! client {
        ($work:expr) => {{
            number = number.wrapping_add(1);
            let active_clients = active_clients.clone();
            let work = $work;
            active_clients.fetch_add(1, Ordering::Relaxed);
            tasks.spawn_local(async move {
                work.await;
                active_clients.fetch_sub(1, Ordering::Relaxed);
            });
        }};
    }
    let (subscribed, will_subscriber_ready) = tokio::sync::oneshot::channel();
    client!(clients::run_will_subscriber(context.clone(), number, subscribed));
    client!(clients::run_takeovers(context.clone(), number));
    client!(clients::run_subscribe_rounds(context.clone(), number));
    client!(clients::run_publisher(context.clone(), number));
    let (follower_subscribed, follower_ready) = tokio::sync::oneshot::channel();
    client!(appliance::run_follower(context.clone(), number, follower_subscribed));
    client!(appliance::run_device(context.clone(), number, follower_ready));
    client!(collector::run_collector(context.clone(), number));
    if SmallRng::seed_from_u64(seed).random_bool(DISK_FILLER_PROBABILITY) {
        client!(filler::run_disk_filler(context.clone(), number));
    }
    for _ in 0..3 {
        client!(clients::run_crowd_client(context.clone(), number));
    }
    for subscriber in 0..SUBSCRIBER_COUNT {
        client!(clients::run_receiver(context.clone(), number, subscriber));
    }
    client!(async move {
        if will_subscriber_ready.await.is_ok() {
            clients::run_will_client(context, number).await;
        }
    });
    while let Some(done) = tasks.join_next().await {
        done?;
    }
    Ok(())
}

fn hash(bytes: &[u8]) -> u64 {
    let mut hasher = DefaultHasher::new();
    bytes.hash(&mut hasher);
    hasher.finish()
}

/// Converts a roster event to the form that the checkers use.
fn to_history_event(event: &roster::LifecycleEvent) -> LoggedEvent {
    let (kind, reason, topic) = match &event.body {
        Some(
            lifecycle_event::Body::Connected(_)
            | lifecycle_event::Body::Certificate(_)
            | lifecycle_event::Body::Client(_)
            | lifecycle_event::Body::Online(_)
            | lifecycle_event::Body::Offline(_),
        )
        | None => (LoggedEventKind::Connected, String::new(), String::new()),
        Some(lifecycle_event::Body::Disconnected(end)) => {
            let reason = end.reason().as_str_name().trim_start_matches("REASON_").to_lowercase();
            (LoggedEventKind::Disconnected, reason, String::new())
        }
        Some(lifecycle_event::Body::Subscribed(subscription)) => {
            (LoggedEventKind::Subscribed, String::new(), subscription.filter.clone())
        }
        Some(lifecycle_event::Body::Unsubscribed(subscription)) => {
            (LoggedEventKind::Unsubscribed, String::new(), subscription.filter.clone())
        }
    };
    let client = event.client_id.clone();
    let peer = event.peername.clone();
    LoggedEvent { seq: event.seq, kind, client, epoch: event.epoch, reason, peer, topic }
}

/// Returns a hash of the whole history, including its timestamps.
fn history_digest(history: &RunHistory) -> u64 {
    let mut hasher = DefaultHasher::new();
    format!("{history:?}").hash(&mut hasher);
    hasher.finish()
}
