//! The simulated machines: starts, suspends and ends the nodes' processes on turmoil's hosts, and advances time.
//!
//! turmoil cannot skip one host in a step. So each machine is a simulation of its own, and a suspended one is not stepped.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, mpsc};
use std::task::Waker;
use std::time::Duration;
use std::{fmt, io};

use anyhow::{anyhow, ensure};
use futures_util::FutureExt as _;
use parking_lot::Mutex;
use rand::seq::SliceRandom as _;
use rollcall::server::{Server, ServerOptions};
use rollcall_chaos::cluster::{DiskCondition, NodeExit, NodeHosts};
use rollcall_chaos::net::LinkCondition;
use rollcall_chaos::sockets::{self, ByteStream};
use rollcall_config::{ConfigSources, EffectiveConfig};
use rollcall_harness::node::{NodeSpec, Signal};
use rollcall_platform::environment::{
    self, BlockingOutput, BlockingWork, BoxFuture, DiskSpace, SimulatedListener, SimulatedStream, Simulator,
};
use rollcall_util::net::TcpStream;
use tokio::runtime::Handle;
use tokio::sync::Notify;
use tokio::time::sleep;
use turmoil::Sim;

use crate::network::{Listener, NETWORK, Stream};
use crate::plan::SeedPlan;
use crate::tools::OfflineTool;
use crate::{clock, disk};

/// The virtual time of one step. Segments arrive between steps.
const STEP_DURATION: Duration = Duration::from_millis(5);
/// A run that takes more virtual time has failed.
const VIRTUAL_TIME_LIMIT: Duration = Duration::from_secs(1_800);
const MAX_BLOCKING_DELAY_MS: u64 = 2;
/// How often a kill is a power cut, and not only the end of the process.
const POWER_CUT_PROBABILITY: f64 = 0.7;
/// A starved node runs only at the start of each period, as under a container's CPU limit.
const STARVATION_PERIOD_MS: u128 = 100;
const STARVATION_QUOTA_MS: u128 = 15;

static PROCESSES: Mutex<BTreeMap<usize, ProcessState>> = Mutex::new(BTreeMap::new());
static MACHINES: Mutex<BTreeMap<usize, MachineState>> = Mutex::new(BTreeMap::new());
static HAS_PANICKED: AtomicBool = AtomicBool::new(false);

/// The life of a node's process. Processes start and end between steps.
#[derive(Clone)]
enum ProcessState {
    Starting,
    /// It has the signal that stands for SIGTERM.
    Running(Arc<Notify>),
    Ending(NodeExit),
    Ended(NodeExit),
}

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
struct MachineState {
    cpu_share: CpuShare,
    /// The runtime of the current process, and how far its clock has fallen behind while it was suspended.
    runtime: Option<(Handle, Duration)>,
    /// Settings that override the node's initial ones from its next start.
    settings: Vec<String>,
    /// What the next start runs instead of the node.
    tool: Option<OfflineTool>,
    /// The feature level of the installed version, if that is an older one.
    feature_level_limit: Option<u32>,
}

fn with_machine<T>(node: usize, access: impl FnOnce(&mut MachineState) -> T) -> T {
    access(MACHINES.lock().entry(node).or_default())
}

pub fn set_cpu_share(node: usize, share: CpuShare) {
    with_machine(node, |machine| machine.cpu_share = share);
}

/// Changes a key in a node's configuration, from its next start.
pub fn configure(node: usize, key: &str, value: impl fmt::Display) {
    with_machine(node, |machine| machine.settings.push(format!("{key}={value}")));
}

/// Makes a node offer only the features of an older version, or with `None` all. It still runs the current code.
pub fn limit_feature_level(node: usize, level: Option<u32>) {
    with_machine(node, |machine| machine.feature_level_limit = level);
}

/// Makes a node's next process run `tool` on its data directory.
pub fn select_tool(node: usize, tool: OfflineTool) {
    with_machine(node, |machine| machine.tool = Some(tool));
}

