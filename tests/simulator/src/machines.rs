//! The simulated machines: starts, suspends and ends the nodes' processes on turmoil's hosts, and advances time.
//!
//! turmoil cannot skip one host in a step. So each process is a simulation of its own, and a suspended one is not stepped.

use std::collections::BTreeMap;
use std::mem::ManuallyDrop;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{anyhow, bail, ensure};
use futures_util::FutureExt as _;
use futures_util::future::LocalBoxFuture;
use parking_lot::{MappedMutexGuard, Mutex, MutexGuard};
use rand::seq::SliceRandom as _;
use rollcall_chaos::cluster::NodeExit;
use rollcall_harness::node::Signal;
use tokio::runtime::Handle;
use turmoil::Sim;

use crate::disk::CacheLoss;
use crate::network::NETWORK;
use crate::{SimulatedProcess, clock, disk};

/// The virtual time of one step. Segments arrive between steps.
const STEP_DURATION: Duration = Duration::from_millis(5);
/// A run that takes more virtual time has failed.
const VIRTUAL_TIME_LIMIT: Duration = Duration::from_secs(1_800);
/// A starved node runs only at the start of each period, as under a container's CPU limit.
const STARVATION_PERIOD_MS: u128 = 100;
const STARVATION_QUOTA_MS: u128 = 15;

static MACHINES: Mutex<BTreeMap<usize, Machine>> = Mutex::new(BTreeMap::new());
/// The processes of all nodes, including those that have ended.
static ALL_PROCESSES: Mutex<Vec<Arc<SimulatedProcess>>> = Mutex::new(Vec::new());
static HAS_PANICKED: AtomicBool = AtomicBool::new(false);

type Program = Box<dyn FnOnce(Arc<SimulatedProcess>) -> LocalBoxFuture<'static, anyhow::Result<()>> + Send>;

/// How much of the time a node's process gets to run.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum CpuShare {
    #[default]
    Full,
    Starved,
    /// As after SIGSTOP. The machine's clock and sockets go on.
    Paused,
}

#[derive(Default)]
struct Machine {
    /// Set from [`spawn`] until the process has ended.
    process: Option<Arc<SimulatedProcess>>,
    /// What the process runs, and its data directory, until it starts after the current step.
    pending_start: Option<(Program, PathBuf)>,
    /// Set when the program has returned. The process ends after the current step.
    exit: Option<NodeExit>,
    cpu_share: CpuShare,
    /// The runtime of the process, and how far its clock has fallen behind while it was suspended.
    runtime: Option<(Handle, Duration)>,
    /// The feature level of the installed version, unless that is the current one.
    feature_level: Option<u32>,
    used_memory_percent: u64,
}

fn machine(node: usize) -> MappedMutexGuard<'static, Machine> {
    MutexGuard::map(MACHINES.lock(), |machines| machines.entry(node).or_default())
}

/// Returns the machines that have been used so far.
pub(crate) fn all() -> Vec<usize> {
    MACHINES.lock().keys().copied().collect()
}

pub fn set_cpu_share(node: usize, share: CpuShare) {
    machine(node).cpu_share = share;
}

/// Makes a node stand for the version whose highest feature level is `level`, or with `None` for the current one. It
/// always runs the current code.
pub fn set_feature_level(node: usize, level: Option<u32>) {
    machine(node).feature_level = level;
}

pub(crate) fn feature_level(node: usize) -> Option<u32> {
    machine(node).feature_level
}

/// Makes a node's process seem to use this much of its memory limit.
pub fn set_used_memory_percent(node: usize, percent: u64) {
    machine(node).used_memory_percent = percent;
}

pub(crate) fn used_memory_percent(node: usize) -> u64 {
    machine(node).used_memory_percent
}

/// Starts a process on the machine `node`, whose disk is `data_dir`.
pub fn spawn<F: Future<Output = anyhow::Result<()>> + 'static>(
    node: usize,
    data_dir: PathBuf,
    program: impl FnOnce(Arc<SimulatedProcess>) -> F + Send + 'static,
) -> anyhow::Result<()> {
    let process = Arc::new(SimulatedProcess::new());
    ALL_PROCESSES.lock().push(process.clone());
    let mut machine = machine(node);
    ensure!(machine.process.is_none(), "node-{node} is already running");
    machine.process = Some(process);
    machine.pending_start = Some((Box::new(|process| program(process).boxed_local()), data_dir));
    machine.exit = None;
    Ok(())
}

/// Sends a signal. After SIGKILL, the data directory is as the next process will find it.
pub fn signal(node: usize, signal: Signal) -> anyhow::Result<()> {
    let process = machine(node).process.clone();
    match (process, signal) {
        (Some(_), Signal::KILL) => end_process(node, NodeExit::Killed, CacheLoss::Nothing)?,
        (Some(process), Signal::TERM) => process.terminate.notify_one(),
        (Some(process), Signal::HUP) => process.hangup.notify_one(),
        (Some(_), Signal::STOP) => set_cpu_share(node, CpuShare::Paused),
        (Some(_), Signal::CONT) => set_cpu_share(node, CpuShare::Full),
        (None, Signal::KILL) => {}
        _ => bail!("node-{node} cannot receive {signal:?}"),
    }
    Ok(())
}

