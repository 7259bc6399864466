//! Back ends that send and cancel commands, and devices that accept, refuse and miss them, for P18.

use std::sync::Arc;
use std::time::Duration;

use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng as _};
use serde_json::{Value, json};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout, timeout_at};

use crate::api::Method;
use crate::history::RunRecorder;
use crate::history::command::{CommandRecord, RECEIPT_READER_COUNT};
use crate::load::LoadContext;
use crate::load::listener::PersistentSubscriber;
use crate::load::recorded::{RESPONSE_TIMEOUT, RecordedConnection, clean_connect};
use crate::mqtt::link::{ConnectionError, MqttConnection};
use crate::mqtt::wire::{self, AckReply, ConnectPacket, InboundPacket, MqttVersion, PublishPacket};

const DEVICE_MAX_PACKET_BYTES: u32 = 512;
const REFUSAL_CODES: [u8; 2] = [0x83, 0x97];
/// Longer than the cleanup of a large shard needs to find an ended session.
const RECEIPT_TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(250);

fn record(recorder: &RunRecorder, topic: &str, change: impl FnOnce(&mut CommandRecord)) {
    recorder.update(|history| change(history.commands.entry(topic.to_owned()).or_default()));
}

fn device_id(number: usize) -> String {
    format!("{number}-pump")
}

/// Turns receipts on, and records them. The returned future ends once `stop` is `true`.
pub async fn enable_receipts(
    context: &LoadContext,
    stop: watch::Receiver<bool>,
    mut rng: SmallRng,
) -> anyhow::Result<impl Future<Output = ()> + use<>> {
    context.api.put(0, "receipts", &json!({ "topics": ["commands/#"] })).await?;
    let mut readers = JoinSet::new();
    for reader in 0..RECEIPT_READER_COUNT {
        let name = format!("{reader}-receipts");
        let subscriber =
            PersistentSubscriber::start(context, &name, "$receipts/#", 1, SmallRng::from_rng(&mut rng)).await?;
        let recorder = Arc::clone(&context.recorder);
        readers.spawn(subscriber.run(stop.clone(), move |message| {
            let receipt: Value = serde_json::from_slice(&message.payload).unwrap_or_default();
            record(&recorder, message.topic.trim_start_matches("$receipts/"), |command| {
                command.receipts.push(receipt);
                command.receipt_readers.insert(reader);
            });
        }));
    }
    Ok(async move { drop(readers.join_all().await) })
}

/// Runs one device until the workload stops, and then ends its session.
pub async fn run_device(context: LoadContext, number: usize, mut rng: SmallRng) {
    let clean = clean_connect(device_id(number), MqttVersion::V5);
    while context.is_running() {
        let connect = ConnectPacket {
            clean_start: rng.random_bool(0.2),
            session_expiry_secs: if rng.random_bool(0.2) { 1 } else { 30 },
            receive_maximum: 2,
            max_packet_bytes: Some(DEVICE_MAX_PACKET_BYTES),
            ..clean.clone()
        };
        if let Err(ConnectionError::Protocol(violation)) = serve_device(&context, &connect, &mut rng).await {
            context.recorder.record_finding(format!("{} received {violation}", connect.client_id));
        }
        context.sleep_random(&mut rng, 20..1_500).await;
    }
    while MqttConnection::connect(context.mqtt_ports[context.random_node(&mut rng)], &clean).await.is_err() {
        sleep(POLL_INTERVAL).await;
    }
}

async fn serve_device(
    context: &LoadContext,
    connect: &ConnectPacket,
    rng: &mut SmallRng,
) -> Result<(), ConnectionError> {
    let mut link = MqttConnection::connect(context.mqtt_ports[context.random_node(rng)], connect).await?;
    wire::subscribe(link.output(), MqttVersion::V5, 1, &format!("commands/{}/+", connect.client_id), 2);
    link.flush().await?;
    let deadline = Instant::now() + Duration::from_millis(rng.random_range(300..3_000));
    let mut answered = Vec::new();
    while let Ok(packet) = timeout_at(deadline, link.receive()).await {
        let packet = packet?;
        if let InboundPacket::PubRel(ack) = packet {
            wire::reply(link.output(), AckReply::PubComp(ack.packet_id));
        } else if let InboundPacket::Publish(message) = packet {
            record(&context.recorder, &message.topic, |command| command.is_received = true);
            if rng.random_bool(0.75) {
                let code = REFUSAL_CODES.get(rng.random_range(0..8)).copied().unwrap_or(0);
                record(&context.recorder, &message.topic, |command| command.answers.push(code));
                wire::answer(link.output(), &message, code);
                answered.push(message.topic);
            }
        }
        link.flush().await?;
    }
    if rng.random_bool(0.7) {
        wire::disconnect(link.output());
        link.flush().await?;
        let closed = timeout(RESPONSE_TIMEOUT, async { while link.receive().await.is_ok() {} }).await;
        let closed_at = closed.ok().map(|()| context.recorder.now());
        answered
            .iter()
            .for_each(|topic| record(&context.recorder, topic, |command| command.answer_handled_at = closed_at));
    }
    Ok(())
}

