//! The Helm chart, against a real Kubernetes API server.

use super::Suite;
use crate::cargo::BuildTarget;
use crate::context::{RunAs, StepContext};
use crate::error::Result;
use crate::install::Requirement;
use crate::step::{CpuLoad, Step, SuiteForm};

pub const SUITE: Suite = Suite {
    name: "helm",
    about: "The rendered chart, an install, an upgrade, one of a degraded cluster, and a rolling update of real pods under load",
    about_long: "all kinds of installs and upgrades, and scaling up and down",
    steps,
};

const PYTHON: &str = "tests/helm/.venv/bin/python";
pub const REQUIREMENTS: &[Requirement] = &[
    Requirement::Debian(&["binutils", "ca-certificates", "iproute2", "openssl"]),
    Requirement::Pip("tests/helm"),
    Requirement::Npm("tests/helm"),
    Requirement::Conda {
        prefix: "tests/helm/.kubernetes",
        // The last version whose StatefulSet controller ignores `minReadySeconds` for parallel pods.
        packages: &["etcd=3.4.16", "kubernetes-server=1.33.4", "kubernetes-client=1.33.4", "kubernetes-helm=4.2.0"],
    },
];

const SHORT_RELEASE_TESTS: &[&str] = &[
    "Releases.test_the_server_accepts_every_value_set_and_warns_of_nothing",
    "Releases.test_a_job_makes_what_pods_need_and_an_upgrade_keeps_it",
    "Releases.test_an_upgrade_does_not_raise_the_disruption_budget_for_replicas_that_may_not_exist",
];

fn steps(form: SuiteForm) -> Vec<Step> {
    let steps = [
        Step::new("pods", CpuLoad::Light, move |context| {
            run_script(context, RunAs::Root, "test_pods.py", form.pick(&["--short"], &[]))
        }),
        Step::new("upgrade", CpuLoad::Light, |context| run_script(context, RunAs::Root, "test_upgrade.py", &[])),
        Step::new("rollout", CpuLoad::Light, |context| run_script(context, RunAs::Root, "test_rollout.py", &[])),
        Step::new("releases", CpuLoad::Heavy, move |context| {
            run_script(context, RunAs::Current, "test_releases.py", form.pick(SHORT_RELEASE_TESTS, &[]))
        }),
        Step::new("chart", CpuLoad::Background, |context| run_script(context, RunAs::Current, "test_chart.py", &[])),
    ];
    steps.map(|step| step.installs(REQUIREMENTS).builds(&[BuildTarget::Broker(form.build_profile())])).into()
}

/// Runs a test script of `tests/helm` against the broker.
pub fn run_script(context: &StepContext<'_>, user: RunAs, script: &str, arguments: &[&str]) -> Result {
    let mut python = context.command_as(user, context.path(PYTHON));
    context.run_main(python.arg(format!("tests/helm/{script}")).arg(context.broker()?).args(arguments))
}
