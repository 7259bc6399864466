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
/// Most client ids are used for a few connections at most. Only a share of them is sampled, to keep the check short.
const SHORT_LIVED_TRANSITIONS: usize = 8;
const SHORT_LIVED_SAMPLE_SHARE: f64 = 0.1;
const RANGE_LENGTH_MS: std::ops::Range<u64> = 1_000..60_000;

/// Sends the same queries to all permanent nodes, and adds the answers to `presence`.
///
/// A node that does not reach `last_seq` in time, and each query that fails, is recorded for the checker.
pub async fn query_all_nodes(
    cluster: &ChaosCluster,
    presence: &mut PresenceHistory,
    last_seq: u64,
    load_divisor: usize,
    rng: &mut SmallRng,
) {
    let started = Instant::now();
    let api = PresenceApi(cluster.api.with_timeout(REQUEST_TIMEOUT));
    let queries: Arc<[PresenceQuery]> = plan_queries(presence, rng).into_iter().step_by(load_divisor).collect();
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
    let (Some(&oldest_ms), Some(&present_ms)) = (times.iter().min(), times.last()) else { return Vec::new() };
    let mut planner = QueryPlanner { oldest_ms, present_ms, rng, queries: Vec::new() };
    planner.plan_lists(&times);
    for group in &presence.groups {
        planner.plan_group(group.name, &times);
    }
    let mut times_by_client: BTreeMap<&str, Vec<u64>> = BTreeMap::new();
    for event in transitions {
        times_by_client.entry(&event.logged.client).or_default().push(event.history_time_ms());
    }
    for (client, times) in times_by_client {
        planner.plan_client(client, &times);
    }
    planner.queries
}

/// Chooses the queries. Their times are taken from those of the connects and disconnects.
struct QueryPlanner<'a> {
    oldest_ms: u64,
    /// The time of the last disconnect. A wrong clock may have dated events later, but nodes refuse queries about the
    /// future.
    present_ms: u64,
    rng: &'a mut SmallRng,
    queries: Vec<PresenceQuery>,
}

impl QueryPlanner<'_> {
    fn plan_lists(&mut self, times: &[u64]) {
        self.queries.push(PresenceQuery::List(ListFilter::default()));
        for _ in 0..FULL_LIST_COUNT {
            let at_ms = Some(self.sample_time(times, self.oldest_ms));
            self.queries.push(PresenceQuery::List(ListFilter { at_ms, ..ListFilter::default() }));
        }
        let backward_steps = times.windows(2).filter(|pair| pair[1] < pair[0]).take(MAX_BACKWARD_STEPS);
        let mut list_times: Vec<u64> = backward_steps.flatten().map(|time_ms| self.present_ms.min(*time_ms)).collect();
        list_times.extend((0..ONLINE_LIST_COUNT).map(|_| self.sample_time(times, self.oldest_ms)));
        for at_ms in list_times {
            self.queries.push(PresenceQuery::List(ListFilter { at_ms: Some(at_ms), online: Some(true), group: None }));
        }
    }

    fn plan_group(&mut self, group: &'static str, times: &[u64]) {
        let at_ms = Some(self.sample_time(times, self.oldest_ms));
        self.queries.push(PresenceQuery::List(ListFilter { at_ms, online: Some(false), group: Some(group) }));
        for _ in 0..RANGES_PER_GROUP {
            let since_ms = self.sample_time(times, self.oldest_ms);
            let range = self.range_from(since_ms);
            self.queries.push(PresenceQuery::GroupUptime { group, range });
        }
    }

    /// Plans a client's whole history, and samples of its records and partial histories.
    fn plan_client(&mut self, client: &str, times: &[u64]) {
        let record = |at_ms| PresenceQuery::Record { client_id: client.to_owned(), at_ms };
        let history = |range| PresenceQuery::History { client_id: client.to_owned(), range };
        self.queries.push(history(None));
        // Before its earliest event, a client is unknown.
        let known_since_ms = times.iter().copied().min().unwrap_or_default();
        let is_sampled = times.len() > SHORT_LIVED_TRANSITIONS || self.rng.random_bool(SHORT_LIVED_SAMPLE_SHARE);
        if !is_sampled || known_since_ms > self.present_ms {
            return;
        }
        self.queries.push(record(None));
        for _ in 0..times.len().div_ceil(TRANSITIONS_PER_SAMPLE) {
            let time_ms = self.sample_time(times, known_since_ms);
            let range = self.range_from(time_ms);
            self.queries.extend([record(Some(time_ms)), history(Some(range))]);
        }
    }

    /// Returns the exact time of a random event, the millisecond before it, or a time shortly after it.
    fn sample_time(&mut self, times: &[u64], min_ms: u64) -> u64 {
        let event_ms = times.choose(self.rng).copied().unwrap_or_default();
        let time_ms = match self.rng.random_range(0..4) {
            0 => event_ms.saturating_sub(1),
            1 => event_ms + self.rng.random_range(1..1_000),
            _ => event_ms,
        };
        time_ms.clamp(min_ms, self.present_ms)
    }

    fn range_from(&mut self, since_ms: u64) -> TimeRange {
        let until_ms = since_ms + self.rng.random_range(RANGE_LENGTH_MS);
        TimeRange { since_ms, until_ms: until_ms.min(self.present_ms) }
    }
}
