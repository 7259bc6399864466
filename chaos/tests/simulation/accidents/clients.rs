//! Clients that keep storing numbered messages for offline sessions, and collect them at the end.

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use anyhow::ensure;
use parking_lot::Mutex;
use rand::seq::IndexedRandom as _;
use rollcall_chaos::mqtt::link::MqttConnection;
use rollcall_chaos::mqtt::wire::{self, AckReply, ConnectPacket, InboundPacket, MqttVersion, PublishPacket};
use tokio::time::{sleep, timeout};

/// Enough sessions for most shards to have one.
pub const SESSION_COUNT: usize = 4;
const TOPIC: &str = "stored";
pub const PUBLISH_INTERVAL: Duration = Duration::from_millis(150);
pub const PUBLISH_TIMEOUT: Duration = Duration::from_secs(2);
/// A session has received everything once nothing has arrived for this long.
const QUIET_TIME: Duration = Duration::from_secs(1);
/// The same once a message is unreadable on all replicas. Its queue waits until it is given up, after about 6 s.
const QUIET_TIME_AFTER_DAMAGE: Duration = Duration::from_secs(15);
/// The events of a client with such an id are large, so that a few fill a file of the event log.
const LONG_CLIENT_ID_BYTES: usize = 128;

/// The numbers of the acknowledged messages, in order.
pub type AcknowledgedNumbers = Arc<Mutex<Vec<u32>>>;

pub fn connect_packet(client_id: String, is_persistent: bool) -> ConnectPacket {
    ConnectPacket {
        version: MqttVersion::V5,
        client_id,
        clean_start: !is_persistent,
        session_expiry_secs: if is_persistent { wire::NEVER_EXPIRES } else { 0 },
        keep_alive_secs: 0,
        receive_maximum: u16::MAX,
        max_packet_bytes: None,
        will: None,
        login: None,
    }
}

async fn resume_session(port: u16, session: usize) -> anyhow::Result<MqttConnection> {
    Ok(MqttConnection::connect(port, &connect_packet(format!("offline-{session}"), true)).await?)
}

pub async fn create_offline_session(port: u16, session: usize) -> anyhow::Result<()> {
    let mut connection = resume_session(port, session).await?;
    wire::subscribe(connection.output(), MqttVersion::V5, 1, TOPIC, 1);
    connection.flush().await?;
    ensure!(connection.receive().await? == InboundPacket::SubAck { codes: vec![1] }, "the subscription was refused");
    connection.disconnect().await;
    Ok(())
}

/// Publishes for ever, each message on a new connection to a random node.
pub async fn keep_publishing(ports: Vec<u16>, acknowledged: AcknowledgedNumbers) {
    for number in 0.. {
        let port = *ports.choose(&mut rand::rng()).unwrap();
        if let Ok(Ok(())) = timeout(PUBLISH_TIMEOUT, publish(port, number..number + 1)).await {
            acknowledged.lock().push(number);
        }
        sleep(PUBLISH_INTERVAL).await;
    }
}

/// Publishes the numbers on a new connection, each after the PUBACK of the last.
pub async fn publish(port: u16, numbers: Range<u32>) -> anyhow::Result<()> {
    let client_id = format!("{:0LONG_CLIENT_ID_BYTES$}", numbers.start);
    let mut connection = MqttConnection::connect(port, &connect_packet(client_id, false)).await?;
    for number in numbers {
        publish_and_wait(&mut connection, &qos1_message(TOPIC, number.to_be_bytes().to_vec())).await?;
    }
    connection.disconnect().await;
    Ok(())
}

pub fn qos1_message(topic: &str, payload: Vec<u8>) -> PublishPacket {
    PublishPacket { qos: 1, duplicate: false, retain: false, packet_id: 1, topic: topic.into(), payload }
}

/// Publishes at QoS 1, and fails unless the next packet is a successful PUBACK.
pub async fn publish_and_wait(connection: &mut MqttConnection, message: &PublishPacket) -> anyhow::Result<()> {
    wire::publish(connection.output(), MqttVersion::V5, message);
    connection.flush().await?;
    let response = connection.receive().await?;
    ensure!(matches!(response, InboundPacket::PubAck(ack) if ack.code < wire::MIN_FAILURE_CODE), "refused");
    Ok(())
}

/// Resumes a session, and returns the numbers that were waiting for it.
pub async fn collect(port: u16, session: usize) -> anyhow::Result<BTreeSet<u32>> {
    let mut connection = resume_session(port, session).await?;
    let mut numbers = BTreeSet::new();
    let mut quiet_time = QUIET_TIME;
    loop {
        let Ok(packet) = timeout(quiet_time, connection.receive()).await else {
            if quiet_time == QUIET_TIME_AFTER_DAMAGE || crate::logs::count(super::LOST_BODIES_REPORT) == 0 {
                break;
            }
            quiet_time = QUIET_TIME_AFTER_DAMAGE;
            continue;
        };
        let InboundPacket::Publish(message) = packet? else { anyhow::bail!("the session was disconnected") };
        numbers.insert(u32::from_be_bytes(message.payload[..].try_into()?));
        wire::reply(connection.output(), AckReply::PubAck(message.packet_id));
        connection.flush().await?;
    }
    connection.disconnect().await;
    Ok(numbers)
}
