//! Measures what delayed messages cost while they wait, how late they arrive, and how a burst of them affects other clients.
//! Exits with 0 only if memory, idle CPU time, lateness and that effect stay within their limits.
//!
//! `cargo run --release -p rollcall-tools -- delayed`

use std::net::SocketAddr;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use clap::Args;
use rollcall_proto::packet::{Publish, QoS};
use rollcall_testkit::client::{ClientOptions, HANG_TIMEOUT, RawClient, new_publish};
use rollcall_testkit::cluster::TestCluster;
use rollcall_testkit::footprint::{cpu_time, peak_memory_bytes, resident_memory_bytes};
use rollcall_testkit::latency::Latencies;
use tokio::sync::oneshot;
use tokio::time::{interval, sleep, sleep_until};

const PAYLOAD_BYTES: usize = 100;
/// How long each figure without a natural end is measured.
const MEASURING_TIME: Duration = Duration::from_secs(15);
/// How many times the CPU time of an empty idle cluster the one with waiting messages may use. The excess allows for noise.
const MAX_IDLE_CPU_RATIO: f64 = 1.2;
/// Snapshots, the return of freed memory and the first step of the check for damaged files are over after this time.
const SETTLE_TIME: Duration = Duration::from_secs(75);
const IDLE_TIME: Duration = Duration::from_secs(60);
const STEADY_DELAY: Duration = Duration::from_secs(2);
/// At the steady rate of 1,000 a second, this many messages are sent every 10 ms.
const STEADY_BATCH: u32 = 10;
const MAX_LATENESS: Duration = Duration::from_secs(1);
/// The burst is stored this long before it is due, of which the last [`MEASURING_TIME`] gives the usual latency.
const BURST_LEAD_TIME: Duration = Duration::from_secs(25);
const BURST_BATCH: u32 = 500;
const PROBE_INTERVAL: Duration = Duration::from_millis(2);

/// Stores delayed messages, and reports memory, idle CPU time, lateness and the latency of other clients.
#[derive(Debug, Args)]
pub struct DelayedArgs {
    #[arg(long, default_value_t = 3)]
    nodes: u16,
    /// Messages that wait for a day.
    #[arg(long, default_value_t = 1_000_000)]
    waiting: u32,
    /// Messages that are due in the same second.
    #[arg(long, default_value_t = 100_000)]
    burst: u32,
    /// `node.max_memory`, in MiB.
    #[arg(long, default_value_t = 256)]
    max_memory_mib: u64,
    /// How many times their usual p99 other clients may see during the burst.
    #[arg(long, default_value_t = 3.0)]
    max_ratio: f64,
    /// Leave out the comparison of idle clusters, which takes three minutes.
    #[arg(long)]
    skip_idle: bool,
}

