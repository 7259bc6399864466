//! Tests the SUBACK and UNSUBACK barriers, and the route lease, for P3.
//!
//! A message that is published on another node right after the SUBACK must arrive. One that is published after the
//! UNSUBACK must not. The publisher stays connected, because a node that is cut off would accept no new one.
//!
//! A message that is retained while the subscription is being made must arrive too.

use std::time::Duration;

use rand::Rng;
use rand::rngs::SmallRng;
use tokio::time::sleep;

use crate::history::{DeliveryExpectation, DeliveryRound, RunTime};
use crate::load::recorded::{RecordedConnection, clean_connect};
use crate::load::{DELIVERY_TIMEOUT, LoadContext, other_node};
use crate::mqtt::link::ConnectionError;
use crate::mqtt::wire::{ConnectPacket, MqttVersion};

/// How long to wait for a message that must not arrive.
const NO_DELIVERY_WAIT: Duration = Duration::from_millis(150);
const SESSION_EXPIRY_SECS: u32 = 30;
/// One of this many rounds is followed by a race between a subscription and a retained message.
const ROUNDS_PER_RACE: u64 = 2;
/// Each side of a race starts after up to about the time of two commits.
const RACE_DELAYS_MS: std::ops::Range<u64> = 0..50;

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
            if self.round_count.is_multiple_of(ROUNDS_PER_RACE) {
                self.race_with_retained(&format!("{topic}/retained"), &mut publisher).await?;
            }
            self.context.pause_between_rounds(&mut self.rng).await;
        }
        publisher.disconnect().await;
        Ok(())
    }

    /// Subscribes a new session. A persistent one is matched on the publisher's node, and a clean one on its own too.
    async fn subscribe(&mut self, publisher_node: usize, topic: &str) -> Result<RecordedConnection, ConnectionError> {
        let mut subscriber = self.connect("subscriber", publisher_node).await?;
        subscriber.subscribe(topic, 1).await?;
        Ok(subscriber)
    }

    /// Starts a new session, which is persistent or clean, on another node than the publisher's.
    async fn connect(&mut self, name: &str, publisher_node: usize) -> Result<RecordedConnection, ConnectionError> {
        let node = other_node(publisher_node, self.context.active_node_count(), &mut self.rng);
        let connect = ConnectPacket {
            session_expiry_secs: if self.rng.random() { SESSION_EXPIRY_SECS } else { 0 },
            ..clean_connect(format!("{name}-{}", self.worker), MqttVersion::V5)
        };
        RecordedConnection::open(self.context, node, &connect).await
    }

    /// Retains a message on a new topic that has one subscriber, while a second one subscribes. Fails if the publisher does.
    async fn race_with_retained(
        &mut self,
        topic: &str,
        publisher: &mut RecordedConnection,
    ) -> Result<(), ConnectionError> {
        let Ok(mut earlier) = self.subscribe(publisher.node(), topic).await else { return Ok(()) };
        let Ok(mut racing) = self.connect("racer", publisher.node()).await else { return Ok(()) };
        let [publish_delay, subscribe_delay] =
            [(); 2].map(|()| Duration::from_millis(self.rng.random_range(RACE_DELAYS_MS)));
        let published_at = self.context.recorder.now();
        let (is_retained, subscribed) = tokio::join!(
            async {
                sleep(publish_delay).await;
                publisher.try_retain(topic, topic).await
            },
            async {
                sleep(subscribe_delay).await;
                racing.subscribe(topic, 1).await
            },
        );
        if is_retained? && subscribed.is_ok() {
            for subscriber in [&mut earlier, &mut racing] {
                let received = subscriber.wait_for_message(DELIVERY_TIMEOUT, |message| message.topic == topic).await;
                let expectation = DeliveryExpectation::RetainedAroundSubscribe;
                self.record_round(expectation, topic, publisher, subscriber, published_at, &received);
            }
        }
        tokio::join!(earlier.disconnect(), racing.disconnect());
        publisher.try_retain(topic, "").await.map(drop)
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
        self.record_round(expectation, topic, publisher, subscriber, published_at, &received);
        received.map(drop)
    }

    fn record_round(
        &self,
        expectation: DeliveryExpectation,
        topic: &str,
        publisher: &RecordedConnection,
        subscriber: &RecordedConnection,
        published_at: RunTime,
        received: &Result<Option<()>, ConnectionError>,
    ) {
        let round = DeliveryRound {
            expectation,
            topic: topic.to_owned(),
            subscriber_node: subscriber.node(),
            publisher_node: publisher.node(),
            published_at,
            ended_at: self.context.recorder.now(),
            arrived: *received == Ok(Some(())),
            interrupted: received.is_err(),
        };
        self.context.recorder.update(|history| history.rounds.push(round));
    }
}
