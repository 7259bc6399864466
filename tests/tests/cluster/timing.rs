//! The tests of `cluster` and `browser` that have a load or a deadline, at full size and one at a time, and the measurements that
//! have no functional form. They need an idle machine, and `page` needs the browser.

mod access;
mod backlog;
mod backup;
mod clients;
mod credentials;
mod devices;
mod disconnects;
mod event_subscriptions;
mod firmware;
mod inboxes;
mod large_messages;
mod ordering;
mod connection_limits;
mod measurements;
mod mqtt;
mod network;
mod node_failure;
mod single_owner;
#[path = "../browser/page.rs"]
mod page;
mod power_cut;
mod power_cycle;
mod reload;
mod retained;
mod event_log;
mod shared;
mod sinks;
mod paused_nodes;
mod suback;
mod transports;
mod webhooks;

use rollcall_tests::profile::TestProfile;

const PROFILE: TestProfile = TestProfile::Timing;
