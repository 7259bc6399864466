//! Measures how many idle and many misbehaving clients affect a normal client's latency and the broker's memory. Exits
//! with 0 only if both stay within their limits.
//!
//! `cargo run --profile bench -p rollcall-tools -- hostile`. It needs twice as many file descriptors as
//! clients (`ulimit -n`).

use std::net::SocketAddr;
use std::process::ExitCode;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use clap::Args;
use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng as _};
use rollcall_proto::packet::{QoS, SubscribeOptions};
use rollcall_proto::properties::SubscribeProperties;
use rollcall_testkit::client::{ClientOptions, HANG_TIMEOUT, RawClient};
use rollcall_testkit::cluster::TestCluster;
use rollcall_testkit::footprint::{peak_memory_bytes, resident_memory_bytes};
use rollcall_testkit::latency::Latencies;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

/// Measures how idle and misbehaving clients affect a normal client.
#[derive(Debug, Args)]
pub struct HostileArgs {
    #[arg(long, default_value_t = 10_000)]
    idle: usize,
    #[arg(long, default_value_t = 1_000)]
    hostile: usize,
    /// Total number of distinct wildcard subscriptions of the idle clients.
    #[arg(long, default_value_t = 1_000_000)]
    filters: usize,
    /// Duration of each measurement, in seconds.
    #[arg(long, default_value_t = 20)]
    seconds: u64,
    /// Maximum p99 latency, as a multiple of the p99 without other clients.
    #[arg(long, default_value_t = 4.0)]
    max_slowdown: f64,
    /// Maximum memory of the broker, in MiB.
    #[arg(long, default_value_t = 3_072)]
    max_memory_mib: u64,
}

const MAX_CONCURRENT_CONNECTS: usize = 64;
/// The pause between the messages of the normal client.
const MESSAGE_INTERVAL: Duration = Duration::from_millis(10);
/// The mean pause between the actions of a misbehaving client: about the rate of one faulty device.
const MISBEHAVIOR_INTERVAL: Duration = Duration::from_millis(200);

#[tokio::main(worker_threads = 2)]
pub async fn run(arguments: HostileArgs) -> ExitCode {
    let duration = Duration::from_secs(arguments.seconds);
    let cluster = TestCluster::start_with(1, &["session.connect_timeout=2s"]).await;
    let address = cluster.nodes[0].mqtt();
    let pid = cluster.nodes[0].pid();
    let baseline = measure_latency(address, duration).await;
    println!("  alone          {baseline}; {} MiB", resident_memory_bytes(pid) >> 20);
    let mut idle = connect_idle(address, arguments.idle).await;
    let with_idle = measure_latency(address, duration).await;
    println!("{:>7} idle     {with_idle}; {} MiB", idle.len(), resident_memory_bytes(pid) >> 20);
    let started = Instant::now();
    let subscribing = tokio::spawn(async move {
        for (number, client) in idle.iter_mut().enumerate() {
            subscribe_to_unique_filters(client, number, arguments.filters / arguments.idle.max(1)).await;
        }
        (idle, started.elapsed())
    });
    let while_subscribing = measure_latency(address, duration).await;
    println!("while they subscribe {while_subscribing}; {} MiB", resident_memory_bytes(pid) >> 20);
    let (_idle, elapsed) = subscribing.await.expect("the subscribing task panicked");
    let with_filters = measure_latency(address, duration).await;
    println!(
        "{:>7} filters  {with_filters}; {} MiB, after {elapsed:.0?}",
        arguments.filters,
        resident_memory_bytes(pid) >> 20
    );
    let stop = Arc::new(AtomicBool::new(false));
    let acts = Arc::new(AtomicU64::new(0));
    let mut crowd = JoinSet::new();
    for number in 0..arguments.hostile {
        let stop = stop.clone();
        let acts = acts.clone();
        crowd.spawn(async move {
            let mut rng = SmallRng::seed_from_u64(number as u64);
            while !stop.load(Ordering::Relaxed) {
                misbehave(address, number, &mut rng).await;
                acts.fetch_add(1, Ordering::Relaxed);
                sleep(MISBEHAVIOR_INTERVAL.mul_f64(rng.random_range(0.5..1.5))).await;
            }
        });
    }
    let hostile = measure_latency(address, duration).await;
    stop.store(true, Ordering::Relaxed);
    crowd.join_all().await;
    let peak = peak_memory_bytes(pid) >> 20;
    let acts = acts.load(Ordering::Relaxed);
    println!("{:>7} hostile  {hostile}; {peak} MiB at most; {acts} acts", arguments.hostile);
    let worst = hostile.quantile(0.99).max(with_filters.quantile(0.99));
    let slowdown = worst.as_secs_f64() / baseline.quantile(0.99).as_secs_f64();
    println!("p99 {slowdown:.2} times the quiet one");
    if slowdown > arguments.max_slowdown || peak > arguments.max_memory_mib {
        return ExitCode::FAILURE;
    }
    ExitCode::SUCCESS
}

