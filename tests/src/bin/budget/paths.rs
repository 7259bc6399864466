//! The ways through a node, and what each may cost.

use std::net::SocketAddr;
use std::time::Duration;

use rollcall_proto::packet::QoS;
use rollcall_tests::client::{Options, RawClient};

pub struct Path {
    pub name: &'static str,
    way: Way,
    pub times: usize,
    /// In a build of the dev profile. There the broker is not optimized, so each call of a small function counts.
    pub instructions: f64,
    pub allocations: f64,
}

#[derive(Clone, Copy)]
enum Way {
    /// From one client to so many.
    Message(QoS, usize),
    /// To one whose session has an inbox.
    Durable,
    Connect,
}

pub const PATHS: [Path; 5] = [
    Path {
        name: "a message, QoS 0",
        way: Way::Message(QoS::AtMostOnce, 1),
        times: 2_000,
        instructions: 31_000.0,
        allocations: 6.0,
    },
    Path {
        name: "a message, QoS 1",
        way: Way::Message(QoS::AtLeastOnce, 1),
        times: 2_000,
        instructions: 41_000.0,
        allocations: 12.0,
    },
    Path {
        name: "a message for 50, QoS 0: each",
        way: Way::Message(QoS::AtMostOnce, 50),
        times: 50,
        instructions: 12_300.0,
        allocations: 2.1,
    },
    Path {
        name: "a message for a persistent session, QoS 1",
        way: Way::Durable,
        times: 200,
        instructions: 250_000.0,
        allocations: 124.0,
    },
    Path {
        name: "a client connects and disconnects",
        way: Way::Connect,
        times: 100,
        // With the tasks that look at the roster while entries are applied, and rest in an idle node.
        instructions: 410_000.0,
        allocations: 203.0,
    },
];

pub struct Clients {
    node: SocketAddr,
    publisher: RawClient,
    subscribers: Vec<RawClient>,
}

const TOPIC: &str = "site/12/device/7/state";
const PAYLOAD: &[u8] = &[b'x'; 64];
/// On a busy machine, with a node that is slowed down fifty times.
const LIMIT: Duration = Duration::from_secs(10);

impl Path {
    pub async fn prepare(&self, node: SocketAddr) -> Clients {
        let (count, qos) = match self.way {
            Way::Message(qos, subscribers) => (subscribers, qos),
            Way::Durable => (1, QoS::AtLeastOnce),
            Way::Connect => (0, QoS::AtMostOnce),
        };
        let mut subscribers = Vec::new();
        for number in 0..count {
            let options = Options::v311(format!("subscriber-{number}"));
            let options = if matches!(self.way, Way::Durable) { options.persistent() } else { options };
            let mut subscriber = RawClient::connect(node, &options).await;
            subscriber.subscribe(TOPIC, qos).await;
            subscribers.push(subscriber);
        }
        Clients { node, publisher: RawClient::connect(node, &Options::v311("publisher")).await, subscribers }
    }

    /// One after the other; how many there were.
    pub async fn walk(&self, clients: &mut Clients, times: usize) -> usize {
        let Clients { node, publisher, subscribers } = clients;
        for number in 0..times {
            match self.way {
                Way::Message(qos, _) => publisher.publish(TOPIC, PAYLOAD, qos).await,
                Way::Durable => publisher.publish(TOPIC, PAYLOAD, QoS::AtLeastOnce).await,
                Way::Connect => {
                    RawClient::connect(*node, &Options::v311(format!("device-{number}"))).await.disconnect().await;
                }
            }
            for subscriber in subscribers.iter_mut() {
                subscriber.message(LIMIT).await;
            }
        }
        times * subscribers.len().max(1)
    }
}
