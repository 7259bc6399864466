//! The live page in a browser.

use super::{Suite, clients};
use crate::cargo::Target;
use crate::context::User;
use crate::install::Requirement;
use crate::step::{Form, Load, Step};

pub const SUITE: Suite =
    Suite { name: "browser", about: "The live page in Chromium", about_long: "against a release build", steps };

pub const REQUIREMENTS: &[Requirement] = &[Requirement::Debian(&["chromium", "mosquitto-clients"]), clients::NPM];

fn steps(form: Form) -> Vec<Step> {
    let step = Step::new("tests", Load::Heavy, |context| {
        context.run_main(context.integration_test(User::Current, "browser", &[])?.arg("--test-threads=1"))
    });
    vec![step.installs(REQUIREMENTS).builds(&[Target::Broker(form.profile()), Target::Test("browser")])]
}
