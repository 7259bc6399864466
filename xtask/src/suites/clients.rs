//! Third-party clients and tools.

use crate::cargo::BuildTarget;
use crate::context::RunAs;
use crate::install::Requirement;
use crate::step::{CpuLoad, Step, Suite, SuiteForm};

pub const SUITE: Suite = Suite {
    name: "clients",
    about: "Mosquitto's clients, Paho, MQTT.js, device SDKs, HAProxy, Prometheus, and every command in a terminal",
    about_long: "against a release build",
    steps,
};

pub const NPM: Requirement = Requirement::Npm("tests/clients");

const REQUIREMENTS: &[Requirement] = &[
    Requirement::Debian(&[
        "age",
        "chromium",
        "curl",
        "haproxy",
        "iproute2",
        "mosquitto",
        "mosquitto-clients",
        "openssl",
        "prometheus",
    ]),
    Requirement::Pip("tests/clients"),
    NPM,
    Requirement::Pip("tests/devices"),
    Requirement::Npm("tests/devices"),
];

fn steps(form: SuiteForm) -> Vec<Step> {
    let step = Step::new("tests", CpuLoad::Heavy, |context| {
        context.run_main(context.test_program(RunAs::Current, "clients", &[])?.arg("--test-threads=1"))
    });
    vec![step.installs(REQUIREMENTS).builds(&[BuildTarget::Broker(form.build_profile()), BuildTarget::Test("clients")])]
}
