//! Functional tests on clusters of simulated nodes or real processes, with one module per guarantee or feature.
//!
//! They need no other program and assert no speed. `timing.rs` runs some of them again at full size, with deadlines.
//! P1, P2 and so on refer to the guarantees in `docs/design/guarantees.md`.

#![allow(clippy::disallowed_methods, reason = "tests run outside the node")]

#[macro_use]
extern crate macro_rules_attribute;

/// Declares a test whose nodes and clients run in the simulator, in virtual time. Other systems than Linux use real processes.
macro_rules! simulated {
    ($(#[doc = $doc:literal])* async fn $name:ident() $body:block) => {
        #[cfg(target_os = "linux")]
        #[test]
        fn $name() {
            async fn test() $body
            rollcall_simulator::scripted::run(concat!(module_path!(), "::", stringify!($name)), test);
        }

        #[cfg(not(target_os = "linux"))]
        #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
        async fn $name() $body
    };
}

mod access;
mod access_files;
mod access_recipes;
mod access_servers;
mod backlog;
mod backup;
mod bad_input;
mod batch_interval;
mod body_files;
mod certificates;
mod clients;
#[cfg(target_os = "linux")]
mod clocks;
mod command_line;
#[cfg(target_os = "linux")]
mod commit_waits;
mod compatibility;
mod connect_attempts;
mod connection_limits;
mod credentials;
mod damage;
mod delayed;
mod delayed_api;
mod demo;
mod denials;
mod devices;
mod disconnect_reasons;
mod disconnects;
mod disk_faults;
#[cfg(target_os = "linux")]
mod disk_stalls;
mod divergence;
mod documents;
mod dry_run;
mod embedding;
mod event_log;
mod event_subscriptions;
mod event_times;
mod firmware;
mod first_node;
mod forgotten_sessions;
mod gateways;
mod group_metrics;
mod handshake_failures;
mod health;
mod held_clients;
mod http;
mod http_publish;
mod identity;
mod import;
#[cfg(target_os = "linux")]
mod inbox_opening;
mod inboxes;
mod joining;
mod large_filters;
mod large_messages;
mod link_faults;
mod listener_access;
mod logins;
mod lost_messages;
mod membership;
mod memory_budget;
mod memory_limits;
mod message_causes;
mod message_streams;
mod metrics;
mod missing_files;
mod mqtt;
mod never_connected;
mod node_failure;
mod node_links;
mod old_formats;
mod open_files;
mod openapi;
mod operators;
mod ordering;
mod outbound;
mod output_safety;
#[cfg(target_os = "linux")]
mod partitions;
mod paused_nodes;
mod permissions;
mod pipelining;
mod power_cut;
mod power_cycle;
mod presence;
mod proxies;
mod publisher_properties;
mod pull;
mod queue_subscriptions;
mod receipts;
mod recovery;
mod refusals;
mod reload;
mod remote_inboxes;
mod resumed_sessions;
mod retained;
mod rolling_restart;
mod rules;
mod shard_count;
mod shared;
mod shared_group_api;
mod shared_queues;
mod single_owner;
mod sink_check;
mod sink_placement;
mod sinks;
#[cfg(target_os = "linux")]
mod slow_copies;
mod slow_devices;
mod small_machines;
mod snapshot_install;
mod startup_errors;
mod state_budget;
mod suback;
mod subscription_list;
mod tenants;
mod tencent;
mod tls_handshakes;
mod top_clients;
mod transports;
mod trusted_certificates;
mod unauthenticated;
#[cfg(target_os = "linux")]
mod upgrades;
mod webhooks;
mod wills;
mod zones;

use rollcall_testkit::profile::TestProfile;

const PROFILE: TestProfile = TestProfile::Functional;
