//! Runs one node as a `rollcall serve` process with its own data directory and log file.

use std::fs::File;
use std::io::{self, Read as _, Seek as _, SeekFrom};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::Duration;

pub use rustix::process::Signal;
use rustix::process::{Pid, WaitId, WaitIdOptions, kill_process, waitid};

use crate::ports::PortBlock;
use crate::wait::Deadline;
use crate::{binary, simulation};

/// What the Rust runtime prints when any thread or task panics or overflows its stack.
const PANIC_MARKERS: [&str; 2] = ["panicked at ", "has overflowed its stack"];
/// How many lines of a log an error shows.
pub const LOG_EXCERPT_LINES: usize = 40;
/// Variables that hide the system's certificate authorities. Parsing them takes a tenth of the CPU time of a short test.
pub const NO_SYSTEM_CERTIFICATES: [(&str, &str); 2] = [("SSL_CERT_FILE", "/dev/null"), ("SSL_CERT_DIR", "")];

/// Why a node could not be controlled, or how it failed.
#[derive(Debug, thiserror::Error)]
pub enum NodeError {
    #[error("failed to start {node} with {}: {source}", program.display())]
    Spawn { node: String, program: PathBuf, source: io::Error },
    #[error("failed to {action} {node}: {source}")]
    Io { node: String, action: &'static str, source: io::Error },
    #[error("{node} is already running")]
    AlreadyRunning { node: String },
    #[error("{node} is not running")]
    NotRunning { node: String },
    #[error("{node} exited unexpectedly ({status}):\n{log_tail}")]
    UnexpectedExit { node: String, status: ExitStatus, log_tail: String },
    #[error("{node} did not exit within {timeout:?}")]
    ExitTimeout { node: String, timeout: Duration },
    #[error("{node} panicked:\n{excerpt}")]
    Panicked { node: String, excerpt: String },
}

/// The ports that one node listens on.
#[derive(Debug, Clone, Copy)]
pub struct NodePorts {
    pub mqtt: u16,
    pub http: u16,
    pub rpc: u16,
}

impl NodePorts {
    /// Takes the ports of `count` nodes from `block`. Ports of the same kind are consecutive.
    pub fn allocate(block: &mut PortBlock, count: u16) -> Vec<Self> {
        let mqtt = block.take(count);
        let http = block.take(count);
        let rpc = block.take(count);
        (0..count).map(|index| Self { mqtt: mqtt + index, http: http + index, rpc: rpc + index }).collect()
    }
}

/// Everything needed to start or restart a node.
#[derive(Debug, Clone)]
pub struct NodeSpec {
    pub name: String,
    pub mqtt_port: u16,
    pub http_port: u16,
    pub data_dir: PathBuf,
    /// The file to which stdout and stderr are appended.
    pub log: PathBuf,
    /// Arguments of `--set`, as `key=value`. The last one for a key wins.
    pub settings: Vec<String>,
    /// A configuration file. `settings` override it.
    pub file: Option<PathBuf>,
    /// Additional flags of `rollcall serve`.
    pub flags: Vec<String>,
    /// Additional environment variables.
    pub env: Vec<(String, String)>,
    /// The binary to run instead of [`binary::rollcall_binary`].
    pub program: Option<PathBuf>,
}

impl NodeSpec {
    /// Describes `node-{index}`, with its data directory and log in `dir` and without peers.
    pub fn new(dir: &Path, index: usize, ports: NodePorts) -> Self {
        let name = format!("node-{index}");
        let data_dir = dir.join(&name);
        let log = dir.join(format!("{name}.log"));
        let settings = vec![
            format!("node.name={name}"),
            format!("node.data_dir={}", data_dir.display()),
            format!("listeners.tcp.bind=127.0.0.1:{}", ports.mqtt),
            format!("http.bind=127.0.0.1:{}", ports.http),
            format!("cluster.rpc_bind=127.0.0.1:{}", ports.rpc),
        ];
        Self {
            name,
            mqtt_port: ports.mqtt,
            http_port: ports.http,
            data_dir,
            log,
            settings,
            file: None,
            flags: Vec::new(),
            env: Vec::new(),
            program: None,
        }
    }

    /// Sets `cluster.peers` to these ports of 127.0.0.1.
    pub fn set_peers(&mut self, rpc_ports: &[u16]) {
        let peers: Vec<String> = rpc_ports.iter().map(|port| format!("127.0.0.1:{port}")).collect();
        self.settings.push(format!("cluster.peers={}", peers.join(",")));
    }

