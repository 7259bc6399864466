//! The tests that take too long for `cargo test`: those of whole clusters, and the unit tests of the optimized crates.

use crate::cargo::{BuildProfile, BuildTarget};
use crate::context::{RunAs, StepContext};
use crate::step::{CpuLoad, Step, Suite, SuiteForm};

pub const SUITE: Suite = Suite {
    name: "cluster",
    about: "Every feature and fault, on simulated nodes or real processes",
    about_long: "five times, to find flaky tests",
    steps,
};

fn steps(form: SuiteForm) -> Vec<Step> {
    let step = |name, load, target| {
        let run_once = move |context: &StepContext<'_>| {
            context.run_main(&mut context.test_program(RunAs::Current, target, &[])?)
        };
        Step::new(name, load, move |context| (0..form.pick(1, 5)).try_for_each(|_| run_once(context)))
    };
    vec![
        step("broker", CpuLoad::Full, "cluster")
            .builds(&[BuildTarget::Broker(BuildProfile::Dev), BuildTarget::Test("cluster")]),
        step("in-process", CpuLoad::Full, "in_process").builds(&[BuildTarget::Test("in_process")]),
        step("unit", CpuLoad::Heavy, "rollcall_cluster").builds(&[BuildTarget::UnitTests]),
        step("state", CpuLoad::Heavy, "rollcall_state").builds(&[BuildTarget::UnitTests]),
    ]
}
