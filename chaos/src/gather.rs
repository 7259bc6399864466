//! Collects the events and replica states of all nodes at the end of a run, once the faults are healed.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use anyhow::{Context as _, bail};
use serde_json::Value;

use crate::cluster::ChaosCluster;
use crate::history::{LoggedEvent, event_digest};

/// How long the cluster may need to log all disconnects: longer than declaring a node dead and reaping its sessions.
const CONVERGENCE_TIMEOUT: Duration = Duration::from_secs(40);
const PAGE_SIZE: usize = 1000;

/// Waits until the cluster lists no online session. Call it after all clients have left.
pub async fn wait_until_nobody_online(cluster: &ChaosCluster) -> anyhow::Result<()> {
    let started = Instant::now();
    loop {
        let online = cluster.get(0, "sessions?online=true&limit=1").await?;
        if online["items"].as_array().is_some_and(Vec::is_empty) {
            return Ok(());
        }
        if started.elapsed() > CONVERGENCE_TIMEOUT {
            bail!("{CONVERGENCE_TIMEOUT:?} after the last client left, the cluster still counts {online}");
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

/// Returns the first node's events, and the `seq` and digest of every node's events.
///
/// It polls until all logs have the same length. After a timeout it returns them as they are, for P5 to report.
pub async fn fetch_event_logs(cluster: &ChaosCluster) -> anyhow::Result<(Vec<LoggedEvent>, Vec<Vec<(u64, u64)>>)> {
    let started = Instant::now();
    let mut events = Vec::new();
    let mut logs = vec![Vec::new(); cluster.size()];
    loop {
        for (index, log) in logs.iter_mut().enumerate() {
            for item in fetch_events_after(cluster, index, log.last().map_or(0, |(seq, _)| *seq)).await? {
                let event = LoggedEvent::from_json(&item)?;
                log.push((event.seq, event_digest(&item)));
                if index == 0 {
                    events.push(event);
                }
            }
        }
        let lengths: BTreeSet<usize> = logs.iter().map(Vec::len).collect();
        if lengths.len() == 1 || started.elapsed() > CONVERGENCE_TIMEOUT {
            return Ok((events, logs));
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

/// Returns the `seq` and digest of all events that one node currently has.
pub async fn fetch_event_digests(cluster: &ChaosCluster, index: usize) -> anyhow::Result<Vec<(u64, u64)>> {
    let events = fetch_events_after(cluster, index, 0).await?;
    events.iter().map(|event| Ok((u64_field(event, "seq")?, event_digest(event)))).collect()
}

/// Returns all events after `seq` that one node currently has.
pub async fn fetch_events_after(cluster: &ChaosCluster, index: usize, mut seq: u64) -> anyhow::Result<Vec<Value>> {
    let mut all = Vec::new();
    loop {
        let page = cluster.get(index, &format!("events?after={seq}&limit={PAGE_SIZE}")).await?;
        let items = page["items"].as_array().with_context(|| format!("no items in {page}"))?;
        let Some(last) = items.last() else { return Ok(all) };
        seq = u64_field(last, "seq")?;
        all.extend(items.iter().cloned());
    }
}

/// Waits until all replicas of each Raft group have the same applied index and state hash. Returns the number of
/// groups.
pub async fn wait_for_identical_replicas(cluster: &ChaosCluster) -> anyhow::Result<usize> {
    let started = Instant::now();
    loop {
        let groups = fetch_replica_states(cluster).await?;
        let mut behind = Vec::new();
        for (group, copies) in &groups {
            let indexes: BTreeSet<u64> = copies.keys().map(|(index, _)| *index).collect();
            if indexes.len() < copies.len() {
                bail!("P4: the replicas of {group} differ at the same index: {copies:?}");
            }
            if indexes.len() > 1 {
                behind.push(format!("{group}: {copies:?}"));
            }
        }
        if behind.is_empty() {
            return Ok(groups.len());
        }
        if started.elapsed() > CONVERGENCE_TIMEOUT {
            bail!("replicas did not converge to the same index: {}", behind.join("; "));
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

/// For each Raft group, its distinct (applied index, state hash) pairs with the nodes that report them.
type ReplicaStates = BTreeMap<String, BTreeMap<(u64, String), Vec<usize>>>;

async fn fetch_replica_states(cluster: &ChaosCluster) -> anyhow::Result<ReplicaStates> {
    let mut groups = ReplicaStates::new();
    for index in 0..cluster.size() {
        let view = cluster.get(index, "cluster?hash=true").await?;
        let reported_groups = view["groups"].as_array().with_context(|| format!("no groups in {view}"))?;
        for group in reported_groups.iter().filter(|group| group["held"] == Value::Bool(true)) {
            let state = (u64_field(group, "applied")?, string_field(group, "state_hash").to_owned());
            groups.entry(string_field(group, "group").to_owned()).or_default().entry(state).or_default().push(index);
        }
    }
    Ok(groups)
}

fn string_field<'a>(event: &'a Value, field: &str) -> &'a str {
    event[field].as_str().unwrap_or_default()
}

fn u64_field(event: &Value, field: &str) -> anyhow::Result<u64> {
    event[field].as_u64().with_context(|| format!("{field} is not a number in {event}"))
}
