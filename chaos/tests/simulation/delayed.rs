//! A small cluster whose only clients publish and receive delayed messages (P20). It is cheap enough for thousands of seeds.
//!
//! Each seed has a crash of one node and of all nodes, a pause and a partition, in a random order. One of them hits a split,
//! and the others a message that is due. The wall clocks jump all the time.

use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use rand::SeedableRng as _;
use rand::rngs::SmallRng;
use rand::seq::SliceRandom as _;
use rollcall_chaos::check::p20_delayed;
use rollcall_chaos::cluster::ChaosCluster;
use rollcall_chaos::gather;
use rollcall_chaos::history::delayed::DelayedAnswer;
use rollcall_chaos::history::{FaultSpan, RunHistory, RunRecorder};
use rollcall_chaos::load::{LoadContext, delayed};
use rollcall_chaos::net::LinkCondition;
use rollcall_chaos::run::schedule::FaultKind;
use rollcall_harness::node::Signal;
use rollcall_simulator::clock;
use rollcall_simulator::network::NETWORK;
use serde_json::json;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

use crate::logs;
use crate::splits::{SPLIT_STEPS, wait_for_step, wait_until_complete};

/// The Raft group that holds all waiting messages.
const DELAYING_GROUP: &str = "shard-1";
/// How long the clients publish before the first fault and after the last. Only messages of these times have a deadline.
const FIRST_QUIET_TIME: Duration = Duration::from_secs(3);
const LAST_QUIET_TIME: Duration = Duration::from_secs(3);
/// From less than an election to more than a route lease.
const FAULT_DURATION_MS: std::ops::Range<u64> = 100..3_000;
const FAULT_GAP_MS: std::ops::Range<u64> = 200..800;
/// How often a fault hits the leader of [`DELAYING_GROUP`], and not a random node or the one that splits.
const LEADER_TARGET_PROBABILITY: f64 = 0.6;
/// The broker's margin on each delay, and the time that it takes to store a message.
const DUE_MARGIN: Duration = Duration::from_millis(420);
/// A leader checks for due messages at each multiple of this time.
const LEADER_TICK_MS: u64 = 50;
/// About as long as it takes to claim, route and confirm a batch.
const MAX_BATCH_TIME_MS: u64 = 80;
const CLOCK_JUMP_GAP_MS: std::ops::Range<u64> = 300..2_500;
/// The range of the binary logarithm of a clock offset: from two seconds to twelve days.
const CLOCK_OFFSET_LOG2_SECS: std::ops::Range<f64> = 1.0..20.0;
/// How long a fault waits for its step of the split.
const SPLIT_STEP_TIMEOUT: Duration = Duration::from_secs(4);
/// How long any other wait may take. It only catches hangs.
const HANG_TIMEOUT: Duration = Duration::from_secs(60);
const RETRY_INTERVAL: Duration = Duration::from_millis(250);
const SLOW_SOCKET_BUFFER_BYTES: usize = 4 << 10;

/// Runs the clients and the faults, and checks the history. Returns what was compared.
pub async fn execute(cluster: &mut ChaosCluster) -> anyhow::Result<Vec<(String, u64)>> {
    let recorder = Arc::new(RunRecorder::default());
    recorder.update(|history| history.is_simulated = true);
    eprintln!("the times of the history count from {:.3?} in the nodes' logs", clock::now());
    let stop_publishers = watch::channel(false).0;
    let stop_subscribers = watch::channel(false).0;
    let context = LoadContext {
        mqtt_ports: cluster.mqtt_ports(),
        api: cluster.api.clone(),
        load_divisor: 1,
        active_nodes: Arc::new(AtomicUsize::new(cluster.size())),
        permanent_nodes: cluster.size(),
        recorder: recorder.clone(),
        stop: stop_publishers.subscribe(),
        storm_count: watch::channel(0).1,
    };
    let new_rng = || SmallRng::seed_from_u64(rand::random());
    let subscribers = delayed::start_subscribers(&context, stop_subscribers.subscribe(), new_rng()).await?;
    let mut publishers = JoinSet::new();
    for number in 0..delayed::PUBLISHER_COUNT {
        publishers.spawn(delayed::run_publisher(context.clone(), number, new_rng()));
    }
    let clock_jumps = tokio::spawn(keep_moving_clocks(cluster.size()));

    sleep(FIRST_QUIET_TIME).await;
    inject_faults(cluster, &recorder).await?;
    sleep(LAST_QUIET_TIME).await;

    stop_publishers.send_replace(true);
    timeout(HANG_TIMEOUT, publishers.join_all()).await.context("P20: a publisher has had no message accepted")?;
    delayed::finish(&context).await;
    clock_jumps.abort();
    stop_subscribers.send_replace(true);
    subscribers.await;
    record_slow_links(&recorder, cluster.size());
    let counts = check(&recorder.take())?;
    gather::wait_for_identical_replicas(cluster).await?;
    logs::check_that_only_damaged_nodes_repair(&Default::default(), cluster.size())?;
    Ok(counts)
}

