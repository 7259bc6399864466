//! Differential test of `rollcall import`: generated configurations run on a real Mosquitto and on a node that imported
//! them.
//!
//! The same clients must be able to connect, publish and receive on both, unless the import report names the
//! difference.

mod generate;
mod observe;

use std::collections::BTreeMap;

use futures_util::{StreamExt as _, stream};
use rollcall_tests::import::{LegacyHost, section_under};

use super::mosquitto::start_mosquitto;
use super::pki::OpensslPki;
use generate::ImportScenario;
use observe::{Observation, observe};

const SCENARIO_COUNT: u64 = 200;
const CONCURRENT_SCENARIOS: usize = 6;
/// All clients come from one address, and many have wrong passwords.
const NODE_SETTINGS: &[&str] = &["access.wrong_burst=1000"];

#[derive(Default)]
struct ComparisonResult {
    /// How many observations of each kind hold on both brokers, and how many differ as reported.
    counts: BTreeMap<&'static str, usize>,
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

async fn compare_brokers(seed: u64, pki: &OpensslPki, passwords: &LegacyHost) -> ComparisonResult {
    let machine = LegacyHost::new();
    let scenario = ImportScenario::generate(seed, &machine, pki, passwords);

    let remote = scenario.start_remote_broker(&machine).await;
    let mut mosquitto = start_mosquitto(&machine, "mosquitto.conf", &scenario.addresses()).await;
    let expected = observe(&scenario, pki).await;
    for process in remote.into_iter().collect::<Vec<_>>().iter_mut().chain([&mut mosquitto]) {
        process.kill().await.expect("failed to wait for exit");
    }

    let table = machine.run("rollcall import mosquitto mosquitto.conf --write out").await;
    let _far = scenario.start_remote_broker(&machine).await;
    let _node = machine.start_in_place(NODE_SETTINGS).await;
    let actual = observe(&scenario, pki).await;

    let mut outcome = ComparisonResult::default();
    let mut unreported = Vec::new();
    for fact in expected.union(&actual) {
        let kind = match (expected.contains(fact), actual.contains(fact)) {
            (true, true) => fact.kind,
            // The opposite observation, that the client connects, is compared instead.
            _ if fact.kind == "is refused" => continue,
            (_, is_new) if is_reported(&scenario, fact, is_new, &table) => "differs as reported",
            (_, is_new) => {
                unreported.push(format!(
                    "only {}: {}",
                    if is_new { "Rollcall" } else { "Mosquitto" },
                    fact.describe(&scenario)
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
            Some(format!("ROLLCALL_SEED={seed}\n{}\n{}\n{table}", unreported.join("\n"), files.join("\n")));
    }
    outcome
}

/// Returns whether a row under the right heading of the report explains the difference.
///
/// `is_new` means that only Rollcall allows the behaviour.
fn is_reported(scenario: &ImportScenario, fact: &Observation, is_new: bool, table: &str) -> bool {
    let rows = section_under(table, if is_new { "ALLOWS MORE" } else { "DIFFERENT" });
    fact.clients.iter().map(|index| &scenario.clients[*index]).any(|client| {
        let listener = &scenario.listeners[client.listener];
        let reasons = [
            (is_new && client.uses_tls12 && listener.requires_tls13, "tls_version"),
            (is_new && !client.id.starts_with("device"), "clientid_prefixes"),
            (!is_new && client.id.contains('/'), "contains a /"),
        ];
        reasons.iter().any(|(applies, row)| *applies && rows.contains(row))
    })
}
