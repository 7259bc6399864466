//! Runs the scripts in `tests/clients` that drive the live page in a browser.
//!
//! A script prints one line at a time:
//!
//! - `seen MS WHAT`: the page showed something after this many milliseconds
//! - `clicked MS WHAT`: a click had its effect after this many milliseconds
//! - `audited VIEW`: the accessibility checks of a view have run
//! - `complaint WHAT`: a check failed
//! - `done`: the script has ended
//!
//! Any other line is a [`ScriptRequest`]. Scripts only report durations. The test decides whether a deadline applies.

use std::process::Stdio;
use std::time::Duration;

use tokio::io::AsyncWriteExt as _;
use tokio::process::ChildStdin;
use tokio::time::Instant;

use crate::cluster::TestCluster;
use crate::external::{RunningProgram, clients_dir, command};

/// Maximum time between two lines of a script's output. It only catches hangs. It is longer than the timeout of a step
/// in `browser.js`, so that the script can report which step failed.
const SCRIPT_HANG_TIMEOUT: Duration = Duration::from_secs(300);

/// An action that a script needs the test to perform, such as `lose 1`. The script waits for a line in response.
#[derive(Debug)]
pub struct ScriptRequest {
    pub action: String,
    pub argument: String,
}

/// A check that passed, and how long the page took.
#[derive(Debug)]
pub struct TimedCheck {
    pub description: String,
    pub duration: Duration,
}

impl TimedCheck {
    fn parse(text: &str) -> Self {
        let (millis, description) = text.split_once(' ').expect("expected a duration and a description");
        let duration = Duration::from_millis(millis.parse().expect("expected milliseconds"));
        Self { description: description.to_owned(), duration }
    }
}

/// The checks that a script has passed.
#[derive(Debug, Default)]
pub struct ScriptReport {
    pub seen: Vec<TimedCheck>,
    pub clicks: Vec<TimedCheck>,
}

/// A running browser script. Dropping it kills the script.
pub struct BrowserScript {
    program: RunningProgram,
    input: ChildStdin,
    last_output_at: Instant,
    complaints: Vec<String>,
    report: ScriptReport,
    is_done: bool,
}

impl BrowserScript {
    /// Starts a script with a directory for the browser's profile, followed by `arguments`.
    pub fn start(file_name: &str, cluster: &TestCluster, arguments: &[&str]) -> Self {
        let mut node = command("node", &[]);
        node.arg(clients_dir().join(file_name)).arg(cluster.scratch_path("browser"));
        node.args(arguments).stdin(Stdio::piped());
        let mut program = RunningProgram::start(node);
        let input = program.child.stdin.take().expect("stdin is piped");
        Self {
            program,
            input,
            last_output_at: Instant::now(),
            complaints: Vec::new(),
            report: ScriptReport::default(),
            is_done: false,
        }
    }

    /// Writes a line to the script's standard input.
    pub async fn send_line(&mut self, line: &str) {
        self.input.write_all(format!("{line}\n").as_bytes()).await.expect("failed to write to script");
    }

    /// Returns the script's next request, or `None` once it is done. This method is cancel safe.
    pub async fn next_request(&mut self) -> Option<ScriptRequest> {
        while !self.is_done {
            let line = self.program.next_line(SCRIPT_HANG_TIMEOUT.saturating_sub(self.last_output_at.elapsed())).await;
            self.last_output_at = Instant::now();
            println!("{line}");
            match line.split_once(' ').unwrap_or((&line, "")) {
                ("seen", check) => self.report.seen.push(TimedCheck::parse(check)),
                ("clicked", check) => self.report.clicks.push(TimedCheck::parse(check)),
                ("audited", _) => {}
                ("complaint", complaint) => self.complaints.push(complaint.to_owned()),
                ("done", _) => self.is_done = true,
                (action, argument) => {
                    return Some(ScriptRequest { action: action.to_owned(), argument: argument.to_owned() });
                }
            }
        }
        None
    }

    /// Waits until the script is done. Panics if a check failed, or if fewer than `min_checks` passed.
    pub async fn finish(mut self, min_checks: usize) -> ScriptReport {
        let request = self.next_request().await;
        assert!(request.is_none(), "unexpected {request:?}");
        assert!(self.complaints.is_empty(), "{}", self.complaints.join("\n"));
        let check_count = self.report.seen.len();
        assert!(check_count >= min_checks, "the script made only {check_count} checks");
        self.report
    }
}

/// Panics if one of the checks took longer than `deadline`.
#[track_caller]
pub fn assert_within_deadline<'a>(checks: impl IntoIterator<Item = &'a TimedCheck>, deadline: Duration) {
    let late: Vec<&TimedCheck> = checks.into_iter().filter(|check| check.duration > deadline).collect();
    assert!(late.is_empty(), "the deadline is {deadline:?}: {late:#?}");
}
