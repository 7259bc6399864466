//! Runs the selected steps concurrently, without overloading the machine.
//!
//! One thread installs packages while another compiles. No step starts before all installations are finished: some
//! steps mount an overlay of the root file system, which must not change below them. After that, a step starts as
//! soon as its targets are built and its [`CpuLoad`] fits.

use std::collections::BTreeSet;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::mpsc::{self, Sender};
use std::thread::{self, Scope};
use std::time::{Duration, Instant};

use crate::cargo::{BuildStage, BuildTarget, Cargo, Executable};
use crate::cli::XtaskOptions;
use crate::context::{StepContext, broker_override};
use crate::error::{Error, Result};
use crate::install::{self, Requirement};
use crate::process::JobLog;
use crate::report::{INSTALL_JOB, JobReporter};
use crate::step::{CpuLoad, SuiteForm};
use crate::suites::SelectedStep;
use crate::workspace::Workspace;

/// The scheduler's capacity per CPU core. A light step takes one slot, a heavy step two.
const SLOTS_PER_CORE: usize = 2;
/// The niceness of builds. Their priority is below that of the steps, which have timeouts, and above that of the
/// background steps, which nothing waits for.
const BUILD_NICENESS: u8 = 10;
/// How long one command of a short form may run before it counts as hung. Long forms have no limit.
const SHORT_FORM_TIMEOUT: Duration = Duration::from_secs(30 * 60);

