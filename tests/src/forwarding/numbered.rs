//! Publishers whose QoS 1 messages count up, and that send again what was not acknowledged.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::Duration;

use bytes::BytesMut;
use rollcall_proto::codec;
use rollcall_proto::packet::{Packet, PacketId, Publish, QoS, Version};
use tokio::task::{JoinHandle, JoinSet};
use tokio::time::{Instant, sleep, sleep_until};

use super::PATIENCE;
use crate::client::{Options, RawClient, Received, SOON, publication};
use crate::cluster::TestCluster;
use crate::node::Node;

pub const PUBLISHERS: u64 = 10;
/// Messages that each has on their way.
const WINDOW: u64 = 50;
const RECONNECT: Duration = Duration::from_millis(100);

/// `meter-N` publishes to `meters/N`. Each payload is its number, with 64 digits.
#[derive(Clone, Copy)]
pub struct Numbered {
    /// From all publishers together.
    pub messages: u64,
    pub lasting: Duration,
}

impl Numbered {
    pub fn publish(self, cluster: &TestCluster) -> JoinHandle<Vec<()>> {
        let nodes: Vec<SocketAddr> = cluster.nodes.iter().map(Node::mqtt).collect();
        let publishers: JoinSet<()> = (0..PUBLISHERS).map(|meter| self.publisher(meter, nodes.clone())).collect();
        tokio::spawn(publishers.join_all())
    }

    async fn publisher(self, meter: u64, nodes: Vec<SocketAddr>) {
        let began = Instant::now();
        let each = self.messages / PUBLISHERS;
        let options = Options::v5(format!("meter-{meter}"));
        let mut nodes = nodes.into_iter().cycle().skip(meter as usize);
        let mut client = None;
        for first in (0..each).step_by(WINDOW as usize) {
            sleep_until(began + self.lasting.mul_f64(first as f64 / each as f64)).await;
            let mut open: BTreeSet<u64> = (first..each.min(first + WINDOW)).collect();
            let deadline = Instant::now() + PATIENCE;
            while !open.is_empty() {
                assert!(Instant::now() < deadline, "no node acknowledges the messages of meter-{meter}");
                client = match client {
                    Some(connected) => send(connected, meter, first, &mut open).await,
                    None => {
                        sleep(RECONNECT).await;
                        let connected = RawClient::try_connect(nodes.next().expect("a node"), &options).await;
                        connected.ok().filter(|(_, ack)| !ack.reason.is_error()).map(|(client, _)| client)
                    }
                };
            }
        }
    }

    /// Takes lines of `CLIENT PAYLOAD` in the order of their arrival, and returns how many are duplicates. Panics if a
    /// message has come before an earlier one.
    ///
    /// # Errors
    /// While the last ones are missing.
    pub fn judge(self, lines: &[String]) -> Result<u64, String> {
        let mut expected = BTreeMap::<&str, u64>::new();
        for line in lines {
            let (client, number) = line.split_once(' ').expect("a client and a number");
            let number: u64 = number.parse().expect("a number");
            let next = expected.entry(client).or_default();
            assert!(number <= *next, "{client}: {number} has come before {next}");
            *next += u64::from(number == *next);
        }
        let arrived: u64 = expected.values().sum();
        if arrived == self.messages { Ok(lines.len() as u64 - arrived) } else { Err(format!("{arrived} have arrived")) }
    }
}

/// Takes what is acknowledged out of `open`. `None` if the connection has failed.
async fn send(mut client: RawClient, meter: u64, first: u64, open: &mut BTreeSet<u64>) -> Option<RawClient> {
    let mut bytes = BytesMut::new();
    for number in open.iter() {
        let message = publication(format!("meters/{meter}"), format!("{number:064}"), QoS::AtLeastOnce);
        let message = Publish { packet_id: PacketId::new((number - first + 1) as u16), ..message };
        codec::encode(&Packet::Publish(message), Version::V5, &mut bytes).expect("a packet");
    }
    client.send_raw(&bytes).await.ok()?;
    while !open.is_empty() {
        match client.receive(SOON).await {
            Received::Packet(Packet::PubAck(ack)) if !ack.reason.is_error() => {
                open.remove(&(first + u64::from(ack.packet_id.get()) - 1))
            }
            Received::Packet(_) | Received::Closed | Received::Silence => return None,
        };
    }
    Some(client)
}
