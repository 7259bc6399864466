//! Derives the cluster, its limits, the clients and the faults from a seed.

use std::fmt;
use std::path::Path;
use std::time::Duration;

use clap::ValueEnum as _;
use rand::SeedableRng as _;
use rand::rngs::SmallRng;
use rand::seq::IndexedRandom as _;
use rollcall_chaos::cluster::{ClusterLayout, DiskMode};
use rollcall_chaos::durable::plan::StreamPlan;
use rollcall_chaos::load::delayed;
use rollcall_chaos::run::clients::ClientKind;
use rollcall_chaos::run::schedule::{FaultKind, FaultSchedule};
use rollcall_chaos::run::{Scenario, StreamLoad};
use rollcall_config::Config;
use rollcall_harness::node::{NodePorts, NodeSpec};

const CLUSTER_SIZES: [usize; 6] = [1, 3, 3, 3, 3, 5];
const CLIENT_KINDS_PER_SEED: usize = 5;
const FAULT_KINDS_PER_SEED: usize = 3;
/// The size of the disks that clients fill: a few times what a node uses otherwise.
const SMALL_DISK_BYTES: u64 = 32 << 20;
/// Filling the disks takes long, so only one in this many seeds does it.
const SEEDS_PER_FILLED_DISK: u64 = 24;
/// Shifts those seeds, so that the first is among the first ten.
const FILLED_DISK_SEED_OFFSET: u64 = 17;
/// One in this many seeds also has firmware clients, whichever other kinds it draws.
const SEEDS_PER_FIRMWARE: u64 = 3;
/// One in this many seeds has a sink that republishes messages.
const SEEDS_PER_RULE: u64 = 4;
/// One in this many seeds has commands with receipts.
const SEEDS_PER_RECEIPTS: u64 = 4;
/// One in this many seeds has tenants.
const SEEDS_PER_TENANTS: u64 = 5;
/// One in this many seeds has delayed messages.
const SEEDS_PER_DELAYED: u64 = 4;
/// Every second seed has clients that give up a slow login, whichever other kinds it draws.
const SEEDS_PER_SLOW_LOGIN: u64 = 2;
/// In one of this many seeds, an authorizer holds publishes back. So do full disks.
const SEEDS_PER_SLOW_AUTHORIZER: u64 = 5;
/// In a cluster, three of every seven seeds have a fault of a leader's links instead of the others.
const LINK_FAULT_SEED_CYCLE: u64 = 7;
const MAX_LINK_FAULT_DURATION: Duration = Duration::from_secs(20);
/// With smaller buffers, every link would be a thin line.
const LINK_FAULT_SOCKET_BUFFER_BYTES: usize = 256 << 10;
/// No fault begins later than this.
const FAULT_PHASE: Duration = Duration::from_secs(8);
/// Long enough for a node to be declared down.
const MAX_FAULT_DURATION: Duration = Duration::from_secs(14);
/// With this `node.max_memory`, a few messages are a large share of it. How much is in use is simulated.
const NODE_MEMORY_BYTES: u64 = 512 << 10;
const LOAD_DIVISOR: usize = 6;
/// The cluster sizes, clients and faults of the seeds that [change shards](crate::splits).
const SPLIT_CLUSTER_SIZES: [usize; 5] = [1, 3, 3, 3, 5];
const SPLIT_CLIENTS: [ClientKind; 6] = [
    ClientKind::Streams,
    ClientKind::Consumers,
    ClientKind::Rules,
    ClientKind::Wills,
    ClientKind::Retained,
    ClientKind::Commands,
];
/// Each of those seeds also has one of these.
const EXTRA_SPLIT_CLIENTS: [ClientKind; 4] =
    [ClientKind::Appliances, ClientKind::Rivals, ClientKind::Meters, ClientKind::Firmware];
const SPLIT_FAULTS: [FaultKind; 5] =
    [FaultKind::Kill, FaultKind::Kill, FaultKind::KillAll, FaultKind::Pause, FaultKind::Partition];