/// Runs the nodes of `specs` until `clients` has finished, and returns its result.
pub fn run<T: 'static>(
    plan: &Arc<SeedPlan>,
    specs: &[NodeSpec],
    clients: impl Future<Output = T> + 'static,
) -> anyhow::Result<T> {
    install(plan, specs);
    let mut builder = turmoil::Builder::new();
    builder.rng_seed(plan.seed).tick_duration(STEP_DURATION).simulation_duration(VIRTUAL_TIME_LIMIT);
    let mut machines = Vec::new();
    for (node, spec) in specs.iter().enumerate() {
        let mut machine = builder.build();
        machine.host(spec.name.as_str(), move || run_process(plan.clone(), node, spec.clone()));
        machines.push(machine);
    }
    let (sender, result) = mpsc::channel();
    let mut client_machine = builder.build();
    client_machine.client("clients", async move { Ok(sender.send(clients.await)?) });
    // `None` stands for the clients.
    let mut order: Vec<Option<usize>> = (0..specs.len()).map(Some).chain([None]).collect();
    let mut has_finished = false;
    while !has_finished {
        order.shuffle(&mut rand::rng());
        for host in &order {
            match *host {
                Some(node) => step_unless_suspended(&mut machines[node], node)?,
                None => has_finished = client_machine.step().map_err(|error| anyhow!("{error}"))?,
            }
        }
        ensure!(!HAS_PANICKED.load(Ordering::Relaxed), "a task has panicked");
        clock::set_step_time(client_machine.elapsed());
        for (node, spec) in specs.iter().enumerate() {
            update_process(&mut machines[node], node, spec)?;
        }
        NETWORK.lock().deliver(client_machine.elapsed());
    }
    // The nodes end with this process, as after a kill.
    std::mem::forget((machines, client_machine));
    Ok(result.try_recv()?)
}

/// Runs one step of a node, or records that it has missed one. Its clock catches up before it runs again.
fn step_unless_suspended(sim: &mut Sim<'_>, node: usize) -> anyhow::Result<()> {
    let mut machines = MACHINES.lock();
    let machine = machines.entry(node).or_default();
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
    drop(machines);
    sim.step().map(drop).map_err(|error| anyhow!("{error}"))
}

/// Puts the simulator under the nodes and the clients.
fn install(plan: &SeedPlan, specs: &[NodeSpec]) {
    environment::install_simulator(Box::leak(Box::new(SimulatedMachines { disks_can_fill: plan.fills_disks() })));
    sockets::SIMULATED_DIALER.get_or_init(|| {
        |address| {
            Box::pin(async move {
                let stream = TcpStream::connect(address).await?;
                let local = stream.local_addr()?;
                Ok((Box::new(stream) as Box<dyn ByteStream>, local))
            })
        }
    });
    let mut network = NETWORK.lock();
    network.socket_buffer_bytes = plan.socket_buffer_bytes;
    for (node, spec) in specs.iter().enumerate() {
        let rpc_address: SocketAddr = spec.setting("cluster.rpc_bind").unwrap().parse().unwrap();
        network.port_owners.extend([spec.mqtt_port, spec.http_port, rpc_address.port()].map(|port| (port, node)));
    }
    let print_panic = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        HAS_PANICKED.store(true, Ordering::Relaxed);
        print_panic(panic);
    }));
}

/// Does what `rollcall serve` does, if the node has been started.
async fn run_process(plan: Arc<SeedPlan>, node: usize, spec: NodeSpec) -> turmoil::Result {
    let Some(ProcessState::Running(stop)) = state_of(node) else { return Ok(()) };
    clock::register_runtime(node);
    let (changed_settings, tool) = with_machine(node, |machine| {
        machine.runtime = Some((Handle::current(), Duration::ZERO));
        (machine.settings.clone(), machine.tool.take())
    });
    let serve = async {
        let sources = ConfigSources { set: [spec.settings, changed_settings].concat(), ..ConfigSources::default() };
        let mut effective = EffectiveConfig::load(&sources)?;
        if let Some(tool) = tool {
            return tool.run(&effective.config).await;
        }
        plan.shrink_limits(&mut effective.config);
        let access = crate::access::plugins(plan.has_slow_authorizer());
        let server = Server::start(effective, ServerOptions { sources, access, ..ServerOptions::default() }).await?;
        anyhow::Ok(server.run_until(stop.notified()).await?)
    };
    let exit = serve.await.map_or_else(|error| NodeExit::Failed(error.to_string()), |()| NodeExit::Clean);
    if let Some(ProcessState::Running(_)) = state_of(node) {
        set_state(node, ProcessState::Ending(exit));
    }
    // turmoil only cancels the tasks of a host whose main future is still running.
    std::future::pending().await
}

fn state_of(node: usize) -> Option<ProcessState> {
    PROCESSES.lock().get(&node).cloned()
}

fn set_state(node: usize, state: ProcessState) {
    PROCESSES.lock().insert(node, state);
}

