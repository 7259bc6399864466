//! Runs external programs from tests, as a user would run them.

use std::collections::VecDeque;
use std::path::PathBuf;
use std::process::{Output, Stdio};
use std::time::Duration;

use tokio::io::{AsyncBufReadExt, BufReader, Lines};
use tokio::process::{Child, ChildStdout, Command};
use tokio::time::{Instant, timeout, timeout_at};

use crate::binary::{rollcall_binary, workspace_root};
use crate::cluster::TestCluster;

/// How long to wait for an external program: longer than any of them needs on a busy machine.
pub const PROGRAM_TIMEOUT: Duration = Duration::from_secs(90);
/// How many lines of a running program's output a panic shows.
const RECENT_LINES: usize = 20;

/// Creates a command for a program in `/usr/sbin` or on the `PATH`. It has no stdin, and is killed when dropped.
pub fn command(program: &str, arguments: &[&str]) -> Command {
    let in_sbin = PathBuf::from("/usr/sbin").join(program);
    let mut command = if in_sbin.exists() { Command::new(in_sbin) } else { Command::new(program) };
    command.args(arguments).stdin(Stdio::null()).kill_on_drop(true);
    command
}

/// Like [`command`], but the program's output is line-buffered although it is not a terminal.
pub fn line_buffered_command(program: &str, arguments: &[&str]) -> Command {
    command("stdbuf", &[&["-oL", program], arguments].concat())
}

/// Returns the Python interpreter that has the pinned clients of `tests/clients/requirements.txt`.
pub fn python() -> PathBuf {
    clients_dir().join(".venv/bin/python")
}

/// Returns the directory with the scripts and lock files of the third-party clients.
pub fn clients_dir() -> PathBuf {
    workspace_root().join("tests/clients")
}

/// Runs a command to completion and returns its output. Panics with that output if it fails.
pub async fn run_successfully(mut command: Command) -> Output {
    let output = timeout(PROGRAM_TIMEOUT, command.output()).await;
    let output = output.unwrap_or_else(|_| panic!("{command:?} has not ended within {PROGRAM_TIMEOUT:?}"));
    let output = output.unwrap_or_else(|error| {
        panic!("{command:?} does not start ({error}): `cargo xtask` installs what a suite needs")
    });
    let out = String::from_utf8_lossy(&output.stdout);
    let err = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{command:?} failed with {}\n{out}\n{err}", output.status);
    output
}

/// A running program whose output is read line by line. Dropping it kills the program.
pub struct RunningProgram {
    lines: Lines<BufReader<ChildStdout>>,
    recent: VecDeque<String>,
    pub child: Child,
    description: String,
}

impl RunningProgram {
    pub fn start(mut command: Command) -> Self {
        let description = format!("{command:?}");
        let mut child = command.stdout(Stdio::piped()).spawn().unwrap_or_else(|error| {
            panic!("{description} does not start ({error}): `cargo xtask` installs what a suite needs")
        });
        let output = child.stdout.take().expect("stdout is piped");
        Self { lines: BufReader::new(output).lines(), recent: VecDeque::new(), child, description }
    }

    /// Returns the next line of output. Panics if the program exits, or prints none within `max_wait`.
    pub async fn next_line(&mut self, max_wait: Duration) -> String {
        self.wait_for_line("", max_wait).await
    }

    /// Skips output until a line contains `part`, and returns that line. Otherwise it panics and shows the last lines.
    pub async fn wait_for_line(&mut self, part: &str, max_wait: Duration) -> String {
        let deadline = Instant::now() + max_wait;
        let failure = loop {
            match timeout_at(deadline, self.lines.next_line()).await {
                Ok(Ok(Some(line))) => {
                    if self.recent.len() == RECENT_LINES {
                        self.recent.pop_front();
                    }
                    self.recent.push_back(line.clone());
                    if line.contains(part) {
                        return line;
                    }
                }
                Ok(Ok(None)) => break "it has ended".to_owned(),
                Ok(Err(error)) => break error.to_string(),
                Err(_) => break format!("{max_wait:?} have passed"),
            }
        };
        panic!("{} printed no line with {part:?}: {failure}. Its last lines: {:#?}", self.description, self.recent);
    }
}

/// Runs `rollcall bench` against all nodes and returns its JSON report.
pub async fn run_bench(cluster: &TestCluster, arguments: &[&str]) -> serde_json::Value {
    /// How long `rollcall bench` may run. A million sessions take a few minutes.
    const BENCH_TIMEOUT: Duration = Duration::from_secs(1_800);
    let nodes: Vec<String> = cluster.nodes.iter().map(|node| node.mqtt().to_string()).collect();
    let mut program = command(&rollcall_binary().display().to_string(), &["bench", "--json", "--to", &nodes.join(",")]);
    program.args(arguments);
    let output = timeout(BENCH_TIMEOUT, program.output())
        .await
        .expect("rollcall bench timed out")
        .expect("failed to run rollcall bench");
    assert!(output.status.success(), "{arguments:?}: {output:?}");
    serde_json::from_slice(&output.stdout).expect("the report is not JSON")
}
