//! Tests the SUBACK and UNSUBACK barriers with `rumqttc`, for P3.
//!
//! A message that is published on another node right after the SUBACK must arrive. One that is published after the
//! UNSUBACK must not.

use std::time::Duration;

use rand::Rng;
use rand::rngs::SmallRng;

use crate::client::{RumqttClient, RumqttError};
use crate::history::{DeliveryExpectation, DeliveryRound, OperationKind};
use crate::load::{DELIVERY_TIMEOUT, LoadContext};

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
    async fn run(&self, check_unsubscribe: bool) -> Result<(), RumqttError> {
        let ports = &self.context.mqtt_ports;
        let worker = self.worker;
        let mut publisher = self
            .timed(
                OperationKind::Connect,
                RumqttClient::connect(&format!("publisher-{worker}"), ports[self.publisher_node]),
            )
            .await?;
        let mut subscriber = self
            .timed(
                OperationKind::Connect,
                RumqttClient::connect(&format!("subscriber-{worker}"), ports[self.subscriber_node]),
            )
            .await?;
        self.timed(OperationKind::Subscribe, subscriber.subscribe(&self.topic)).await?;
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

    async fn timed<T>(
        &self,
        kind: OperationKind,
        operation: impl Future<Output = Result<T, RumqttError>>,
    ) -> Result<T, RumqttError> {
        let started_at = self.context.recorder.now();
        let result = operation.await;
        self.context.recorder.record_operation(kind, started_at, result.is_ok());
        result
    }

    async fn publish_and_record(
        &self,
        expectation: DeliveryExpectation,
        publisher: &mut RumqttClient,
        subscriber: &mut RumqttClient,
        timeout: Duration,
    ) -> Result<(), RumqttError> {
        let published_at = self.context.recorder.now();
        let payload = format!("{} {expectation:?}", self.topic);
        self.timed(OperationKind::Publish, publisher.publish(&self.topic, &payload)).await?;
        let received = subscriber.wait_for_message(&payload, timeout).await;
        let round = DeliveryRound {
            expectation,
            topic: self.topic.clone(),
            subscriber_node: self.subscriber_node,
            publisher_node: self.publisher_node,
            published_at,
            ended_at: self.context.recorder.now(),
            arrived: received.is_ok(),
            interrupted: !matches!(received, Ok(()) | Err(RumqttError::Timeout)),
        };
        self.context.recorder.update(|history| history.rounds.push(round));
        match received {
            Ok(()) | Err(RumqttError::Timeout) => Ok(()),
            Err(error) => Err(error),
        }
    }
}
