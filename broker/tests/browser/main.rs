//! Tests of the live page in a real browser. `cargo xtask` installs the Node packages and the browser.
//!
//! Most tests start a script that drives the browser: see [`rollcall_testkit::browser`]. They assert no speed here. The
//! `timing` target runs `page` and `page_messages` again, at full size and with deadlines.

#![allow(clippy::disallowed_methods, reason = "tests run outside the node")]

mod page;
mod page_causes;
mod page_clients;
mod page_culprits;
mod page_forms;
mod page_history;
mod page_incident;
mod page_messages;
mod page_presence;
mod page_queue;
mod page_shared_groups;
mod page_signin;
mod page_tenants;

use rollcall_testkit::profile::TestProfile;

const PROFILE: TestProfile = TestProfile::Functional;
