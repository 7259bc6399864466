//! Simulates command-line publishers, for P3. Each connects, publishes at QoS 0, sends DISCONNECT and closes
//! immediately. The subscriber must receive every message.

use std::collections::BTreeSet;
use std::time::Duration;

use parking_lot::Mutex;
use rand::Rng;
use rand::rngs::SmallRng;

use crate::history::{DeliveryExpectation, DeliveryRound};
use crate::load::LoadContext;
use crate::load::recorded::{RecordedConnection, clean_connect};
use crate::mqtt::link::ConnectionError;
use crate::mqtt::wire::MqttVersion;

/// How many messages each publisher sends. The first is retained.
const MESSAGES_PER_PUBLISHER: usize = 5;
/// The subscriber moves to another node after this many publishers.
const PUBLISHERS_PER_SUBSCRIBER: usize = 8;
/// How long the subscriber waits for a publisher's messages. Without a fault, only a busy machine delays them.
const ARRIVAL_TIMEOUT: Duration = Duration::from_secs(5);

/// Runs one subscriber and its publishers until the workload stops.
pub async fn run(context: LoadContext, worker: usize, mut rng: SmallRng) {
    let mut number = 0u64;
    while context.is_running() {
        context.pause_between_rounds(&mut rng).await;
        let subscriber_node = context.random_node(&mut rng);
        if run_rounds(&context, worker, &mut number, subscriber_node, &mut rng).await.is_err() {
            context.sleep_random(&mut rng, 50..200).await;
        }
    }
}

async fn run_rounds(
    context: &LoadContext,
    worker: usize,
    number: &mut u64,
    subscriber_node: usize,
    rng: &mut SmallRng,
) -> Result<(), ConnectionError> {
    let subscriber = clean_connect(format!("one-shot-subscriber-{worker}"), MqttVersion::V5);
    let mut subscriber = RecordedConnection::open(context, subscriber_node, &subscriber).await?;
    subscriber.subscribe(&format!("one-shot/{worker}/#"), 0).await?;
    for _ in 0..PUBLISHERS_PER_SUBSCRIBER {
        if !context.is_running() {
            break;
        }
        *number += 1;
        let topic = |index: usize| format!("one-shot/{worker}/{index}");
        let messages: Vec<(String, String)> =
            (0..MESSAGES_PER_PUBLISHER).map(|index| (topic(index), format!("{number}.{index}"))).collect();
        let publisher_node = context.random_node(rng);
        let version = if rng.random_bool(0.5) { MqttVersion::V5 } else { MqttVersion::V311 };
        let publisher =
            RecordedConnection::open(context, publisher_node, &clean_connect(format!("one-shot-{worker}"), version))
                .await?;
        let published_at = context.recorder.now();
        publisher.publish_and_close(&messages).await;
        let missing: Mutex<BTreeSet<&str>> = Mutex::new(messages.iter().map(|(_, payload)| payload.as_str()).collect());
        let received = subscriber.wait_for_message(ARRIVAL_TIMEOUT, |message| {
            let mut missing = missing.lock();
            std::str::from_utf8(&message.payload).is_ok_and(|payload| missing.remove(payload)) && missing.is_empty()
        });
        let received = received.await;
        let arrived = received == Ok(Some(()));
        let interrupted = received.is_err();
        let ended_at = context.recorder.now();
        let missing: Vec<&str> = missing.into_inner().into_iter().collect();
        let topic = format!("{} of one-shot-{worker}", missing.join(", "));
        let round = DeliveryRound {
            expectation: DeliveryExpectation::BeforeDisconnect,
            topic,
            subscriber_node,
            publisher_node,
            published_at,
            ended_at,
            arrived,
            interrupted,
        };
        context.recorder.update(|history| history.rounds.push(round));
        received?;
        context.sleep_random(rng, 20..200).await;
    }
    subscriber.disconnect().await;
    Ok(())
}
