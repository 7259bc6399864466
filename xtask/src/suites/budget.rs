//! Instructions and allocations per message, counted by valgrind.

use super::Suite;
use crate::cargo::BuildProfile;
use crate::install::Requirement;
use crate::step::{CpuLoad, Step, SuiteForm};

pub const SUITE: Suite = Suite {
    name: "budget",
    about: "Instructions and allocations per message and per connect stay within their budgets",
    about_long: "also prints the counts of a release build",
    steps,
};

fn steps(form: SuiteForm) -> Vec<Step> {
    // The budgets are those of the dev profile.
    let mut steps = vec![step("check", BuildProfile::Dev, &["--check"])];
    if form == SuiteForm::Long {
        steps.push(step("release", BuildProfile::Release, &[]));
    }
    steps
}

fn step(name: &'static str, profile: BuildProfile, arguments: &'static [&'static str]) -> Step {
    Step::tool(name, CpuLoad::Exclusive, "budget", profile, arguments).installs(&[Requirement::Debian(&["valgrind"])])
}
