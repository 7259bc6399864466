//! Cluster tests that need other programs, or root.

use super::Suite;
use crate::cargo::BuildTarget;
use crate::context::RunAs;
use crate::install::Requirement;
use crate::step::{CpuLoad, Step, SuiteForm};

pub const SUITE: Suite = Suite {
    name: "interop",
    about: "Imports from Mosquitto and EMQX, their password files, OpenSSL, and full disks",
    about_long: "against a release build",
    steps,
};

/// The Debian packages that the tests need. Erlang writes the tables of an EMQX export.
const PACKAGES: &[&str] =
    &["erlang-base", "erlang-crypto", "erlang-mnesia", "mosquitto", "mosquitto-clients", "openssl"];

fn steps(form: SuiteForm) -> Vec<Step> {
    let step = Step::new("tests", CpuLoad::Heavy, |context| {
        context.run_main(context.integration_test(RunAs::Root, "interop", &[])?.arg("--test-threads=2"))
    });
    let step = step.installs(&[Requirement::Debian(PACKAGES)]);
    vec![step.builds(&[BuildTarget::Broker(form.build_profile()), BuildTarget::Test("interop")])]
}