/// Records a fault for the whole run if the sockets' buffers make all links slow. Nodes then report their links as faulty and keep
/// transferring leadership, and the deadline is promised only for a healthy cluster. All other checks still apply.
fn record_slow_links(recorder: &RunRecorder, node_count: usize) {
    if NETWORK.lock().socket_buffer_bytes.is_some_and(|bytes| bytes <= SLOW_SOCKET_BUFFER_BYTES) {
        let now = recorder.now();
        let span = FaultSpan {
            fault: FaultKind::Slow,
            nodes: (0..node_count).collect(),
            cut_peer: None,
            started_at: Duration::ZERO,
            healed_at: now,
            recovered_at: now,
        };
        recorder.update(|history| history.spans.insert(0, span));
    }
}

fn check(history: &RunHistory) -> anyhow::Result<Vec<(String, u64)>> {
    let verdict = p20_delayed::check(history);
    ensure!(verdict.violations == 0, "{}: {:#?}", verdict.promise, verdict.examples);
    ensure!(history.findings.is_empty(), "{:#?}", history.findings);
    ensure!(verdict.checked > 0, "nothing was compared for {}", verdict.promise);

    let messages = &history.delayed.messages;
    let refused = messages.iter().filter(|message| matches!(message.answer, DelayedAnswer::Refused { .. }));
    let counts = [
        (verdict.promise, verdict.checked),
        ("deadlines checked", p20_delayed::delivery_deadlines(history).len() as u64),
        ("retained values checked", history.delayed.last_accepted_retained().len() as u64),
        ("refusals checked", refused.count() as u64),
        ("duplicates", history.delayed.duplicate_count),
        ("snapshots installed", logs::count("installed snapshot from leader")),
        ("simulated seconds", clock::step_time().as_secs()),
    ];
    Ok(counts.map(|(name, count)| (name.to_owned(), count)).into())
}

/// Sets the wall clocks of random nodes to random offsets, for ever.
async fn keep_moving_clocks(node_count: usize) {
    loop {
        sleep(Duration::from_millis(rand::random_range(CLOCK_JUMP_GAP_MS))).await;
        let seconds = rand::random_range(CLOCK_OFFSET_LOG2_SECS).exp2() as i64;
        let offset_secs = if rand::random() { seconds } else { -seconds };
        clock::set_wall_clock_offset(rand::random_range(0..node_count), offset_secs);
    }
}

async fn inject_faults(cluster: &mut ChaosCluster, recorder: &RunRecorder) -> anyhow::Result<()> {
    let partition = if rand::random() { FaultKind::Partition } else { FaultKind::OneWay };
    let mut faults = [FaultKind::Kill, FaultKind::KillAll, FaultKind::Pause, partition];
    faults.shuffle(&mut rand::rng());
    let splitting_position = rand::random_range(0..faults.len());
    for (position, fault) in faults.into_iter().enumerate() {
        sleep(Duration::from_millis(rand::random_range(FAULT_GAP_MS))).await;
        let leader = find_delaying_leader(cluster).await.filter(|_| rand::random_bool(LEADER_TARGET_PROBABILITY));
        let splits = position == splitting_position;
        if !splits {
            wait_until_message_is_due(recorder).await;
        }
        // A split can delay messages too, so the span includes all of it.
        let started_at = recorder.now();
        let splitting_node = if splits { begin_split(cluster).await? } else { None };
        let target = leader.or(splitting_node).unwrap_or_else(|| rand::random_range(0..cluster.size()));
        let nodes = if fault == FaultKind::KillAll { (0..cluster.size()).collect() } else { vec![target] };
        let duration = Duration::from_millis(rand::random_range(FAULT_DURATION_MS));
        eprintln!("{:.3?}: {} of {nodes:?} for {duration:?}, during a split: {splits}", recorder.now(), fault.name());
        apply_fault(cluster, fault, &nodes, duration).await?;

        let healed_at = recorder.now();
        cluster.wait_until_all_ready().await?;
        if splits {
            for node in 0..cluster.size() {
                wait_until_complete(&cluster.api, node, cluster.size()).await?;
            }
        }
        let span = FaultSpan { fault, nodes, cut_peer: None, started_at, healed_at, recovered_at: recorder.now() };
        recorder.update(|history| history.spans.push(span));
    }
    Ok(())
}

