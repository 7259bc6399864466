//! Executes a scenario on a running cluster.

use std::sync::Arc;
use std::time::Duration;

use rand::SeedableRng;
use rand::rngs::SmallRng;

use crate::cluster::ChaosCluster;
use crate::gather::{self, EventLogs};
use crate::history::{PersistedSetting, RunHistory, RunRecorder};
use crate::load::event_sink;
use crate::presence;
use crate::run::client_pool::ClientPool;
use crate::run::clients::ClientKind;
use crate::run::event_archive::EventArchive;
use crate::run::inject::ChaosInjector;
use crate::run::presence_script::PresenceExampleProcess;
use crate::run::scenario::Scenario;
use crate::run::schedule::FaultSchedule;

/// How soon a revocation takes effect, according to P10.
const PROMISED_REVOCATION_DELAY: Duration = Duration::from_secs(1);
/// How long a delayed message may wait for the other clients, which fill the shards' queues, and for splits.
const DELAYED_MESSAGE_SLACK: Duration = Duration::from_secs(4);
const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);

/// Runs the clients and the faults, and returns the complete history.
pub async fn execute(
    cluster: &mut ChaosCluster,
    scenario: &Scenario,
    schedule: FaultSchedule,
    seed: u64,
    recorder: &Arc<RunRecorder>,
) -> anyhow::Result<RunHistory> {
    let limit = ClientPool::connection_limit(scenario);
    cluster.api.put(0, "limits", &serde_json::json!({ "max_connections": limit })).await?;
    let max_revocation_delay = PROMISED_REVOCATION_DELAY + scenario.slack;
    recorder.update(|history| {
        history.is_simulated = scenario.is_simulated;
        history.connection_limit = limit;
        history.max_revocation_delay = max_revocation_delay;
        history.delayed.slack = DELAYED_MESSAGE_SLACK + scenario.slack;
    });
    if scenario.checks_presence {
        presence::configure(cluster, recorder).await?;
    }
    let archive = scenario.max_stored_events.map(|max_stored| EventArchive::start(cluster, max_stored));
    let clients = ClientPool::start(cluster, scenario, seed, recorder).await?;
    let presence_script = if scenario.is_simulated { None } else { PresenceExampleProcess::start(cluster)? };
    let injector = ChaosInjector::new(clients.context.clone(), clients.storm_count(), scenario.max_stored_events);
    let duration = scenario.duration;
    let injected = {
        let progress = clients.print_progress(PROGRESS_INTERVAL, duration, injector.status());
        tokio::select! {
            injected = injector.inject(cluster, schedule, duration) => injected,
            () = progress => Ok(()),
        }
    };
    // If the cluster did not recover, the run has already failed, and the clients would only wait for their timeouts.
    injected?;
    eprintln!("chaos: 100 %  the faults are over, clients finish");
    let watchers = clients.finish().await?;
    gather::wait_until_nobody_online(cluster).await?;
    if let Some(presence_script) = presence_script
        && let Err(finding) = presence_script.compare_with_cluster(cluster).await
    {
        recorder.update(|history| history.findings.push(format!("P6: {finding:#}")));
    }
    gather::wait_until_nobody_online(cluster).await?;
    let mut logs = match archive {
        Some(archive) => archive.finish().await?,
        None => EventLogs::new(cluster.size()),
    };
    logs.catch_up_until_settled(cluster).await?;
    let watches = watchers.finish().await?;
    record_limits(cluster, limit, recorder).await?;
    gather::wait_for_identical_replicas(cluster).await?;
    let mut history = recorder.take();
    history.watches.extend(watches);
    let last_seq = logs.last_seq();
    history.events = logs.events;
    history.logs = logs.digests;
    if let Some(presence) = &mut history.presence {
        presence.events = logs.presence_events;
        let mut rng = SmallRng::seed_from_u64(seed);
        presence::audit::query_all_nodes(cluster, presence, last_seq, scenario.load_divisor, &mut rng).await;
    }
    if scenario.clients.contains(&ClientKind::EventSink) {
        history.sink_seqs = Some(event_sink::collect(cluster, last_seq).await?);
    }
    Ok(history)
}

/// Records the connection limit that each node reports at the end, for P8.
async fn record_limits(cluster: &ChaosCluster, limit: u64, recorder: &RunRecorder) -> anyhow::Result<()> {
    for node in 0..cluster.size() {
        let actual = cluster.api.get(node, "limits").await?["max_connections"].to_string();
        let description = format!("the limit of connections at node-{node}");
        let expected = limit.to_string();
        recorder.update(|history| history.persisted_settings.push(PersistedSetting { description, expected, actual }));
    }
    Ok(())
}
