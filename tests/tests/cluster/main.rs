//! What a cluster of real processes on this machine promises, one file per promise or part.
//!
//! These tests need no other program and assert no speed. `timing.rs` runs some of them again at full size, with deadlines.

mod access;
mod access_files;
mod access_servers;
mod attention;
mod backlog;
mod backup;
mod bad_input;
mod catching_up;
mod certificates;
mod clients;
mod clocks;
mod command_line;
mod compatibility;
mod credentials;
mod devices;
mod disk_trouble;
mod dry_run;
mod endings;
mod events_kept;
mod firmware;
mod half_cut;
mod http;
mod http_publish;
mod import;
mod inboxes;
mod joining;
mod large;
mod last_word;
mod limit;
mod membership;
mod metrics;
mod mqtt;
mod network;
mod node_death;
mod node_links;
mod old_formats;
mod one_owner;
mod openapi;
mod operators;
mod power_cut;
mod power_cycle;
mod pull;
mod reasons;
mod refusals;
mod refused_starts;
mod reload;
mod retained;
mod rolling_restart;
mod same_log;
mod shared;
mod sinks;
mod spilling;
mod stopped_nodes;
mod suback;
mod tencent;
mod transports;
mod watching;
mod webhooks;
mod wills;

use rollcall_tests::profile::Profile;

const PROFILE: Profile = Profile::Functional;
