//! Tests the SUBACK and UNSUBACK barriers, for P3.
//!
//! A message that is published on another node right after the SUBACK must arrive. One that is published after the
//! UNSUBACK must not.

use std::time::Duration;

use rand::Rng;
use rand::rngs::SmallRng;

use crate::history::{DeliveryExpectation, DeliveryRound};
use crate::load::recorded::{RecordedConnection, clean_connect};
use crate::load::{DELIVERY_TIMEOUT, LoadContext};
use crate::mqtt::link::ConnectionError;
use crate::mqtt::wire::MqttVersion;

/// How long to wait for a message that must not arrive.
const NO_DELIVERY_WAIT: Duration = Duration::from_millis(150);

/// Runs rounds between random pairs of nodes until the workload stops.
pub async fn run(context: LoadContext, worker: usize, mut rng: SmallRng) {
    let mut number = 0u64;
    while context.is_running() {
        number += 1;
        let (subscriber_node, publisher_node) = context.random_node_pair(&mut rng);
        let topic = format!("barrier/{worker}/{number}");
        let round = BarrierRound { context: &context, worker, topic, subscriber_node, publisher_node };
        if round.run(rng.random_bool(0.25)).await.is_err() {
            context.sleep_random(&mut rng, 50..200).await;
        }
        context.pause_between_rounds(&mut rng).await;
    }
}

struct BarrierRound<'a> {
    context: &'a LoadContext,
    worker: usize,
    topic: String,
    subscriber_node: usize,
    publisher_node: usize,
}

impl BarrierRound<'_> {
    async fn run(&self, check_unsubscribe: bool) -> Result<(), ConnectionError> {
        let mut publisher = self.connect("publisher", self.publisher_node).await?;
        let mut subscriber = self.connect("subscriber", self.subscriber_node).await?;
        subscriber.subscribe(&self.topic, 1).await?;
        self.publish_and_record(DeliveryExpectation::Live, &mut publisher, &mut subscriber, DELIVERY_TIMEOUT).await?;
        if check_unsubscribe {
            subscriber.unsubscribe(&self.topic).await?;
            self.publish_and_record(
                DeliveryExpectation::AfterUnsubscribe,
                &mut publisher,
                &mut subscriber,
                NO_DELIVERY_WAIT,
            )
            .await?;
        }
        subscriber.disconnect().await;
        publisher.disconnect().await;
        Ok(())
    }

    async fn connect(&self, role: &str, node: usize) -> Result<RecordedConnection, ConnectionError> {
        let connect = clean_connect(format!("{role}-{}", self.worker), MqttVersion::V5);
        RecordedConnection::open(self.context, node, &connect).await
    }

    async fn publish_and_record(
        &self,
        expectation: DeliveryExpectation,
        publisher: &mut RecordedConnection,
        subscriber: &mut RecordedConnection,
        timeout: Duration,
    ) -> Result<(), ConnectionError> {
        let published_at = self.context.recorder.now();
        let payload = format!("{} {expectation:?}", self.topic);
        publisher.publish(&self.topic, &payload, false).await?;
        let received = subscriber.wait_for_message(timeout, |message| message.payload == payload.as_bytes()).await;
        let round = DeliveryRound {
            expectation,
            topic: self.topic.clone(),
            subscriber_node: self.subscriber_node,
            publisher_node: self.publisher_node,
            published_at,
            ended_at: self.context.recorder.now(),
            arrived: received == Ok(Some(())),
            interrupted: received.is_err(),
        };
        self.context.recorder.update(|history| history.rounds.push(round));
        received.map(drop)
    }
}
