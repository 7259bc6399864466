//! What a running step has access to.

use std::ffi::OsStr;
use std::path::PathBuf;
use std::process::Command;

use crate::cargo::{BuildProfile, BuildTarget, Cargo, Executable, ExecutableKind};
use crate::cli::XtaskOptions;
use crate::error::{Error, Result, WithPath};
use crate::process::{self, JobLog};
use crate::step::{CpuLoad, Step};
use crate::workspace::Workspace;

const BROKER_VARIABLE: &str = "ROLLCALL_BIN";
const BACKGROUND_NICENESS: u8 = 19;

/// The broker binary that the user wants tested instead of the workspace's.
pub fn broker_override() -> Option<PathBuf> {
    std::env::var_os(BROKER_VARIABLE).map(PathBuf::from)
}

/// The user that a command runs as.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RunAs {
    Current,
    Root,
}

/// The paths, built executables and log that a step's action uses.
pub struct StepContext<'a> {
    pub workspace: &'a Workspace,
    pub options: &'a XtaskOptions,
    pub step: &'a Step,
    pub cargo: Cargo<'a>,
    pub executables: &'a [Executable],
    pub log: &'a JobLog,
}

impl StepContext<'_> {
    /// Resolves a path relative to the repository.
    pub fn path(&self, relative: &str) -> PathBuf {
        self.workspace.root.join(relative)
    }

    /// Resolves a path relative to `target/xtask`.
    pub fn output_path(&self, relative: &str) -> PathBuf {
        self.workspace.output_dir.join(relative)
    }

    /// Creates a command that runs in the repository, with `ROLLCALL_BIN` set if the step builds the broker.
    pub fn command(&self, program: impl AsRef<OsStr>) -> Command {
        self.command_as(RunAs::Current, program)
    }

    pub fn command_as(&self, user: RunAs, program: impl AsRef<OsStr>) -> Command {
        let root = &self.workspace.root;
        let mut command = match user {
            RunAs::Current => process::nice_command(self.niceness(), program, root),
            RunAs::Root => process::root_command(program, root),
        };
        if let Ok(broker) = self.broker() {
            command.env(BROKER_VARIABLE, broker);
        }
        command
    }

    pub fn cargo(&self) -> Command {
        self.cargo.command(self.niceness())
    }

    /// Runs a command that prepares the step, or one of several checks.
    pub fn run(&self, command: &mut Command) -> Result {
        self.log.run(command)
    }

    /// Runs the step's main command, with the arguments that the user gave after `--`.
    pub fn run_main(&self, command: &mut Command) -> Result {
        self.run(command.args(&self.options.step_arguments))
    }

    /// The broker binary under test. The step must list [`BuildTarget::Broker`].
    pub fn broker(&self) -> Result<PathBuf> {
        if let Some(path) = broker_override() {
            return path.canonicalize().with_path(&path);
        }
        let profile = self.step.targets.iter().find_map(|target| match target {
            BuildTarget::Broker(profile) => Some(*profile),
            _ => None,
        });
        self.binary("rollcall", profile.ok_or_else(|| Error::MissingExecutable("rollcall".to_owned()))?)
    }

    /// Creates the command for a subcommand of `rollcall-tools`. The step must list [`BuildTarget::Tools`].
    pub fn tool(&self, name: &str, profile: BuildProfile) -> Result<Command> {
        let mut command = self.command(self.binary("rollcall-tools", profile)?);
        command.arg(name);
        Ok(command)
    }

    pub fn binary(&self, name: &str, profile: BuildProfile) -> Result<PathBuf> {
        Ok(self.executable(name, ExecutableKind::Binary, profile)?.path.clone())
    }

    /// Creates the command for an integration test, or for the unit tests of a crate. The step must list
    /// [`BuildTarget::Test`] or [`BuildTarget::UnitTests`].
    ///
    /// Fails if no test matches `filters`, because the test binary would report success.
    pub fn test_program(&self, user: RunAs, name: &str, filters: &[&str]) -> Result<Command> {
        let executable = self.executable(name, ExecutableKind::Test, BuildProfile::Dev)?;
        if !self.has_tests(executable, filters)? {
            return Err(self.no_tests_error(filters));
        }
        Ok(self.test_command(user, executable, filters))
    }

    fn test_command(&self, user: RunAs, executable: &Executable, filters: &[&str]) -> Command {
        let mut command = self.command_as(user, &executable.path);
        command.current_dir(&executable.package_dir).env("CARGO_MANIFEST_DIR", &executable.package_dir);
        // A filter from the user replaces the step's, since the test binary runs whatever matches any filter.
        if self.options.step_arguments.iter().all(|argument| argument.starts_with('-')) {
            command.args(filters);
        }
        command
    }

    fn has_tests(&self, executable: &Executable, filters: &[&str]) -> Result<bool> {
        let mut list = self.test_command(RunAs::Current, executable, filters);
        list.arg("--list").args(&self.options.step_arguments);
        Ok(self.log.capture(&mut list)?.lines().any(|line| line.ends_with(": test")))
    }

    fn no_tests_error(&self, filters: &[&str]) -> Error {
        let filters = filters.iter().map(|filter| (*filter).to_owned());
        Error::NoTests(filters.chain(self.options.step_arguments.iter().cloned()).collect())
    }

    fn executable(&self, name: &str, kind: ExecutableKind, profile: BuildProfile) -> Result<&Executable> {
        self.executables
            .iter()
            .find(|executable| executable.name == name && executable.kind == kind && executable.profile == profile)
            .ok_or_else(|| Error::MissingExecutable(name.to_owned()))
    }

    fn niceness(&self) -> u8 {
        if self.step.load == CpuLoad::Background { BACKGROUND_NICENESS } else { 0 }
    }
}
