//! Measures another client's latency while a group's backlog fills, is copied and drains, with default settings.

use std::cell::Cell;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use clap::{Args, value_parser};
use reqwest::Method;
use rollcall_proto::packet::QoS;
use rollcall_testkit::client::{ClientOptions, HANG_TIMEOUT, RawClient, new_publish};
use rollcall_testkit::cluster::TestCluster;
use rollcall_testkit::http::ApiClient;
use rollcall_testkit::wait::until;
use serde_json::json;
use tokio::time::{sleep, sleep_until};

use super::bystander::Bystander;
use super::rollcall::{consume, declare_group, subscribe};

const JOB_TOPIC: &str = "jobs";
const WORKER_FILTER: &str = "$share/workers/jobs";
const JOB_BYTES: u32 = 4 << 10;
const JOBS_PER_MIB: u32 = (1 << 20) / JOB_BYTES;
const MAX_JOBS_IN_FLIGHT: u32 = 100;
const BASELINE_DURATION: Duration = Duration::from_secs(5);
const PHASE_TIMEOUT: Duration = Duration::from_secs(600);

#[derive(Debug, Args)]
pub struct InterferenceBenchmark {
    #[arg(long, default_value_t = 1, value_parser = value_parser!(u16).range(1..))]
    nodes: u16,
    /// How much each phase adds to the backlog or takes from it, in MiB. The backlog reaches twice that.
    #[arg(long, default_value_t = 512, value_parser = value_parser!(u32).range(1..=8_000))]
    size: u32,
    /// MiB a second, in the phases that do not run at full speed.
    #[arg(long, default_value_t = 16, value_parser = value_parser!(u32).range(1..=1_000))]
    rate: u32,
}

impl InterferenceBenchmark {
    /// Runs the benchmark, and prints a row for each phase.
    pub async fn run(&self) {
        let Self { nodes, size, rate } = *self;
        let mut cluster = TestCluster::start(nodes).await;
        let node = cluster.nodes[0].mqtt();
        let api = cluster.nodes[0].api();
        let count = size * JOBS_PER_MIB;
        let interval = Duration::from_secs(1) / (rate * JOBS_PER_MIB);
        let declaration = json!({ "filter": JOB_TOPIC, "max_messages": 10_000_000, "max_bytes": 16_u64 << 30 });
        declare_group(&api, &declaration).await;
        let bystander = Bystander::start(node).await;

        println!("| Meanwhile | Seconds | p50, ms | p99, ms | Maximum, ms |\n|---|--:|--:|--:|--:|");
        report(&bystander, "nothing", sleep(BASELINE_DURATION)).await;
        let without_backlog = async |interval| tokio::join!(drain(node, count), fill(node, count, interval)).0;
        report(&bystander, &format!("no backlog, at {rate} MiB/s"), without_backlog(interval)).await;
        report(&bystander, "no backlog, at full speed", without_backlog(Duration::ZERO)).await;
        report(&bystander, &format!("filling at {rate} MiB/s"), fill(node, count, interval)).await;
        report(&bystander, "filling at full speed", fill(node, count, Duration::ZERO)).await;
        report(&bystander, "a backup", download_backup(&api)).await;
        if nodes >= 3 {
            report(&bystander, "a copy to an empty node", replace_disk_of_follower(&mut cluster)).await;
        }
        report(&bystander, &format!("draining at {rate} MiB/s"), drain_slowly(node, count, interval)).await;
        report(&bystander, "draining at full speed", drain(node, count)).await;
        report(&bystander, "freeing the space", sleep(BASELINE_DURATION)).await;
        bystander.stop();
    }
}

/// Runs a phase, and prints the bystander's latency during it.
async fn report(bystander: &Bystander, name: &str, phase: impl Future<Output = ()>) {
    bystander.take_latencies();
    let started_at = Instant::now();
    phase.await;
    let latencies = bystander.take_latencies();
    assert!(!latencies.is_empty(), "the bystander got no message during {name}");
    let [p50, p99, max] = [0.5, 0.99, 1.0].map(|fraction| latencies.quantile(fraction).as_secs_f64() * 1e3);
    println!("| {name} | {:.1} | {p50:.1} | {p99:.1} | {max:.0} |", started_at.elapsed().as_secs_f64());
}

/// Publishes `count` jobs, of which one is due every `interval`.
async fn fill(node: SocketAddr, count: u32, interval: Duration) {
    let mut client = RawClient::connect(node, &ClientOptions::v5("producer")).await;
    let mut payload = [0_u8; JOB_BYTES as usize];
    rand::fill(&mut payload[..]);
    let job = new_publish(JOB_TOPIC, payload, QoS::AtLeastOnce);
    let started_at = Instant::now();
    let mut sent = 0;
    while sent < count {
        wait_until(started_at + interval * sent).await;
        let elapsed = started_at.elapsed();
        let window = sent..count.min(sent + MAX_JOBS_IN_FLIGHT);
        let due = window.take_while(|number| interval * *number <= elapsed).count();
        client.publish_all(vec![job.clone(); due]).await;
        sent += due as u32;
    }
    client.disconnect().await;
}

/// Acknowledges `count` jobs, one every `interval`.
async fn drain_slowly(node: SocketAddr, count: u32, interval: Duration) {
    let mut client = RawClient::connect(node, &ClientOptions::v5("worker")).await;
    client.subscribe(WORKER_FILTER, QoS::AtLeastOnce).await;
    let started_at = Instant::now();
    for number in 0..count {
        wait_until(started_at + interval * number).await;
        client.next_message(HANG_TIMEOUT).await;
    }
    client.disconnect().await;
}

/// Acknowledges jobs as they come, until `count` have arrived.
async fn drain(node: SocketAddr, count: u32) {
    let connection = subscribe(node, &ClientOptions::v5("worker"), WORKER_FILTER).await;
    let received = Cell::new(0);
    let has_all = || async { if received.get() >= count { Ok(()) } else { Err(received.get()) } };
    tokio::select! {
        () = consume(connection, |_| received.set(received.get() + 1)) => {}
        () = until("all jobs have arrived", PHASE_TIMEOUT, has_all) => {}
    }
}

/// Sleeps until `due`. If that has passed, it sets no timer, which could take a millisecond to fire.
async fn wait_until(due: Instant) {
    if due > Instant::now() {
        sleep_until(due.into()).await;
    }
}

async fn download_backup(api: &ApiClient) {
    let request = api.build_request(Method::GET, "/api/v1/backup").timeout(PHASE_TIMEOUT);
    let response = request.send().await.expect("failed to request a backup");
    let mut response = response.error_for_status().expect("the backup was refused");
    while response.chunk().await.expect("failed to download the backup").is_some() {}
}

/// Restarts a node that does not lead the shard with an empty disk, and waits until it has all its replicas again.
async fn replace_disk_of_follower(cluster: &mut TestCluster) {
    let mut index = cluster.nodes.len() - 1;
    while index > 1 && cluster.nodes[index].api().metric(r#"rollcall_raft_leader{group="shard-1"}"#).await > 0.0 {
        index -= 1;
    }
    let node = &mut cluster.nodes[index];
    node.kill();
    // Deleting the files would occupy the disk that all nodes share.
    std::fs::rename(&node.spec.data_dir, node.spec.data_dir.with_extension("old")).expect("failed to move the data");
    node.spawn();
    let api = node.api();
    until("the node has its replicas", PHASE_TIMEOUT, || api.check_replicated()).await;
}