    /// Returns the value of `key` in `settings`.
    pub fn setting(&self, key: &str) -> Option<&str> {
        self.settings.iter().rev().find_map(|setting| setting.strip_prefix(key)?.strip_prefix('='))
    }

    /// Returns the `rollcall serve` command with all settings.
    pub fn command(&self) -> Command {
        let program = self.program.as_deref().unwrap_or_else(|| binary::rollcall_binary());
        let mut command = Command::new(program);
        command.arg("serve").args(&self.flags).envs(self.env.iter().cloned());
        if let Some(file) = &self.file {
            command.arg("--config").arg(file);
        }
        for setting in &self.settings {
            command.arg("--set").arg(setting);
        }
        command
    }
}

/// A node that can be started, signalled, killed and restarted. Dropping it kills the process.
///
/// Whenever a process ends, its output is searched for a panic. The method that saw it end then returns
/// [`NodeError::Panicked`], and `drop` panics. A panic in a background task therefore fails a test that would otherwise
/// pass, and a restart cannot hide it.
#[derive(Debug)]
pub struct NodeProcess {
    /// Changes take effect at the next [`NodeProcess::spawn`].
    pub spec: NodeSpec,
    running: Option<RunningProcess>,
}

#[derive(Debug)]
enum RunningProcess {
    Real {
        child: Child,
        /// The log, positioned at this process's first output. It stays readable if its directory is removed first.
        output: File,
    },
    /// The simulator itself fails the test if the node panics.
    Simulated,
}

impl NodeProcess {
    /// Creates the node without starting it.
    pub fn new(spec: NodeSpec) -> Self {
        Self { spec, running: None }
    }

    /// Starts or restarts the process on its data directory.
    pub fn spawn(&mut self) -> Result<(), NodeError> {
        if self.running.is_some() {
            return Err(NodeError::AlreadyRunning { node: self.name() });
        }
        if let Some(simulator) = simulation::processes() {
            simulator.spawn(&self.spec).map_err(|source| self.io_error("simulate", source))?;
            self.running = Some(RunningProcess::Simulated);
            return Ok(());
        }
        let mut command = self.spec.command();
        let output = redirect_output(&mut command, &self.spec.log);
        let output = output.map_err(|source| self.io_error("open the log of", source))?;
        let child = command.spawn().map_err(|source| NodeError::Spawn {
            node: self.name(),
            program: command.get_program().into(),
            source,
        })?;
        self.running = Some(RunningProcess::Real { child, output });
        Ok(())
    }

    /// Returns `false` once the process has been killed or was seen to exit.
    pub fn is_running(&self) -> bool {
        self.running.is_some()
    }

    /// Returns the pid of a real process that is running.
    pub fn pid(&self) -> Option<u32> {
        match self.running.as_ref()? {
            RunningProcess::Real { child, .. } => Some(child.id()),
            RunningProcess::Simulated => None,
        }
    }

    /// Sends a signal. SIGSTOP has taken effect when this returns.
    pub fn signal(&self, signal: Signal) -> Result<(), NodeError> {
        let result = match (&self.running, simulation::processes()) {
            (Some(RunningProcess::Real { child, .. }), _) => signal_child(child, signal),
            (Some(RunningProcess::Simulated), Some(simulator)) => simulator.signal(&self.spec, signal),
            _ => return Err(self.not_running()),
        };
        result.map_err(|source| self.io_error("signal", source))
    }

    /// Sends SIGKILL and waits until the process is gone.
    pub fn kill(&mut self) -> Result<(), NodeError> {
        self.signal(Signal::KILL)?;
        let Some(RunningProcess::Real { mut child, output }) = self.running.take() else { return Ok(()) };
        child.wait().map_err(|source| self.io_error("wait for", source))?;
        self.check_for_panic(output)
    }

    /// Kills the process if it is running.
    pub fn kill_if_running(&mut self) -> Result<(), NodeError> {
        if self.running.is_some() { self.kill() } else { Ok(()) }
    }

    /// Waits until the process exits by itself.
    pub async fn wait_for_exit(&mut self, timeout: Duration) -> Result<ExitStatus, NodeError> {
        let deadline = Deadline::after(timeout);
        loop {
            if let Some(status) = self.try_wait()? {
                return Ok(status);
            }
            if !deadline.next_poll().await {
                return Err(NodeError::ExitTimeout { node: self.name(), timeout });
            }
        }
    }