/// Sends commands to one device until the workload stops. It repeats none, and sends at least one.
pub async fn run_backend(context: LoadContext, device: usize, mut rng: SmallRng) {
    // The QoS 2 messages of a persistent session are handed off from its own shard.
    let connect =
        ConnectPacket { session_expiry_secs: 1, ..clean_connect(format!("backend-{device}"), MqttVersion::V5) };
    let device = device_id(device);
    let mut connection = None;
    let mut number = 0;
    let mut has_succeeded = false;
    while context.is_running() || !has_succeeded {
        sleep(Duration::from_millis(rng.random_range(0..500))).await;
        let Some(open) = &mut connection else {
            connection = RecordedConnection::open(&context, context.random_node(&mut rng), &connect).await.ok();
            continue;
        };
        number += 1;
        if send_command(&context, open, &device, number, &mut rng).await == Some(true) {
            has_succeeded = true;
        } else {
            connection = None;
        }
        if rng.random_bool(0.2) {
            cancel_newest(&context, &device, context.random_node(&mut rng)).await;
        }
    }
}

/// Returns whether the broker has accepted the command, or `None` without an answer.
async fn send_command(
    context: &LoadContext,
    connection: &mut RecordedConnection,
    device: &str,
    number: u64,
    rng: &mut SmallRng,
) -> Option<bool> {
    let topic = format!("commands/{device}/{number}");
    let expires = rng.random_bool(0.3);
    let is_too_large = rng.random_bool(0.05);
    let new = CommandRecord {
        device: device.into(),
        published_at: context.recorder.now(),
        expires,
        is_too_large,
        ..CommandRecord::default()
    };
    record(&context.recorder, &topic, |command| *command = new);
    let payload = vec![0; if is_too_large { DEVICE_MAX_PACKET_BYTES as usize } else { 8 }];
    let packet_id = (number % 1_000 + 1) as u16;
    let message =
        PublishPacket { qos: rng.random_range(1..=2), duplicate: false, retain: false, packet_id, topic, payload };
    let encode = |output: &mut Vec<u8>| {
        if expires {
            wire::publish_with_expiry(output, 1, &message)
        } else {
            wire::publish(output, MqttVersion::V5, &message)
        }
    };
    connection.send(encode).await.ok()?;
    let answer = connection.wait_for(RESPONSE_TIMEOUT, |packet| match packet {
        InboundPacket::PubAck(ack) | InboundPacket::PubRec(ack) => Some(ack.code < wire::MIN_FAILURE_CODE),
        _ => None,
    });
    let is_accepted = answer.await.ok()??;
    record(&context.recorder, &message.topic, |command| command.is_accepted = is_accepted);
    if message.qos == 2 && is_accepted {
        connection.send(|output| wire::reply(output, AckReply::PubRel(packet_id))).await.ok()?;
    }
    Some(is_accepted)
}

/// Tries to cancel the device's newest command, even if that has been sent.
async fn cancel_newest(context: &LoadContext, device: &str, node: usize) -> Option<()> {
    let path = format!("sessions/{device}/messages");
    let page = context.api.get(node, &path).await.ok()?;
    let newest = page["items"].as_array()?.last()?;
    let topic = newest["topic"].as_str()?;
    record(&context.recorder, topic, |command| command.is_cancel_requested = true);
    context.api.call(node, Method::DELETE, &format!("{path}/{}", newest["id"].as_str()?), None).await.ok()?;
    record(&context.recorder, topic, |command| command.is_cancel_confirmed = true);
    Some(())
}

/// Waits until every command has its receipt, or the timeout has passed.
pub async fn wait_for_last_receipts(recorder: &RunRecorder) {
    let deadline = recorder.now() + RECEIPT_TIMEOUT;
    while recorder.read(|history| history.commands.values().any(CommandRecord::lacks_receipt))
        && recorder.now() < deadline
    {
        sleep(POLL_INTERVAL).await;
    }
}
