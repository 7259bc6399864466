//! The alert rules and dashboards, against a real Prometheus.

use super::Suite;
use crate::cargo::Target;
use crate::context::User;
use crate::install::Requirement;
use crate::step::{Form, Load, Step};

pub const SUITE: Suite = Suite {
    name: "alerts",
    about: "Every alert, triggered by its real cause, with Prometheus and Alertmanager",
    about_long: "against a release build",
    steps,
};

fn steps(form: Form) -> Vec<Step> {
    // Root mounts the small disks that the tests fill.
    let step = Step::new("tests", Load::Light, |context| {
        context.run_main(context.integration_test(User::Root, "alerts", &[])?.arg("--test-threads=1"))
    });
    let step = step.installs(&[Requirement::Debian(&["prometheus", "prometheus-alertmanager"])]);
    vec![step.builds(&[Target::Broker(form.profile()), Target::Test("alerts")])]
}
