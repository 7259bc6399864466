//! Devices that all lose the network at once, without a word, and come back as the platform's software does: after 1 s, then 2, 4, 8 … at
//! most 60. Everybody must be back, for nobody's end may there be another reason than the documented ones, and no node may ever hold
//! more than it may. Exits with 0 only if that is so.
//!
//! `cargo run --release -p rollcall-tests --features tools --bin reconnects`; wants three times as many file descriptors as devices (`ulimit -n`).

use std::collections::BTreeMap;
use std::process::ExitCode;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use clap::Parser;
use rollcall_proto::reason::ReasonCode;
use rollcall_tests::client::RawClient;
use rollcall_tests::fleet::{Device, Fleet, Ports};
use rollcall_tests::http::Api;
use tokio::task::JoinSet;
use tokio::time::{sleep, sleep_until};

#[derive(Debug, Parser)]
#[command(about = "Devices that lose the network and come back all at once.")]
struct Arguments {
    #[arg(long, default_value_t = 5_000)]
    devices: usize,
    /// Seconds without a network.
    #[arg(long, default_value_t = 10)]
    outage: u64,
    /// Seconds from the network's return until all have to be back.
    #[arg(long, default_value_t = 60)]
    most: u64,
}

/// Between two attempts, at most.
const LONGEST: Duration = Duration::from_secs(60);
const LOOK: Duration = Duration::from_millis(50);

/// Connects at once, and from then on after each failure as the software does; the network is there from `until` on.
async fn arrive(
    ports: Ports,
    device: &Device,
    mut node: usize,
    until: Option<Instant>,
    refused: &AtomicUsize,
) -> RawClient {
    let mut pause = Duration::from_secs(1);
    loop {
        if until.is_some() {
            sleep(pause).await;
            pause = (pause * 2).min(LONGEST);
        }
        if until.is_none_or(|until| Instant::now() >= until) {
            match RawClient::try_connect(ports.mqtt[node % 3], &device.options()).await {
                Ok((client, ack)) if ack.reason == ReasonCode::Success => return client,
                Ok(_) | Err(_) => refused.fetch_add(1, Ordering::Relaxed),
            };
            // A load balancer sends the next attempt somewhere else.
            node += 1;
        }
        if until.is_none() {
            sleep(pause).await;
        }
    }
}

/// The most that any node has held, while it was looked.
async fn watch(api: Api, over: Arc<AtomicBool>) -> u64 {
    let mut most = 0;
    while !over.load(Ordering::Relaxed) {
        if let Ok(nodes) = api.get("nodes").await {
            let held = nodes["items"].as_array().into_iter().flatten().filter_map(|node| node["connections"].as_u64());
            most = held.max().unwrap_or_default().max(most);
        }
        sleep(LOOK).await;
    }
    most
}

#[tokio::main]
async fn main() -> ExitCode {
    let arguments = Arguments::parse();
    let count = arguments.devices;
    // Exactly as many as there are, and a fifth more on each node than its share.
    let each = count * 2 / 5;
    let limits = [format!("limits.max_connections={count}"), format!("limits.max_connections_per_node={each}")];
    let fleet = Fleet::start(&limits.each_ref().map(String::as_str)).await;
    let devices: Vec<Device> = (0..count).map(|number| Device(format!("d{number}"))).collect();
    for part in devices.chunks(1_000) {
        fleet.enter(part).await;
    }
    let ports = fleet.ports();
    let refused = Arc::new(AtomicUsize::new(0));
    let over = Arc::new(AtomicBool::new(false));
    let watching = tokio::spawn(watch(fleet.api(), over.clone()));
    let everybody = async |until: Option<Instant>| {
        let began = Instant::now();
        let mut arriving = JoinSet::new();
        for (number, device) in devices.iter().cloned().enumerate() {
            let refused = refused.clone();
            arriving.spawn(async move { arrive(ports, &device, number, until, &refused).await });
        }
        (arriving.join_all().await, began.elapsed())
    };
    let (lost, took) = everybody(None).await;
    println!("{count} devices are there after {took:.1?}");
    let seq = fleet.api().last_seq().await.expect("a position");
    let back = Instant::now() + Duration::from_secs(arguments.outage);
    let (found, _) = everybody(Some(back)).await;
    let took = back.elapsed();
    println!(
        "the network was away for {} s; {} are back {took:.1?} after it, {} attempts were refused",
        arguments.outage,
        found.len(),
        refused.load(Ordering::Relaxed)
    );
    sleep_until((Instant::now() + Duration::from_secs(1)).into()).await;
    over.store(true, Ordering::Relaxed);
    let most = watching.await.expect("it watches");

    let mut told: BTreeMap<String, usize> = BTreeMap::new();
    for event in fleet.api().events_after(seq).await {
        let kind = event["reason"].as_str().or(event["event"].as_str()).unwrap_or_default();
        *told.entry(kind.to_owned()).or_default() += 1;
    }
    println!("events: {told:?}; most connections on one node: {most} of {each}");
    let ends = ["takeovered", "too_many_connection"];
    let are_known = told.keys().all(|kind| kind == "client.connected" || ends.contains(&kind.as_str()));
    let is_right = told.get("client.connected") == Some(&count) && told.get("takeovered") == Some(&count);
    let online = fleet.api().get("cluster").await.expect("the cluster")["connections"].as_u64();
    drop((lost, found));
    if are_known && is_right && online == Some(count as u64) && most <= each as u64 && took.as_secs() <= arguments.most
    {
        return ExitCode::SUCCESS;
    }
    println!("that is not right: {online:?} are online");
    ExitCode::FAILURE
}
