//! Tests of the live page in a real browser. `cargo xtask` installs the Node packages and the browser.
//!
//! Most tests start a script that drives the browser and prints one line at a time: `seen` for a check that passed,
//! `complaint` for one that failed, or an action that it needs the test to perform, such as `lose` to kill a node.

mod page;
mod page_clients;
mod page_forms;
mod page_history;
mod page_messages;
mod page_signin;

use rollcall_tests::profile::TestProfile;

const PROFILE: TestProfile = TestProfile::Functional;
