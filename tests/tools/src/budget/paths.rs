//! The code paths whose cost is counted, and the budget of each.

use std::net::SocketAddr;
use std::time::Duration;

use rollcall_proto::packet::QoS;
use rollcall_testkit::client::{ClientOptions, RawClient};

/// An operation with its budget.
pub struct BudgetedPath {
    pub name: &'static str,
    operation: PathOperation,
    pub repetitions: usize,
    /// The budget per operation in the release build.
    pub max_instructions: f64,
    pub max_allocations: f64,
}

#[derive(Clone, Copy)]
enum PathOperation {
    /// A message from one publisher to this many subscribers.
    Message(QoS, usize),
    /// A message to one persistent session.
    Durable,
    Connect,
}

pub const BUDGETED_PATHS: [BudgetedPath; 5] = [
    BudgetedPath {
        name: "a message, QoS 0",
        operation: PathOperation::Message(QoS::AtMostOnce, 1),
        repetitions: 1_000,
        max_instructions: 13_300.0,
        max_allocations: 6.0,
    },
    BudgetedPath {
        name: "a message, QoS 1",
        operation: PathOperation::Message(QoS::AtLeastOnce, 1),
        repetitions: 1_000,
        max_instructions: 18_100.0,
        max_allocations: 11.0,
    },
    BudgetedPath {
        name: "a message for 50, QoS 0: each",
        operation: PathOperation::Message(QoS::AtMostOnce, 50),
        repetitions: 50,
        max_instructions: 4_450.0,
        max_allocations: 2.1,
    },
    BudgetedPath {
        name: "a message for a persistent session, QoS 1",
        operation: PathOperation::Durable,
        repetitions: 200,
        max_instructions: 134_000.0,
        max_allocations: 108.0,
    },
    BudgetedPath {
        name: "a client connects and disconnects",
        operation: PathOperation::Connect,
        repetitions: 100,
        // Without indexing the presence history, which the benchmark `history` measures.
        max_instructions: 279_000.0,
        max_allocations: 205.0,
    },
];

/// The connected clients that run a path.
pub struct PathClients {
    node: SocketAddr,
    publisher: RawClient,
    subscribers: Vec<RawClient>,
}

const TOPIC: &str = "site/12/device/7/state";
const PAYLOAD: &[u8] = &[b'x'; 64];
/// How long a subscriber waits for a message. It allows for a busy machine, and for a node that valgrind slows down
/// fifty times.
const MESSAGE_TIMEOUT: Duration = Duration::from_secs(10);

impl BudgetedPath {
    /// Connects and subscribes the clients of this path.
    pub async fn prepare(&self, node: SocketAddr) -> PathClients {
        let (count, qos) = match self.operation {
            PathOperation::Message(qos, subscribers) => (subscribers, qos),
            PathOperation::Durable => (1, QoS::AtLeastOnce),
            PathOperation::Connect => (0, QoS::AtMostOnce),
        };
        let mut subscribers = Vec::new();
        for number in 0..count {
            let options = ClientOptions::v311(format!("subscriber-{number}"));
            let options = if matches!(self.operation, PathOperation::Durable) { options.persistent() } else { options };
            let mut subscriber = RawClient::connect(node, &options).await;
            subscriber.subscribe(TOPIC, qos).await;
            subscribers.push(subscriber);
        }
        PathClients { node, publisher: RawClient::connect(node, &ClientOptions::v311("publisher")).await, subscribers }
    }

    /// Runs the operation sequentially, and returns the number of deliveries or connects.
    pub async fn run(&self, clients: &mut PathClients, repetitions: usize) -> usize {
        let PathClients { node, publisher, subscribers } = clients;
        for number in 0..repetitions {
            match self.operation {
                PathOperation::Message(qos, _) => publisher.publish(TOPIC, PAYLOAD, qos).await,
                PathOperation::Durable => publisher.publish(TOPIC, PAYLOAD, QoS::AtLeastOnce).await,
                PathOperation::Connect => {
                    RawClient::connect(*node, &ClientOptions::v311(format!("device-{number}")))
                        .await
                        .disconnect()
                        .await;
                }
            }
            for subscriber in subscribers.iter_mut() {
                subscriber.next_message(MESSAGE_TIMEOUT).await;
            }
        }
        repetitions * subscribers.len().max(1)
    }
}
