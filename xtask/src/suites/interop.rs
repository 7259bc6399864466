//! Cluster tests that need other programs, or root.

use super::Suite;
use crate::cargo::BuildTarget;
use crate::context::RunAs;
use crate::install::Requirement;
use crate::step::{CpuLoad, Step, SuiteForm};

pub const SUITE: Suite = Suite {
    name: "interop",
    about: "Imports from Mosquitto and EMQX, their password files, scripts compared with Mosquitto, OpenSSL, and full disks",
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
    let broker = BuildTarget::Broker(form.build_profile());
    // Rollcall waits 2 s for the last answers to a closing client. On a busy machine, one could be missing.
    let differential = Step::new("differential", CpuLoad::Full, move |context| {
        let mut python = context.command("python3");
        python.arg("-B").arg(context.path("tests/differential/run.py"));
        context.run_main(python.args(["--count", form.pick("200", "1000")]))
    });
    let differential = differential.installs(&[Requirement::Debian(&["mosquitto"])]);
    vec![step.builds(&[broker, BuildTarget::Test("interop")]), differential.builds(&[broker])]
}