/// Shards store no presence, so only one in this many of those seeds spends time on it.
const SPLIT_SEEDS_PER_PRESENCE: u64 = 4;
/// Enough for three or four faults. The clients take as long to finish after one.
const SPLIT_FAULT_PHASE: Duration = Duration::from_secs(13);
const MAX_SPLIT_FAULT_DURATION: Duration = Duration::from_secs(3);
/// The cluster sizes of the seeds that have [only delayed messages](crate::delayed). With four nodes, some shards are remote.
const DELAYED_CLUSTER_SIZES: [usize; 4] = [3, 3, 3, 4];
/// One in this many of those seeds has room for fewer messages than its clients keep waiting.
const SEEDS_PER_DELAYED_LIMIT: u64 = 4;
const SMALL_DELAYED_LIMIT: &str = "delayed.max_messages=16";
/// Each seed picks one value for each of these keys. The last one is usually the default.
const LIMIT_CHOICES: [(&str, &[&str]); 10] = [
    ("cluster.shards", &["auto", "1", "2", "3"]),
    ("cluster.batch_interval", &["4ms", "0ms", "0ms", "0ms"]),
    ("cluster.max_batch_commands", &["1", "3", "4096"]),
    ("cluster.max_pending_commands", &["8", "65536"]),
    ("cluster.max_pending_shard_commands", &["4", "16384"]),
    ("cluster.link_window", &["2", "16", "4096"]),
    ("cluster.reap_batch_size", &["1", "3", "1000"]),
    ("session.max_inflight", &["2", "8", "1000"]),
    ("session.write_buffer", &["4KiB", "256KiB"]),
    ("events.cache_size", &["1", "20", "2000"]),
];

/// Everything that a seed decides before its run.
pub struct SeedPlan {
    pub seed: u64,
    pub scenario: Scenario,
    pub layout: ClusterLayout,
    /// How many unread bytes one direction of a connection holds.
    pub socket_buffer_bytes: usize,
    /// Replaces `disk.reserve`, unless clients fill the disks.
    pub disk_reserve_bytes: u64,
    pub changes_shards: bool,
    limits: Vec<String>,
    snapshot_threshold_bytes: u64,
    inbox_memory_bytes: u64,
}

impl SeedPlan {
    pub fn new(seed: u64) -> Self {
        let rng = &mut SmallRng::seed_from_u64(seed);
        let fills_disks = (seed + FILLED_DISK_SEED_OFFSET).is_multiple_of(SEEDS_PER_FILLED_DISK);
        let mut scenario = pick_scenario(fills_disks, rng);
        scenario.clients.extend(seed.is_multiple_of(SEEDS_PER_FIRMWARE).then_some(ClientKind::Firmware));
        scenario.clients.extend(seed.is_multiple_of(SEEDS_PER_SLOW_LOGIN).then_some(ClientKind::Impatient));
        scenario.clients.extend((seed % SEEDS_PER_RULE == 1).then_some(ClientKind::Rules));
        scenario.clients.extend((seed % SEEDS_PER_RECEIPTS == 2).then_some(ClientKind::Commands));
        scenario.clients.extend((seed % SEEDS_PER_TENANTS == 1).then_some(ClientKind::Tenants));
        scenario.clients.extend((seed % SEEDS_PER_DELAYED == 3).then_some(ClientKind::Delayed));
        for witness in scenario.faults.iter().flat_map(|fault| witnesses(*fault)) {
            if !scenario.clients.contains(witness) {
                scenario.clients.push(*witness);
            }
        }
        let holds_publishes = fills_disks || seed.is_multiple_of(SEEDS_PER_SLOW_AUTHORIZER);
        scenario.clients.extend(holds_publishes.then_some(ClientKind::Held));
        let pick_limit = |(key, values): (&str, &[&str])| format!("{key}={}", pick(values, rng));
        let limits = LIMIT_CHOICES.map(pick_limit).to_vec();
        let mut layout = scenario.layout();
        layout.settings.extend_from_slice(&limits);
        SeedPlan {
            seed,
            scenario,
            layout,
            disk_reserve_bytes: 0,
            changes_shards: false,
            limits,
            socket_buffer_bytes: if fills_disks { 4 << 20 } else { pick(&[4 << 10, 256 << 10], rng) },
            snapshot_threshold_bytes: pick(&[2 << 10, 4 << 10, 16 << 10], rng),
            inbox_memory_bytes: pick(&[1 << 10, 16 << 10, 256 << 20], rng),
        }
    }

    /// Returns the plan for the usual clients and faults.
    pub fn for_faults(seed: u64) -> Self {
        let mut plan = SeedPlan::new(seed);
        if seed % LINK_FAULT_SEED_CYCLE % 2 == 1 && plan.scenario.nodes > 1 && !plan.fills_disks() {
            plan.scenario.faults = FaultKind::LINK_FAULTS.to_vec();
            for witness in witnesses(FaultKind::Firewall).iter().chain(&[ClientKind::Bystanders]) {
                if !plan.scenario.clients.contains(witness) {
                    plan.scenario.clients.push(*witness);
                }
            }
            plan.socket_buffer_bytes = LINK_FAULT_SOCKET_BUFFER_BYTES;
            plan.layout = plan.scenario.layout();
            plan.layout.settings.extend_from_slice(&plan.limits);
        }
        plan
    }

