//! Generated inputs, and what they cost three nodes.

use crate::cargo::{BuildProfile, BuildTarget};
use crate::step::{CpuLoad, Step, Suite, SuiteForm};

pub const SUITE: Suite = Suite {
    name: "costs",
    about: "Packets and requests with fields at their maximum cost no more memory, disk and time than they are charged",
    about_long: "with many more inputs, which are repeated for longer",
    steps,
};

fn steps(form: SuiteForm) -> Vec<Step> {
    let step = Step::new("inputs", CpuLoad::Exclusive, move |context| {
        let mut python = context.command("python3");
        python.arg("-B").arg(context.path("tests/costs/check.py"));
        python.arg(context.binary("rollcall-counted", BuildProfile::Dev)?);
        context.run_main(python.args(form.pick(["--count=12", "--volume=1"], ["--count=500", "--volume=12"])))
    });
    vec![step.builds(&[BuildTarget::CountedBroker])]
}
