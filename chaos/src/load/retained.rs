//! Retains a message on one node and subscribes on another, for P3 and P8. After the PUBACK, the subscriber must get
//! that message or a later one.

use rand::rngs::SmallRng;

use crate::history::{DeliveryExpectation, DeliveryRound, RunTime};
use crate::load::recorded::{RecordedConnection, clean_connect};
use crate::load::{DELIVERY_TIMEOUT, LoadContext};
use crate::mqtt::link::ConnectionError;
use crate::mqtt::wire::{MqttVersion, PublishPacket};

/// Publishes and checks numbered retained messages until the workload stops.
pub async fn run(context: LoadContext, worker: usize, mut rng: SmallRng) {
    let topic = format!("retained/{worker}");
    let mut number = 0u64;
    // The number, send time and node of the last acknowledged message.
    let mut last_acknowledged: Option<(u64, RunTime, usize)> = None;
    while context.is_running() {
        context.pause_between_rounds(&mut rng).await;
        number += 1;
        let (subscriber_node, publisher_node) = context.random_node_pair(&mut rng);
        let sent_at = context.recorder.now();
        if publish_retained(&context, publisher_node, &topic, worker, number).await.is_ok() {
            last_acknowledged = Some((number, sent_at, publisher_node));
        }
        match last_acknowledged {
            Some(last_acknowledged) => {
                check_retained(&context, subscriber_node, &topic, worker, last_acknowledged).await
            }
            None => context.sleep_random(&mut rng, 50..250).await,
        }
        context.sleep_random(&mut rng, 20..300).await;
    }
    // Check once more after all faults are healed.
    if let Some(last_acknowledged) = last_acknowledged {
        let subscriber_node = context.random_node(&mut rng);
        check_retained(&context, subscriber_node, &topic, worker, last_acknowledged).await;
    }
}

async fn publish_retained(
    context: &LoadContext,
    publisher_node: usize,
    topic: &str,
    worker: usize,
    number: u64,
) -> Result<(), ConnectionError> {
    let mut connection = RecordedConnection::open(
        context,
        publisher_node,
        &clean_connect(format!("retainer-{worker}"), MqttVersion::V5),
    )
    .await?;
    connection.publish(topic, &number.to_string(), true).await?;
    connection.disconnect().await;
    Ok(())
}

async fn check_retained(
    context: &LoadContext,
    subscriber_node: usize,
    topic: &str,
    worker: usize,
    (min_number, published_at, publisher_node): (u64, RunTime, usize),
) {
    let number = |message: &PublishPacket| std::str::from_utf8(&message.payload).ok()?.parse::<u64>().ok();
    // An unacknowledged message may have been stored, but must not replace a later one.
    let is_later = |number: u64| number >= min_number;
    let received = async {
        let mut connection = RecordedConnection::open(
            context,
            subscriber_node,
            &clean_connect(format!("looker-{worker}"), MqttVersion::V5),
        )
        .await?;
        connection.subscribe(topic, 1).await?;
        let found =
            connection.wait_for_message(DELIVERY_TIMEOUT, |message| number(message).is_some_and(is_later)).await;
        connection.disconnect().await;
        found
    };
    let received: Result<Option<()>, ConnectionError> = received.await;
    let round = DeliveryRound {
        expectation: DeliveryExpectation::Retained,
        topic: format!("{topic} number {min_number}"),
        subscriber_node,
        publisher_node,
        published_at,
        ended_at: context.recorder.now(),
        arrived: received == Ok(Some(())),
        interrupted: received.is_err(),
    };
    context.recorder.update(|history| history.rounds.push(round));
}
