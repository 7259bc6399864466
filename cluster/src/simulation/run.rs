//! One simulation from its seed to the verdicts: a cluster forms, clients work while it is hurt, it heals, all finish, and
//! the checkers look at what was written down.

use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, UNIX_EPOCH};

use prost::Message as _;
use rand::rngs::SmallRng;
use rand::{Rng as _, SeedableRng as _};
use rollcall_chaos::check::{self, Verdict};
use rollcall_chaos::disk::damage;
use rollcall_chaos::durable::check::{Received, Sent};
use rollcall_chaos::durable::plan::Plan;
use rollcall_chaos::history::{Drained, Event, History, Kind, Queues, Span};
use rollcall_chaos::run::schedule::Fault;
use rollcall_proto::ids::{GroupId, Seq};
use rollcall_proto::schema::roster::{self, Limits, event};
use turmoil::{Builder, Sim};

use super::disks::Syncs;
use super::node::{Listeners, Site, config, name};
use super::record::{Phase, Record};
use super::visit::Scene;
use super::{appliance, chance, clients, clocks, collector, disks, filler, gates, monotonic};
use crate::node::config::Config;

const NODES: usize = 3;
/// The roster and the only shard.
const GROUPS: [u32; 2] = [0, 1];
/// Fewer than there are clients.
const LIMIT: u64 = 12;
const TICK: Duration = Duration::from_millis(3);
/// The longest time that a message between nodes takes.
const LATENCY: Duration = Duration::from_millis(3);
const MIN_LATENCY: Duration = Duration::from_micros(100);
const MAX_ROUND_TRIP: Duration = Duration::from_millis(250);
/// The same for a slow link.
const SLOW: Duration = Duration::from_millis(60);
/// How long a link that flaps is there, and is not.
const FLAPS: Duration = Duration::from_millis(90);
/// How long a cluster may take to form or to heal, and clients to finish.
const PATIENCE: Duration = Duration::from_secs(60);
/// Longer than a death goes unnoticed and its sessions unreaped.
const SETTLING: Duration = Duration::from_secs(4);
/// With how many faults a node's wall clock is set to anything, and stays so.
const WRONG_CLOCKS: f64 = 0.3;
/// Milliseconds by which it is wrong then, at most: a month.
const WRONG: i64 = 30 * 86_400_000;
/// Clients that stay to the end, to hear what the others leave behind.
const STAYING: usize = 2;
/// Faults of one simulation, at most.
const FAULTS: u32 = 3;
const SUBSCRIBERS: usize = 2;
/// In how many simulations somebody fills the disks.
const FILLED: f64 = 0.2;
/// 2026, in seconds since 1970.
const EPOCH: u64 = 1_767_225_600;

/// What one simulation came to.
pub(super) struct Outcome {
    pub verdicts: Vec<Verdict>,
    /// A hash of everything that happened.
    pub digest: u64,
    pub faults: Vec<Fault>,
    pub events: usize,
    pub acknowledged: usize,
    /// Virtual time.
    pub took: Duration,
}

/// To be called on a thread of its own: its chance is the seed's from here on.
///
/// # Errors
/// When the cluster does not form, heal or come to rest.
pub(super) fn simulate(seed: u64) -> Result<Outcome, String> {
    chance::follow(seed);
    monotonic::stop();
    let memory = Path::new("/dev/shm");
    let place = if memory.is_dir() { memory.to_path_buf() } else { std::env::temp_dir() };
    let root = tempfile::Builder::new().prefix("rollcall-simulation-").tempdir_in(place);
    let root = root.map_err(|error| error.to_string())?;
    let mut world = World::new(seed, root.path());
    let outcome = world.run();
    world.close();
    outcome
}

struct World<'a> {
    sim: Sim<'a>,
    listeners: Listeners,
    record: Record,
    rng: SmallRng,
    /// Has the data directories.
    root: PathBuf,
    /// Clients that have not finished.
    left: Arc<AtomicUsize>,
}