    /// Returns a plan with the same cluster and limits, but without clients and faults.
    pub fn for_accidents(seed: u64) -> Self {
        let mut plan = SeedPlan::new(seed);
        plan.scenario.clients.clear();
        plan.scenario.faults.clear();
        // The lowest retention gives the smallest files of events.
        let settings = [&plan.limits[..], &["events.max_stored=1000".to_owned()]].concat();
        plan.layout = ClusterLayout { size: plan.scenario.nodes, settings, ..ClusterLayout::default() };
        // Some nodes never take a snapshot.
        plan.snapshot_threshold_bytes *= if seed.is_multiple_of(4) { 1_000 } else { 4 };
        plan
    }

    /// Returns a plan with the same limits, whose clients use all that shards store.
    pub fn for_splits(seed: u64) -> Self {
        let rng = &mut SmallRng::seed_from_u64(!seed);
        let mut plan = SeedPlan { changes_shards: true, ..SeedPlan::new(seed) };
        let scenario = &mut plan.scenario;
        scenario.duration = SPLIT_FAULT_PHASE;
        scenario.nodes = pick(&SPLIT_CLUSTER_SIZES, rng);
        scenario.clients = [&SPLIT_CLIENTS[..], &[pick(&EXTRA_SPLIT_CLIENTS, rng)]].concat();
        scenario.clients.extend((seed % SEEDS_PER_TENANTS == 1).then_some(ClientKind::Tenants));
        scenario.clients.extend((seed % SEEDS_PER_DELAYED == 3).then_some(ClientKind::Delayed));
        scenario.faults = SPLIT_FAULTS.into_iter().filter(|fault| can_inject(*fault, scenario.nodes)).collect();
        scenario.streams.plan.publishers = 4;
        scenario.streams.plan.subscribers = 4;
        scenario.declares_shared_group = true;
        scenario.checks_presence = seed.is_multiple_of(SPLIT_SEEDS_PER_PRESENCE);
        plan.limits.push(format!("cluster.shards={}", pick(&[1, 1, 2], rng)));
        plan.limits.push(format!("cluster.replicas={}", pick(&[3, 5], rng)));
        plan.layout = plan.scenario.layout();
        plan.layout.settings.extend_from_slice(&plan.limits);
        plan
    }

    /// Returns a plan with the same limits, for a small cluster that has only [delayed messages](crate::delayed).
    pub fn for_delayed(seed: u64) -> Self {
        let rng = &mut SmallRng::seed_from_u64(!seed);
        let mut plan = SeedPlan::new(seed);
        plan.scenario.nodes = pick(&DELAYED_CLUSTER_SIZES, rng);
        plan.scenario.clients = vec![ClientKind::Delayed];
        plan.scenario.faults.clear();
        plan.limits.push(format!("cluster.shards={}", pick(&[1, 2, 2], rng)));
        plan.limits.extend((seed % SEEDS_PER_DELAYED_LIMIT == 1).then(|| SMALL_DELAYED_LIMIT.to_owned()));
        let settings = [&plan.limits[..], &[delayed::NODE_SETTING.to_owned()]].concat();
        plan.layout = ClusterLayout { size: plan.scenario.nodes, settings, ..ClusterLayout::default() };
        plan
    }

    pub fn schedule(&self) -> FaultSchedule {
        if self.changes_shards {
            let schedule =
                FaultSchedule::new(self.seed, &self.scenario.faults, self.scenario.nodes, MAX_SPLIT_FAULT_DURATION);
            return schedule.aimed_at_shards();
        }
        let has_link_faults = self.scenario.faults.iter().any(|fault| fault.is_link_fault());
        let max_duration = if has_link_faults { MAX_LINK_FAULT_DURATION } else { MAX_FAULT_DURATION };
        FaultSchedule::new(self.seed, &self.scenario.faults, self.scenario.nodes, max_duration)
    }

    pub fn node_specs(&self, root: &Path) -> Vec<NodeSpec> {
        let ports_of = |node| NodePorts { mqtt: 1_880 + node, http: 8_080 + node, rpc: 7_400 + node };
        let ports: Vec<NodePorts> = (0..self.layout.node_slots() as u16).map(ports_of).collect();
        let rpc_ports: Vec<u16> = ports.iter().map(|ports| ports.rpc).collect();
        self.layout.node_specs(root, &ports, &rpc_ports)
    }

