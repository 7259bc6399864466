//! The brokers, each as it is out of the box but for the bounds of its queues and windows.

use rollcall_tests::bench::{Broker, Secured};

pub struct Contestant {
    pub name: &'static str,
    kind: Kind,
    nodes: u16,
    /// It does only what this is a part of the name of: some cannot do the rest, or take minutes.
    pub only: &'static str,
}

#[derive(Clone, Copy)]
enum Kind {
    Rollcall,
    Mosquitto,
    Flashmq,
    Nats,
    Rabbitmq,
    /// The program's name.
    Peer(&'static str),
}

/// In the order of the table's columns. Others are compared with the first.
pub const CONTESTANTS: [Contestant; 9] = [
    Contestant { name: "mosquitto", kind: Kind::Mosquitto, nodes: 1, only: "" },
    Contestant { name: "Rollcall", kind: Kind::Rollcall, nodes: 1, only: "" },
    Contestant { name: "Rollcall, 3 nodes", kind: Kind::Rollcall, nodes: 3, only: "" },
    Contestant { name: "FlashMQ", kind: Kind::Flashmq, nodes: 1, only: "" },
    Contestant { name: "rumqttd", kind: Kind::Peer("rumqttd"), nodes: 1, only: "QoS" },
    Contestant { name: "RMQTT", kind: Kind::Peer("rmqtt"), nodes: 1, only: "256 B" },
    Contestant { name: "NATS", kind: Kind::Nats, nodes: 1, only: "QoS" },
    Contestant { name: "RabbitMQ", kind: Kind::Rabbitmq, nodes: 1, only: "absent" },
    Contestant { name: "RabbitMQ, 3 nodes", kind: Kind::Rabbitmq, nodes: 3, only: "absent" },
];

/// Messages to one client that wait for their acknowledgement: Rollcall's default.
const IN_FLIGHT: u16 = 1_000;

impl Contestant {
    /// `cargo xtask benchmarks/brokers --long` installs all others.
    pub fn is_installed(&self) -> bool {
        !matches!(self.kind, Kind::Flashmq) || Broker::has_flashmq()
    }

    pub async fn start(&self) -> Broker {
        match self.kind {
            Kind::Rollcall => {
                let queues = ["inbox.max_messages=1000000", "inbox.max_bytes=1GiB"];
                Broker::rollcall(self.nodes, &queues, (self.nodes == 1).then(Secured::new)).await
            }
            Kind::Mosquitto => Broker::mosquitto(&[&format!("max_inflight_messages {IN_FLIGHT}")]).await,
            Kind::Flashmq => Broker::flashmq().await,
            Kind::Nats => Broker::nats(self.nodes, IN_FLIGHT).await,
            Kind::Rabbitmq => Broker::rabbitmq(self.nodes, IN_FLIGHT).await,
            Kind::Peer(program) => Broker::peer(program, IN_FLIGHT).await,
        }
    }
}
