//! The `noisy-tenant` command: one tenant floods and fills all that it can. Another must be refused nothing, and stay fast.
//!
//! Quiet and noisy periods alternate, because the speed of the machine drifts.

use std::time::Duration;

use anyhow::{bail, ensure};
use clap::Args;
use rollcall_harness::statistics::percentile;
use serde_json::json;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use crate::access::registry::{PASSWORD, PASSWORD_HASH};
use crate::cluster::ProcessCluster;
use crate::load::recorded::clean_connect;
use crate::mqtt::link::{ConnectionError, MqttConnection};
use crate::mqtt::wire::{self, AckReply, ConnectPacket, InboundPacket, Login, MqttVersion, PublishPacket};
use crate::options::ClusterArgs;

const NOISY_TENANT: &str = "noisy";
const QUIET_TENANT: &str = "quiet";
const ROUND_COUNT: u32 = 5;
const PROBE_INTERVAL: Duration = Duration::from_millis(5);
/// Publishers of each kind: live, retained, and for the queues of offline sessions.
const FLOODERS_PER_KIND: usize = 3;
const OFFLINE_SESSIONS: usize = 20;
const CONNECT_INTERVAL: Duration = Duration::from_millis(10);

#[derive(Debug, Args)]
pub struct NoisyTenantArgs {
    #[command(flatten)]
    options: ClusterArgs,
    /// Duration of each quiet and each noisy period, in seconds.
    #[arg(long, default_value_t = 6)]
    seconds: u64,
    /// Each tenant's `publish_rate`.
    #[arg(long, default_value_t = 2_000)]
    publish_rate: u64,
    /// Maximum p99 beside the flood, as a multiple of the usual one.
    #[arg(long, default_value_t = 2.0)]
    max_ratio: f64,
}

/// Runs the `noisy-tenant` command.
///
/// # Errors
/// Fails if the quiet tenant is refused something, or is slowed down too much.
pub async fn run(arguments: &NoisyTenantArgs) -> anyhow::Result<()> {
    let settings = arguments.options.settings(&[]);
    let cluster = ProcessCluster::start(&arguments.options.setup(&settings)).await?;
    let result = compare(&cluster, arguments).await;
    cluster.finish(result)
}

async fn compare(cluster: &ProcessCluster, arguments: &NoisyTenantArgs) -> anyhow::Result<()> {
    let quotas = json!({
        "max_connections": 100, "max_sessions": 200, "publish_rate": arguments.publish_rate, "publish_byte_rate": "2MiB",
        "max_retained_messages": 1_000, "max_queued_bytes": "8MiB", "max_subscription_bytes": "1MiB",
    });
    cluster.api.put(0, "tenants/*", &quotas).await?;
    for tenant in [NOISY_TENANT, QUIET_TENANT] {
        cluster
            .api
            .put(0, &format!("users/{tenant}"), &json!({ "password_hash": PASSWORD_HASH, "tenant": tenant }))
            .await?;
    }
    let ports = cluster.mqtt_ports().to_vec();
    for number in 0..OFFLINE_SESSIONS {
        subscriber(ports[0], NOISY_TENANT, &format!("asleep-{number}"), "queued/#").await?.disconnect().await;
    }
    let period = Duration::from_secs(arguments.seconds);
    let mut latencies = [Vec::new(), Vec::new()];
    for round in 0..ROUND_COUNT {
        latencies[0].extend(probe(&ports, round, period).await?);
        let mut noise = start_noise(&ports);
        latencies[1].extend(probe(&ports, ROUND_COUNT + round, period).await?);
        if round + 1 == ROUND_COUNT {
            for quota in
                cluster.api.get(0, &format!("tenants/{NOISY_TENANT}")).await?["quotas"].as_array().into_iter().flatten()
            {
                println!("{NOISY_TENANT}: {} is {} of {}", quota["name"], quota["used"], quota["limit"]);
            }
        }
        noise.shutdown().await;
        sleep(period / 2).await;
    }
    let [usual, beside_noise] =
        latencies.map(|latencies| [0.5, 0.99].map(|share| percentile(&latencies, share).unwrap_or_default()));
    let ratio = beside_noise[1].as_secs_f64() / usual[1].as_secs_f64();
    println!(
        "{QUIET_TENANT}: refused nothing; p50 and p99 usually {usual:.2?}, beside the noise {beside_noise:.2?}; ratio {ratio:.2}"
    );
    ensure!(ratio <= arguments.max_ratio, "the p99 is {ratio:.2} times the usual one");
    Ok(())
}

fn connect_packet(tenant: &str, client_id: &str) -> ConnectPacket {
    let login = Some(Login { username: tenant.into(), password: PASSWORD.into() });
    ConnectPacket { login, session_expiry_secs: 3_600, ..clean_connect(client_id.into(), MqttVersion::V5) }
}

