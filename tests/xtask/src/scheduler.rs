//! Runs the selected steps concurrently, without overloading the machine.
//!
//! One thread installs packages while another compiles. No step starts before all installations are finished: some
//! steps mount an overlay of the root file system, which must not change below them. After that, a step starts as
//! soon as its targets are built and its [`Load`] fits.

use std::collections::BTreeSet;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::mpsc::{self, Sender};
use std::thread::{self, Scope};
use std::time::{Duration, Instant};

use crate::cargo::{Cargo, Executable, Stage, Target};
use crate::cli::Options;
use crate::context::{Context, broker_override};
use crate::error::{Error, Result};
use crate::install::{self, Requirement};
use crate::process::Log;
use crate::report::Report;
use crate::step::{Form, Load};
use crate::suites::SelectedStep;
use crate::workspace::Workspace;

const INSTALL_JOB: &str = "install";
/// A light step takes one slot, a heavy step two.
const SLOTS_PER_CORE: usize = 2;
/// Below the steps, which have timeouts, and above the background steps, which nothing waits for.
const BUILD_NICENESS: u8 = 10;
/// Catches a command that hangs. Long forms have no limit.
const SHORT_FORM_TIMEOUT: Duration = Duration::from_secs(30 * 60);

enum Event<'a> {
    BuildStarted(&'a Stage),
    Installed { failed: BTreeSet<Requirement>, duration: Duration, result: Result },
    Built { stage: &'a Stage, duration: Duration, result: Result<Vec<Executable>> },
    Finished { selected: &'a SelectedStep, duration: Duration, result: Result },
}

pub fn run(workspace: &Workspace, options: &Options, steps: &[SelectedStep]) -> Result {
    let requirements = steps.iter().flat_map(|selected| &selected.step.requirements).copied().collect();
    let mut targets: BTreeSet<_> = steps.iter().flat_map(|selected| &selected.step.targets).copied().collect();
    if broker_override().is_some() {
        targets.retain(|target| !matches!(target, Target::Broker(_)));
    }
    let stages = Stage::plan(&targets);
    let cargo = Cargo { root: &workspace.root, clippy: targets.contains(&Target::Everything) };
    let is_measured = options.form == Form::Long || steps.iter().any(|selected| selected.is_benchmark);
    let mut scheduler = Scheduler {
        workspace,
        options,
        cargo,
        serial: options.serial || is_measured,
        print_logs: is_measured || steps.len() == 1,
        slots: SLOTS_PER_CORE * thread::available_parallelism().map_or(1, usize::from),
        report: Report::new(workspace),
        pending: steps.iter().collect(),
        running: Vec::new(),
        failed_requirements: None,
        unbuilt: targets,
        failed_targets: BTreeSet::new(),
        executables: Vec::new(),
    };

    thread::scope(|scope| {
        let (sender, events) = mpsc::channel();
        scheduler.report.started(INSTALL_JOB);
        scheduler.spawn_installer(scope, sender.clone(), requirements);
        scheduler.spawn_builder(scope, sender.clone(), &stages);
        while !scheduler.is_done() {
            scheduler.handle(events.recv().expect("this thread holds a sender"));
            scheduler.start_steps(scope, &sender);
        }
    });
    scheduler.report.finish()
}

struct Scheduler<'a> {
    workspace: &'a Workspace,
    options: &'a Options,
    cargo: Cargo<'a>,
    serial: bool,
    print_logs: bool,
    slots: usize,
    report: Report<'a>,
    pending: Vec<&'a SelectedStep>,
    running: Vec<&'a SelectedStep>,
    /// `None` while the installation is running.
    failed_requirements: Option<BTreeSet<Requirement>>,
    unbuilt: BTreeSet<Target>,
    failed_targets: BTreeSet<Target>,
    executables: Vec<Executable>,
}

impl<'a> Scheduler<'a> {
    fn is_done(&self) -> bool {
        let is_prepared = self.failed_requirements.is_some() && self.unbuilt.is_empty();
        is_prepared && self.pending.is_empty() && self.running.is_empty()
    }

    fn spawn_installer<'scope>(
        &self,
        scope: &'scope Scope<'scope, 'a>,
        events: Sender<Event<'a>>,
        requirements: BTreeSet<Requirement>,
    ) {
        let workspace = self.workspace;
        scope.spawn(move || {
            let mut failed = requirements.clone();
            let (duration, result) = run_job(workspace, INSTALL_JOB, Some(SHORT_FORM_TIMEOUT), |log| {
                failed = install::install_all(&workspace.root, log, &requirements);
                if failed.is_empty() { Ok(()) } else { Err(Error::Install(failed.iter().copied().collect())) }
            });
            send(&events, Event::Installed { failed, duration, result });
        });
    }

    fn spawn_builder<'scope>(&self, scope: &'scope Scope<'scope, 'a>, events: Sender<Event<'a>>, stages: &'a [Stage]) {
        let workspace = self.workspace;
        let cargo = self.cargo;
        scope.spawn(move || {
            for (index, stage) in stages.iter().enumerate() {
                send(&events, Event::BuildStarted(stage));
                // Nearly every step waits for the first stage.
                let niceness = if index == 0 { 0 } else { BUILD_NICENESS };
                let (duration, result) = run_job(workspace, stage.name, None, |log| cargo.build(stage, niceness, log));
                send(&events, Event::Built { stage, duration, result });
            }
        });
    }

    fn handle(&mut self, event: Event<'a>) {
        match event {
            Event::BuildStarted(stage) => self.report.started(stage.name),
            Event::Installed { failed, duration, result } => {
                self.failed_requirements = Some(failed);
                self.report.finished(INSTALL_JOB, duration, &result, false);
            }
            Event::Built { stage, duration, result } => {
                self.unbuilt.retain(|target| !stage.targets.contains(target));
                if result.is_err() {
                    self.failed_targets.extend(&stage.targets);
                }
                let result = result.map(|executables| self.executables.extend(executables));
                self.report.finished(stage.name, duration, &result, false);
            }
            Event::Finished { selected, duration, result } => {
                self.running.retain(|running| running.name != selected.name);
                self.report.finished(&selected.name, duration, &result, self.print_logs);
            }
        }
    }

    fn start_steps<'scope>(&mut self, scope: &'scope Scope<'scope, 'a>, events: &Sender<Event<'a>>) {
        let Some(failed_requirements) = self.failed_requirements.clone() else { return };
        for selected in std::mem::take(&mut self.pending) {
            let step = &selected.step;
            let is_blocked = step.requirements.iter().any(|requirement| failed_requirements.contains(requirement))
                || step.targets.iter().any(|target| self.failed_targets.contains(target));
            if is_blocked {
                self.report.blocked(&selected.name);
            } else if self.can_start(selected) {
                self.start_step(scope, events.clone(), selected);
            } else {
                self.pending.push(selected);
            }
        }
    }

    fn can_start(&self, selected: &SelectedStep) -> bool {
        if self.serial {
            return self.unbuilt.is_empty() && self.running.is_empty();
        }
        let step = &selected.step;
        // `cargo test` would hold its slots while it waits for the build lock.
        let is_built = if step.targets.contains(&Target::DefaultTests) {
            self.unbuilt.is_empty()
        } else {
            !step.targets.iter().any(|target| self.unbuilt.contains(target))
        };
        let running: Vec<_> = self.running.iter().map(|running| running.step.load).collect();
        is_built && fits(step.load, &running, self.slots)
    }

    fn start_step<'scope>(
        &mut self,
        scope: &'scope Scope<'scope, 'a>,
        events: Sender<Event<'a>>,
        selected: &'a SelectedStep,
    ) {
        self.report.started(&selected.name);
        self.running.push(selected);
        let Self { workspace, options, cargo, .. } = *self;
        let executables = self.executables.clone();
        let timeout = (options.form == Form::Short && !selected.is_benchmark).then_some(SHORT_FORM_TIMEOUT);
        scope.spawn(move || {
            let step = &selected.step;
            let (duration, result) = run_job(workspace, &selected.name, timeout, |log| {
                (step.action)(&Context { workspace, options, step, cargo, executables: &executables, log })
            });
            send(&events, Event::Finished { selected, duration, result });
        });
    }
}

