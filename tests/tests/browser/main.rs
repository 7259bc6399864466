//! Tests of the live page in a real browser. `cargo xtask` installs the Node packages and the browser.
//!
//! Most tests start a script that drives the browser. It prints what it has checked and what it needs the test to do,
//! one line at a time.

mod page;
mod page_clients;
mod page_forms;
mod page_history;
mod page_messages;
mod page_signin;

use rollcall_tests::profile::TestProfile;

const PROFILE: TestProfile = TestProfile::Functional;
