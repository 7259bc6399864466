//! Instructions and allocations per message, counted by valgrind. Work that the node does on timers is counted too, so the
//! counts rise by a few percent on a busy machine.

use super::Suite;
use crate::cargo::Profile;
use crate::install::Requirement;
use crate::step::{Form, Load, Step};

pub const SUITE: Suite = Suite {
    name: "budget",
    about: "Instructions and allocations per message and per connect stay within their budgets",
    about_long: "also prints the counts of a release build",
    steps,
};

fn steps(form: Form) -> Vec<Step> {
    // The budgets are those of the dev profile.
    let mut steps = vec![step("check", Profile::Dev, &["--check"])];
    if form == Form::Long {
        steps.push(step("release", Profile::Release, &[]));
    }
    steps
}

fn step(name: &'static str, profile: Profile, arguments: &'static [&'static str]) -> Step {
    Step::tool(name, Load::Full, "budget", profile, arguments).installs(&[Requirement::Debian(&["valgrind"])])
}