/// A message from a worker thread to the scheduler.
enum SchedulerEvent<'a> {
    BuildStarted(&'a BuildStage),
    Installed { failed: BTreeSet<Requirement>, duration: Duration, result: Result },
    Built { stage: &'a BuildStage, duration: Duration, result: Result<Vec<Executable>> },
    Finished { selected: &'a SelectedStep, duration: Duration, result: Result },
}

/// Installs and builds what `steps` need, runs them, and fails unless all of them pass.
pub fn run(workspace: &Workspace, options: &XtaskOptions, steps: &[SelectedStep]) -> Result {
    let requirements = steps.iter().flat_map(|selected| &selected.step.requirements).copied().collect();
    let mut targets: BTreeSet<_> = steps.iter().flat_map(|selected| &selected.step.targets).copied().collect();
    if broker_override().is_some() {
        targets.retain(|target| !matches!(target, BuildTarget::Broker(_)));
    }
    let stages = BuildStage::plan(&targets);
    let cargo = Cargo { root: &workspace.root, clippy: targets.contains(&BuildTarget::Everything) };
    let is_measured = options.form() == SuiteForm::Long || steps.iter().any(|selected| selected.is_outside_ci);
    let mut scheduler = Scheduler {
        workspace,
        options,
        cargo,
        serial: options.serial || is_measured,
        print_logs: is_measured || steps.len() == 1,
        slots: SLOTS_PER_CORE * thread::available_parallelism().map_or(1, usize::from),
        report: JobReporter::new(workspace),
        pending: steps.iter().collect(),
        running: Vec::new(),
        failed_requirements: None,
        unbuilt: targets,
        failed_targets: BTreeSet::new(),
        executables: Vec::new(),
    };

    thread::scope(|scope| {
        let (sender, events) = mpsc::channel();
        scheduler.report.print_started(INSTALL_JOB);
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
    options: &'a XtaskOptions,
    cargo: Cargo<'a>,
    serial: bool,
    print_logs: bool,
    slots: usize,
    report: JobReporter<'a>,
    pending: Vec<&'a SelectedStep>,
    running: Vec<&'a SelectedStep>,
    /// The requirements that could not be installed, or `None` while the installation is running.
    failed_requirements: Option<BTreeSet<Requirement>>,
    unbuilt: BTreeSet<BuildTarget>,
    failed_targets: BTreeSet<BuildTarget>,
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
        events: Sender<SchedulerEvent<'a>>,
        requirements: BTreeSet<Requirement>,
    ) {
        let workspace = self.workspace;
        scope.spawn(move || {
            let mut failed = requirements.clone();
            let (duration, result) = run_job(workspace, INSTALL_JOB, Some(SHORT_FORM_TIMEOUT), |log| {
                failed = install::install_all(&workspace.root, log, &requirements);
                if failed.is_empty() { Ok(()) } else { Err(Error::Install(failed.iter().copied().collect())) }
            });
            send(&events, SchedulerEvent::Installed { failed, duration, result });
        });
    }

    fn spawn_builder<'scope>(
        &self,
        scope: &'scope Scope<'scope, 'a>,
        events: Sender<SchedulerEvent<'a>>,
        stages: &'a [BuildStage],
    ) {
        let workspace = self.workspace;
        let cargo = self.cargo;
        scope.spawn(move || {
            for (index, stage) in stages.iter().enumerate() {
                send(&events, SchedulerEvent::BuildStarted(stage));
                // Nearly every step waits for the first stage.
                let niceness = if index == 0 { 0 } else { BUILD_NICENESS };
                let (duration, result) = run_job(workspace, stage.name, None, |log| cargo.build(stage, niceness, log));
                send(&events, SchedulerEvent::Built { stage, duration, result });
            }
        });
    }

    fn handle(&mut self, event: SchedulerEvent<'a>) {
        match event {
            SchedulerEvent::BuildStarted(stage) => self.report.print_started(stage.name),
            SchedulerEvent::Installed { failed, duration, result } => {
                self.failed_requirements = Some(failed);
                self.report.record_finished(INSTALL_JOB, duration, &result, false);
            }
            SchedulerEvent::Built { stage, duration, result } => {
                self.unbuilt.retain(|target| !stage.targets.contains(target));
                if result.is_err() {
                    self.failed_targets.extend(&stage.targets);
                }
                let result = result.map(|executables| self.executables.extend(executables));
                self.report.record_finished(stage.name, duration, &result, false);
            }
            SchedulerEvent::Finished { selected, duration, result } => {
                self.running.retain(|running| running.name != selected.name);
                self.report.record_finished(&selected.name, duration, &result, self.print_logs);
            }
        }
    }

    fn start_steps<'scope>(&mut self, scope: &'scope Scope<'scope, 'a>, events: &Sender<SchedulerEvent<'a>>) {
        let Some(failed_requirements) = self.failed_requirements.clone() else { return };
        for selected in std::mem::take(&mut self.pending) {
            let step = &selected.step;
            let is_blocked = step.requirements.iter().any(|requirement| failed_requirements.contains(requirement))
                || step.targets.iter().any(|target| self.failed_targets.contains(target));
            if is_blocked {
                self.report.record_blocked(&selected.name);
            } else if self.can_start(selected) {
                self.start_step(scope, events.clone(), selected);
            } else {
                self.pending.push(selected);
            }
        }
    }

    fn can_start(&self, selected: &SelectedStep) -> bool {
        if self.serial || selected.step.load == CpuLoad::Exclusive {
            return self.unbuilt.is_empty() && self.running.is_empty();
        }
        let step = &selected.step;
        // `cargo test` would hold its slots while it waits for the build lock.
        let is_built = if step.targets.contains(&BuildTarget::DefaultTests) {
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
        events: Sender<SchedulerEvent<'a>>,
        selected: &'a SelectedStep,
    ) {
        self.report.print_started(&selected.name);
        self.running.push(selected);
        let Self { workspace, options, cargo, .. } = *self;
        let executables = self.executables.clone();
        let timeout = (options.form() == SuiteForm::Short && !selected.is_outside_ci).then_some(SHORT_FORM_TIMEOUT);
        scope.spawn(move || {
            let step = &selected.step;
            let (duration, result) = run_job(workspace, &selected.name, timeout, |log| {
                (step.action)(&StepContext { workspace, options, step, cargo, executables: &executables, log })
            });
            send(&events, SchedulerEvent::Finished { selected, duration, result });
        });
    }
}

/// Returns whether a step with `load` may start while the `running` steps use some of the machine's `slots`.
fn fits(load: CpuLoad, running: &[CpuLoad], slots: usize) -> bool {
    let weight = |load: CpuLoad| match load {
        CpuLoad::Background => 0,
        CpuLoad::Light => 1,
        CpuLoad::Heavy => SLOTS_PER_CORE,
        CpuLoad::Full | CpuLoad::Exclusive => slots,
    };
    match load {
        CpuLoad::Background => !running.contains(&CpuLoad::Background) && !running.contains(&CpuLoad::Exclusive),
        CpuLoad::Light | CpuLoad::Heavy | CpuLoad::Full | CpuLoad::Exclusive => {
            running.iter().copied().map(weight).sum::<usize>() + weight(load) <= slots
        }
    }
}

/// Runs `work` with a new log. A panic becomes an error, because the scheduler waits for every job's result.
fn run_job<T>(
    workspace: &Workspace,
    job: &str,
    timeout: Option<Duration>,
    work: impl FnOnce(&JobLog) -> Result<T>,
) -> (Duration, Result<T>) {
    let started = Instant::now();
    let result = JobLog::create(&workspace.log_path(job), timeout)
        .and_then(|log| catch_unwind(AssertUnwindSafe(|| work(&log))).unwrap_or(Err(Error::Panicked)));
    (started.elapsed(), result)
}

fn send<'a>(events: &Sender<SchedulerEvent<'a>>, event: SchedulerEvent<'a>) {
    events.send(event).expect("the scheduler receives events until all jobs have finished");
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn steps_share_the_slots() {
        assert!(fits(CpuLoad::Light, &[CpuLoad::Heavy, CpuLoad::Light], 4));
        assert!(!fits(CpuLoad::Heavy, &[CpuLoad::Heavy, CpuLoad::Light], 4));
    }

    #[test]
    fn full_step_runs_only_with_a_background_step() {
        assert!(fits(CpuLoad::Full, &[CpuLoad::Background], 4));
        assert!(fits(CpuLoad::Background, &[CpuLoad::Full], 4));
        assert!(!fits(CpuLoad::Full, &[CpuLoad::Light], 4));
        assert!(!fits(CpuLoad::Light, &[CpuLoad::Full], 4));
        assert!(!fits(CpuLoad::Background, &[CpuLoad::Background], 4));
    }

    #[test]
    fn no_step_starts_beside_an_exclusive_one() {
        for load in [CpuLoad::Light, CpuLoad::Heavy, CpuLoad::Full, CpuLoad::Background] {
            assert!(!fits(load, &[CpuLoad::Exclusive], 4));
        }
    }

    #[test]
    fn every_load_fits_on_one_idle_core() {
        for load in [CpuLoad::Light, CpuLoad::Heavy, CpuLoad::Full, CpuLoad::Background] {
            assert!(fits(load, &[], SLOTS_PER_CORE));
        }
    }
}