/// Starts or ends a node's process if that is due.
fn update_process(sim: &mut Sim<'_>, node: usize, spec: &NodeSpec) -> io::Result<()> {
    if disk::has_lost_power(node) {
        set_state(node, ProcessState::Ending(NodeExit::Killed));
    }
    match state_of(node) {
        Some(ProcessState::Starting) => {
            disk::mount(node, &spec.data_dir)?;
            set_state(node, ProcessState::Running(Arc::default()));
            sim.bounce(spec.name.as_str());
        }
        Some(ProcessState::Ending(exit)) => {
            let is_power_cut = exit == NodeExit::Killed && rand::random_bool(POWER_CUT_PROBABILITY);
            disk::unmount(node, is_power_cut, || {
                clock::unregister_runtime(node);
                with_machine(node, |machine| {
                    machine.runtime = None;
                    machine.cpu_share = CpuShare::Full;
                });
                sim.crash(spec.name.as_str());
                NETWORK.lock().close_all(node);
            })?;
            set_state(node, ProcessState::Ended(exit));
        }
        Some(ProcessState::Running(_) | ProcessState::Ended(_)) | None => {}
    }
    Ok(())
}

/// What the fault injector sees of the simulation.
pub struct SimulatedHosts;

impl NodeHosts for SimulatedHosts {
    fn spawn(&mut self, node: usize) -> anyhow::Result<()> {
        ensure!(matches!(state_of(node), None | Some(ProcessState::Ended(_))), "node-{node} is already running");
        set_state(node, ProcessState::Starting);
        Ok(())
    }

    fn signal(&mut self, node: usize, signal: Signal) -> anyhow::Result<()> {
        match (state_of(node), signal) {
            (Some(ProcessState::Running(_)), Signal::KILL) => set_state(node, ProcessState::Ending(NodeExit::Killed)),
            (Some(ProcessState::Running(stop)), Signal::TERM) => stop.notify_one(),
            (Some(ProcessState::Running(_)), Signal::STOP) => set_cpu_share(node, CpuShare::Paused),
            (Some(ProcessState::Running(_)), Signal::CONT) => set_cpu_share(node, CpuShare::Full),
            (Some(ProcessState::Ending(_) | ProcessState::Ended(_)), Signal::KILL) => {}
            _ => return Err(anyhow!("node-{node} cannot receive {signal:?}")),
        }
        Ok(())
    }

    fn poll_exit(&mut self, node: usize) -> anyhow::Result<Option<NodeExit>> {
        let Some(ProcessState::Ended(exit)) = state_of(node) else { return Ok(None) };
        Ok(Some(exit))
    }

    fn set_link(&self, from: usize, to: usize, condition: LinkCondition) -> anyhow::Result<()> {
        NETWORK.lock().links.insert((Some(from), Some(to)), condition);
        Ok(())
    }

    fn set_disk(&self, node: usize, condition: DiskCondition) -> anyhow::Result<()> {
        disk::set_condition(node, condition);
        Ok(())
    }

    fn set_clock_offset(&self, node: usize, seconds: i64) -> anyhow::Result<()> {
        clock::set_wall_clock_offset(node, seconds);
        Ok(())
    }
}

/// What the nodes see of the simulation.
struct SimulatedMachines {
    disks_can_fill: bool,
}

impl Simulator for SimulatedMachines {
    fn time_since_boot(&self) -> Duration {
        clock::UPTIME_AT_START + clock::now()
    }

    fn bind(&self, address: SocketAddr) -> io::Result<Box<dyn SimulatedListener>> {
        Ok(Box::new(Listener::bind(address)?))
    }

    fn connect(&self, address: SocketAddr) -> BoxFuture<io::Result<Box<dyn SimulatedStream>>> {
        Box::pin(Stream::connect(address))
    }

    fn disk_space(&self, path: &Path) -> io::Result<DiskSpace> {
        disk::space(path, self.disks_can_fill)
    }

    fn feature_level_limit(&self) -> Option<u32> {
        with_machine(clock::current_node()?, |machine| machine.feature_level_limit)
    }

    fn run_blocking(&self, work: BlockingWork) -> BoxFuture<BlockingOutput> {
        Box::pin(async move {
            sleep(Duration::from_millis(rand::random_range(0..=MAX_BLOCKING_DELAY_MS))).await;
            let node = clock::current_node().unwrap();
            let syncs_before = disk::sync_count(node);
            let output = work();
            if disk::sync_count(node) > syncs_before {
                disk::wait_for_sync(node).await;
            }
            output
        })
    }

    fn spawn_disk_worker(&self, write: Box<dyn FnMut() + Send>) -> Waker {
        disk::worker::spawn(clock::current_node().unwrap(), write)
    }
}