/// Like SIGKILL, but the disk also loses some or all of its unsynced changes.
pub fn cut_power(node: usize) -> anyhow::Result<()> {
    let is_running = machine(node).process.is_some();
    if is_running { end_process(node, NodeExit::Killed, CacheLoss::random()) } else { Ok(()) }
}

/// Returns how a node's last process has ended, or `None` while it runs.
pub fn exit_of(node: usize) -> Option<NodeExit> {
    let machine = machine(node);
    machine.exit.clone().filter(|_| machine.process.is_none())
}

/// Returns the metrics of all processes so far, one page after the other.
pub fn render_all_metrics() -> String {
    ALL_PROCESSES.lock().iter().map(|process| process.recorder.handle().render()).collect()
}

/// Runs `clients` and the nodes that it spawns, until it has finished. Fails if any task panics.
///
/// It is not generic, so that it is compiled in this crate, which is optimized.
pub(crate) fn run(seed: u64, clients: LocalBoxFuture<'static, ()>) -> anyhow::Result<()> {
    record_panics();
    let mut builder = turmoil::Builder::new();
    builder.rng_seed(seed).tick_duration(STEP_DURATION).simulation_duration(VIRTUAL_TIME_LIMIT);
    // No host is ever dropped: a process that ends runs no destructors.
    let mut client_host = ManuallyDrop::new(builder.build());
    client_host.client("clients", clients.map(Ok));
    let mut hosts = BTreeMap::<usize, ManuallyDrop<Sim<'_>>>::new();
    let mut has_finished = false;
    while !has_finished {
        // `None` stands for the clients.
        let mut order: Vec<Option<usize>> = hosts.keys().copied().map(Some).chain([None]).collect();
        order.shuffle(&mut rand::rng());
        for host in order {
            match host {
                Some(node) => step_unless_suspended(hosts.get_mut(&node).unwrap(), node)?,
                None => has_finished = client_host.step().map_err(|error| anyhow!("{error}"))?,
            }
        }
        ensure!(!HAS_PANICKED.load(Ordering::Relaxed), "a task has panicked");
        clock::set_step_time(client_host.elapsed());
        for node in all() {
            end_process_if_due(node)?;
            if let Some(host) = start_process_if_due(node, &builder)? {
                hosts.insert(node, ManuallyDrop::new(host));
            }
        }
        NETWORK.lock().deliver(client_host.elapsed());
    }
    Ok(())
}

fn record_panics() {
    let print_panic = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        HAS_PANICKED.store(true, Ordering::Relaxed);
        print_panic(panic);
    }));
}

/// Runs one step of a node, or records that it has missed one. Its clock catches up before it runs again.
fn step_unless_suspended(host: &mut Sim<'_>, node: usize) -> anyhow::Result<()> {
    let mut machine = machine(node);
    let Some(process) = machine.process.clone().filter(|_| machine.pending_start.is_none()) else { return Ok(()) };
    let is_suspended = match machine.cpu_share {
        CpuShare::Full => false,
        CpuShare::Starved => clock::step_time().as_millis() % STARVATION_PERIOD_MS >= STARVATION_QUOTA_MS,
        CpuShare::Paused => true,
    };
    match &mut machine.runtime {
        Some((_, missed)) if is_suspended => {
            *missed += STEP_DURATION;
            return Ok(());
        }
        Some((runtime, missed)) if !missed.is_zero() => {
            let _entered = runtime.enter();
            // The first poll moves the clock. The rest only yields.
            tokio::time::advance(std::mem::take(missed)).now_or_never();
        }
        Some(_) | None => {}
    }
    drop(machine);
    metrics::with_local_recorder(&process.recorder, || host.step()).map(drop).map_err(|error| anyhow!("{error}"))
}

fn start_process_if_due(node: usize, builder: &turmoil::Builder) -> anyhow::Result<Option<Sim<'static>>> {
    let Some((program, data_dir)) = machine(node).pending_start.take() else { return Ok(None) };
    let process = machine(node).process.clone().unwrap();
    disk::mount(node, &data_dir)?;
    let mut host = builder.build();
    host.client("node", async move {
        clock::register_runtime(node);
        machine(node).runtime = Some((Handle::current(), Duration::ZERO));
        let result = program(process).await;
        machine(node).exit =
            Some(result.map_or_else(|error| NodeExit::Failed(error.to_string()), |()| NodeExit::Clean));
        Ok(())
    });
    Ok(Some(host))
}

fn end_process_if_due(node: usize) -> anyhow::Result<()> {
    let exit = if disk::has_lost_power(node) { Some(NodeExit::Killed) } else { machine(node).exit.clone() };
    let is_running = machine(node).process.is_some();
    exit.filter(|_| is_running).map_or(Ok(()), |exit| end_process(node, exit, CacheLoss::Nothing))
}

fn end_process(node: usize, exit: NodeExit, loss: CacheLoss) -> anyhow::Result<()> {
    let ended = Machine { exit: Some(exit), feature_level: feature_level(node), ..Machine::default() };
    let has_started = std::mem::replace(&mut *machine(node), ended).pending_start.is_none();
    if has_started {
        clock::unregister_runtime(node);
        NETWORK.lock().close_all(node);
        disk::unmount(node, loss)?;
    }
    Ok(())
}