impl<'a> World<'a> {
    fn new(seed: u64, root: &Path) -> Self {
        let mut sim = Builder::new()
            .rng_seed(seed)
            .epoch(UNIX_EPOCH + Duration::from_secs(EPOCH))
            .tick_duration(TICK)
            .min_message_latency(MIN_LATENCY)
            .max_message_latency(LATENCY)
            .tcp_capacity(4_096)
            .simulation_duration(Duration::from_secs(3_600))
            .enable_random_order()
            .build();
        let listeners = Listeners::of(NODES);
        for node in 0..NODES {
            let limits = Limits { max_connections: Some(LIMIT), ..Limits::default() };
            let config = Config { limits, ..config(node, NODES, root) };
            let listeners: Listeners = listeners.clone();
            let root: PathBuf = config.data_dir.clone();
            sim.host(name(node), move || {
                Site { node, config: config.clone(), listeners: listeners.clone(), root: root.clone() }.run()
            });
        }
        let record = Record::new(LIMIT);
        let plan = Plan { root: "streams".into(), publishers: 1, topics: 1, subscribers: SUBSCRIBERS };
        let received = (0..SUBSCRIBERS).map(|_| Received::default()).collect();
        let queues = Queues { started: Duration::ZERO, plan: plan.clone(), sent: Sent::default(), received, open: 0 };
        record.add(|history| history.queues = Some(queues));
        let left = Arc::new(AtomicUsize::new(0));
        let scene = Scene {
            listeners: listeners.clone(),
            nodes: NODES,
            record: record.clone(),
            plan,
            subscribed: Arc::default(),
            published: Arc::default(),
            shown: Arc::default(),
        };
        sim.client("clients", everybody(scene, seed, left.clone()));
        World { sim, listeners, record, rng: SmallRng::seed_from_u64(seed), root: root.to_owned(), left }
    }

    fn run(&mut self) -> Result<Outcome, String> {
        self.until("the cluster did not form", Self::is_ready)?;
        for _ in 0..self.rng.random_range(1..=FAULTS) {
            self.fault()?;
        }
        self.record.phase.send_replace(Phase::Finishing);
        self.until("clients did not finish", |world| world.left.load(Ordering::Relaxed) == STAYING)?;
        self.pass(SETTLING)?;
        self.record.phase.send_replace(Phase::Closing);
        self.until("the last clients did not finish", |world| world.left.load(Ordering::Relaxed) == 0)?;
        self.until("the cluster did not come to rest", Self::is_at_rest)?;
        Ok(self.judge())
    }

    fn step(&mut self) -> Result<(), String> {
        let stepped = self.sim.step().map(drop).map_err(|error| error.to_string());
        super::BETWEEN_STEPS.set(Some(self.sim.elapsed()));
        stepped
    }

    fn pass(&mut self, time: Duration) -> Result<(), String> {
        let end = self.sim.elapsed() + time;
        while self.sim.elapsed() < end {
            self.step()?;
        }
        Ok(())
    }

    fn until(&mut self, otherwise: &str, done: impl Fn(&Self) -> bool) -> Result<(), String> {
        let end = self.sim.elapsed() + PATIENCE;
        while !done(self) {
            if self.sim.elapsed() > end {
                let nodes: Vec<String> = (0..NODES).map(|node| self.listeners.condition(node)).collect();
                return Err(format!("{otherwise} within {PATIENCE:?}: {nodes:?}"));
            }
            self.pass(TICK * 10)?;
        }
        Ok(())
    }

    fn is_ready(&self) -> bool {
        (0..NODES).all(|node| self.listeners.is_ready(node))
    }

    /// Nobody is connected, nothing is left to reap, and all have applied the same.
    fn is_at_rest(&self) -> bool {
        let states = (0..NODES).map(|node| {
            let broker = self.listeners.broker(node)?;
            let roster = broker.cluster().roster();
            let quiet = roster.connections() == 0 && roster.orphans().next().is_none();
            drop(roster);
            quiet.then(|| GROUPS.map(|group| self.state(node, GroupId(group)).map(|(index, _)| index)))
        });
        let states: Vec<_> = states.collect();
        states.iter().all(|state| state.is_some() && *state == states[0])
    }

