//! `rollcall dev`: runs a cluster on this machine, with one child process per node.

mod child;
mod demo;
mod error;
mod plan;

use std::{
    io::{self, IsTerminal},
    process::ExitStatus,
    time::Duration,
};

use rollcall_commands::bench::demo::DemoFleet;
use rollcall_commands::terminal::{TextTable, format_count};
use tokio::{
    signal::unix::{Signal, SignalKind, signal},
    sync::watch,
    task::JoinSet,
};

use child::{DesiredState, DevNodeProcess, OutputMode};
pub use error::DevError;
pub use plan::DevOptions;
use plan::NodePlan;

/// How long the nodes may take to become ready.
const STARTUP_TIMEOUT: Duration = Duration::from_secs(60);
/// Time allowed for a graceful shutdown in addition to `drain.timeout`.
const SHUTDOWN_MARGIN: Duration = Duration::from_secs(10);
/// How long `--respawn` waits before it restarts a node that has exited.
const RESPAWN_DELAY: Duration = Duration::from_secs(1);

/// Runs `rollcall dev`: starts the nodes, and supervises them until SIGINT or SIGTERM.
///
/// # Errors
/// Fails if the cluster cannot be started.
pub fn run(options: DevOptions) -> Result<(), DevError> {
    let plans = plan::plan_cluster(&options)?;
    plan::check_ports(&plans)?;
    std::fs::create_dir_all(&options.data_dir)
        .map_err(|cause| DevError::CreateDir { path: options.data_dir.clone(), cause })?;
    if options.demo {
        demo::write_history(&options.simulated_history_path())?;
    }
    let output = if io::stdout().is_terminal() { OutputMode::Prefixed } else { OutputMode::File };
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build()?;
    runtime.block_on(async {
        let stop =
            StopSignals { interrupt: signal(SignalKind::interrupt())?, terminate: signal(SignalKind::terminate())? };
        let mut cluster = DevCluster::start(plans, output, options.respawn)?;
        let result = cluster.run(stop, options.demo).await;
        cluster.kill_all().await;
        result
    })
}

/// Listens for SIGINT and SIGTERM.
struct StopSignals {
    interrupt: Signal,
    terminate: Signal,
}

impl StopSignals {
    async fn wait(&mut self) {
        tokio::select! {
            _ = self.interrupt.recv() => {}
            _ = self.terminate.recv() => {}
        }
    }
}

/// The child processes of a development cluster.
struct DevCluster {
    plans: Vec<NodePlan>,
    output: OutputMode,
    respawn: bool,
    /// Whether the processes should keep running, terminate or be killed. Each process's supervising task watches it.
    desired_state: watch::Sender<DesiredState>,
    /// One task per process, which returns the node's index when the process has exited.
    children: JoinSet<(usize, io::Result<ExitStatus>)>,
    /// The process id of each node, in the order of `plans`. `None` while it is not running.
    pids: Vec<Option<u32>>,
}

impl DevCluster {
    fn start(plans: Vec<NodePlan>, output: OutputMode, respawn: bool) -> Result<Self, DevError> {
        let pids = vec![None; plans.len()];
        let mut cluster = Self {
            plans,
            output,
            respawn,
            desired_state: watch::Sender::new(DesiredState::Run),
            children: JoinSet::new(),
            pids,
        };
        (0..cluster.plans.len()).try_for_each(|index| cluster.spawn(index))?;
        Ok(cluster)
    }

    fn spawn(&mut self, index: usize) -> Result<(), DevError> {
        let plan = &self.plans[index];
        let child = DevNodeProcess::start(plan, self.output)
            .map_err(|cause| DevError::Spawn { node: plan.name.clone(), cause })?;
        self.pids[index] = child.pid();
        let desired_state = self.desired_state.subscribe();
        self.children.spawn(async move { (index, child.supervise(desired_state).await) });
        Ok(())
    }

    /// Waits until all nodes are ready, supervises them until a stop signal, and then asks them to shut down.
    async fn run(&mut self, mut stop: StopSignals, with_demo: bool) -> Result<(), DevError> {
        let startup = async {
            self.wait_until_all_ready().await?;
            if with_demo { demo::start(&self.plans).await.map(Some) } else { Ok(None) }
        };
        let mut fleet = tokio::select! {
            fleet = startup => fleet?,
            () = stop.wait() => return Err(DevError::Interrupted),
        };
        self.print_summary(fleet.as_ref());
        loop {
            tokio::select! {
                () = stop.wait() => break,
                Some(exited) = self.children.join_next() => self.handle_exit(exited).await?,
                () = demo::supervise(fleet.as_mut()) => {}
            }
        }
        // Stop the clients first, or they would move from one draining node to the next.
        drop(fleet);
        eprintln!("rollcall dev: stopping {}", format_count(self.children.len() as u64, "node"));
        self.desired_state.send_replace(DesiredState::Terminate);
        let shutdown_timeout = self.shutdown_timeout();
        tokio::select! {
            () = self.wait_for_all_exits() => {}
            () = stop.wait() => eprintln!("rollcall dev: received second stop signal: killing the remaining nodes"),
            () = tokio::time::sleep(shutdown_timeout) => eprintln!("rollcall dev: killing nodes that have not stopped in time"),
        }
        Ok(())
    }