/// Injects a fault into `nodes`, and heals it after `duration`.
async fn apply_fault(
    cluster: &mut ChaosCluster,
    fault: FaultKind,
    nodes: &[usize],
    duration: Duration,
) -> anyhow::Result<()> {
    let target = nodes[0];
    match fault {
        FaultKind::Kill | FaultKind::KillAll => {
            cluster.kill(nodes).await?;
            sleep(duration).await;
            nodes.iter().try_for_each(|node| cluster.spawn(*node))
        }
        FaultKind::Pause => {
            cluster.signal(target, Signal::STOP)?;
            sleep(duration).await;
            cluster.signal(target, Signal::CONT)
        }
        FaultKind::Partition => {
            cluster.set_all_links_of(target, LinkCondition::CUT)?;
            sleep(duration).await;
            cluster.heal_network()
        }
        FaultKind::OneWay => {
            let is_outbound = rand::random();
            for other in (0..cluster.size()).filter(|other| *other != target) {
                let (from, to) = if is_outbound { (target, other) } else { (other, target) };
                cluster.set_link(from, to, LinkCondition::CUT)?;
            }
            sleep(duration).await;
            cluster.heal_network()
        }
        other => bail!("these seeds cannot inject {}", other.name()),
    }
}

/// Returns the leader of [`DELAYING_GROUP`], unless no node knows one.
async fn find_delaying_leader(cluster: &ChaosCluster) -> Option<usize> {
    for node in 0..cluster.size() {
        if let Some(leader) = cluster.leaders(node).await.ok().and_then(|mut leaders| leaders.remove(DELAYING_GROUP)) {
            return Some(leader);
        }
    }
    None
}

/// Waits until the next accepted message is being published. Returns at once if none is waiting.
async fn wait_until_message_is_due(recorder: &RunRecorder) {
    let now = recorder.now();
    let next_due_at = recorder.read(|history| {
        let accepted = history.delayed.messages.iter().filter(|message| message.is_accepted());
        accepted.map(|message| message.earliest_due_at()).filter(|due_at| *due_at > now).min()
    });
    let Some(due_at) = next_due_at else { return };
    sleep(due_at - now + DUE_MARGIN).await;
    let until_tick_ms = LEADER_TICK_MS - clock::now().as_millis() as u64 % LEADER_TICK_MS;
    sleep(Duration::from_millis(until_tick_ms + rand::random_range(0..MAX_BATCH_TIME_MS))).await;
}

/// Requests one more shard, and waits for a random step of the split. Returns the node that has taken the step.
async fn begin_split(cluster: &ChaosCluster) -> anyhow::Result<Option<usize>> {
    let shards = retry_on_any_node(cluster, async |node| cluster.api.get(node, "shards").await).await?;
    let change = json!({ "count": shards["count"].as_u64().context("there is no count of shards")? + 1 });
    let requesting = retry_on_any_node(cluster, async |node| cluster.api.put(node, "shards", &change).await);
    let (node, requested) = tokio::join!(timeout(SPLIT_STEP_TIMEOUT, wait_for_step(&SPLIT_STEPS)), requesting);
    requested?;
    Ok(node.ok())
}

/// Sends a request to random nodes until it succeeds. The cluster may still be recovering from the previous fault.
async fn retry_on_any_node<T>(
    cluster: &ChaosCluster,
    request: impl AsyncFn(usize) -> anyhow::Result<T>,
) -> anyhow::Result<T> {
    let deadline = Instant::now() + HANG_TIMEOUT;
    loop {
        let result = request(rand::random_range(0..cluster.size())).await;
        if result.is_ok() || Instant::now() > deadline {
            return result;
        }
        sleep(RETRY_INTERVAL).await;
    }
}
