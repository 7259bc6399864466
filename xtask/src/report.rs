//! Progress lines, the logs of failures, and the final table.

use std::time::{Duration, Instant};

use crate::error::{Error, Result};
use crate::tiers::CiScope;
use crate::workspace::Workspace;

pub const INSTALL_JOB: &str = "install";
const BUILD_JOB_PREFIX: &str = "build/";
/// How many lines of a failed job's log are repeated at the end, and how many of them for one panic.
const MAX_EXCERPT_LINES: usize = 12;
const PANIC_EXCERPT_LINES: usize = 4;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum JobOutcome {
    Passed,
    Failed,
    /// An installation or a build that the step needs has failed. This counts as a failure.
    Blocked,
    /// The machine cannot isolate the step. This is no failure, but the summary names it.
    NotRun,
}

impl JobOutcome {
    fn label(self) -> &'static str {
        match self {
            Self::Passed => "ok",
            Self::Failed => "FAILED",
            Self::Blocked => "FAILED (not run: its installation or build failed)",
            Self::NotRun => "NOT RUN",
        }
    }
}

#[derive(Debug)]
struct JobRow {
    job: String,
    /// When the job started, relative to the start of the run.
    start: Duration,
    duration: Duration,
    outcome: JobOutcome,
}

/// Prints the progress of the jobs, and collects their results for the final table.
#[derive(Debug)]
pub struct JobReporter<'a> {
    workspace: &'a Workspace,
    started: Instant,
    rows: Vec<JobRow>,
}

impl<'a> JobReporter<'a> {
    pub fn new(workspace: &'a Workspace) -> Self {
        Self { workspace, started: Instant::now(), rows: Vec::new() }
    }

    pub fn print_started(&self, job: &str) {
        self.print_progress(&format!("{job} started"));
    }

    /// Records a result. Prints the job's log if it failed or `print_log` is set.
    pub fn record_finished(&mut self, job: &str, duration: Duration, result: &Result, print_log: bool) {
        if result.is_err() || print_log {
            let path = self.workspace.log_path(job);
            println!("----- {} -----", path.display());
            match std::fs::read(&path) {
                Ok(log) => print!("{}", String::from_utf8_lossy(&log)),
                Err(error) => println!("failed to read the log: {error}"),
            }
            println!("----- end of {job} -----");
        }
        let outcome = match result {
            Ok(()) => JobOutcome::Passed,
            Err(Error::NotRun) => JobOutcome::NotRun,
            Err(error) => {
                println!("error: {error}");
                JobOutcome::Failed
            }
        };
        self.record(job, duration, outcome);
    }

    pub fn record_blocked(&mut self, job: &str) {
        self.record(job, Duration::ZERO, JobOutcome::Blocked);
    }

    /// Prints the table of times, and fails if a job has failed.
    pub fn finish(mut self) -> Result {
        self.rows.sort_by_key(|row| row.start);
        println!("\n{:<28}{:>7}{:>10}  result", "step", "start", "duration");
        for row in &self.rows {
            println!(
                "{:<28}{:>7}{:>10}  {}",
                row.job,
                format_minutes(row.start),
                format_minutes(row.duration),
                row.outcome.label()
            );
        }
        println!();
        let (builds, others): (Vec<_>, Vec<_>) =
            self.rows.iter().partition(|row| row.job.starts_with(BUILD_JOB_PREFIX));
        let tests: Vec<_> = others.into_iter().filter(|row| row.job != INSTALL_JOB).collect();
        println!("{:<28}{:>17}", "building", format_minutes(busy_time(&builds)));
        println!("{:<28}{:>17}", "testing, partly meanwhile", format_minutes(busy_time(&tests)));
        println!("{:<28}{:>17}", "total", format_minutes(self.started.elapsed()));
        for row in self.rows.iter().filter(|row| row.outcome == JobOutcome::NotRun) {
            println!("warning: {} was NOT RUN, because this machine cannot isolate containers", row.job);
        }
        let failed =
            self.rows.into_iter().filter(|row| matches!(row.outcome, JobOutcome::Failed | JobOutcome::Blocked));
        let failed: Vec<_> = failed.map(|row| row.job).collect();
        for job in &failed {
            print_log_excerpt(self.workspace, job);
        }
        if failed.is_empty() { Ok(()) } else { Err(Error::StepsFailed(failed)) }
    }

    fn record(&mut self, job: &str, duration: Duration, outcome: JobOutcome) {
        self.print_progress(&format!("{job} {} after {}", outcome.label(), format_minutes(duration)));
        let start = self.started.elapsed().saturating_sub(duration);
        self.rows.push(JobRow { job: job.to_owned(), start, duration, outcome });
    }

    fn print_progress(&self, text: &str) {
        println!("[{:>5}] {text}", format_minutes(self.started.elapsed()));
    }
}

/// Repeats why a job has failed, because CI systems often keep only the end of the output: the start of each panic
/// message, or else the last lines of the log.
fn print_log_excerpt(workspace: &Workspace, job: &str) {
    let Ok(log) = std::fs::read(workspace.log_path(job)) else { return };
    let log = String::from_utf8_lossy(&log);
    let lines: Vec<_> = log.lines().collect();
    let failed_tests = lines.iter().enumerate().filter(|(_, line)| line.starts_with("---- "));
    let panics =
        failed_tests.filter_map(|(at, _)| Some(at + lines[at..].iter().position(|line| line.contains("panicked"))?));
    let excerpt: Vec<_> =
        panics.flat_map(|at| lines[at..].iter().take(PANIC_EXCERPT_LINES)).take(MAX_EXCERPT_LINES).collect();
    let tail = lines[lines.len().saturating_sub(MAX_EXCERPT_LINES)..].iter().collect();
    println!("----- excerpt of {job} -----");
    for line in if excerpt.is_empty() { tail } else { excerpt } {
        println!("{line:.300}");
    }
}

/// Prints how a CI run has chosen its steps. It goes to standard error, so that the output of `--list` has only steps.
pub fn print_scope(scope: &CiScope) {
    match scope {
        CiScope::Everything => eprintln!("\nSelected every suite."),
        CiScope::Selected { reason, .. } => eprintln!("\nSelected by .ci/tiers.toml: {reason}."),
    }
}

/// Prints the steps that were left out.
pub fn print_skipped(skipped: &[String]) {
    if !skipped.is_empty() {
        eprintln!("Skipped by .ci/tiers.toml, and run with --all: {}", skipped.join(", "));
    }
}

/// Returns for how long at least one of the jobs was running. `rows` is sorted by start.
fn busy_time(rows: &[&JobRow]) -> Duration {
    let mut total = Duration::ZERO;
    let mut counted_until = Duration::ZERO;
    for row in rows {
        let end = row.start + row.duration;
        total += end.saturating_sub(row.start.max(counted_until));
        counted_until = counted_until.max(end);
    }
    total
}

fn format_minutes(duration: Duration) -> String {
    format!("{}:{:02}", duration.as_secs() / 60, duration.as_secs() % 60)
}
