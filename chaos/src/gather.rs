//! Collects the events and replica states of all nodes at the end of a run, once the faults are healed.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use anyhow::{Context as _, bail};
use serde_json::Value;

use crate::cluster::ChaosCluster;
use crate::history::presence::PresenceEvent;
use crate::history::{InvalidEvent, LoggedEvent, LoggedEventKind, event_digest};

/// How long the cluster may need to log all disconnects: longer than declaring a node dead and reaping its sessions.
const CONVERGENCE_TIMEOUT: Duration = Duration::from_secs(40);
const PAGE_SIZE: usize = 1000;

/// Waits until the cluster lists no online session. Call it after all clients have left.
pub async fn wait_until_nobody_online(cluster: &ChaosCluster) -> anyhow::Result<()> {
    let started = Instant::now();
    loop {
        let online = cluster.api.get(0, "sessions?online=true&limit=1").await?;
        if online["items"].as_array().is_some_and(Vec::is_empty) {
            return Ok(());
        }
        if started.elapsed() > CONVERGENCE_TIMEOUT {
            bail!("{CONVERGENCE_TIMEOUT:?} after the last client left, the cluster still counts {online}");
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

/// The event logs of all nodes, as far as they have been read.
pub struct EventLogs {
    /// The first node's events.
    pub events: Vec<LoggedEvent>,
    /// Those of the first node's events that concern presence.
    pub presence_events: Vec<PresenceEvent>,
    /// For each node, the `seq` and digest of every event.
    pub digests: Vec<Vec<(u64, u64)>>,
}

impl EventLogs {
    pub fn new(nodes: usize) -> Self {
        Self { events: Vec::new(), presence_events: Vec::new(), digests: vec![Vec::new(); nodes] }
    }

    /// Returns the `seq` of the first node's last event, or 0.
    pub fn last_seq(&self) -> u64 {
        self.events.last().map_or(0, |event| event.seq)
    }

    /// Appends an event of the HTTP API to a node's log.
    pub fn push(&mut self, node: usize, item: &Value) -> Result<(), InvalidEvent> {
        let event = LoggedEvent::from_json(item)?;
        self.digests[node].push((event.seq, event_digest(item)));
        if node == 0 {
            self.presence_events.extend(PresenceEvent::from_json(&event, item)?.filter(|_| !event.is_of_sink()));
            self.events.push(event);
        }
        Ok(())
    }

    /// Makes the first node's events up to `last_seq` the log of every node, and drops the rest.
    pub fn keep_common_prefix(&mut self, last_seq: u64) {
        self.events.retain(|event| event.seq <= last_seq);
        self.presence_events.retain(|event| event.logged.seq <= last_seq);
        self.digests[0].truncate(self.events.len());
        self.digests = vec![self.digests[0].clone(); self.digests.len()];
    }

    /// Reads every node's remaining events.
    ///
    /// It polls until all logs have the same length. After a timeout it leaves them as they are, for P5 to report.
    pub async fn catch_up(&mut self, cluster: &ChaosCluster) -> anyhow::Result<()> {
        let started = Instant::now();
        loop {
            for node in 0..self.digests.len() {
                let after = self.digests[node].last().map_or(0, |(seq, _)| *seq);
                for item in fetch_events_after(cluster, node, after).await? {
                    self.push(node, &item)?;
                }
            }
            let lengths: BTreeSet<usize> = self.digests.iter().map(Vec::len).collect();
            if lengths.len() == 1 || started.elapsed() > CONVERGENCE_TIMEOUT {
                return Ok(());
            }
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    }

    /// Like [`Self::catch_up`], but also waits until each `client.online` has its `client.offline`. After a timeout it
    /// leaves the rest for P15 to report.
    pub async fn catch_up_until_settled(&mut self, cluster: &ChaosCluster) -> anyhow::Result<()> {
        self.catch_up(cluster).await?;
        let started = Instant::now();
        while self.count(LoggedEventKind::Online) > self.count(LoggedEventKind::Offline)
            && started.elapsed() < CONVERGENCE_TIMEOUT
        {
            tokio::time::sleep(Duration::from_millis(100)).await;
            self.catch_up(cluster).await?;
        }
        Ok(())
    }

    fn count(&self, kind: LoggedEventKind) -> usize {
        self.events.iter().filter(|event| event.kind == kind).count()
    }
}

/// Returns the `seq` of the last event that one node has applied.
pub async fn fetch_last_seq(cluster: &ChaosCluster, index: usize) -> anyhow::Result<u64> {
    u64_field(&cluster.api.get(index, "sessions?limit=1").await?, "seq")
}

/// Returns the `seq` and digest of all events after `seq` that one node currently has.
pub async fn fetch_event_digests(cluster: &ChaosCluster, index: usize, seq: u64) -> anyhow::Result<Vec<(u64, u64)>> {
    let events = fetch_events_after(cluster, index, seq).await?;
    events.iter().map(|event| Ok((u64_field(event, "seq")?, event_digest(event)))).collect()
}

/// Returns all events after `seq` that one node currently has.
pub async fn fetch_events_after(cluster: &ChaosCluster, index: usize, mut seq: u64) -> anyhow::Result<Vec<Value>> {
    let mut all = Vec::new();
    loop {
        let page = cluster.api.get(index, &format!("events?after={seq}&limit={PAGE_SIZE}")).await?;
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
        let view = cluster.api.get(index, "cluster?hash=true").await?;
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