    /// One fault from its beginning until all nodes are ready again.
    fn fault(&mut self) -> Result<(), String> {
        let quiet = Duration::from_millis(self.rng.random_range(50..400));
        self.pass(quiet)?;
        let one = self.rng.random_range(0..NODES);
        let way = self.rng.random_bool(0.5);
        let other = (one + self.rng.random_range(1..NODES)) % NODES;
        let lasts = Duration::from_millis(self.rng.random_range(50..3_000));
        let from = self.sim.elapsed();
        let all = || (0..NODES).collect::<Vec<_>>();
        if self.rng.random_bool(WRONG_CLOCKS) {
            clocks::set(self.rng.random_range(0..NODES), self.rng.random_range(-WRONG..WRONG));
        }
        let (fault, nodes) = match self.rng.random_range(0..15) {
            0 => (Fault::Kill, vec![one]),
            1 => (Fault::KillAll, all()),
            2 => (Fault::Partition, vec![one]),
            3 => (Fault::OneWay, vec![one]),
            4 => (Fault::CutPair, vec![one, other]),
            5 => (Fault::Slow, vec![one]),
            6 => (Fault::Flap, vec![one]),
            7 => (Fault::SlowDisk, vec![one]),
            8 => (Fault::HangingDisk, if way { vec![one] } else { all() }),
            9 => (Fault::SyncError, vec![one]),
            10 => (Fault::FlippedBit, vec![one]),
            11 => (Fault::TruncatedLog, vec![one]),
            12 => (Fault::RolledBack, vec![one]),
            13 => (Fault::Distance, all()),
            _ => (Fault::RollingRestart, vec![one]),
        };
        tracing::info!(?fault, ?nodes, way, at = ?self.sim.elapsed(), ?lasts, "a fault");
        match fault {
            Fault::Kill | Fault::KillAll => self.restart(&nodes, lasts)?,
            Fault::RollingRestart => self.drain(one, lasts / 4)?,
            Fault::SlowDisk => self.delay_syncs(&nodes, Syncs::Slow(lasts / 4), lasts)?,
            Fault::HangingDisk => self.delay_syncs(&nodes, Syncs::Hang, 2 * lasts)?,
            Fault::SyncError => self.fail_syncs(one, lasts)?,
            Fault::FlippedBit | Fault::TruncatedLog | Fault::RolledBack => self.damage(fault, one, lasts)?,
            Fault::Distance => self.add_distance(lasts)?,
            _ => self.disturb(fault, &nodes, way, lasts)?,
        }
        let healed = self.sim.elapsed();
        self.until("the cluster did not heal", Self::is_ready)?;
        let span = Span { fault, nodes, from, healed, over: self.sim.elapsed() };
        self.record.add(|history| history.spans.push(span));
        Ok(())
    }

    fn restart(&mut self, nodes: &[usize], after: Duration) -> Result<(), String> {
        for &node in nodes {
            self.crash(node);
        }
        self.pass(after)?;
        for &node in nodes {
            self.sim.bounce(name(node));
        }
        Ok(())
    }

    /// The nodes with healthy disks must keep their leases. So must all, if all disks are alike.
    fn delay_syncs(&mut self, nodes: &[usize], syncs: Syncs, lasts: Duration) -> Result<(), String> {
        // Leaders that are still being handed back after the last fault would need the disks.
        self.pass(SETTLING / 2)?;
        nodes.iter().for_each(|node| disks::set_syncs(*node, syncs));
        self.pass(lasts)?;
        for node in (0..NODES).filter(|node| nodes.len() == NODES || !nodes.contains(node)) {
            if !self.listeners.broker(node).is_some_and(|broker| broker.cluster().leases().may_keep_connections()) {
                let finding = format!("P14: node-{node} has lost its clients after {syncs:?} of {nodes:?}");
                self.record.add(|history| history.findings.push(finding));
            }
        }
        nodes.iter().for_each(|node| disks::set_syncs(*node, Syncs::Work));
        Ok(())
    }

    fn fail_syncs(&mut self, node: usize, lasts: Duration) -> Result<(), String> {
        disks::set_syncs(node, Syncs::Fail);
        self.pass(TICK * 10 + lasts / 2)?;
        if self.listeners.broker(node).is_none_or(|broker| broker.cluster().supervisor().failure().is_none()) {
            return Err(format!("P14: node-{node} does not exit after its disk has failed"));
        }
        disks::set_syncs(node, Syncs::Work);
        self.restart(&[node], lasts / 2)
    }