    /// Kills all remaining processes, and waits for them to exit.
    async fn kill_all(&mut self) {
        self.desired_state.send_replace(DesiredState::Kill);
        self.wait_for_all_exits().await;
    }

    async fn wait_for_all_exits(&mut self) {
        while self.children.join_next().await.is_some() {}
    }

    fn shutdown_timeout(&self) -> Duration {
        self.plans.iter().map(|plan| plan.drain_timeout).max().unwrap_or_default() + SHUTDOWN_MARGIN
    }

    async fn wait_until_all_ready(&mut self) -> Result<(), DevError> {
        let mut waiting = JoinSet::new();
        for plan in &self.plans {
            let http = plan.http;
            let name = plan.name.clone();
            let hint = self.log_hint(plan);
            waiting.spawn(async move {
                let ready = child::wait_until_ready(http, STARTUP_TIMEOUT).await;
                ready.map_err(|last_error| DevError::NotReady { node: name, after: STARTUP_TIMEOUT, last_error, hint })
            });
        }
        loop {
            tokio::select! {
                Some(exited) = self.children.join_next() => {
                    let Ok((index, Ok(status))) = exited else { continue };
                    let plan = &self.plans[index];
                    return Err(DevError::ExitedEarly { node: plan.name.clone(), status, hint: self.log_hint(plan) });
                }
                ready = waiting.join_next() => match ready {
                    Some(Ok(ready)) => ready?,
                    Some(Err(_)) => {}
                    None => return Ok(()),
                }
            }
        }
    }

    /// Returns a phrase for error messages that says where a node's log is.
    fn log_hint(&self, plan: &NodePlan) -> String {
        match self.output {
            OutputMode::Prefixed => "its log is above".to_owned(),
            OutputMode::File => format!("its log is {}", plan.log.display()),
        }
    }

    /// Reports that a node has exited, and restarts it if `--respawn` is set.
    async fn handle_exit(
        &mut self,
        exited: Result<(usize, io::Result<ExitStatus>), tokio::task::JoinError>,
    ) -> Result<(), DevError> {
        let Ok((index, status)) = exited else { return Ok(()) };
        let plan = &self.plans[index];
        let exit_reason = status.map_or_else(|cause| cause.to_string(), |status| status.to_string());
        self.pids[index] = None;
        if !self.respawn {
            eprintln!(
                "rollcall dev: {} ended ({exit_reason}); to start it again:\n  {}",
                plan.name,
                plan.command_line()
            );
            return Ok(());
        }
        eprintln!("rollcall dev: {} ended ({exit_reason}); starting it again", plan.name);
        tokio::time::sleep(RESPAWN_DELAY).await;
        self.spawn(index)
    }

    fn print_summary(&self, fleet: Option<&DemoFleet>) {
        let mut table = TextTable::new(&["node", "mqtt", "http", "rpc", "pid"]);
        for (plan, pid) in self.plans.iter().zip(&self.pids) {
            let pid = pid.map_or_else(|| "-".to_owned(), |pid| pid.to_string());
            let mqtt: Vec<String> = plan.mqtt.iter().map(ToString::to_string).collect();
            let http = format!("http://{}", plan.http);
            table.push_row(vec![plan.name.clone(), mqtt.join(","), http, plan.rpc.to_string(), pid]);
        }
        println!("{table}");
        println!("to start a node again after it was killed:");
        self.plans.iter().for_each(|plan| println!("  {}", plan.command_line()));
        if matches!(self.output, OutputMode::File) {
            println!("logs:");
            self.plans.iter().for_each(|plan| println!("  {}", plan.log.display()));
        }
        if let Some(fleet) = fleet {
            let page = child::connectable_address(self.plans[0].http);
            println!("\ndemo: {} simulated clients are connecting; open http://{page}/", fleet.client_count());
            println!("their first two days of presence history are simulated too, on a node named \"simulated\"");
        }
        println!("\nready: {} nodes", self.plans.len());
    }
}
