//! Records a release, for the suite `upgrade`.

use super::Suite;
use crate::cargo::BuildProfile;
use crate::step::{CpuLoad, Step, SuiteForm};

pub const SUITE: Suite = Suite {
    name: "record",
    about: "Writes the interfaces and data directories of this commit to tests/released/",
    about_long: "the same",
    steps,
};

fn steps(_: SuiteForm) -> Vec<Step> {
    vec![Step::tool("release", CpuLoad::Heavy, "record", BuildProfile::Dev, &[])]
}