async fn subscriber(port: u16, tenant: &str, client_id: &str, filter: &str) -> anyhow::Result<MqttConnection> {
    let mut link = MqttConnection::connect(port, &connect_packet(tenant, client_id)).await?;
    wire::subscribe(link.output(), MqttVersion::V5, 1, filter, 1);
    link.flush().await?;
    let answer = link.receive().await?;
    ensure!(answer == InboundPacket::SubAck { codes: vec![1] }, "{tenant} got {answer:?}");
    Ok(link)
}

/// Returns how long each message of the quiet tenant takes to a persistent session on another node. Every tenth is retained.
async fn probe(ports: &[u16], round: u32, period: Duration) -> anyhow::Result<Vec<Duration>> {
    let mut receiver =
        subscriber(ports[0], QUIET_TENANT, &format!("receiver-{round}"), &format!("probe/{round}/#")).await?;
    let mut sender = MqttConnection::connect(ports[ports.len() - 1], &connect_packet(QUIET_TENANT, "sender")).await?;
    let mut latencies = Vec::new();
    let end = Instant::now() + period;
    while Instant::now() < end {
        let topic = format!("probe/{round}/{}", latencies.len() % 100);
        let retain = latencies.len() % 10 == 0;
        let message = PublishPacket { qos: 1, duplicate: false, retain, packet_id: 1, topic, payload: vec![0; 64] };
        let sent_at = Instant::now();
        wire::publish(sender.output(), MqttVersion::V5, &message);
        sender.flush().await?;
        match sender.receive().await? {
            InboundPacket::PubAck(ack) if ack.code == 0 => {}
            other => bail!("{QUIET_TENANT} got {other:?}"),
        }
        let InboundPacket::Publish(received) = receiver.receive().await? else {
            bail!("{QUIET_TENANT} got no message")
        };
        latencies.push(sent_at.elapsed());
        wire::reply(receiver.output(), AckReply::PubAck(received.packet_id));
        receiver.flush().await?;
        sleep(PROBE_INTERVAL).await;
    }
    Ok(latencies)
}

fn start_noise(ports: &[u16]) -> JoinSet<Result<(), ConnectionError>> {
    let mut tasks = JoinSet::new();
    for (number, port) in ports.iter().cycle().take(FLOODERS_PER_KIND).enumerate() {
        for (root, qos, retain) in [("live", 0, false), ("retained", 1, true), ("queued", 1, false)] {
            let message = PublishPacket {
                qos,
                duplicate: false,
                retain,
                packet_id: 0,
                topic: format!("{root}/{number}"),
                payload: vec![0; 512],
            };
            tasks.spawn(flood(*port, message));
        }
    }
    tasks.spawn(fill_subscriptions(ports[0]));
    tasks.spawn(fill_connections(ports.to_vec()));
    tasks
}

/// Publishes on ever new topics below that of `message`, as fast as the broker answers.
async fn flood(port: u16, message: PublishPacket) -> Result<(), ConnectionError> {
    const MESSAGES_PER_BATCH: u16 = 50;
    let mut link = MqttConnection::connect(port, &connect_packet(NOISY_TENANT, &message.topic)).await?;
    for batch in 0_u64.. {
        for packet_id in 1..=MESSAGES_PER_BATCH {
            let topic = format!("{}/{batch}/{packet_id}", message.topic);
            wire::publish(link.output(), MqttVersion::V5, &PublishPacket { topic, packet_id, ..message.clone() });
        }
        link.flush().await?;
        for _ in 0..MESSAGES_PER_BATCH * u16::from(message.qos) {
            link.receive().await?;
        }
        tokio::task::yield_now().await;
    }
    Ok(())
}

/// Subscribes to ever new filters, as fast as the broker answers.
async fn fill_subscriptions(port: u16) -> Result<(), ConnectionError> {
    let mut link = MqttConnection::connect(port, &connect_packet(NOISY_TENANT, "collector")).await?;
    for batch in 0_u64.. {
        let filters: Vec<String> = (0..20).map(|number| format!("collected/{batch}/{number}/+")).collect();
        wire::subscribe_all(link.output(), MqttVersion::V5, 1, &filters, 1);
        link.flush().await?;
        link.receive().await?;
    }
    Ok(())
}

/// Opens ever new connections and sessions, and keeps those that are accepted.
async fn fill_connections(ports: Vec<u16>) -> Result<(), ConnectionError> {
    let mut links = Vec::new();
    for (number, port) in ports.iter().cycle().enumerate() {
        links.extend(MqttConnection::connect(*port, &connect_packet(NOISY_TENANT, &format!("crowd-{number}"))).await);
        sleep(CONNECT_INTERVAL).await;
    }
    Ok(())
}