/// Measures the latency from publish to receive between two well-behaved clients.
async fn measure_latency(address: SocketAddr, duration: Duration) -> Latencies {
    let mut subscriber = RawClient::connect(address, &ClientOptions::v5("subscriber")).await;
    subscriber.subscribe("normal/traffic", QoS::AtMostOnce).await;
    let mut publisher = RawClient::connect(address, &ClientOptions::v5("publisher")).await;
    let started = Instant::now();
    let mut latencies = Latencies::default();
    while started.elapsed() < duration {
        let sent = Instant::now();
        publisher.publish("normal/traffic", &[b'x'; 64], QoS::AtMostOnce).await;
        subscriber.next_message(HANG_TIMEOUT).await;
        latencies.add(sent.elapsed());
        sleep(MESSAGE_INTERVAL).await;
    }
    latencies
}

async fn connect_idle(address: SocketAddr, count: usize) -> Vec<RawClient> {
    let mut connecting = JoinSet::new();
    let mut idle = Vec::with_capacity(count);
    for number in 0..count {
        if connecting.len() >= MAX_CONCURRENT_CONNECTS {
            idle.extend(connecting.join_next().await.map(|client| client.expect("an idle client failed to connect")));
        }
        connecting.spawn(async move {
            let mut client = RawClient::connect(address, &ClientOptions::v311(format!("idle-{number}"))).await;
            client.subscribe(&format!("idle/{number}"), QoS::AtLeastOnce).await;
            client
        });
    }
    idle.extend(connecting.join_all().await);
    idle
}

/// Subscribes to `count` wildcard filters that no other client has.
async fn subscribe_to_unique_filters(client: &mut RawClient, number: usize, count: usize) {
    const MAX_CONCURRENT_CONNECTS: usize = 100;
    let filters: Vec<String> = (0..count).map(|index| format!("idle/{number}/+/{index}/#")).collect();
    for batch in filters.chunks(MAX_CONCURRENT_CONNECTS) {
        let requests: Vec<_> = batch.iter().map(|filter| (&**filter, SubscribeOptions::default())).collect();
        let suback = client.subscribe_with(&requests, SubscribeProperties::default()).await;
        assert!(suback.reasons.iter().all(|reason| !reason.is_error()), "a subscription is refused");
    }
}

/// Performs one random protocol abuse on a new connection. Any response is acceptable.
async fn misbehave(address: SocketAddr, number: usize, rng: &mut SmallRng) {
    let Ok(mut stream) = TcpStream::connect(address).await else { return };
    let client_id = format!("bad-{number}");
    let connect = encode_connect(&client_id);
    match rng.random_range(0..7) {
        // Send nothing, or half a CONNECT, until the broker's connect timeout closes the connection.
        0 => wait_for_close(&mut stream).await,
        1 => send_bytes(&mut stream, &connect[..connect.len() / 2], true).await,
        // Garbage, before and after a CONNECT.
        2 => send_bytes(&mut stream, &random_bytes(rng, 512), false).await,
        3 => send_bytes(&mut stream, &[&connect[..], &random_bytes(rng, 2_048)].concat(), false).await,
        // A header that announces 256 MB, followed by only a few bytes.
        4 => {
            send_bytes(&mut stream, &[&connect[..], &[0x30, 0xFF, 0xFF, 0xFF, 0x7F, 0, 1, b'a']].concat(), false).await
        }
        // A subscription to a topic with 10,000 levels.
        5 => send_bytes(&mut stream, &[&connect[..], &encode_subscribe(&"a/".repeat(10_000))].concat(), false).await,
        // A thousand pings, then a close without DISCONNECT.
        _ => send_bytes(&mut stream, &[&connect[..], &[0xC0, 0].repeat(1_000)].concat(), false).await,
    }
}

/// Writes `bytes`, then waits for the close if `wait` is set, or briefly for a response. Errors are expected, because
/// the broker may close at any time.
async fn send_bytes(stream: &mut TcpStream, bytes: &[u8], wait: bool) {
    if stream.write_all(bytes).await.is_err() {
        return;
    }
    if wait {
        wait_for_close(stream).await;
    } else {
        let mut response = [0; 4_096];
        let _ = timeout(Duration::from_millis(100), stream.read(&mut response)).await;
    }
}

async fn wait_for_close(stream: &mut TcpStream) {
    let mut rest = Vec::new();
    let _ = timeout(HANG_TIMEOUT, stream.read_to_end(&mut rest)).await;
}

fn random_bytes(rng: &mut SmallRng, count: usize) -> Vec<u8> {
    (0..count).map(|_| rng.random()).collect()
}

/// Encodes an MQTT 3.1.1 CONNECT with a clean session.
fn encode_connect(client_id: &str) -> Vec<u8> {
    let body = [&[0, 4], &b"MQTT"[..], &[4, 2, 0, 0, 0, client_id.len() as u8], client_id.as_bytes()].concat();
    [&[0x10, body.len() as u8], &body[..]].concat()
}

fn encode_subscribe(filter: &str) -> Vec<u8> {
    let body = [&[0, 1][..], &(filter.len() as u16).to_be_bytes(), filter.as_bytes(), &[0]].concat();
    let length = [(body.len() % 128) as u8 | 0x80, (body.len() / 128 % 128) as u8 | 0x80, (body.len() / 16_384) as u8];
    [&[0x82], &length[..], &body].concat()
}
