//! Fuzzes a running broker with mutated packets, while checking that a well-behaved client is served normally.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use anyhow::bail;
use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng as _};
use rollcall_proto::packet::QoS;
use rollcall_testkit::client::{ClientOptions, HANG_TIMEOUT, RawClient};
use rollcall_testkit::cluster::TestCluster;
use rollcall_testkit::footprint::resident_memory_bytes;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::mutate::{encode_to_vec, mutate, random_connect, random_packet, random_version};

const CONCURRENT_CONNECTIONS: u64 = 16;
/// How long a fuzzing connection waits for a response.
const READ_TIMEOUT: Duration = Duration::from_millis(50);
/// The interval between the round trips of the well-behaved client.
const PROBE_INTERVAL: Duration = Duration::from_millis(500);
/// The allowed growth after the warm-up. It is not zero, because sessions and retained messages with mutated names
/// accumulate.
const MAX_MEMORY_GROWTH_BYTES: u64 = 256 << 20;
/// The share of the run after which the memory baseline is taken.
const WARM_UP_FRACTION: f64 = 0.25;

/// Starts a node, fuzzes it for `duration`, and returns a summary.
pub async fn run(duration: Duration, seed: u64) -> anyhow::Result<String> {
    let mut cluster = TestCluster::start_with(1, &["inbox.max_messages=100", "session.connect_timeout=1s"]).await;
    let address = cluster.nodes[0].mqtt();
    let stop = Arc::new(AtomicBool::new(false));
    let count = Arc::new(AtomicU64::new(0));
    let mut fuzzers = JoinSet::new();
    for number in 0..CONCURRENT_CONNECTIONS {
        let stop = stop.clone();
        let count = count.clone();
        fuzzers.spawn(async move {
            let mut rng = SmallRng::seed_from_u64(seed.wrapping_add(number));
            while !stop.load(Ordering::Relaxed) {
                send_mutated_packets(address, &mut rng).await;
                count.fetch_add(1, Ordering::Relaxed);
            }
        });
    }
    let result = monitor_broker(&mut cluster, duration).await;
    stop.store(true, Ordering::Relaxed);
    fuzzers.join_all().await;
    let (slowest, growth) = result?;
    let connections = count.load(Ordering::Relaxed);
    Ok(format!(
        "{connections} connections; slowest round trip of another client {slowest:.1?}; {} KiB more",
        growth >> 10
    ))
}

/// Sends mutated packets on one connection. Any response is acceptable, as long as the broker keeps running.
async fn send_mutated_packets(address: SocketAddr, rng: &mut SmallRng) {
    let Ok(mut stream) = TcpStream::connect(address).await else { return sleep(READ_TIMEOUT).await };
    let version = random_version(rng);
    let mut bytes = encode_to_vec(&random_connect(version, rng), version);
    if rng.random_bool(0.2) {
        mutate(&mut bytes, rng);
    }
    for _ in 0..rng.random_range(0..20) {
        let mut packet = encode_to_vec(&random_packet(version, rng), version);
        if rng.random_bool(0.2) {
            mutate(&mut packet, rng);
        }
        bytes.extend(packet);
    }
    let cut = rng.random_range(0..=bytes.len());
    for part in [&bytes[..cut], &bytes[cut..]] {
        // The broker may have closed the connection already.
        if stream.write_all(part).await.is_err() {
            return;
        }
        let mut response = [0; 1024];
        let _ = timeout(READ_TIMEOUT, stream.read(&mut response)).await;
    }
}

/// Runs the well-behaved client, and checks the broker's log and memory. Returns the slowest round trip and the memory
/// growth in bytes.
async fn monitor_broker(cluster: &mut TestCluster, duration: Duration) -> anyhow::Result<(Duration, u64)> {
    let address = cluster.nodes[0].mqtt();
    let pid = cluster.nodes[0].pid();
    let mut client = RawClient::connect(address, &ClientOptions::v5("keeps-the-rules")).await;
    client.subscribe("kept/by/one", QoS::AtLeastOnce).await;
    let started = Instant::now();
    let mut slowest = Duration::ZERO;
    let mut warm_memory = None;
    while started.elapsed() < duration {
        sleep(PROBE_INTERVAL).await;
        cluster.nodes[0].assert_alive();
        let sent_at = Instant::now();
        client.publish("kept/by/one", b"still here", QoS::AtLeastOnce).await;
        client.next_message(HANG_TIMEOUT).await;
        slowest = slowest.max(sent_at.elapsed());
        if warm_memory.is_none() && started.elapsed() >= duration.mul_f64(WARM_UP_FRACTION) {
            warm_memory = Some(resident_memory_bytes(pid));
        }
    }
    let errors = cluster.nodes[0].log_lines("\"level\":\"ERROR\"");
    if let Some(first) = errors.first() {
        bail!("{} errors in the broker's log, the first: {first}", errors.len());
    }
    let growth = resident_memory_bytes(pid).saturating_sub(warm_memory.unwrap_or_default());
    if growth > MAX_MEMORY_GROWTH_BYTES {
        bail!("the broker uses {} MiB more than after the warm-up", growth >> 20);
    }
    Ok((slowest, growth))
}
