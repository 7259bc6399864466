//! The errors of this program.

use std::io;
use std::path::{Path, PathBuf};
use std::process::ExitStatus;
use std::time::Duration;

use crate::install::Requirement;

pub type Result<T = ()> = std::result::Result<T, Error>;

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error(transparent)]
    Usage(#[from] UsageError),
    #[error("{}: {source}", path.display())]
    File { path: PathBuf, source: io::Error },
    #[error("failed to run `{command}`: {source}")]
    Spawn { command: String, source: io::Error },
    #[error("`{command}` failed with {status}")]
    Exit { command: String, status: ExitStatus },
    #[error("`{command}` did not finish within {timeout:?}")]
    Timeout { command: String, timeout: Duration },
    #[error("`{program}` is not on the PATH: {hint}")]
    MissingProgram { program: &'static str, hint: &'static str },
    #[error("failed to install {0:?}")]
    Install(Vec<Requirement>),
    #[error("cargo built no executable for {0}")]
    MissingExecutable(String),
    #[error("no test matches {0:?}")]
    NoTests(Vec<String>),
    #[error("{0} did not start listening")]
    NotListening(&'static str),
    #[error("failed to parse cargo's output: {0}")]
    CargoOutput(#[from] serde_json::Error),
    #[error("failed to parse deny.toml: {0}")]
    DenyToml(#[from] toml::de::Error),
    #[error("failed to parse .ci/tiers.toml: {0}")]
    TierTable(toml::de::Error),
    #[error("failed to parse chaos/mutants.toml: {0}")]
    MutantList(toml::de::Error),
    #[error("the text that {name} replaces does not occur exactly once in {file}: update chaos/mutants.toml")]
    MutantOutdated { name: String, file: String },
    #[error("no seed has found: {}", .0.join(", "))]
    MutantsSurvived(Vec<String>),
    #[error("tests/lint/exempt.txt lists files that do not exist: {}", .0.join(", "))]
    StaleExemptions(Vec<String>),
    #[error("this machine cannot run the step")]
    NotRun,
    #[error("the step panicked")]
    Panicked,
    #[error("failed: {}", .0.join(", "))]
    StepsFailed(Vec<String>),
}

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum UsageError {
    #[error("`{0}` is not a suite or a step of this form; `--list` shows the steps, and `--long` has more")]
    UnknownSelector(String),
    #[error("arguments after `--` need exactly one step, but these are selected: {}", .0.join(", "))]
    AmbiguousArguments(Vec<String>),
}

/// Adds the path to the error of a file operation.
pub trait WithPath<T> {
    fn with_path(self, path: &Path) -> Result<T>;
}

impl<T> WithPath<T> for io::Result<T> {
    fn with_path(self, path: &Path) -> Result<T> {
        self.map_err(|source| Error::File { path: path.to_owned(), source })
    }
}
