//! Queries every node about every client at the end of a run, once the event log is complete.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use anyhow::bail;
use rand::Rng;
use rand::rngs::SmallRng;
use rand::seq::IndexedRandom;
use tokio::task::JoinSet;

use crate::cluster::ChaosCluster;
use crate::history::presence::{ListFilter, PresenceEvent, PresenceHistory, TimeRange};
use crate::presence::api::{PresenceApi, PresenceQuery};

const REQUEST_TIMEOUT: Duration = Duration::from_secs(120);
/// How long a node may take to load its history and apply the last event.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(120);
const POLL_INTERVAL: Duration = Duration::from_millis(200);
const CONCURRENT_REQUESTS_PER_NODE: usize = 3;
/// The number of times at which the online clients are listed. Each list makes a node scan all clients.
const ONLINE_LIST_COUNT: usize = 48;
/// The number of times at which all clients are listed, besides the present.
const FULL_LIST_COUNT: usize = 2;
/// The number of backward steps of the event times, around each of which the online clients are listed too.
const MAX_BACKWARD_STEPS: usize = 8;
const RANGES_PER_GROUP: usize = 4;
/// One record and one partial history are requested for this many connects and disconnects of a client.
const TRANSITIONS_PER_SAMPLE: usize = 200;
const MAX_RANGE_MS: u64 = 60_000;

/// Sends the same queries to all permanent nodes, and adds the answers to `presence`.
///
/// A node that does not reach `last_seq` in time, and each query that fails, is recorded for the checker.
pub async fn query_all_nodes(
    cluster: &ChaosCluster,
    presence: &mut PresenceHistory,
    last_seq: u64,
    rng: &mut SmallRng,
) -> anyhow::Result<()> {
    let started = Instant::now();
    let api = PresenceApi::new(cluster.http_ports(), REQUEST_TIMEOUT)?;
    let queries: Arc<[PresenceQuery]> = plan_queries(presence, rng).into();
    let mut workers = JoinSet::new();
    for node in 0..cluster.size() {
        if let Err(error) = wait_for_seq(&api, node, last_seq).await {
            presence.failed_queries.push(error.to_string());
            continue;
        }
        let next_index = Arc::new(AtomicUsize::new(0));
        for _ in 0..CONCURRENT_REQUESTS_PER_NODE {
            let api = api.clone();
            let queries = Arc::clone(&queries);
            let next_index = Arc::clone(&next_index);
            workers.spawn(async move {
                let mut results = Vec::new();
                while let Some(query) = queries.get(next_index.fetch_add(1, Ordering::Relaxed)) {
                    results.push(api.query(node, query).await);
                }
                results
            });
        }
    }
    for result in workers.join_all().await.into_iter().flatten() {
        match result {
            Ok(answer) if answer.seq == last_seq => presence.answers.push(answer),
            Ok(answer) => {
                let failure = format!("node-{} answered at seq {} instead of {last_seq}", answer.node, answer.seq);
                presence.failed_queries.push(failure);
            }
            Err(error) => presence.failed_queries.push(format!("{error:#}")),
        }
    }
    eprintln!("chaos: each node answered {} presence queries in {:.1?}", queries.len(), started.elapsed());
    Ok(())
}

async fn wait_for_seq(api: &PresenceApi, node: usize, last_seq: u64) -> anyhow::Result<()> {
    let started = Instant::now();
    loop {
        match api.fetch_seq(node).await {
            Ok(seq) if seq >= last_seq => return Ok(()),
            state if started.elapsed() > CATCH_UP_TIMEOUT => {
                bail!("the history of node-{node} did not reach seq {last_seq}: {state:?}");
            }
            _ => tokio::time::sleep(POLL_INTERVAL).await,
        }
    }
}

fn plan_queries(presence: &PresenceHistory, rng: &mut SmallRng) -> Vec<PresenceQuery> {
    let transitions: Vec<&PresenceEvent> = presence.events.iter().filter(|event| event.is_transition()).collect();
    let times: Vec<u64> = transitions.iter().map(|event| event.time_ms).collect();
    let Some(&first_ms) = times.first() else { return Vec::new() };
    // After a backward step of the clock, events may be older than the oldest time that the nodes answer for.
    let sample = |times: &[u64], rng: &mut SmallRng| sample_time(times, rng).max(first_ms);
    let mut queries = vec![PresenceQuery::List(ListFilter::default())];
    for _ in 0..FULL_LIST_COUNT {
        queries.push(PresenceQuery::List(ListFilter { at_ms: Some(sample(&times, rng)), ..ListFilter::default() }));
    }
    let backward_steps = times.windows(2).filter(|pair| pair[1] < pair[0]).take(MAX_BACKWARD_STEPS);
    let mut list_times: Vec<u64> = backward_steps.flatten().map(|time_ms| first_ms.max(*time_ms)).collect();
    list_times.extend((0..ONLINE_LIST_COUNT).map(|_| sample(&times, rng)));
    for at_ms in list_times {
        queries.push(PresenceQuery::List(ListFilter { at_ms: Some(at_ms), online: Some(true), group: None }));
    }
    for group in &presence.groups {
        let at_ms = Some(sample(&times, rng));
        queries.push(PresenceQuery::List(ListFilter { at_ms, online: Some(false), group: Some(group.name) }));
        for _ in 0..RANGES_PER_GROUP {
            let range = range_from(sample(&times, rng), rng);
            queries.push(PresenceQuery::GroupUptime { group: group.name, range });
        }
    }
    let mut times_by_client: BTreeMap<&str, Vec<u64>> = BTreeMap::new();
    for event in transitions {
        times_by_client.entry(&event.logged.client).or_default().push(event.time_ms);
    }
    for (client, times) in times_by_client {
        plan_client_queries(client, &times, first_ms, rng, &mut queries);
    }
    queries
}

/// Plans a client's whole history, and its record at the exact time of one of its events. A client with many events
/// also gets further records and partial histories.
fn plan_client_queries(
    client: &str,
    times: &[u64],
    oldest_ms: u64,
    rng: &mut SmallRng,
    queries: &mut Vec<PresenceQuery>,
) {
    let record = |at_ms| PresenceQuery::Record { client_id: client.to_owned(), at_ms };
    let history = |range| PresenceQuery::History { client_id: client.to_owned(), range };
    queries.push(history(None));
    queries.push(record(times.choose(rng).map(|time_ms| oldest_ms.max(*time_ms))));
    if times.len() <= 2 {
        return;
    }
    queries.push(record(None));
    // Before its first event, a client is unknown.
    let known_since_ms = oldest_ms.max(times[0]);
    for _ in 0..times.len().div_ceil(TRANSITIONS_PER_SAMPLE) {
        let time_ms = sample_time(times, rng).max(known_since_ms);
        queries.push(record(Some(time_ms)));
        queries.push(history(Some(range_from(time_ms, rng))));
    }
}

/// Returns the exact time of a random event, the millisecond before it, or a time shortly after it.
fn sample_time(times: &[u64], rng: &mut SmallRng) -> u64 {
    let time_ms = times.choose(rng).copied().unwrap_or_default();
    match rng.random_range(0..4) {
        0 => time_ms.saturating_sub(1),
        1 => time_ms + rng.random_range(1..1_000),
        _ => time_ms,
    }
}

fn range_from(since_ms: u64, rng: &mut SmallRng) -> TimeRange {
    TimeRange { since_ms, until_ms: since_ms + rng.random_range(1_000..MAX_RANGE_MS) }
}