    /// Kills a node, and starts it again with damaged or older files.
    fn damage(&mut self, fault: Fault, node: usize, lasts: Duration) -> Result<(), String> {
        let data_dir = self.root.join(name(node));
        let volume_snapshot = self.root.join("volume-snapshot");
        if fault == Fault::RolledBack {
            damage::copy_replicated(&data_dir, &volume_snapshot).map_err(|error| error.to_string())?;
            self.pass(lasts)?;
        }
        self.crash(node);
        let folder = damage::REPLICATED[self.rng.random_range(0..damage::REPLICATED.len())];
        let damaged = match fault {
            Fault::RolledBack => damage::copy_replicated(&volume_snapshot, &data_dir),
            Fault::TruncatedLog => damage::truncate_log(&data_dir),
            _ => damage::flip_bit(&data_dir.join(folder)).map(drop),
        };
        damaged.map_err(|error| error.to_string())?;
        self.pass(lasts / 4)?;
        self.sim.bounce(name(node));
        Ok(())
    }

    fn add_distance(&mut self, lasts: Duration) -> Result<(), String> {
        let one_way = self.rng.random_range(SLOW / 2..=MAX_ROUND_TRIP / 2);
        let pairs = (0..NODES).map(|node| (name(node), name((node + 1) % NODES)));
        for (one, other) in pairs.clone() {
            self.sim.set_link_latency(one, other, one_way);
        }
        self.pass(lasts)?;
        for (one, other) in pairs {
            self.sim.set_link_latency(one.clone(), other.clone(), MIN_LATENCY);
            self.sim.set_link_max_message_latency(one, other, LATENCY);
        }
        Ok(())
    }

    fn crash(&mut self, node: usize) {
        self.listeners.close(node);
        self.sim.crash(name(node));
    }

    fn drain(&mut self, node: usize, after: Duration) -> Result<(), String> {
        let from = self.sim.elapsed();
        self.listeners.ask_to_leave(node);
        self.until("a node did not drain", |world| world.listeners.is_gone(node))?;
        let exited = self.sim.elapsed();
        self.record.add(|history| history.drains.push(Drained { node, from, exited }));
        self.restart(&[node], after)
    }

    /// The network around one node, or between two.
    fn disturb(&mut self, fault: Fault, nodes: &[usize], way: bool, lasts: Duration) -> Result<(), String> {
        let one = nodes[0];
        let others: Vec<usize> = match nodes.get(1) {
            Some(other) => vec![*other],
            None => (0..NODES).filter(|node| *node != one).collect(),
        };
        let ways = others.iter().flat_map(|other| [(one, *other), (*other, one)]);
        // One way only, of all to it or of all from it.
        let ways: Vec<_> = ways.filter(|(from, _)| fault != Fault::OneWay || (*from == one) == way).collect();
        let end = self.sim.elapsed() + lasts;
        while self.sim.elapsed() < end {
            let rest = end - self.sim.elapsed();
            for (from, to) in &ways {
                self.set_way(fault, *from, *to, true);
            }
            self.pass(if fault == Fault::Flap { FLAPS.min(rest) } else { rest })?;
            for (from, to) in &ways {
                self.set_way(fault, *from, *to, false);
            }
            if fault == Fault::Flap {
                self.pass(FLAPS)?;
            }
        }
        Ok(())
    }

    fn set_way(&mut self, fault: Fault, from: usize, to: usize, hurt: bool) {
        let ends = (self.sim.lookup(name(from)), self.sim.lookup(name(to)));
        match (fault, hurt) {
            (Fault::Slow, true) => self.sim.set_link_max_message_latency(name(from), name(to), SLOW),
            (Fault::Slow, false) => self.sim.set_link_max_message_latency(name(from), name(to), LATENCY),
            (_, true) => gates::close(ends.0, ends.1),
            (_, false) => gates::open(ends.0, ends.1),
        }
    }

