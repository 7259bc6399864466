//! The child process of one development node: spawning, output forwarding, readiness polling and shutdown.

use std::{
    fs::File,
    io,
    net::SocketAddr,
    os::unix::process::CommandExt,
    process::{ExitStatus, Stdio},
    time::{Duration, Instant},
};

use rollcall_util::blocking::spawn_blocking;
use rollcall_util::watch::WatchReceiverExt as _;
use rustix::process::{Pid, Signal, kill_process};
use tokio::{
    io::{AsyncBufReadExt, AsyncRead, BufReader},
    process::ChildStdin,
    sync::watch,
};

use super::error::ReadinessProbeError;
use super::plan::NodePlan;

/// Where a child's output goes.
#[derive(Clone, Copy, Debug)]
pub(super) enum OutputMode {
    /// To standard error of this process, with the node's name before each line.
    Prefixed,
    /// To a file for each node.
    File,
}

/// Whether the node processes should keep running, get SIGTERM, or be killed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum DesiredState {
    Run,
    Terminate,
    Kill,
}

/// A running `rollcall serve` child process.
pub(super) struct DevNodeProcess {
    process: tokio::process::Child,
    /// The node exits when its standard input is closed, which also happens when this process is killed.
    _stdin: Option<ChildStdin>,
}

impl DevNodeProcess {
    pub fn start(plan: &NodePlan, output: OutputMode) -> io::Result<Self> {
        let mut command = std::process::Command::new(&plan.program);
        command.args(["serve", "--exit-with-parent"]);
        for assignment in &plan.set {
            command.arg("--set").arg(assignment);
        }
        command.envs(plan.secrets.iter().map(|(name, value)| (name, value)));
        // In its own process group, so that Ctrl-C reaches only this process, which then stops the nodes.
        command.stdin(Stdio::piped()).process_group(0);
        match output {
            OutputMode::Prefixed => {
                command.args(["--log", "human"]).stdout(Stdio::piped()).stderr(Stdio::piped());
            }
            OutputMode::File => {
                let log = File::options().create(true).append(true).open(&plan.log)?;
                command.stdout(log.try_clone()?).stderr(log);
            }
        }
        let mut process = tokio::process::Command::from(command).kill_on_drop(true).spawn()?;
        if let Some(stdout) = process.stdout.take() {
            tokio::spawn(forward_output(plan.name.clone(), stdout));
        }
        if let Some(stderr) = process.stderr.take() {
            tokio::spawn(forward_output(plan.name.clone(), stderr));
        }
        let stdin = process.stdin.take();
        Ok(Self { process, _stdin: stdin })
    }

    pub fn pid(&self) -> Option<u32> {
        self.process.id()
    }

    /// Applies changes of `desired_state` until the process exits, and returns its exit status.
    pub async fn supervise(mut self, mut desired_state: watch::Receiver<DesiredState>) -> io::Result<ExitStatus> {
        loop {
            tokio::select! {
                status = self.process.wait() => return status,
                Ok(()) = desired_state.changed() => {}
            }
            let state = desired_state.get_and_update();
            match state {
                DesiredState::Run => {}
                DesiredState::Terminate => self.terminate()?,
                DesiredState::Kill => self.process.start_kill()?,
            }
        }
    }

    fn terminate(&self) -> io::Result<()> {
        // `None` once the process has exited: its id may belong to another process by then.
        let pid = self.process.id().and_then(|pid| i32::try_from(pid).ok()).and_then(Pid::from_raw);
        pid.map_or(Ok(()), |pid| Ok(kill_process(pid, Signal::TERM)?))
    }
}

async fn forward_output(name: String, reader: impl AsyncRead + Unpin) {
    let mut lines = BufReader::new(reader).lines();
    while let Ok(Some(line)) = lines.next_line().await {
        eprintln!("{name} | {line}");
    }
}

const READY_POLL_INTERVAL: Duration = Duration::from_millis(50);
const READY_REQUEST_TIMEOUT: Duration = Duration::from_secs(2);

/// Polls `/readyz` until the node is ready.
///
/// # Errors
/// Returns the result of the last request if the node is not ready within `timeout`.
pub(super) async fn wait_until_ready(http: SocketAddr, timeout: Duration) -> Result<(), ReadinessProbeError> {
    let agent = ureq::Agent::config_builder()
        .proxy(None)
        .http_status_as_error(false)
        .timeout_global(Some(READY_REQUEST_TIMEOUT));
    let agent = agent.build().new_agent();
    let started = Instant::now();
    loop {
        let agent = agent.clone();
        let url = format!("http://{}/readyz", connectable_address(http));
        let probe = spawn_blocking(move || check_ready(&agent, &url));
        let result = probe.await.unwrap_or_else(|error| Err(error.into()));
        if result.is_ok() || started.elapsed() > timeout {
            return result;
        }
        tokio::time::sleep(READY_POLL_INTERVAL).await;
    }
}

fn check_ready(agent: &ureq::Agent, url: &str) -> Result<(), ReadinessProbeError> {
    let mut response = agent.get(url).call().map_err(Box::new)?;
    if response.status().is_success() {
        return Ok(());
    }
    Err(ReadinessProbeError::NotReady { body: response.body_mut().read_to_string().unwrap_or_default() })
}

/// Replaces a wildcard address, which is only good for listening, with the loopback address.
pub(super) fn connectable_address(bind: SocketAddr) -> SocketAddr {
    match bind {
        SocketAddr::V4(v4) if v4.ip().is_unspecified() => SocketAddr::from(([127, 0, 0, 1], v4.port())),
        SocketAddr::V6(v6) if v6.ip().is_unspecified() => SocketAddr::from(([0, 0, 0, 0, 0, 0, 0, 1], v6.port())),
        SocketAddr::V4(_) | SocketAddr::V6(_) => bind,
    }
}