#[tokio::main(flavor = "current_thread")]
pub async fn run(arguments: DelayedArgs) -> ExitCode {
    let mut is_within_limits = arguments.skip_idle || compare_idle(&arguments).await <= MAX_IDLE_CPU_RATIO;

    let cluster = start_cluster(&arguments, &[]).await;
    let mut backend = store_waiting_messages(&cluster, arguments.waiting).await;
    sleep(MEASURING_TIME).await;
    let lateness = measure_lateness(&cluster, &mut backend).await;
    println!("lateness at 1,000 a second: {lateness}");
    is_within_limits &= lateness.quantile(1.0) <= MAX_LATENESS;
    for options in [ClientOptions::v5("live"), ClientOptions::v5("stored").persistent()] {
        is_within_limits &=
            measure_burst(&cluster, &mut backend, options, arguments.burst).await <= arguments.max_ratio;
    }
    let peak_bytes = cluster.nodes.iter().map(|node| peak_memory_bytes(node.pid())).max().unwrap_or(0);
    println!("peak memory of a node: {} of {} MiB", peak_bytes >> 20, arguments.max_memory_mib);
    is_within_limits &= peak_bytes <= arguments.max_memory_mib << 20;
    if is_within_limits { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

async fn start_cluster(arguments: &DelayedArgs, more_settings: &[&str]) -> TestCluster {
    let max_memory = format!("node.max_memory={}MiB", arguments.max_memory_mib);
    // One subscriber gets the whole burst, and must not lose any of it.
    let settings =
        ["listeners.tcp.delayed_publishing=true", &max_memory, "inbox.max_messages=1000000", "inbox.max_bytes=64MiB"];
    TestCluster::start_with(arguments.nodes, &[&settings[..], more_settings].concat()).await
}

/// Stores messages that wait for a day, and returns their publisher.
async fn store_waiting_messages(cluster: &TestCluster, count: u32) -> RawClient {
    let mut backend = RawClient::connect(cluster.nodes[0].mqtt(), &ClientOptions::v5("backend").keep_alive(0)).await;
    let started_at = Instant::now();
    backend.publish_all((0..count).map(|number| delayed(86_400, &format!("later/{number}"), 0))).await;
    println!("stored {count} messages in {:.1?}", started_at.elapsed());
    backend
}

/// Returns a message whose payload begins with `stamp`.
fn delayed(delay_secs: u64, topic: &str, stamp: u64) -> Publish {
    let mut payload = [0; PAYLOAD_BYTES];
    payload[..8].copy_from_slice(&stamp.to_be_bytes());
    new_publish(format!("$delayed/{delay_secs}/{topic}"), payload, QoS::AtLeastOnce)
}

async fn subscriber(node: SocketAddr, options: ClientOptions, filter: &str) -> RawClient {
    let mut client = RawClient::connect(node, &options.keep_alive(0)).await;
    assert!(!client.subscribe(filter, QoS::AtLeastOnce).await.is_error());
    client
}

fn last_node(cluster: &TestCluster) -> SocketAddr {
    cluster.nodes[cluster.nodes.len() - 1].mqtt()
}

/// Returns the CPU time of an idle cluster with waiting messages, divided by that of an empty cluster. Both are measured at once,
/// because the cost of an idle node's wake-ups varies with the state of the machine.
async fn compare_idle(arguments: &DelayedArgs) -> f64 {
    // The check for damaged files reads any stored data at this rate. With the minimum, only the cost of waiting is left.
    let settings = ["disk.scrub_rate=1KiB"];
    let waiting = start_cluster(arguments, &settings).await;
    store_waiting_messages(&waiting, arguments.waiting).await;
    let empty = start_cluster(arguments, &settings).await;
    sleep(SETTLE_TIME).await;
    let (with_messages, without) =
        tokio::join!(report_idle(&waiting, "they wait"), report_idle(&empty, "nothing waits"));
    with_messages.div_duration_f64(without)
}

/// Prints what an idle cluster uses, and returns its CPU time.
async fn report_idle(cluster: &TestCluster, state: &str) -> Duration {
    let total_cpu_time = || cluster.nodes.iter().map(|node| cpu_time(node.pid())).sum::<Duration>();
    let before = total_cpu_time();
    sleep(IDLE_TIME).await;
    let used = total_cpu_time() - before;
    let memory_bytes = cluster.nodes.iter().map(|node| resident_memory_bytes(node.pid())).max().unwrap_or(0);
    println!(
        "idle while {state}: {:.1} ms of CPU time a second, at most {} MiB a node",
        used.div_duration_f64(IDLE_TIME) * 1e3,
        memory_bytes >> 20
    );
    used
}

/// Returns how long after its delay each of a steady stream of messages reaches a persistent session.
async fn measure_lateness(cluster: &TestCluster, backend: &mut RawClient) -> Latencies {
    let mut device = subscriber(last_node(cluster), ClientOptions::v5("device").persistent(), "steady").await;
    let started_at = Instant::now();
    let batches = MEASURING_TIME.as_millis() as u32 / STEADY_BATCH;
    let publishing = async {
        let mut ticks = interval(Duration::from_millis(STEADY_BATCH.into()));
        for _ in 0..batches {
            ticks.tick().await;
            let due_us = (started_at.elapsed() + STEADY_DELAY).as_micros() as u64;
            backend.publish_all((0..STEADY_BATCH).map(|_| delayed(STEADY_DELAY.as_secs(), "steady", due_us))).await;
        }
    };
    let receiving = async {
        let mut lateness = Latencies::default();
        for _ in 0..batches * STEADY_BATCH {
            let message = device.next_message(HANG_TIMEOUT).await;
            let due_us = u64::from_be_bytes(*message.payload.first_chunk().expect("the payload is too short"));
            lateness.add(started_at.elapsed().checked_sub(Duration::from_micros(due_us)).expect("a message is early"));
        }
        lateness
    };
    tokio::join!(publishing, receiving).1
}

/// Has `count` messages for one subscriber become due in the same second. Returns by what factor the p99 of other clients rises
/// until the last one has arrived.
async fn measure_burst(cluster: &TestCluster, backend: &mut RawClient, options: ClientOptions, count: u32) -> f64 {
    let topic = format!("burst/{}", options.client_id);
    let mut receiver = subscriber(last_node(cluster), options, &topic).await;
    let due_at = Instant::now() + BURST_LEAD_TIME;
    for _ in 0..count / BURST_BATCH {
        let delay_secs = due_at.duration_since(Instant::now()).as_secs() + 1;
        backend.publish_all((0..BURST_BATCH).map(|_| delayed(delay_secs, &topic, 0))).await;
    }
    sleep_until((due_at - MEASURING_TIME).into()).await;
    let usual = probe_during(cluster, sleep_until(due_at.into())).await;
    let during = probe_during(cluster, async {
        for _ in 0..count / BURST_BATCH * BURST_BATCH {
            receiver.next_message(HANG_TIMEOUT).await;
        }
    })
    .await;
    let ratio = during.quantile(0.99).div_duration_f64(usual.quantile(0.99));
    println!(
        "{topic}: {count} delivered in {:.1?}; others usually {usual}, now {during}: {ratio:.2} times",
        due_at.elapsed()
    );
    ratio
}

/// Measures the latency of live QoS 1 messages from the first node to the last, until `work` has ended.
async fn probe_during(cluster: &TestCluster, work: impl Future<Output = ()>) -> Latencies {
    let from = cluster.nodes[0].mqtt();
    let to = last_node(cluster);
    let (stop, stopped) = oneshot::channel();
    // On a thread of its own, the probe does not wait for the client that reads the burst.
    let probing = std::thread::spawn(move || probe(from, to, stopped));
    work.await;
    drop(stop);
    probing.join().expect("the probe has failed")
}

#[tokio::main(flavor = "current_thread")]
async fn probe(from: SocketAddr, to: SocketAddr, mut stopped: oneshot::Receiver<()>) -> Latencies {
    let mut reader = subscriber(to, ClientOptions::v5("probe-reader"), "probe").await;
    let mut writer = RawClient::connect(from, &ClientOptions::v5("probe-writer")).await;
    let mut latencies = Latencies::default();
    let mut ticks = interval(PROBE_INTERVAL);
    while stopped.try_recv() == Err(oneshot::error::TryRecvError::Empty) {
        ticks.tick().await;
        let sent_at = Instant::now();
        let receiving = async {
            reader.next_message(HANG_TIMEOUT).await;
            sent_at.elapsed()
        };
        latencies.add(tokio::join!(writer.publish("probe", b"ping", QoS::AtLeastOnce), receiving).1);
    }
    latencies
}
