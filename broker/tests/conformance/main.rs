//! MQTT 3.1, 3.1.1 and 5.0, clause by clause, over real sockets.
//!
//! Every case runs against a shared cluster of one node (`one_node::`) and of three (`three_nodes::`), with the same
//! expectations. Each connection of a case goes to the next node, so with three nodes consecutive connections are never
//! on the same node. In `two_tenants::`, two tenants of a third cluster run the case at the same time, with the same names.
//!
//! The nodes run in this process. Set `RUST_LOG` to see their logs.
//!
//! A case lists the clauses that it verifies: `[MQTT-3.8.3-3]` is one of 5.0, `[MQTT-3.8.3-4/3.1.1]` one of 3.1.1.
//! `docs/reference/conformance.md` is generated from them.

#![allow(clippy::disallowed_methods, reason = "tests run outside the node")]

mod auth;
mod broker;
mod bytes;
mod connect;
mod connect_fields;
mod delivery;
mod disconnect;
mod expiry;
mod flow;
mod identifiers;
mod keep_alive;
mod limits;
mod malformed;
mod options;
mod properties;
mod qos_in;
mod qos_out;
mod resend;
mod retained;
mod sessions;
mod shared;
mod strings;
mod subscribe;
mod topics;
mod unsubscribe;
mod wills;
mod wire;

use std::process::ExitCode;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use futures_util::future::join_all;
use libtest_mimic::{Arguments, Trial};
use tokio::runtime::Builder;

use broker::{ConformanceCase, SharedCluster};

/// How many cases run concurrently without `--test-threads`. Most cases spend most of their time waiting.
const DEFAULT_TEST_THREADS: usize = 16;

/// A cluster under test. Its first case starts it, so that listing or filtering cases costs nothing.
struct TargetCluster {
    name: &'static str,
    nodes: u16,
    /// The tenants that run each case together. `None` is the platform.
    tenants: &'static [Option<&'static str>],
    cluster: OnceLock<SharedCluster>,
}

static HAS_PANICKED: AtomicBool = AtomicBool::new(false);

fn main() -> ExitCode {
    record_panics();
    if std::env::var_os("RUST_LOG").is_some() {
        rollcall_telemetry::init_logging(None);
    }
    let mut arguments = Arguments::from_args();
    arguments.test_threads.get_or_insert(DEFAULT_TEST_THREADS);
    let runtime =
        Arc::new(Builder::new_multi_thread().worker_threads(2).enable_all().build().expect("failed to build runtime"));
    let targets =
        [("one_node", 1, &[None][..]), ("three_nodes", 3, &[None]), ("two_tenants", 3, &[Some("red"), Some("blue")])]
            .map(|(name, nodes, tenants)| Arc::new(TargetCluster { name, nodes, tenants, cluster: OnceLock::new() }));
    let mut trials = Vec::new();
    for (number, case) in cases().into_iter().enumerate() {
        for target in &targets {
            let target = target.clone();
            let runtime = runtime.clone();
            trials.push(Trial::test(format!("{}::{}", target.name, case.name), move || {
                let cluster =
                    target.cluster.get_or_init(|| runtime.block_on(SharedCluster::start(target.nodes, target.tenants)));
                runtime.block_on(join_all(cluster.brokers(number).map(case.run)));
                Ok(())
            }));
        }
    }
    let conclusion = libtest_mimic::run(&arguments, trials);
    assert!(conclusion.has_failed() || !HAS_PANICKED.load(Ordering::Relaxed), "a node has panicked");
    conclusion.exit_code()
}

/// Installs a hook that sets [`HAS_PANICKED`]. The nodes run in this process, and a panic in one of their tasks need
/// not fail any case.
fn record_panics() {
    let default_hook = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        HAS_PANICKED.store(true, Ordering::Relaxed);
        default_hook(panic);
    }));
}

fn cases() -> Vec<ConformanceCase> {
    [
        auth::cases(),
        connect::cases(),
        connect_fields::cases(),
        delivery::cases(),
        disconnect::cases(),
        expiry::cases(),
        flow::cases(),
        identifiers::cases(),
        keep_alive::cases(),
        limits::cases(),
        malformed::cases(),
        options::cases(),
        properties::cases(),
        qos_in::cases(),
        qos_out::cases(),
        resend::cases(),
        retained::cases(),
        sessions::cases(),
        shared::cases(),
        strings::cases(),
        subscribe::cases(),
        topics::cases(),
        unsubscribe::cases(),
        wills::cases(),
        wire::cases(),
    ]
    .concat()
}