    fn judge(&mut self) -> Outcome {
        let mut history = self.record.take();
        let logs: Vec<Vec<roster::Event>> = (0..NODES).map(|node| self.events(node)).collect();
        history.logs = logs
            .iter()
            .map(|log| log.iter().map(|event| (event.seq, hash(&event.encode_to_vec()))).collect())
            .collect();
        history.events = logs[0].iter().map(told).collect();
        if disks::have_overflowed() {
            history.findings.push("a node had more to write than its disk holds".into());
        }
        for group in GROUPS {
            let states: Vec<_> = (0..NODES).map(|node| self.state(node, GroupId(group))).collect();
            if states.iter().any(|state| *state != states[0]) {
                history.findings.push(format!("P5: the nodes have different states of group {group}"));
            }
        }
        let acknowledged = |queues: &Queues| queues.sent.0.values().flatten().flatten().count();
        Outcome {
            verdicts: check::all(&history),
            digest: digest(&history),
            faults: history.spans.iter().map(|span| span.fault).collect(),
            events: history.events.len(),
            acknowledged: history.queues.as_ref().map_or(0, acknowledged),
            took: self.sim.elapsed(),
        }
    }

    fn events(&self, node: usize) -> Vec<roster::Event> {
        let Some(broker) = self.listeners.broker(node) else { return Vec::new() };
        let read = broker.cluster().events().read(Seq(0), usize::MAX);
        read.map_or(Vec::new(), |records| records.iter().map(|record| record.event.clone()).collect())
    }

    /// A hash of what the node has applied of the group, and up to where that is.
    fn state(&self, node: usize, group: GroupId) -> Option<(u64, u64)> {
        let mut outline = Vec::new();
        let index = self.listeners.broker(node)?.cluster().outline(group, &mut outline)?.ok()?;
        Some((index.0, hash(&outline)))
    }

    fn close(&mut self) {
        for node in 0..NODES {
            self.crash(node);
        }
    }
}

/// All kinds of clients until each has finished.
async fn everybody(scene: Scene, seed: u64, left: Arc<AtomicUsize>) -> turmoil::Result {
    let mut tasks = tokio::task::JoinSet::new();
    let mut number = seed.wrapping_mul(1_000);
    macro_rules! client {
        ($work:expr) => {{
            number = number.wrapping_add(1);
            let left = left.clone();
            let work = $work;
            left.fetch_add(1, Ordering::Relaxed);
            tasks.spawn_local(async move {
                work.await;
                left.fetch_sub(1, Ordering::Relaxed);
            });
        }};
    }
    let (subscribed, heir) = tokio::sync::oneshot::channel();
    client!(clients::hears_wills(scene.clone(), number, subscribed));
    client!(clients::takeovers(scene.clone(), number));
    client!(clients::rounds(scene.clone(), number));
    client!(clients::publishes(scene.clone(), number));
    let (following, followed) = tokio::sync::oneshot::channel();
    client!(appliance::follows(scene.clone(), number, following));
    client!(appliance::works(scene.clone(), number, followed));
    client!(collector::collects(scene.clone(), number));
    if SmallRng::seed_from_u64(seed).random_bool(FILLED) {
        client!(filler::fills(scene.clone(), number));
    }
    for _ in 0..3 {
        client!(clients::crowd(scene.clone(), number));
    }
    for subscriber in 0..SUBSCRIBERS {
        client!(clients::receives(scene.clone(), number, subscriber));
    }
    client!(async move {
        if heir.await.is_ok() {
            clients::wills(scene, number).await;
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

fn told(event: &roster::Event) -> Event {
    let (kind, reason, topic) = match &event.body {
        Some(event::Body::Connected(_) | event::Body::Certificate(_) | event::Body::Client(_)) | None => {
            (Kind::Connected, String::new(), String::new())
        }
        Some(event::Body::Disconnected(end)) => {
            let reason = end.reason().as_str_name().trim_start_matches("REASON_").to_lowercase();
            (Kind::Disconnected, reason, String::new())
        }
        Some(event::Body::Subscribed(it)) => (Kind::Subscribed, String::new(), it.filter.clone()),
        Some(event::Body::Unsubscribed(it)) => (Kind::Unsubscribed, String::new(), it.filter.clone()),
    };
    let client = event.client_id.clone();
    let peer = event.peername.clone();
    Event { seq: event.seq, kind, client, epoch: event.epoch, reason, peer, topic }
}

/// A hash of all that is in it, times included.
fn digest(history: &History) -> u64 {
    let mut hasher = DefaultHasher::new();
    format!("{history:?}").hash(&mut hasher);
    hasher.finish()
}
