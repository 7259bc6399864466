//! Functional tests on clusters of real processes on this machine, with one module per guarantee or feature.
//!
//! They need no other program and assert no speed. `timing.rs` runs some of them again at full size, with deadlines.
//! P1, P2 and so on refer to the guarantees in `docs/guarantees.md`.

mod access;
mod access_files;
mod access_servers;
mod backlog;
mod backup;
mod bad_input;
mod certificates;
mod clients;
mod clocks;
mod command_line;
mod compatibility;
mod connection_limits;
mod credentials;
mod damage;
mod devices;
mod disconnect_reasons;
mod disconnects;
mod disk_faults;
mod dry_run;
mod event_log;
mod event_subscriptions;
mod firmware;
mod gateways;
mod health;
mod http;
mod http_publish;
mod identity;
mod import;
mod inboxes;
mod joining;
mod large_messages;
mod listener_access;
mod membership;
mod memory_limits;
mod message_streams;
mod metrics;
mod mqtt;
mod network;
mod node_failure;
mod node_links;
mod old_formats;
mod openapi;
mod operators;
mod ordering;
mod output_safety;
mod partial_partition;
mod paused_nodes;
mod permissions;
mod power_cut;
mod power_cycle;
mod pull;
mod refusals;
mod reload;
mod resumed_sessions;
mod retained;
mod rolling_restart;
mod shared;
mod single_owner;
mod sink_placement;
mod sinks;
mod snapshot_install;
mod spilling;
mod startup_errors;
mod suback;
mod tencent;
mod transports;
mod unauthenticated;
mod webhooks;
mod wills;
mod zones;

use rollcall_tests::profile::TestProfile;

const PROFILE: TestProfile = TestProfile::Functional;