/// Returns whether a step with `load` may start while the `running` steps use some of the machine's `slots`.
fn fits(load: Load, running: &[Load], slots: usize) -> bool {
    let weight = |load: Load| match load {
        Load::Background => 0,
        Load::Light => 1,
        Load::Heavy => SLOTS_PER_CORE,
        Load::Full => slots,
    };
    match load {
        Load::Background => !running.contains(&Load::Background),
        Load::Light | Load::Heavy | Load::Full => {
            running.iter().copied().map(weight).sum::<usize>() + weight(load) <= slots
        }
    }
}

/// Runs `work` with a new log. A panic becomes an error, because the scheduler waits for every job's result.
fn run_job<T>(
    workspace: &Workspace,
    job: &str,
    timeout: Option<Duration>,
    work: impl FnOnce(&Log) -> Result<T>,
) -> (Duration, Result<T>) {
    let started = Instant::now();
    let result = Log::create(&workspace.log_path(job), timeout)
        .and_then(|log| catch_unwind(AssertUnwindSafe(|| work(&log))).unwrap_or(Err(Error::Panicked)));
    (started.elapsed(), result)
}

fn send<'a>(events: &Sender<Event<'a>>, event: Event<'a>) {
    events.send(event).expect("the scheduler receives events until all jobs have finished");
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn steps_share_the_slots() {
        assert!(fits(Load::Light, &[Load::Heavy, Load::Light], 4));
        assert!(!fits(Load::Heavy, &[Load::Heavy, Load::Light], 4));
    }

    #[test]
    fn full_step_runs_only_with_a_background_step() {
        assert!(fits(Load::Full, &[Load::Background], 4));
        assert!(fits(Load::Background, &[Load::Full], 4));
        assert!(!fits(Load::Full, &[Load::Light], 4));
        assert!(!fits(Load::Light, &[Load::Full], 4));
        assert!(!fits(Load::Background, &[Load::Background], 4));
    }

    #[test]
    fn every_load_fits_on_one_idle_core() {
        for load in [Load::Light, Load::Heavy, Load::Full, Load::Background] {
            assert!(fits(load, &[], SLOTS_PER_CORE));
        }
    }
}
