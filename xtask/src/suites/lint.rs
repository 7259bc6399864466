//! Formatting, Clippy, licences, and the linters of the other languages.

mod licences;
mod scripts;

use super::{Suite, clients};
use crate::cargo::{BuildProfile, BuildTarget};
use crate::context::StepContext;
use crate::error::{Result, WithPath};
use crate::install;
use crate::step::{CpuLoad, Step, SuiteForm};
use crate::workspace::remove_dir;

pub const SUITE: Suite = Suite {
    name: "lint",
    about: "rustfmt, Clippy, licences, ruff, mypy, Biome, tsc, ShellCheck and actionlint",
    about_long: "also Clippy without default features, and with each feature alone",
    steps,
};

const PAGE_DIR: &str = "broker/web/page";
const FEATURE_SETS: [&str; 5] = ["", "kafka", "postgres", "s3", "tui"];

fn steps(form: SuiteForm) -> Vec<Step> {
    let mut steps = vec![
        Step::new("format", CpuLoad::Background, check_formatting),
        Step::new("licences", CpuLoad::Background, licences::check),
        Step::new("page", CpuLoad::Background, type_check_page).installs(&[clients::NPM]),
    ];
    steps.extend(scripts::steps());
    // A run that builds every target compiles with Clippy, so the build is the lint.
    steps.push(Step::new("clippy", CpuLoad::Background, |_| Ok(())).builds(&[BuildTarget::Everything]));
    let with_kafka = [
        BuildTarget::Everything,
        BuildTarget::FullBroker(BuildProfile::Dev),
        BuildTarget::Forwarding(BuildProfile::Dev),
    ];
    steps.push(Step::new("clippy-kafka", CpuLoad::Background, |_| Ok(())).builds(&with_kafka));
    if form == SuiteForm::Long {
        steps.push(Step::new("features", CpuLoad::Full, check_features));
    }
    steps
}

fn check_formatting(context: &StepContext<'_>) -> Result {
    context.run_main(context.cargo().args(["fmt", "--all", "--check"]))
}

fn check_features(context: &StepContext<'_>) -> Result {
    for features in FEATURE_SETS {
        let mut cargo = context.command("cargo");
        cargo.args(["clippy", "--locked", "--package=rollcall", "--no-default-features", "--features", features]);
        context.run(cargo.args(["--", "-Dwarnings"]))?;
    }
    Ok(())
}

/// Checks a copy of the page, so that its `node_modules` stay out of the source tree.
fn type_check_page(context: &StepContext<'_>) -> Result {
    let copy = context.output_path("page");
    remove_dir(&copy.join("src"))?;
    std::fs::create_dir_all(&copy).with_path(&copy)?;
    let sources =
        ["src", "package.json", "package-lock.json", "tsconfig.json"].map(|name| format!("{PAGE_DIR}/{name}"));
    context.run(context.command("cp").arg("-R").args(sources).arg(&copy))?;
    install::install_npm_packages(&copy, context.log)?;
    context.run_main(context.command("tests/clients/node_modules/.bin/tsc").arg("--project").arg(copy))
}
