//! Upgrades from earlier releases.

use std::fs;
use std::path::PathBuf;

use crate::cargo::{BuildProfile, BuildTarget};
use crate::context::{RunAs, StepContext};
use crate::error::{Result, WithPath};
use crate::install::Requirement;
use crate::step::{CpuLoad, Step, Suite, SuiteForm};

pub const SUITE: Suite = Suite {
    name: "upgrade",
    about: "The data and backups of all releases and the interfaces of the latest one, in tests/released/",
    about_long: "builds the previous release (or --from) and an outdated one, and upgrades their clusters under load",
    steps,
};

/// The release from which the rolling upgrade starts unless `--from` is given: 0.4.0.
const PREVIOUS_RELEASE: &str = "f4506305";
/// A release that is too old for a rolling upgrade: 0.2.0.
const OUTDATED_RELEASE: &str = "fefbc08";

fn steps(form: SuiteForm) -> Vec<Step> {
    let mut steps = vec![released_step()];
    if form == SuiteForm::Long {
        let targets = [BuildTarget::Broker(BuildProfile::Dev), BuildTarget::Tools(BuildProfile::Dev)];
        steps.push(Step::new("rolling", CpuLoad::Heavy, rolling_upgrade).builds(&targets));
    }
    steps
}

pub fn released_step() -> Step {
    Step::new("released", CpuLoad::Light, test_releases)
        .installs(&[Requirement::Debian(&["xz-utils"])])
        .builds(&[BuildTarget::Broker(BuildProfile::Dev), BuildTarget::Test("released")])
}

fn test_releases(context: &StepContext<'_>) -> Result {
    context.run_main(&mut context.test_program(RunAs::Current, "released", &[])?)
}

fn rolling_upgrade(context: &StepContext<'_>) -> Result {
    let previous = build_commit(context, context.options.upgrade_from.as_deref().unwrap_or(PREVIOUS_RELEASE))?;
    let outdated = build_commit(context, OUTDATED_RELEASE)?;
    let mut tool = context.tool("upgrade", BuildProfile::Dev)?;
    context.run_main(tool.arg("--previous").arg(previous).arg("--outdated").arg(outdated))
}

/// Builds the broker of `revision` below `target/xtask/upgrade`, and returns its path.
fn build_commit(context: &StepContext<'_>, revision: &str) -> Result<PathBuf> {
    let mut git = context.command("git");
    let commit = context.log.capture(git.args(["rev-parse", "--verify", &format!("{revision}^{{commit}}")]))?;
    let commit = commit.trim();
    let tree = context.output_path("upgrade").join(commit);
    let broker = tree.join("rollcall");
    if broker.exists() {
        return Ok(broker);
    }

    fs::create_dir_all(&tree).with_path(&tree)?;
    let archive = tree.join("source.tar");
    context.run(context.command("git").args(["archive", commit, "--output"]).arg(&archive))?;
    context.run(context.command("tar").current_dir(&tree).arg("-xf").arg(archive))?;
    let target_dir = context.output_path("upgrade/target");
    let mut cargo = context.command("cargo");
    context
        .run(cargo.current_dir(&tree).args(["build", "--locked", "-p", "rollcall", "--target-dir"]).arg(&target_dir))?;
    fs::copy(target_dir.join("debug/rollcall"), &broker).with_path(&broker)?;
    Ok(broker)
}
