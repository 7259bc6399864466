//! Cluster tests that need other programs, or root.

use crate::cargo::BuildTarget;
use crate::context::{RunAs, StepContext};
use crate::error::Result;
use crate::install::Requirement;
use crate::step::{CpuLoad, Step, Suite, SuiteForm};

pub const SUITE: Suite = Suite {
    name: "interop",
    about: "Imports from Mosquitto and EMQX, their password files, scripts compared with Mosquitto, OpenSSL, and full disks",
    about_long: "against a release build, and the certificate tests with the vendored OpenSSL too",
    steps,
};

/// The Debian packages that the tests need. Erlang writes the tables of an EMQX export.
const PACKAGES: &[&str] =
    &["erlang-base", "erlang-crypto", "erlang-mnesia", "mosquitto", "mosquitto-clients", "openssl"];

fn steps(form: SuiteForm) -> Vec<Step> {
    let step = Step::new("tests", CpuLoad::Heavy, |context| {
        context.run_main(context.test_program(RunAs::Root, "interop", &[])?.arg("--test-threads=2"))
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
    let mut steps = vec![step.builds(&[broker, BuildTarget::Test("interop")]), differential.builds(&[broker])];
    if form == SuiteForm::Long {
        let vendored = Step::new("vendored", CpuLoad::Full, test_vendored_openssl);
        steps.push(vendored.installs(&[Requirement::Debian(PACKAGES), Requirement::Debian(&["perl"])]));
    }
    steps
}

/// Runs the tests of certificates with the OpenSSL of the package and the image. All other steps use the system's.
fn test_vendored_openssl(context: &StepContext<'_>) -> Result {
    let test = |arguments: &[&str]| {
        let mut cargo = context.command("cargo");
        // Other steps must not find this build in the place of theirs.
        cargo.env("CARGO_TARGET_DIR", context.output_path("vendored"));
        context.run(cargo.args(["test", "--locked", "--features=vendored"]).args(arguments))
    };
    test(&["--package=rollcall-x509"])?;
    test(&["--package=rollcall", "--test=interop", "--", "chains::", "certificates::"])
}
