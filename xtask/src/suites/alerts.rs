//! The alert rules and dashboards, against a real Prometheus.

use crate::cargo::BuildTarget;
use crate::context::RunAs;
use crate::install::Requirement;
use crate::step::{CpuLoad, Step, Suite, SuiteForm};

pub const SUITE: Suite = Suite {
    name: "alerts",
    about: "Every alert, triggered by its real cause, with Prometheus and Alertmanager",
    about_long: "against a release build",
    steps,
};

fn steps(form: SuiteForm) -> Vec<Step> {
    // Root mounts the small disks that the tests fill. They also assert that no alert fires without its cause, and beside other
    // steps the loaded nodes lose their leases.
    let step = Step::new("tests", CpuLoad::Full, |context| {
        context.run_main(context.test_program(RunAs::Root, "alerts", &[])?.arg("--test-threads=1"))
    });
    let step = step.installs(&[Requirement::Debian(&["prometheus", "prometheus-alertmanager"])]);
    vec![step.builds(&[BuildTarget::Broker(form.build_profile()), BuildTarget::Test("alerts")])]
}
