//! The tests of `cluster` and `browser` that have a load or a deadline, at full size and one at a time, and the measurements that
//! have no functional form. They need an idle machine, and `page` needs the browser.

mod access;
mod backlog;
mod backup;
mod clients;
mod credentials;
mod devices;
mod endings;
mod events_kept;
mod firmware;
mod inboxes;
mod large;
mod last_word;
mod limit;
mod measurements;
mod mqtt;
mod network;
mod node_death;
mod one_owner;
#[path = "../browser/page.rs"]
mod page;
mod power_cut;
mod power_cycle;
mod reload;
mod retained;
mod same_log;
mod shared;
mod sinks;
mod stopped_nodes;
mod suback;
mod transports;
mod webhooks;

use rollcall_tests::profile::Profile;

const PROFILE: Profile = Profile::Timing;
