//! What a message, a connect and a commit cost, counted by valgrind, and the memory of a device.

use crate::install::Requirement;
use crate::step::{CpuLoad, Step, Suite, SuiteForm};

pub const SUITE: Suite = Suite {
    name: "budget",
    about: "The gRPC messages, socket writes and syncs of a commit, and the memory of a device, stay within their budgets",
    about_long: "so do the instructions and allocations of a release build, also per message and per connect",
    steps,
};

fn steps(form: SuiteForm) -> Vec<Step> {
    let arguments: &[&str] = form.pick(&["--only-io"], &[]);
    let step = Step::tool("check", CpuLoad::Exclusive, "budget", form.build_profile(), arguments);
    let memory = Step::tool("memory", CpuLoad::Exclusive, "sizing", form.build_profile(), &[]);
    vec![step.installs(&[Requirement::Debian(&["valgrind"])]), memory]
}
