//! A client with a few stored messages of its own, which measures what the load of others does to its latency.

use std::net::SocketAddr;
use std::thread;
use std::time::Duration;

use rollcall_testkit::client::ClientOptions;
use rollcall_testkit::latency::Latencies;
use tokio::sync::oneshot;

use super::deliveries::DeliveryLog;
use super::publishers::{PublishProtocol, PublisherFleet};
use super::rollcall::{FLEET_FILTER, consume, subscribe};

const PUBLISH_INTERVAL: Duration = Duration::from_millis(2);
/// Each has one message in flight. So a stall of up to a second counts for every message that was due during it.
const PUBLISHER_COUNT: u32 = 500;

/// Publishes to a persistent session at a fixed rate. It has its own thread, so that the other load cannot delay it.
pub struct Bystander {
    deliveries: DeliveryLog,
    stop: oneshot::Sender<()>,
    thread: thread::JoinHandle<()>,
}

impl Bystander {
    pub async fn start(node: SocketAddr) -> Self {
        let deliveries = DeliveryLog::default();
        let (stop, stopped) = oneshot::channel();
        let (connected, has_connected) = oneshot::channel();
        let recorded = deliveries.clone();
        let thread = thread::spawn(move || publish_until_stopped(node, recorded, connected, stopped));
        has_connected.await.expect("the bystander failed to connect");
        Bystander { deliveries, stop, thread }
    }

    /// Returns the times from publish to delivery since the previous call.
    pub fn take_latencies(&self) -> Latencies {
        self.deliveries.take_latencies()
    }

    pub fn stop(self) {
        drop(self.stop);
        self.thread.join().expect("the bystander has failed");
    }
}

#[tokio::main(flavor = "current_thread")]
async fn publish_until_stopped(
    node: SocketAddr,
    deliveries: DeliveryLog,
    connected: oneshot::Sender<()>,
    stopped: oneshot::Receiver<()>,
) {
    let subscriber = subscribe(node, &ClientOptions::v5("bystander").persistent(), FLEET_FILTER).await;
    let mut publishers = PublisherFleet::connect(PublishProtocol::Mqtt, &[node], PUBLISHER_COUNT).await;
    connected.send(()).expect("the benchmark has ended");
    tokio::select! {
        () = consume(subscriber, |payload| deliveries.record(payload)) => {}
        () = publishers.publish(u32::MAX, PUBLISH_INTERVAL) => {}
        _ = stopped => {}
    }
}