    /// Sets the limits that are smaller than a configuration file may make them.
    pub fn shrink_limits(&self, config: &mut Config) {
        config.cluster.snapshot_threshold = self.snapshot_threshold_bytes;
        config.inbox.max_memory = self.inbox_memory_bytes;
        config.node.max_memory = Some(NODE_MEMORY_BYTES);
        if !self.fills_disks() {
            config.disk.reserve = self.disk_reserve_bytes;
        }
    }

    pub fn has_slow_authorizer(&self) -> bool {
        self.scenario.clients.contains(&ClientKind::Held) && !self.fills_disks()
    }

    pub fn disk_size(&self) -> Option<u64> {
        self.fills_disks().then_some(SMALL_DISK_BYTES)
    }

    fn fills_disks(&self) -> bool {
        self.scenario.clients.contains(&ClientKind::Fillers)
    }
}

impl fmt::Display for SeedPlan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Scenario { nodes, clients, faults, .. } = &self.scenario;
        writeln!(f, "seed {}: {nodes} nodes, clients {clients:?}, faults {faults:?}", self.seed)?;
        write!(f, "limits: {}", self.limits.join(" "))?;
        write!(f, " cluster.snapshot_threshold={}", self.snapshot_threshold_bytes)?;
        write!(f, " inbox.max_memory={}, socket buffers {}", self.inbox_memory_bytes, self.socket_buffer_bytes)
    }
}

fn pick<T: Copy>(values: &[T], rng: &mut SmallRng) -> T {
    *values.choose(rng).unwrap()
}

fn pick_scenario(fills_disks: bool, rng: &mut SmallRng) -> Scenario {
    let nodes = pick(&CLUSTER_SIZES, rng);
    let is_drawn = |kind: &&ClientKind| {
        ![
            ClientKind::Firmware,
            ClientKind::Rules,
            ClientKind::Commands,
            ClientKind::Bystanders,
            ClientKind::Tenants,
            ClientKind::Delayed,
        ]
        .contains(kind)
            && !kind.needs_slow_access_control()
    };
    let kinds: Vec<_> = ClientKind::value_variants().iter().filter(is_drawn).collect();
    let mut clients: Vec<_> = kinds.choose_multiple(rng, CLIENT_KINDS_PER_SEED).map(|kind| **kind).collect();
    clients.retain(|kind| *kind != ClientKind::Fillers);
    clients.extend(fills_disks.then_some(ClientKind::Fillers));
    let possible: Vec<_> = FaultKind::value_variants()
        .iter()
        .copied()
        .filter(|fault| can_inject(*fault, nodes) && !fault.is_link_fault())
        .collect();
    let stream_clients = usize::from(clients.contains(&ClientKind::Streams));
    let plan = StreamPlan {
        root: "queues".into(),
        publishers: 2 * stream_clients as u16,
        topics: 2,
        subscribers: 4 * stream_clients,
    };
    Scenario {
        duration: FAULT_PHASE,
        nodes,
        faults: possible.choose_multiple(rng, FAULT_KINDS_PER_SEED).copied().collect(),
        disks: DiskMode::LosePower,
        load_divisor: LOAD_DIVISOR,
        slack: Duration::ZERO,
        max_stored_events: None,
        is_simulated: true,
        streams: StreamLoad { plan, rate: 20, max_in_flight: pick(&[1, 16], rng) },
        min_acknowledged: 0,
        checks_presence: true,
        declares_shared_group: clients.contains(&ClientKind::Consumers),
        clients,
    }
}

/// Returns the clients without which a fault could break a promise unnoticed.
fn witnesses(fault: FaultKind) -> &'static [ClientKind] {
    if fault == FaultKind::ClockJump {
        &[ClientKind::Barriers, ClientKind::Sleepers]
    } else if fault.needs_relay() {
        // Only while a node lags or is cut off do the barrier, the route lease and the wait for a will decide anything.
        &[ClientKind::Barriers, ClientKind::Appliances]
    } else {
        &[]
    }
}

fn can_inject(fault: FaultKind, nodes: usize) -> bool {
    let is_of_own_disk = matches!(fault, FaultKind::SlowDisk | FaultKind::SyncError | FaultKind::DiskFull);
    nodes > 1 || fault.works_without_peers() || is_of_own_disk
}
