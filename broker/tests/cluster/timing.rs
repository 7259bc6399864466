//! The tests of `cluster` and `browser` that have a load or a deadline, at full size and one at a time, and the
//! measurements that only exist here.
//!
//! They need an idle machine, and `page` and `page_messages` need the browser.

#![allow(clippy::disallowed_methods, reason = "tests run outside the node")]

#[macro_use]
extern crate macro_rules_attribute;

// Here, the simulated tests run on real processes too.
attribute_alias! {
    #[apply(simulated!)] = #[tokio::test(flavor = "multi_thread", worker_threads = 2)];
}

mod access;
mod backlog;
mod backup;
mod clients;
mod connection_limits;
mod credentials;
mod devices;
mod disconnects;
mod event_log;
mod event_subscriptions;
mod firmware;
mod inboxes;
mod large_messages;
mod measurements;
mod mqtt;
mod node_failure;
mod ordering;
#[path = "../browser/page.rs"]
mod page;
#[path = "../browser/page_messages.rs"]
mod page_messages;
mod paused_nodes;
mod power_cut;
mod power_cycle;
mod reload;
mod retained;
mod shared;
mod single_owner;
mod sinks;
mod suback;
mod transports;
mod webhooks;

use rollcall_testkit::profile::TestProfile;

const PROFILE: TestProfile = TestProfile::Timing;
