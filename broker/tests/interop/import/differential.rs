//! Differential test of `rollcall import`: generated configurations run on a real Mosquitto and on a node that imported
//! them.
//!
//! The same clients must be able to connect, publish and receive on both, unless the import report names the
//! difference.

mod generate;
mod observe;

use std::collections::BTreeMap;

use futures_util::{StreamExt as _, stream};
use rollcall_testkit::import::{LegacyHost, section_under};

use super::mosquitto::start_mosquitto;
use super::pki::OpensslPki;
use generate::ImportScenario;
use observe::{Observation, observe_clients};

const SCENARIO_COUNT: u64 = 200;
const CONCURRENT_SCENARIOS: usize = 6;
/// Raises the limit on failed logins, because all clients come from one address and many have wrong passwords.
const NODE_SETTINGS: &[&str] = &["access.failed_login_burst=1000"];

/// How Mosquitto and Rollcall compared in one scenario.
#[derive(Default)]
struct ComparisonResult {
    /// How many observations of each kind hold on both brokers, and how many differ as reported.
    counts: BTreeMap<&'static str, usize>,
    /// The differences that the import report does not explain, with the files to reproduce them.
    failure: Option<String>,
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn imported_configurations_behave_like_mosquitto_or_report_difference() {
    let pki = OpensslPki::new().await;
    let passwords = LegacyHost::new();
    for arguments in
        ["-c -b first ann ann", "-b first pump pump", "-c -b second ann ann", "-H sha512 -b second bob bob"]
    {
        passwords.run(&format!("mosquitto_passwd {arguments}")).await;
    }
    let seeds = match std::env::var("ROLLCALL_SEED") {
        Ok(seed) => vec![seed.parse().expect("expected a number")],
        Err(_) => (0..SCENARIO_COUNT).collect(),
    };
    let runs = stream::iter(&seeds).map(|seed| compare_brokers(*seed, &pki, &passwords));
    let outcomes: Vec<_> = runs.buffer_unordered(CONCURRENT_SCENARIOS).collect().await;

    let mut totals = BTreeMap::<_, usize>::new();
    for (kind, count) in outcomes.iter().flat_map(|outcome| &outcome.counts) {
        *totals.entry(*kind).or_default() += count;
    }
    println!("{} configurations: {totals:?}", seeds.len());
    let failures: Vec<_> = outcomes.into_iter().filter_map(|outcome| outcome.failure).collect();
    assert!(
        failures.is_empty(),
        "{} configurations differ:\n{}",
        failures.len(),
        failures[..failures.len().min(3)].join("\n\n")
    );
    if seeds.len() > 1 {
        for kind in ["connects", "is refused", "publishes", "receives", "is bridged", "differs as reported"] {
            assert!(totals.get(kind).is_some_and(|count| *count >= 50), "too few cases of {kind:?}: {totals:?}");
        }
    }
}

/// Runs the scenario of `seed` on Mosquitto, imports it, runs it on Rollcall, and compares the observations.
async fn compare_brokers(seed: u64, pki: &OpensslPki, passwords: &LegacyHost) -> ComparisonResult {
    let machine = LegacyHost::new();
    let scenario = ImportScenario::generate(seed, &machine, pki, passwords);

    let remote = scenario.start_remote_broker(&machine).await;
    let mut mosquitto = start_mosquitto(&machine, "mosquitto.conf", &scenario.addresses()).await;
    let expected = observe_clients(&scenario, pki).await;
    for process in remote.into_iter().collect::<Vec<_>>().iter_mut().chain([&mut mosquitto]) {
        process.kill().await.expect("failed to wait for exit");
    }

    let report = machine.run("rollcall import mosquitto mosquitto.conf --write out").await;
    let _far = scenario.start_remote_broker(&machine).await;
    let _node = machine.start_in_place(NODE_SETTINGS).await;
    let actual = observe_clients(&scenario, pki).await;

    let mut outcome = ComparisonResult::default();
    let mut unreported = Vec::new();
    for observation in expected.union(&actual) {
        let kind = match (expected.contains(observation), actual.contains(observation)) {
            (true, true) => observation.kind,
            // The opposite observation, that the client connects, is compared instead.
            _ if observation.kind == "is refused" => continue,
            (_, only_in_rollcall) if is_reported(&scenario, observation, only_in_rollcall, &report) => {
                "differs as reported"
            }
            (_, only_in_rollcall) => {
                unreported.push(format!(
                    "only {}: {}",
                    if only_in_rollcall { "Rollcall" } else { "Mosquitto" },
                    observation.describe(&scenario)
                ));
                continue;
            }
        };
        *outcome.counts.entry(kind).or_default() += 1;
    }
    if !unreported.is_empty() {
        unreported.truncate(8);
        let files = ["mosquitto.conf", "acl-0", "acl-1"].map(|file| format!("--- {file}\n{}", machine.read(file)));
        outcome.failure =
            Some(format!("ROLLCALL_SEED={seed}\n{}\n{}\n{report}", unreported.join("\n"), files.join("\n")));
    }
    outcome
}

/// Returns whether a row under the right heading of the import report explains why only one broker has this
/// observation.
fn is_reported(scenario: &ImportScenario, observation: &Observation, only_in_rollcall: bool, report: &str) -> bool {
    let rows = section_under(report, if only_in_rollcall { "ALLOWS MORE" } else { "DIFFERENT" });
    observation.clients.iter().map(|index| &scenario.clients[*index]).any(|client| {
        let listener = &scenario.listeners[client.listener];
        let reasons = [
            (only_in_rollcall && client.uses_tls12 && listener.requires_tls13, "tls_version"),
            (only_in_rollcall && !client.id.starts_with("device"), "clientid_prefixes"),
            (!only_in_rollcall && client.id.contains('/'), "contains a /"),
        ];
        reasons.iter().any(|(applies, row)| *applies && rows.contains(row))
    })
}
