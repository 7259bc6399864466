//! Retains thousands of messages and subscribes to all of them with one filter, for P3. Every message must arrive, with
//! clean and with persistent sessions.

use std::collections::BTreeSet;
use std::time::Duration;

use parking_lot::Mutex;
use rand::Rng;
use rand::rngs::SmallRng;

use crate::history::{DeliveryExpectation, DeliveryRound};
use crate::load::recorded::{RecordedConnection, clean_connect};
use crate::load::{DELIVERY_TIMEOUT, LoadContext};
use crate::mqtt::link::ConnectionError;
use crate::mqtt::wire::{ConnectPacket, MqttVersion};

/// How many messages are retained: more than one session's inbox holds on a small broker with default settings.
const RETAINED_MESSAGE_COUNT: usize = 3_000;
const PUBLISH_BATCH_SIZE: usize = 50;
/// The Session Expiry Interval of the subscriber in the rounds with a persistent session.
const SUBSCRIBER_SESSION_EXPIRY_SECS: u32 = 60;
/// The pause between rounds, which leaves CPU time for the other clients.
const ROUND_PAUSE_MS: std::ops::Range<u64> = 1_000..8_000;
/// A persistent subscriber reconnects after this long, in the middle of the delivery.
const RECONNECT_INTERVAL: Duration = Duration::from_millis(700);

/// Publishes the retained messages once, then collects them repeatedly until the workload stops.
pub async fn run(context: LoadContext, worker: usize, mut rng: SmallRng) {
    let topic_and_payload = |index| (format!("collection/{worker}/{index}"), format!("{index}"));
    let messages: Vec<(String, String)> =
        (0..context.bulk_size(RETAINED_MESSAGE_COUNT)).map(topic_and_payload).collect();
    while context.is_running() && publish_retained(&context, worker, &messages, &mut rng).await.is_err() {
        context.sleep_random(&mut rng, 50..200).await;
    }
    let mut number = 0u64;
    while context.is_running() {
        number += 1;
        if collect_retained(&context, worker, number, &messages, &mut rng).await.is_err() {
            context.sleep_random(&mut rng, 50..200).await;
        }
        context.sleep_random(&mut rng, ROUND_PAUSE_MS).await;
    }
}

async fn publish_retained(
    context: &LoadContext,
    worker: usize,
    messages: &[(String, String)],
    rng: &mut SmallRng,
) -> Result<(), ConnectionError> {
    let client = clean_connect(format!("curator-{worker}"), MqttVersion::V5);
    let mut connection = RecordedConnection::open(context, context.random_node(rng), &client).await?;
    for batch in messages.chunks(PUBLISH_BATCH_SIZE) {
        connection.publish_all(batch, true).await?;
    }
    connection.disconnect().await;
    Ok(())
}

async fn collect_retained(
    context: &LoadContext,
    worker: usize,
    number: u64,
    messages: &[(String, String)],
    rng: &mut SmallRng,
) -> Result<(), ConnectionError> {
    let node = context.random_node(rng);
    let is_persistent = rng.random_bool(0.5);
    let client_id = format!("collector-{worker}.{number}");
    let first = ConnectPacket {
        session_expiry_secs: if is_persistent { SUBSCRIBER_SESSION_EXPIRY_SECS } else { 0 },
        ..clean_connect(client_id, MqttVersion::V5)
    };
    let mut connection = RecordedConnection::open(context, node, &first).await?;
    let published_at = context.recorder.now();
    connection.subscribe(&format!("collection/{worker}/#"), 1).await?;
    let missing: Mutex<BTreeSet<&str>> = Mutex::new(messages.iter().map(|(topic, _)| topic.as_str()).collect());
    let is_last = |topic: &str| {
        let mut missing = missing.lock();
        missing.remove(topic) && missing.is_empty()
    };
    let received = loop {
        let timeout = if is_persistent { RECONNECT_INTERVAL } else { DELIVERY_TIMEOUT };
        let received = connection.wait_for_message(timeout, |message| is_last(&message.topic)).await;
        let in_time = context.recorder.now() < published_at + DELIVERY_TIMEOUT;
        if received == Ok(Some(())) || !is_persistent || !in_time {
            break received;
        }
        // The next connection of the session must receive the rest.
        connection.abort();
        connection = RecordedConnection::open(
            context,
            context.random_node(rng),
            &ConnectPacket { clean_start: false, ..first.clone() },
        )
        .await?;
    };
    let round = DeliveryRound {
        expectation: if is_persistent {
            DeliveryExpectation::RetainedAcrossReconnects
        } else {
            DeliveryExpectation::Retained
        },
        topic: format!("{} of {} messages of collection/{worker}", missing.lock().len(), messages.len()),
        subscriber_node: node,
        publisher_node: node,
        published_at,
        ended_at: context.recorder.now(),
        arrived: received == Ok(Some(())),
        interrupted: received.is_err(),
    };
    context.recorder.update(|history| history.rounds.push(round));
    received?;
    connection.disconnect().await;
    Ok(())
}
