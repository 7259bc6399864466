//! Records a release, for the suite `upgrade`.

use super::upgrade;
use crate::cargo::BuildProfile;
use crate::step::{CpuLoad, Step, Suite, SuiteForm};

pub const SUITE: Suite = Suite {
    name: "record",
    about: "Writes the interfaces, data directories and a backup of this commit to tests/released/, and tests them",
    about_long: "the same",
    steps,
};

fn steps(_: SuiteForm) -> Vec<Step> {
    // The steps of a suite outside CI run one after the other, so the second one also opens the new recording.
    vec![Step::tool("write", CpuLoad::Heavy, "record", BuildProfile::Dev, &[]), upgrade::released_step()]
}