    /// Fails if the process is not running.
    pub fn ensure_running(&mut self) -> Result<(), NodeError> {
        let Some(status) = self.try_wait()? else { return Ok(()) };
        Err(NodeError::UnexpectedExit { node: self.name(), status, log_tail: self.log_tail(LOG_EXCERPT_LINES) })
    }

    /// Returns the log lines that contain `text`, from all runs of this node.
    pub fn log_lines(&self, text: &str) -> Vec<String> {
        let find = || self.read_log().lines().filter(|line| line.contains(text)).map(str::to_owned).collect::<Vec<_>>();
        let found = find();
        if !found.is_empty() || simulation::is_simulated() {
            return found;
        }
        // The node writes its log on another thread, so a line can come just after the response that it belongs to.
        std::thread::sleep(std::time::Duration::from_millis(50));
        find()
    }

    /// Returns the last `count` lines of the log.
    pub fn log_tail(&self, count: usize) -> String {
        let log = self.read_log();
        let lines: Vec<&str> = log.lines().collect();
        lines[lines.len().saturating_sub(count)..].join("\n")
    }

    /// Prints the end of the log to stderr, to explain a failure.
    pub fn print_log_tail(&self) {
        eprintln!("--- end of {} ---\n{}", self.spec.log.display(), self.log_tail(LOG_EXCERPT_LINES));
    }

    fn read_log(&self) -> String {
        String::from_utf8_lossy(&std::fs::read(&self.spec.log).unwrap_or_default()).into_owned()
    }

    fn try_wait(&mut self) -> Result<Option<ExitStatus>, NodeError> {
        let status = match &mut self.running {
            Some(RunningProcess::Real { child, .. }) => child.try_wait(),
            Some(RunningProcess::Simulated) => Ok(simulation::processes().and_then(|all| all.exit_status(&self.spec))),
            None => return Err(self.not_running()),
        };
        let status = status.map_err(|source| self.io_error("wait for", source))?;
        if let Some(RunningProcess::Real { output, .. }) = self.running.take_if(|_| status.is_some()) {
            self.check_for_panic(output)?;
        }
        Ok(status)
    }

    fn check_for_panic(&self, mut output: File) -> Result<(), NodeError> {
        let mut bytes = Vec::new();
        output.read_to_end(&mut bytes).map_err(|source| self.io_error("read the log of", source))?;
        match find_panic(&String::from_utf8_lossy(&bytes)) {
            Some(excerpt) => Err(NodeError::Panicked { node: self.name(), excerpt }),
            None => Ok(()),
        }
    }

    fn name(&self) -> String {
        self.spec.name.clone()
    }

    fn not_running(&self) -> NodeError {
        NodeError::NotRunning { node: self.name() }
    }

    fn io_error(&self, action: &'static str, source: io::Error) -> NodeError {
        NodeError::Io { node: self.name(), action, source }
    }
}

impl Drop for NodeProcess {
    fn drop(&mut self) {
        let Err(error) = self.kill_if_running() else { return };
        // A second panic while unwinding would abort all tests in this process.
        if std::thread::panicking() {
            eprintln!("{error}");
        } else {
            panic!("{error}");
        }
    }
}

/// Returns the first panic in a process's output, with the lines that follow it.
pub fn find_panic(output: &str) -> Option<String> {
    let is_panic = |line: &str| PANIC_MARKERS.iter().any(|marker| line.contains(marker));
    let excerpt: Vec<&str> = output.lines().skip_while(|line| !is_panic(line)).take(LOG_EXCERPT_LINES).collect();
    (!excerpt.is_empty()).then(|| excerpt.join("\n"))
}

fn signal_child(child: &Child, signal: Signal) -> io::Result<()> {
    let pid = Pid::from_child(child);
    kill_process(pid, signal)?;
    if signal == Signal::STOP {
        // One thread receives the signal, and the others run on until the kernel has scheduled that one.
        waitid(WaitId::Pid(pid), WaitIdOptions::STOPPED | WaitIdOptions::EXITED | WaitIdOptions::NOWAIT)?;
    }
    Ok(())
}

/// Appends the command's output to `log`, and returns a handle that reads this output.
fn redirect_output(command: &mut Command, log: &Path) -> io::Result<File> {
    let writer = File::options().create(true).append(true).open(log)?;
    command.stdin(Stdio::null()).stdout(writer.try_clone()?).stderr(writer);
    let mut reader = File::open(log)?;
    reader.seek(SeekFrom::End(0))?;
    Ok(reader)
}
