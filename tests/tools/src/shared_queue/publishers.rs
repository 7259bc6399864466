//! The publishers. Each has its own connection and topic, and at most one unacknowledged message.

use std::net::SocketAddr;
use std::time::Duration;

use futures_util::{StreamExt as _, stream};
use rollcall_testkit::client::{ClientOptions, RawClient};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until};

use super::deliveries::numbered_payload;
use super::nats::NatsClient;

const MAX_CONCURRENT_CONNECTS: usize = 100;

/// The protocol that publishers use.
#[derive(Debug, Clone, Copy)]
pub enum PublishProtocol {
    Mqtt,
    Nats,
}

enum PublisherClient {
    Mqtt(RawClient),
    Nats(NatsClient),
}

struct FleetPublisher {
    index: u32,
    client: PublisherClient,
    /// The number of its messages that the broker has acknowledged.
    acknowledged: u32,
}

impl FleetPublisher {
    async fn connect(protocol: PublishProtocol, node: SocketAddr, index: u32) -> Self {
        let client = match protocol {
            PublishProtocol::Mqtt => {
                // The keep alive is longer than any run, so that publishers need not ping.
                let options = ClientOptions::v5(format!("device-{index}")).keep_alive(u16::MAX);
                PublisherClient::Mqtt(RawClient::connect(node, &options).await)
            }
            PublishProtocol::Nats => {
                PublisherClient::Nats(NatsClient::connect(node).await.expect("failed to connect to NATS"))
            }
        };
        Self { index, client, acknowledged: 0 }
    }

    /// Publishes the next message, and waits until the broker acknowledges that it is in the queue.
    async fn publish_next(&mut self) {
        let index = self.index;
        let payload = numbered_payload(index, self.acknowledged);
        match &mut self.client {
            PublisherClient::Mqtt(client) => {
                let is_accepted = client.try_publish(&format!("fleet/{index}"), &payload).await;
                assert!(is_accepted, "a message of publisher {index} was refused");
            }
            PublisherClient::Nats(client) => client.publish_to_stream(&format!("fleet.{index}"), &payload).await,
        }
        self.acknowledged += 1;
    }
}

/// All publishers, spread over the nodes.
pub struct PublisherFleet(Vec<FleetPublisher>);

impl PublisherFleet {
    pub async fn connect(protocol: PublishProtocol, nodes: &[SocketAddr], count: u32) -> Self {
        let connect = |index| FleetPublisher::connect(protocol, nodes[index as usize % nodes.len()], index);
        Self(stream::iter(0..count).map(connect).buffer_unordered(MAX_CONCURRENT_CONNECTS).collect().await)
    }

    /// Publishes `messages` in total, with the publishers in turn, and waits until all are acknowledged.
    ///
    /// One message is due every `interval`. A publisher that is behind sends as soon as it has its acknowledgement.
    pub async fn publish(&mut self, messages: u32, interval: Duration) {
        let started = Instant::now();
        let publisher_count = self.0.len();
        let mut tasks = JoinSet::new();
        for mut publisher in self.0.drain(..) {
            tasks.spawn(async move {
                for position in (publisher.index..messages).step_by(publisher_count) {
                    sleep_until(started + interval * position).await;
                    publisher.publish_next().await;
                }
                publisher
            });
        }
        self.0 = tasks.join_all().await;
    }

    /// Returns how many messages the broker has acknowledged so far.
    pub fn acknowledged(&self) -> u64 {
        self.0.iter().map(|publisher| u64::from(publisher.acknowledged)).sum()
    }
}
