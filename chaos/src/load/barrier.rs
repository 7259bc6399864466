//! Tests the SUBACK and UNSUBACK barriers, and the route lease, for P3.
//!
//! A message that is published on another node right after the SUBACK must arrive. One that is published after the
//! UNSUBACK must not. The publisher stays connected, because a node that is cut off would accept no new one.

use std::time::Duration;

use rand::Rng;
use rand::rngs::SmallRng;

use crate::history::{DeliveryExpectation, DeliveryRound};
use crate::load::recorded::{RecordedConnection, clean_connect};
use crate::load::{DELIVERY_TIMEOUT, LoadContext, other_node};
use crate::mqtt::link::ConnectionError;
use crate::mqtt::wire::{ConnectPacket, MqttVersion};

/// How long to wait for a message that must not arrive.
const NO_DELIVERY_WAIT: Duration = Duration::from_millis(150);
const SESSION_EXPIRY_SECS: u32 = 30;

/// Publishes on one node for subscribers on the others, until the workload stops.
pub async fn run(context: LoadContext, worker: usize, rng: SmallRng) {
    let mut client = BarrierClient { context: &context, worker, round_count: 0, rng };
    while context.is_running() {
        if client.run_rounds().await.is_err() {
            context.sleep_random(&mut client.rng, 50..200).await;
        }
    }
}

struct BarrierClient<'a> {
    context: &'a LoadContext,
    worker: usize,
    round_count: u64,
    rng: SmallRng,
}

impl BarrierClient<'_> {
    /// Runs rounds with one connection of the publisher, until that fails.
    async fn run_rounds(&mut self) -> Result<(), ConnectionError> {
        let connect = clean_connect(format!("publisher-{}", self.worker), MqttVersion::V5);
        let node = self.worker % self.context.permanent_nodes;
        let mut publisher = RecordedConnection::open(self.context, node, &connect).await?;
        while self.context.is_running() {
            self.round_count += 1;
            let topic = format!("barrier/{}/{}", self.worker, self.round_count);
            match self.subscribe(node, &topic).await {
                Ok(subscriber) => self.run_round(&topic, &mut publisher, subscriber).await?,
                Err(_) => {
                    publisher.ping().await?;
                    self.context.sleep_random(&mut self.rng, 50..200).await;
                }
            }
            self.context.pause_between_rounds(&mut self.rng).await;
        }
        publisher.disconnect().await;
        Ok(())
    }

    /// Subscribes a new session. A persistent one is matched on the publisher's node, and a clean one on its own too.
    async fn subscribe(&mut self, publisher_node: usize, topic: &str) -> Result<RecordedConnection, ConnectionError> {
        let node = other_node(publisher_node, self.context.active_node_count(), &mut self.rng);
        let connect = ConnectPacket {
            session_expiry_secs: if self.rng.random() { SESSION_EXPIRY_SECS } else { 0 },
            ..clean_connect(format!("subscriber-{}", self.worker), MqttVersion::V5)
        };
        let mut subscriber = RecordedConnection::open(self.context, node, &connect).await?;
        subscriber.subscribe(topic, 1).await?;
        Ok(subscriber)
    }

    async fn run_round(
        &self,
        topic: &str,
        publisher: &mut RecordedConnection,
        mut subscriber: RecordedConnection,
    ) -> Result<(), ConnectionError> {
        self.publish_and_record(topic, DeliveryExpectation::Live, publisher, &mut subscriber).await?;
        subscriber.unsubscribe(topic).await?;
        self.publish_and_record(topic, DeliveryExpectation::AfterUnsubscribe, publisher, &mut subscriber).await?;
        subscriber.disconnect().await;
        Ok(())
    }

    async fn publish_and_record(
        &self,
        topic: &str,
        expectation: DeliveryExpectation,
        publisher: &mut RecordedConnection,
        subscriber: &mut RecordedConnection,
    ) -> Result<(), ConnectionError> {
        let published_at = self.context.recorder.now();
        let payload = format!("{topic} {expectation:?}");
        publisher.publish(topic, &payload, false).await?;
        let timeout = if expectation == DeliveryExpectation::Live { DELIVERY_TIMEOUT } else { NO_DELIVERY_WAIT };
        let received = subscriber.wait_for_message(timeout, |message| message.payload == payload.as_bytes()).await;
        let round = DeliveryRound {
            expectation,
            topic: topic.to_owned(),
            subscriber_node: subscriber.node(),
            publisher_node: publisher.node(),
            published_at,
            ended_at: self.context.recorder.now(),
            arrived: received == Ok(Some(())),
            interrupted: received.is_err(),
        };
        self.context.recorder.update(|history| history.rounds.push(round));
        received.map(drop)
    }
}
