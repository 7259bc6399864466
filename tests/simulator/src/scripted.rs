//! Runs a test that is written against `rollcall-testkit` on simulated machines instead of real processes.

pub mod faults;

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Write};
use std::os::unix::process::ExitStatusExt as _;
use std::process::{Command, ExitStatus, Stdio};
use std::sync::Arc;

use parking_lot::Mutex;
use rollcall::server::ServerOptions;
use rollcall_chaos::cluster::NodeExit;
use rollcall_config::{ConfigSources, EffectiveConfig};
use rollcall_harness::node::{NO_SYSTEM_CERTIFICATES, NodeSpec, Signal};
use rollcall_harness::simulation::{self, SimulatedProcesses};
use tracing_subscriber::EnvFilter;
use tracing_subscriber::layer::SubscriberExt as _;
use tracing_subscriber::util::SubscriberInitExt as _;

use crate::{SimulatedProcess, clock, machines};

/// Set in the subprocess that runs one test.
const SUBPROCESS_VARIABLE: &str = "ROLLCALL_SIMULATED_TEST";
/// The priority of a simulation. It is low, because only tests on real processes can time out on a busy machine.
const NICE_VALUE: i32 = 10;
/// The wait status of a process that has exited with the code 1.
const FAILURE_STATUS: i32 = 1 << 8;

/// The log of each machine.
static LOGS: Mutex<BTreeMap<usize, File>> = Mutex::new(BTreeMap::new());

/// Runs `test` in a subprocess, with the seed `ROLLCALL_SEED` or 0. `path` is that of the calling test function.
pub fn run(path: &str, test: impl AsyncFnOnce() + Send + 'static) {
    if std::env::var_os(SUBPROCESS_VARIABLE).is_none() {
        let (_crate_name, name) = path.split_once("::").unwrap();
        return run_in_subprocess(name);
    }
    // Raising the value needs no privilege, and lowering it is not needed.
    let _ = rustix::process::setpriority_process(None, NICE_VALUE);
    simulation::install(&ScriptedProcesses);
    let filter = EnvFilter::try_from_default_env().unwrap_or_else(|_| EnvFilter::new("info,openraft=off,turmoil=off"));
    tracing_subscriber::registry().with(rollcall_telemetry::json_layer(|| NodeLog)).with(filter).init();
    let seed = std::env::var("ROLLCALL_SEED").map_or(0, |seed| seed.parse().unwrap());
    crate::simulate(seed, test).unwrap_or_else(|error| panic!("at {:?}: {error:#}", clock::step_time()));
    println!("simulated {:?}", clock::step_time());
}

fn run_in_subprocess(name: &str) {
    let dir = crate::ram_disk_dir().unwrap();
    let mut command = Command::new(std::env::current_exe().unwrap());
    command.args(["--exact", name, "--nocapture"]).stdin(Stdio::null());
    command.env(SUBPROCESS_VARIABLE, "1").env("TMPDIR", dir.path());
    command.envs(NO_SYSTEM_CERTIFICATES);
    let output = command.output().unwrap();
    let stdout = String::from_utf8_lossy(&output.stdout);
    print!("{stdout}{}", String::from_utf8_lossy(&output.stderr));
    assert!(output.status.success() && stdout.contains(" 1 passed"), "the simulation has failed: {}", output.status);
}

/// Returns the number by which the simulator knows a node.
fn machine_of(spec: &NodeSpec) -> usize {
    usize::from(spec.http_port)
}

struct ScriptedProcesses;

impl SimulatedProcesses for ScriptedProcesses {
    fn spawn(&self, spec: &NodeSpec) -> io::Result<()> {
        if spec.program.is_some() || !spec.flags.is_empty() || !spec.env.is_empty() {
            return Err(io::Error::other("only a real process has a program, flags or an environment"));
        }
        LOGS.lock().insert(machine_of(spec), File::options().create(true).append(true).open(&spec.log)?);
        let sources = ConfigSources { file: spec.file.clone(), set: spec.settings.clone(), ..ConfigSources::default() };
        let program = move |process| serve_and_log_error(process, sources);
        machines::spawn(machine_of(spec), spec.data_dir.clone(), program).map_err(io::Error::other)
    }

    fn signal(&self, spec: &NodeSpec, signal: Signal) -> io::Result<()> {
        machines::signal(machine_of(spec), signal).map_err(io::Error::other)
    }

    fn exit_status(&self, spec: &NodeSpec) -> Option<ExitStatus> {
        let status = match machines::exit_of(machine_of(spec))? {
            NodeExit::Clean => 0,
            NodeExit::Killed => Signal::KILL.as_raw(),
            NodeExit::Failed(_) => FAILURE_STATUS,
        };
        Some(ExitStatus::from_raw(status))
    }
}

async fn serve_and_log_error(process: Arc<SimulatedProcess>, sources: ConfigSources) -> anyhow::Result<()> {
    let serve = async {
        let effective = EffectiveConfig::load(&sources)?;
        process.serve(effective, ServerOptions { sources, ..ServerOptions::default() }).await
    };
    serve.await.inspect_err(|error| writeln!(NodeLog, "rollcall: {error}").unwrap())
}

/// Writes to the log of the running node.
struct NodeLog;

impl Write for NodeLog {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let Some(node) = clock::current_node() else { return io::stderr().write(bytes) };
        LOGS.lock().get_mut(&node).unwrap().write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
