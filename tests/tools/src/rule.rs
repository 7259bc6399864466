//! Measures how much CPU time and latency a sink's rule adds, if one in a hundred messages matches.

use std::time::Duration;

use clap::Args;
use rollcall_proto::packet::QoS;
use rollcall_testkit::client::{ClientOptions, HANG_TIMEOUT, RawClient};
use rollcall_testkit::cluster::TestCluster;
use rollcall_testkit::footprint;
use rollcall_testkit::forwarding::set_sink;
use rollcall_testkit::statistics::{median, percentile};
use serde_json::{Value, json};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until};

const SENSOR_COUNT: u32 = 1_000;
const MEASURED_SECONDS: u32 = 10;
const READINGS_PER_ALARM: u32 = 100;

/// CPU time and latency of 1,000 sensors, with and without a rule.
#[derive(Debug, Args)]
pub struct RuleCostArgs {
    #[arg(long, default_value_t = 3)]
    nodes: u16,
    #[arg(long, default_value_t = 3)]
    rounds: usize,
    /// Publish at QoS 0 instead of 1.
    #[arg(long)]
    qos0: bool,
    /// Readings per second of each sensor.
    #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u32).range(1..))]
    rate: u32,
    /// Use a condition that no reading meets, to measure its cost alone.
    #[arg(long)]
    no_matches: bool,
}

async fn connect(cluster: &TestCluster, node: u32, client_id: &str) -> RawClient {
    let node = &cluster.nodes[node as usize % cluster.nodes.len()];
    RawClient::connect(node.mqtt(), &ClientOptions::v5(client_id)).await
}

async fn publish_readings(mut client: RawClient, sensor: u32, rate: u32, qos: QoS, started: Instant) -> RawClient {
    let topic = format!("plant/{sensor}/temperature");
    let interval = Duration::from_secs(1) / rate;
    for number in 0..rate * MEASURED_SECONDS {
        sleep_until(started + interval * number + interval * sensor / SENSOR_COUNT).await;
        // The alarms are spread evenly, so that no two share a commit.
        let celsius = if (sensor + number).is_multiple_of(READINGS_PER_ALARM) { 85.5 } else { 21.5 };
        let sent_ms = started.elapsed().as_secs_f64() * 1e3;
        let reading = json!({ "celsius": celsius, "rpm": 900, "state": "running", "sent_ms": sent_ms });
        client.publish(&topic, reading.to_string().as_bytes(), qos).await;
    }
    client
}

/// Receives `count` messages, and returns their latencies in ms.
async fn receive(client: &mut RawClient, count: u32, started: Instant) -> Vec<f64> {
    let mut latencies_ms = Vec::new();
    for _ in 0..count {
        let message: Value = serde_json::from_slice(&client.next_message(HANG_TIMEOUT).await.payload).expect("no JSON");
        latencies_ms.push(started.elapsed().as_secs_f64() * 1e3 - message["sent_ms"].as_f64().expect("no time"));
    }
    latencies_ms
}

/// Gives each sensor a subscriber on the next node. Prints the latencies, and returns the nodes' CPU µs per reading.
async fn measure(arguments: &RuleCostArgs, has_rule: bool) -> f64 {
    let qos = if arguments.qos0 { QoS::AtMostOnce } else { QoS::AtLeastOnce };
    let rate = arguments.rate;
    let cluster = TestCluster::start(arguments.nodes).await;
    if has_rule {
        let rule = json!({
            "type": "topic", "messages": ["plant/+/temperature"], "topic": "alarms/${Topic.2}",
            "condition": if arguments.no_matches { "payload.celsius > 90" } else { "payload.celsius > 80" },
            "transform": "{'pump': levels[1], 'celsius': payload.celsius, 'sent_ms': payload.sent_ms}",
        });
        set_sink(&cluster, "hot", rule).await;
    }
    let mut on_call = connect(&cluster, 0, "on-call").await;
    on_call.subscribe("alarms/#", qos).await;
    let mut pairs = Vec::new();
    for sensor in 0..SENSOR_COUNT {
        let mut subscriber = connect(&cluster, sensor + 1, &format!("display-{sensor}")).await;
        subscriber.subscribe(&format!("plant/{sensor}/temperature"), qos).await;
        pairs.push((sensor, connect(&cluster, sensor, &format!("sensor-{sensor}")).await, subscriber));
    }
    // By then, the nodes have indexed the connects.
    let started = Instant::now() + Duration::from_secs(3);
    let mut tasks = JoinSet::new();
    for (sensor, publisher, mut subscriber) in pairs {
        tasks.spawn(async move {
            let receiving = receive(&mut subscriber, rate * MEASURED_SECONDS, started);
            let (publisher, latencies_ms) =
                tokio::join!(publish_readings(publisher, sensor, rate, qos, started), receiving);
            // The clients stay connected until the CPU time has been read.
            (latencies_ms, [publisher, subscriber])
        });
    }
    sleep_until(started).await;
    let cpu = || cluster.nodes.iter().map(|node| footprint::cpu_time(node.pid())).sum::<Duration>();
    let before = cpu();
    let readings = SENSOR_COUNT * rate * MEASURED_SECONDS;
    let alarms = if has_rule && !arguments.no_matches { readings / READINGS_PER_ALARM } else { 0 };
    let alarms_ms = receive(&mut on_call, alarms, started).await;
    let finished = tasks.join_all().await;
    let cpu_micros = (cpu() - before).as_secs_f64() * 1e6 / f64::from(readings);
    let readings_ms: Vec<f64> = finished.into_iter().flat_map(|(latencies_ms, _)| latencies_ms).collect();
    let [readings_ms, alarms_ms] = [readings_ms, alarms_ms]
        .map(|values| [0.5, 0.99].map(|quantile| percentile(&values, quantile).unwrap_or_default()));
    println!(
        "rule: {has_rule}, {cpu_micros:.1} µs; p50 and p99 in ms: readings {readings_ms:.2?}, alarms {alarms_ms:.2?}"
    );
    cpu_micros
}

#[tokio::main(flavor = "current_thread")]
pub async fn run(arguments: RuleCostArgs) {
    let mut ratios = Vec::new();
    for _ in 0..arguments.rounds {
        ratios.push(measure(&arguments, true).await / measure(&arguments, false).await);
    }
    println!("median ratio of CPU time: {:.2}", median(ratios));
}
