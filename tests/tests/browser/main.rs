//! The live page in a real browser. `cargo xtask` installs Node's packages and the browser.

mod page;
mod page_clients;
mod page_forms;
mod page_history;
mod page_messages;
mod page_signin;

use rollcall_tests::profile::TestProfile;

const PROFILE: TestProfile = TestProfile::Functional;
