//! Publishes consecutively numbered QoS 1 messages, and checks their order and completeness at the destination.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::Duration;

use bytes::BytesMut;
use rollcall_proto::codec;
use rollcall_proto::packet::{Packet, PacketId, Publish, QoS, Version};
use tokio::task::{JoinHandle, JoinSet};
use tokio::time::{Instant, sleep, sleep_until};

use super::SINK_TIMEOUT;
use crate::client::{ClientOptions, HANG_TIMEOUT, RawClient, Received, new_publish};
use crate::cluster::TestCluster;
use crate::node::TestNode;

pub const PUBLISHER_COUNT: u64 = 10;
/// The maximum number of unacknowledged messages per publisher.
const MAX_IN_FLIGHT: u64 = 50;
const RECONNECT_DELAY: Duration = Duration::from_millis(100);

/// A load of numbered messages. Client `meter-N` publishes to `meters/N`, and each payload is the message's number with
/// 64 digits.
#[derive(Clone, Copy)]
pub struct NumberedLoad {
    /// The total over all publishers.
    pub messages: u64,
    /// The time over which the messages are spread.
    pub duration: Duration,
}

/// Not all messages of a [`NumberedLoad`] have arrived yet.
#[derive(Debug, thiserror::Error)]
#[error("only {arrived} of {expected} messages have arrived")]
pub struct MessagesMissing {
    arrived: u64,
    expected: u64,
}

impl NumberedLoad {
    /// Starts the publishers in the background. They reconnect and resend until every message is acknowledged.
    pub fn publish(self, cluster: &TestCluster) -> JoinHandle<Vec<()>> {
        let nodes: Vec<SocketAddr> = cluster.nodes.iter().map(TestNode::mqtt).collect();
        let publishers: JoinSet<()> =
            (0..PUBLISHER_COUNT).map(|meter| self.run_publisher(meter, nodes.clone())).collect();
        tokio::spawn(publishers.join_all())
    }

    async fn run_publisher(self, meter: u64, nodes: Vec<SocketAddr>) {
        let started = Instant::now();
        let per_publisher = self.messages / PUBLISHER_COUNT;
        let options = ClientOptions::v5(format!("meter-{meter}"));
        let mut nodes = nodes.into_iter().cycle().skip(meter as usize);
        let mut client = None;
        for first in (0..per_publisher).step_by(MAX_IN_FLIGHT as usize) {
            sleep_until(started + self.duration.mul_f64(first as f64 / per_publisher as f64)).await;
            let mut unacknowledged: BTreeSet<u64> = (first..per_publisher.min(first + MAX_IN_FLIGHT)).collect();
            let deadline = Instant::now() + SINK_TIMEOUT;
            while !unacknowledged.is_empty() {
                assert!(Instant::now() < deadline, "no node acknowledges the messages of meter-{meter}");
                client = match client {
                    Some(connected) => send_window(connected, meter, first, &mut unacknowledged).await,
                    None => {
                        sleep(RECONNECT_DELAY).await;
                        let connected =
                            RawClient::try_connect(nodes.next().expect("the cluster has no nodes"), &options).await;
                        connected.ok().filter(|(_, ack)| !ack.reason.is_error()).map(|(client, _)| client)
                    }
                };
            }
        }
    }

    /// Checks lines of `CLIENT PAYLOAD` in order of arrival, and returns how many are duplicates. Panics if a message
    /// arrived before an earlier one.
    ///
    /// # Errors
    /// Fails while the last messages are missing.
    pub fn verify(self, lines: &[String]) -> Result<u64, MessagesMissing> {
        let mut expected = BTreeMap::<&str, u64>::new();
        for line in lines {
            let (client, number) = line.split_once(' ').expect("the line is not CLIENT PAYLOAD");
            let number: u64 = number.parse().expect("the payload is not a number");
            let next = expected.entry(client).or_default();
            assert!(number <= *next, "{client}: {number} arrived before {next}");
            *next += u64::from(number == *next);
        }
        let arrived: u64 = expected.values().sum();
        if arrived == self.messages {
            Ok(lines.len() as u64 - arrived)
        } else {
            Err(MessagesMissing { arrived, expected: self.messages })
        }
    }
}

/// Sends the `unacknowledged` messages, and removes each when its PUBACK arrives. Returns `None` if the connection
/// fails.
async fn send_window(
    mut client: RawClient,
    meter: u64,
    first: u64,
    unacknowledged: &mut BTreeSet<u64>,
) -> Option<RawClient> {
    let mut bytes = BytesMut::new();
    for number in unacknowledged.iter() {
        let message = new_publish(format!("meters/{meter}"), format!("{number:064}"), QoS::AtLeastOnce);
        let message = Publish { packet_id: PacketId::new((number - first + 1) as u16), ..message };
        codec::encode(&Packet::Publish(message), Version::V5, &mut bytes).expect("failed to encode a PUBLISH");
    }
    client.send_raw(&bytes).await.ok()?;
    while !unacknowledged.is_empty() {
        match client.receive(HANG_TIMEOUT).await {
            Received::Packet(Packet::PubAck(ack)) if !ack.reason.is_error() => {
                unacknowledged.remove(&(first + u64::from(ack.packet_id.get()) - 1))
            }
            Received::Packet(_) | Received::Closed | Received::TimedOut => return None,
        };
    }
    Some(client)
}
