//! Compiles what the steps need, in stages, so that some steps can run while the rest compiles.
//!
//! Cargo unifies features over the selected packages and targets. A call with another selection than `cargo test`
//! would compile many dependencies a second time, so every call selects the workspace and its dev-dependencies.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::Command;

use serde_json::Value;

use crate::error::Result;
use crate::process::{JobLog, nice_command};

/// The cargo arguments that select every crate except this one, which is already running.
const PACKAGES: [&str; 4] = ["--locked", "--workspace", "--exclude", "xtask"];
const TOOLS_FEATURE: &str = "--features=rollcall-tests/tools";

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
    /// An integration test, by name.
    Test(&'static str),
    /// A program in `tests/src/bin`.
    Tool(&'static str, BuildProfile),
    /// The unit tests of all libraries.
    UnitTests(BuildProfile),
    /// Everything that `cargo test` runs.
    DefaultTests,
    /// Every target, including those that `cargo test` leaves out.
    Everything,
}

impl BuildTarget {
    fn stage_name(self) -> &'static str {
        match self {
            Self::Broker(BuildProfile::Dev) | Self::Chaos(BuildProfile::Dev) => "build/programs",
            Self::Broker(BuildProfile::Release) | Self::Chaos(BuildProfile::Release) => "build/release-programs",
            Self::Test(_) => "build/suites",
            Self::Tool(_, BuildProfile::Dev) => "build/tools",
            Self::Tool(_, BuildProfile::Release) => "build/release-tools",
            Self::UnitTests(BuildProfile::Dev) | Self::DefaultTests => "build/tests",
            Self::UnitTests(BuildProfile::Release) => "build/release-tests",
            Self::Everything => "build/rest",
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
        let mut arguments = Vec::new();
        for &target in &self.targets {
            match target {
                BuildTarget::Broker(profile) => arguments.extend(binary_arguments("rollcall", profile)),
                BuildTarget::Chaos(profile) => arguments.extend(binary_arguments("rollcall-chaos", profile)),
                BuildTarget::Test(name) => arguments.push(vec!["--test", name]),
                BuildTarget::Tool(name, profile) => {
                    arguments.push(vec![TOOLS_FEATURE]);
                    arguments.extend(binary_arguments(name, profile));
                }
                BuildTarget::UnitTests(_) if self.targets.contains(&BuildTarget::DefaultTests) => {}
                BuildTarget::UnitTests(BuildProfile::Dev) => return vec![vec!["test", "--no-run", "--lib"]],
                BuildTarget::UnitTests(BuildProfile::Release) => {
                    return vec![vec!["test", "--no-run", "--lib", "--release"]];
                }
                BuildTarget::DefaultTests => return vec![vec!["test", "--no-run"]],
                // Separate calls: `--tests` makes cargo ignore `--test`, which selects the targets with `test = false`, and the
                // feature would recompile every integration test.
                BuildTarget::Everything => {
                    return vec![
                        vec!["build", "--tests"],
                        vec!["build", "--test", "*", "--bench", "*", "--examples"],
                        vec!["build", "--bins", "--examples", TOOLS_FEATURE],
                    ];
                }
            }
        }
        // Cargo rejects a repeated flag.
        let arguments: BTreeSet<_> = arguments.into_iter().collect();
        vec![std::iter::once("build").chain(arguments.into_iter().flatten()).collect()]
    }
}

fn binary_arguments(name: &'static str, profile: BuildProfile) -> [Vec<&'static str>; 2] {
    let profile_flag = match profile {
        // Selecting examples enables the features of the dev-dependencies, as in `cargo test`.
        BuildProfile::Dev => "--examples",
        BuildProfile::Release => "--release",
    };
    [vec!["--bin", name], vec![profile_flag]]
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ExecutableKind {
    Binary,
    IntegrationTest,
    UnitTests,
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
            "test" => ExecutableKind::IntegrationTest,
            "lib" => ExecutableKind::UnitTests,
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
            cargo.args(arguments).args(PACKAGES).arg("--message-format=json-render-diagnostics");
            for line in log.capture(&mut cargo)?.lines().filter(|line| line.starts_with('{')) {
                executables.extend(Executable::from_message(&serde_json::from_str(line)?, profile));
            }
        }
        Ok(executables)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn invocations(targets: &[BuildTarget]) -> Vec<String> {
        let stages = BuildStage::plan(&targets.iter().copied().collect());
        stages.iter().flat_map(BuildStage::invocations).map(|arguments| arguments.join(" ")).collect()
    }

    #[test]
    fn programs_are_built_first_and_in_one_call() {
        let targets = [
            BuildTarget::DefaultTests,
            BuildTarget::UnitTests(BuildProfile::Dev),
            BuildTarget::Test("alerts"),
            BuildTarget::Chaos(BuildProfile::Dev),
            BuildTarget::Broker(BuildProfile::Dev),
        ];
        let expected = ["build --bin rollcall --bin rollcall-chaos --examples", "build --test alerts", "test --no-run"];
        assert_eq!(invocations(&targets), expected);
    }

    #[test]
    fn profiles_are_built_separately() {
        let targets =
            [BuildTarget::Tool("budget", BuildProfile::Dev), BuildTarget::Tool("fuzz", BuildProfile::Release)];
        let expected = [
            "build --bin budget --examples --features=rollcall-tests/tools",
            "build --bin fuzz --features=rollcall-tests/tools --release",
        ];
        assert_eq!(invocations(&targets), expected);
    }
}
