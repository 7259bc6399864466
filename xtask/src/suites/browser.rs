//! The live page in a browser.

use super::clients;
use crate::cargo::BuildTarget;
use crate::context::RunAs;
use crate::install::Requirement;
use crate::step::{CpuLoad, Step, Suite, SuiteForm};

pub const SUITE: Suite =
    Suite { name: "browser", about: "The live page in Chromium", about_long: "against a release build", steps };

pub const REQUIREMENTS: &[Requirement] = &[Requirement::Debian(&["chromium", "mosquitto-clients"]), clients::NPM];

fn steps(form: SuiteForm) -> Vec<Step> {
    let step = Step::new("tests", CpuLoad::Heavy, |context| {
        context.run_main(context.test_program(RunAs::Current, "browser", &[])?.arg("--test-threads=1"))
    });
    vec![step.installs(REQUIREMENTS).builds(&[BuildTarget::Broker(form.build_profile()), BuildTarget::Test("browser")])]
}
