//! The brokers in the comparison. Each has its default configuration, except for queue and in-flight limits.

use rollcall_tests::bench::{BenchBroker, TlsEndpoint};

/// One column of the comparison: a broker with a number of nodes.
pub struct Contestant {
    pub name: &'static str,
    product: BrokerProduct,
    nodes: u16,
    /// Only workloads whose name contains this are run. Some brokers cannot run the others, or would take minutes.
    pub workload_filter: &'static str,
}

#[derive(Clone, Copy)]
enum BrokerProduct {
    Rollcall,
    Mosquitto,
    Flashmq,
    Nats,
    Rabbitmq,
    /// A program from `tests/peers`, by name.
    Peer(&'static str),
}

/// The columns of the table, in order. The first is the baseline for the others.
pub const CONTESTANTS: [Contestant; 9] = [
    Contestant { name: "mosquitto", product: BrokerProduct::Mosquitto, nodes: 1, workload_filter: "" },
    Contestant { name: "Rollcall", product: BrokerProduct::Rollcall, nodes: 1, workload_filter: "" },
    Contestant { name: "Rollcall, 3 nodes", product: BrokerProduct::Rollcall, nodes: 3, workload_filter: "" },
    Contestant { name: "FlashMQ", product: BrokerProduct::Flashmq, nodes: 1, workload_filter: "" },
    Contestant { name: "rumqttd", product: BrokerProduct::Peer("rumqttd"), nodes: 1, workload_filter: "QoS" },
    Contestant { name: "RMQTT", product: BrokerProduct::Peer("rmqtt"), nodes: 1, workload_filter: "256 B" },
    Contestant { name: "NATS", product: BrokerProduct::Nats, nodes: 1, workload_filter: "QoS" },
    Contestant { name: "RabbitMQ", product: BrokerProduct::Rabbitmq, nodes: 1, workload_filter: "absent" },
    Contestant { name: "RabbitMQ, 3 nodes", product: BrokerProduct::Rabbitmq, nodes: 3, workload_filter: "absent" },
];

/// The limit of unacknowledged messages per client, which is Rollcall's default.
const MAX_IN_FLIGHT: u16 = 1_000;

impl Contestant {
    /// Returns `false` if this is FlashMQ and it is missing. `cargo xtask benchmarks/brokers --long` installs all
    /// others.
    pub fn is_installed(&self) -> bool {
        !matches!(self.product, BrokerProduct::Flashmq) || BenchBroker::has_flashmq()
    }

    pub async fn start(&self) -> BenchBroker {
        match self.product {
            BrokerProduct::Rollcall => {
                let queues = ["inbox.max_messages=1000000", "inbox.max_bytes=1GiB"];
                BenchBroker::rollcall(self.nodes, &queues, (self.nodes == 1).then(TlsEndpoint::new)).await
            }
            BrokerProduct::Mosquitto => {
                BenchBroker::mosquitto(&[&format!("max_inflight_messages {MAX_IN_FLIGHT}")]).await
            }
            BrokerProduct::Flashmq => BenchBroker::flashmq().await,
            BrokerProduct::Nats => BenchBroker::nats(self.nodes, MAX_IN_FLIGHT).await,
            BrokerProduct::Rabbitmq => BenchBroker::rabbitmq(self.nodes, MAX_IN_FLIGHT).await,
            BrokerProduct::Peer(program) => BenchBroker::peer(program, MAX_IN_FLIGHT).await,
        }
    }
}
