//! The tests of `cluster` and `browser` that have a load or a deadline, at full size and one at a time, and the measurements that
//! have no functional form. They need an idle machine, and `page` needs the browser.

mod access;
mod backlog;
mod clients;
mod credentials;
mod devices;
mod endings;
mod firmware;
mod large;
mod limit;
mod measurements;
mod mqtt;
mod node_death;
mod one_owner;
#[path = "../browser/page.rs"]
mod page;
mod reload;
mod same_log;
mod shared;
mod sinks;
mod stopped_nodes;
mod suback;
mod transports;
mod webhooks;

use rollcall_tests::profile::Profile;

const PROFILE: Profile = Profile::Timing;
