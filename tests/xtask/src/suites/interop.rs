//! Cluster tests that need other programs, or root.

use super::Suite;
use crate::cargo::Target;
use crate::context::User;
use crate::install::Requirement;
use crate::step::{Form, Load, Step};

pub const SUITE: Suite = Suite {
    name: "interop",
    about: "Imports from Mosquitto and EMQX, their password files, OpenSSL, and full disks",
    about_long: "against a release build",
    steps,
};

/// Erlang writes the tables of an EMQX export.
const PACKAGES: &[&str] =
    &["erlang-base", "erlang-crypto", "erlang-mnesia", "mosquitto", "mosquitto-clients", "openssl"];

fn steps(form: Form) -> Vec<Step> {
    let step = Step::new("tests", Load::Heavy, |context| {
        context.run_main(context.integration_test(User::Root, "interop", &[])?.arg("--test-threads=2"))
    });
    let step = step.installs(&[Requirement::Debian(PACKAGES)]);
    vec![step.builds(&[Target::Broker(form.profile()), Target::Test("interop")])]
}
