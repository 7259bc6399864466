//! A queue under benchmark: a running cluster and its consumers.

use rollcall_testkit::bench::BenchBroker;
use tokio::task::JoinSet;

use super::deliveries::DeliveryLog;
use super::publishers::{PublishProtocol, PublisherFleet};

/// A cluster with one queue. Dropping it stops the consumers and kills the nodes.
pub struct BenchQueue {
    /// The row's name in the table.
    pub label: String,
    pub consumers: JoinSet<()>,
    pub deliveries: DeliveryLog,
    pub broker: BenchBroker,
    protocol: PublishProtocol,
}

impl BenchQueue {
    /// Creates it without consumers.
    pub fn new(label: String, broker: BenchBroker, protocol: PublishProtocol) -> Self {
        Self { label, consumers: JoinSet::new(), deliveries: DeliveryLog::default(), broker, protocol }
    }

    /// Connects `count` publishers, and waits until the nodes have finished the resulting work.
    pub async fn connect_publishers(&self, count: u32) -> PublisherFleet {
        let nodes = match self.protocol {
            PublishProtocol::Mqtt => &self.broker.addresses,
            PublishProtocol::Nats => &self.broker.native_addresses,
        };
        let publishers = PublisherFleet::connect(self.protocol, nodes, count).await;
        self.broker.wait_until_idle().await;
        publishers
    }
}
