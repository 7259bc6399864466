//! Compiles what the steps need, in stages, so that some steps can run while the rest compiles.
//!
//! Cargo unifies features over the selected packages, so every call selects the whole workspace, as `cargo test` does.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::Command;

use serde_json::Value;

use crate::error::Result;
use crate::process::{JobLog, nice_command};

/// A cargo build profile.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum BuildProfile {
    Dev,
    Release,
}

/// Something that cargo must build before a step starts. The variants are in build order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum BuildTarget {
    /// The `rollcall` binary.
    Broker(BuildProfile),
    /// The `rollcall-chaos` binary.
    Chaos(BuildProfile),
    /// The `rollcall-counted` binary.
    CountedBroker,
    /// An integration test, by name.
    Test(&'static str),
    /// The `rollcall-tools` binary.
    Tools(BuildProfile),
    /// Everything that `cargo test` runs.
    DefaultTests,
    /// The unit tests of all libraries, also of those that `cargo test` leaves out.
    UnitTests,
    /// Every other target.
    Everything,
}

impl BuildTarget {
    fn stage_name(self) -> &'static str {
        use BuildProfile::{Dev, Release};
        match self {
            Self::Broker(Dev) | Self::Chaos(Dev) | Self::CountedBroker => "build/programs",
            Self::Test(_) | Self::Tools(Dev) => "build/suites",
            Self::DefaultTests => "build/tests",
            Self::UnitTests => "build/unit-tests",
            Self::Everything => "build/rest",
            Self::Broker(Release) | Self::Chaos(Release) | Self::Tools(Release) => "build/release",
        }
    }
}

/// Targets that are built together.
#[derive(Debug)]
pub struct BuildStage {
    pub name: &'static str,
    pub targets: Vec<BuildTarget>,
}

impl BuildStage {
    /// Groups `targets` into stages, in build order.
    pub fn plan(targets: &BTreeSet<BuildTarget>) -> Vec<Self> {
        let mut stages: Vec<Self> = Vec::new();
        for &target in targets {
            let name = target.stage_name();
            match stages.iter_mut().find(|stage| stage.name == name) {
                Some(stage) => stage.targets.push(target),
                None => stages.push(Self { name, targets: vec![target] }),
            }
        }
        stages
    }

    /// The arguments of each cargo call.
    fn invocations(&self) -> Vec<Vec<&'static str>> {
        // A set, because cargo rejects a repeated flag.
        let mut arguments = BTreeSet::new();
        for &target in &self.targets {
            match target {
                BuildTarget::Broker(profile) => arguments.extend(binary_arguments("rollcall", profile)),
                BuildTarget::Chaos(profile) => arguments.extend(binary_arguments("rollcall-chaos", profile)),
                BuildTarget::CountedBroker => arguments.extend(binary_arguments("rollcall-counted", BuildProfile::Dev)),
                BuildTarget::Tools(profile) => arguments.extend(binary_arguments("rollcall-tools", profile)),
                BuildTarget::Test(name) => arguments.extend([vec!["--test", name]]),
                BuildTarget::DefaultTests => return vec![vec!["test", "--no-run"]],
                BuildTarget::UnitTests => return vec![vec!["test", "--no-run", "--lib"]],
                // A pattern also selects the targets with `test = false`.
                BuildTarget::Everything => {
                    return vec![
                        vec!["test", "--no-run"],
                        vec!["test", "--no-run", "--lib"],
                        vec!["build", "--bins", "--test", "*", "--bench", "*"],
                    ];
                }
            }
        }
        vec![["build"].into_iter().chain(arguments.into_iter().flatten()).collect()]
    }
}

fn binary_arguments(name: &'static str, profile: BuildProfile) -> [Vec<&'static str>; 2] {
    [vec!["--bin", name], if profile == BuildProfile::Release { vec!["--release"] } else { Vec::new() }]
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ExecutableKind {
    Binary,
    Test,
}

/// An executable that cargo built. Steps run it directly, because `cargo test` would wait for the build lock.
#[derive(Debug, Clone)]
pub struct Executable {
    pub name: String,
    pub kind: ExecutableKind,
    pub profile: BuildProfile,
    pub path: PathBuf,
    pub package_dir: PathBuf,
}

impl Executable {
    fn from_message(message: &Value, profile: BuildProfile) -> Option<Self> {
        let is_test = message["profile"]["test"].as_bool()?;
        let kind = match message["target"]["kind"][0].as_str()? {
            "bin" if !is_test => ExecutableKind::Binary,
            "lib" if is_test => ExecutableKind::Test,
            "test" => ExecutableKind::Test,
            _ => return None,
        };
        Some(Self {
            name: message["target"]["name"].as_str()?.to_owned(),
            kind,
            profile,
            path: message["executable"].as_str()?.into(),
            package_dir: Path::new(message["manifest_path"].as_str()?).parent()?.to_owned(),
        })
    }
}

/// Runs cargo in the workspace.
#[derive(Debug, Clone, Copy)]
pub struct Cargo<'a> {
    pub root: &'a Path,
    /// Compile the workspace's crates with Clippy, and fail on warnings. A separate `cargo clippy` would have to
    /// process every dependency again.
    pub clippy: bool,
}

impl Cargo<'_> {
    pub fn command(self, niceness: u8) -> Command {
        let mut cargo = nice_command(niceness, "cargo", self.root);
        if self.clippy {
            cargo.env("RUSTC_WORKSPACE_WRAPPER", "clippy-driver").env("CLIPPY_ARGS", "-Dwarnings");
        }
        cargo
    }

    /// Builds a stage, and returns the executables that cargo reports.
    pub fn build(self, stage: &BuildStage, niceness: u8, log: &JobLog) -> Result<Vec<Executable>> {
        let mut executables = Vec::new();
        for arguments in stage.invocations() {
            let profile = if arguments.contains(&"--release") { BuildProfile::Release } else { BuildProfile::Dev };
            let mut cargo = self.command(niceness);
            cargo.args(arguments).args(["--locked", "--message-format=json-render-diagnostics"]);
            executables.extend(capture_executables(&mut cargo, profile, log)?);
        }
        Ok(executables)
    }
}

/// Runs a cargo command that prints its messages as JSON, and returns the executables that it reports.
pub fn capture_executables(cargo: &mut Command, profile: BuildProfile, log: &JobLog) -> Result<Vec<Executable>> {
    let mut executables = Vec::new();
    for line in log.capture(cargo)?.lines().filter(|line| line.starts_with('{')) {
        executables.extend(Executable::from_message(&serde_json::from_str(line)?, profile));
    }
    Ok(executables)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn invocations(targets: &[BuildTarget]) -> Vec<String> {
        let stages = BuildStage::plan(&targets.iter().copied().collect());
        stages.iter().flat_map(BuildStage::invocations).map(|arguments| arguments.join(" ")).collect()
    }

    #[test]
    fn programs_are_built_first() {
        let targets = [
            BuildTarget::DefaultTests,
            BuildTarget::Test("alerts"),
            BuildTarget::Chaos(BuildProfile::Dev),
            BuildTarget::Broker(BuildProfile::Dev),
        ];
        let expected = ["build --bin rollcall --bin rollcall-chaos", "build --test alerts", "test --no-run"];
        assert_eq!(invocations(&targets), expected);
    }

    #[test]
    fn profiles_are_built_separately() {
        let targets = [BuildTarget::Tools(BuildProfile::Dev), BuildTarget::Tools(BuildProfile::Release)];
        let expected = ["build --bin rollcall-tools", "build --bin rollcall-tools --release"];
        assert_eq!(invocations(&targets), expected);
    }
}
