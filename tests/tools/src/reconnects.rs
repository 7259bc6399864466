//! Simulates a network outage after which all devices reconnect, with the backoff of Alibaba's device SDK: 1 s,
//! doubling up to 60 s.
//!
//! Exits with 0 only if every device reconnects, all disconnect reasons are documented ones, and no node ever exceeds
//! its connection limit.
//!
//! `cargo run --profile bench -p rollcall-tools -- reconnects`. It needs three times as many file
//! descriptors as devices (`ulimit -n`).

use std::collections::BTreeMap;
use std::process::ExitCode;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use clap::Args;
use rollcall_proto::reason::ReasonCode;
use rollcall_testkit::client::RawClient;
use rollcall_testkit::fleet::{DeviceTestCluster, FleetAddresses, FleetDevice};
use rollcall_testkit::http::ApiClient;
use rollcall_util::retry::Backoff;
use tokio::task::JoinSet;
use tokio::time::{sleep, sleep_until};

/// Devices that lose the network and come back all at once.
#[derive(Debug, Args)]
pub struct ReconnectsArgs {
    #[arg(long, default_value_t = 5_000)]
    devices: usize,
    /// Duration of the outage, in seconds.
    #[arg(long, default_value_t = 10)]
    outage: u64,
    /// Seconds after the outage within which all devices must have reconnected.
    #[arg(long, default_value_t = 60)]
    max_reconnect_secs: u64,
}

const INITIAL_RECONNECT_DELAY: Duration = Duration::from_secs(1);
const MAX_RECONNECT_DELAY: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Connects a device, and counts its failed attempts in `refused`.
///
/// Without `outage_end`, it connects immediately and retries every second. Otherwise it backs off like the device SDK,
/// and attempts before that time are skipped.
async fn connect_with_backoff(
    ports: FleetAddresses,
    device: &FleetDevice,
    mut node: usize,
    outage_end: Option<Instant>,
    refused: &AtomicUsize,
) -> RawClient {
    let mut backoff = Backoff::new(INITIAL_RECONNECT_DELAY, MAX_RECONNECT_DELAY);
    loop {
        if outage_end.is_some() {
            sleep(backoff.next_delay()).await;
        }
        if outage_end.is_none_or(|outage_end| Instant::now() >= outage_end) {
            match RawClient::try_connect(ports.mqtt[node % 3], &device.options()).await {
                Ok((client, ack)) if ack.reason == ReasonCode::Success => return client,
                Ok(_) | Err(_) => refused.fetch_add(1, Ordering::Relaxed),
            };
            // A load balancer sends the next attempt somewhere else.
            node += 1;
        }
        if outage_end.is_none() {
            sleep(INITIAL_RECONNECT_DELAY).await;
        }
    }
}

/// Polls the nodes until `stop` is set, and returns the highest number of connections seen on one node.
async fn track_peak_connections(api: ApiClient, stop: Arc<AtomicBool>) -> u64 {
    let mut peak = 0;
    while !stop.load(Ordering::Relaxed) {
        if let Ok(nodes) = api.get("nodes").await {
            let connections =
                nodes["items"].as_array().into_iter().flatten().filter_map(|node| node["connections"].as_u64());
            peak = connections.max().unwrap_or_default().max(peak);
        }
        sleep(POLL_INTERVAL).await;
    }
    peak
}

#[tokio::main]
pub async fn run(arguments: ReconnectsArgs) -> ExitCode {
    let count = arguments.devices;
    // The cluster's limit is exactly the number of devices, and each node's is a fifth above its share.
    let node_limit = count * 2 / 5;
    let limits = [format!("limits.max_connections={count}"), format!("limits.max_connections_per_node={node_limit}")];
    let fleet = DeviceTestCluster::start(&limits.each_ref().map(String::as_str)).await;
    let devices: Vec<FleetDevice> = (0..count).map(|number| FleetDevice(format!("d{number}"))).collect();
    for part in devices.chunks(1_000) {
        fleet.register(part).await;
    }
    let ports = fleet.addresses();
    let refused = Arc::new(AtomicUsize::new(0));
    let stop = Arc::new(AtomicBool::new(false));
    let watching = tokio::spawn(track_peak_connections(fleet.api(), stop.clone()));
    let connect_all = async |outage_end: Option<Instant>| {
        let started = Instant::now();
        let mut connecting = JoinSet::new();
        for (number, device) in devices.iter().cloned().enumerate() {
            let refused = refused.clone();
            connecting.spawn(async move { connect_with_backoff(ports, &device, number, outage_end, &refused).await });
        }
        (connecting.join_all().await, started.elapsed())
    };
    let (old_clients, elapsed) = connect_all(None).await;
    println!("{count} devices are connected after {elapsed:.1?}");
    let seq = fleet.api().last_seq().await.expect("failed to get the last seq");
    let network_back_at = Instant::now() + Duration::from_secs(arguments.outage);
    let (new_clients, _) = connect_all(Some(network_back_at)).await;
    let elapsed = network_back_at.elapsed();
    println!(
        "the network was away for {} s; {} are back {elapsed:.1?} after it, {} attempts were refused",
        arguments.outage,
        new_clients.len(),
        refused.load(Ordering::Relaxed)
    );
    sleep_until((Instant::now() + Duration::from_secs(1)).into()).await;
    stop.store(true, Ordering::Relaxed);
    let peak = watching.await.expect("the polling task panicked");

    let mut event_counts: BTreeMap<String, usize> = BTreeMap::new();
    for event in fleet.api().events_after(seq).await {
        let kind = event["reason"].as_str().or(event["event"].as_str()).unwrap_or_default();
        *event_counts.entry(kind.to_owned()).or_default() += 1;
    }
    println!("events: {event_counts:?}; most connections on one node: {peak} of {node_limit}");
    let allowed_reasons = ["takeovered", "too_many_connection"];
    let are_known =
        event_counts.keys().all(|kind| kind == "client.connected" || allowed_reasons.contains(&kind.as_str()));
    let counts_match =
        event_counts.get("client.connected") == Some(&count) && event_counts.get("takeovered") == Some(&count);
    let online = fleet.api().get("cluster").await.expect("failed to get the cluster status")["connections"].as_u64();
    drop((old_clients, new_clients));
    if are_known
        && counts_match
        && online == Some(count as u64)
        && peak <= node_limit as u64
        && elapsed.as_secs() <= arguments.max_reconnect_secs
    {
        return ExitCode::SUCCESS;
    }
    println!("FAILED: {online:?} are online");
    ExitCode::FAILURE
}
