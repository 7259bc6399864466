//! The brokers in the comparison. Each has its default configuration, except for queue and in-flight limits and for
//! settings that make it faster.

use std::net::SocketAddr;

use rollcall_chaos::cluster::{ClusterLayout, ClusterSetup, DiskMode, ProcessCluster};
use rollcall_testkit::bench::{BenchBroker, PeerDirectory, TlsEndpoint};
use rollcall_testkit::binary::rollcall_binary;

use super::BrokerSelection;
use super::workloads::Workload;

/// One column of the comparison: a broker with a number of nodes.
pub struct Contestant {
    pub name: &'static str,
    product: BrokerProduct,
    nodes: u16,
    /// Only workloads whose name contains one of these are run. Some brokers cannot run the others, or would take
    /// minutes.
    workload_filters: &'static [&'static str],
}

#[derive(Clone, Copy)]
enum BrokerProduct {
    Rollcall,
    /// Another build of Rollcall, such as the last release.
    Baseline,
    /// Rollcall with slow syncs, delayed links and TLS between its nodes.
    RollcallInCloud,
    Mosquitto,
    Flashmq,
    Nats,
    Rabbitmq,
}

const ALL_WORKLOADS: &[&str] = &[""];
/// The workload with persistent subscribers that NATS and RabbitMQ can run on two cores.
const FEW_PERSISTENT: &str = "100 pairs, persistent";

/// The columns of the table, in order.
pub const CONTESTANTS: [Contestant; 11] = [
    contestant("mosquitto", BrokerProduct::Mosquitto, 1, ALL_WORKLOADS),
    contestant("FlashMQ", BrokerProduct::Flashmq, 1, ALL_WORKLOADS),
    contestant("Rollcall", BrokerProduct::Rollcall, 1, ALL_WORKLOADS),
    contestant("Rollcall, 3 nodes", BrokerProduct::Rollcall, 3, ALL_WORKLOADS),
    contestant("Baseline", BrokerProduct::Baseline, 1, ALL_WORKLOADS),
    contestant("Baseline, 3 nodes", BrokerProduct::Baseline, 3, ALL_WORKLOADS),
    contestant("Cloud profile", BrokerProduct::RollcallInCloud, 3, ALL_WORKLOADS),
    contestant("NATS", BrokerProduct::Nats, 1, &[FEW_PERSISTENT, "QoS"]),
    contestant("NATS, 3 nodes", BrokerProduct::Nats, 3, &[FEW_PERSISTENT]),
    contestant("RabbitMQ", BrokerProduct::Rabbitmq, 1, &[FEW_PERSISTENT, "absent"]),
    contestant("RabbitMQ, 3 nodes", BrokerProduct::Rabbitmq, 3, &[FEW_PERSISTENT, "absent"]),
];

const fn contestant(
    name: &'static str,
    product: BrokerProduct,
    nodes: u16,
    workload_filters: &'static [&'static str],
) -> Contestant {
    Contestant { name, product, nodes, workload_filters }
}

/// The limit of unacknowledged messages per client, which is Rollcall's default.
const MAX_IN_FLIGHT: u16 = 1_000;
const QUEUE_SETTINGS: [&str; 2] = ["inbox.max_messages=1000000", "inbox.max_bytes=1GiB"];
const DEBIAN_NATS_PROGRAM: &str = "nats-server";

impl Contestant {
    /// Returns whether the broker's program exists. `cargo xtask benchmarks/brokers --long` installs all but FlashMQ.
    pub fn is_installed(&self, selection: &BrokerSelection) -> bool {
        let peers = selection.peers.as_ref();
        match self.product {
            BrokerProduct::Rollcall | BrokerProduct::RollcallInCloud | BrokerProduct::Mosquitto => true,
            BrokerProduct::Baseline => selection.baseline.is_some(),
            BrokerProduct::Flashmq => is_on_path("flashmq"),
            BrokerProduct::Nats => peers.is_some() || is_on_path(DEBIAN_NATS_PROGRAM),
            BrokerProduct::Rabbitmq => peers.is_some() || BenchBroker::has_debian_rabbitmq(),
        }
    }

    pub fn runs(&self, workload: &Workload) -> bool {
        let has_tls = matches!(self.product, BrokerProduct::Rollcall | BrokerProduct::Baseline) && self.nodes == 1;
        let is_selected = self.workload_filters.iter().any(|filter| workload.name.contains(filter));
        is_selected && (has_tls || !workload.uses_tls)
    }

    pub fn needs_scaled_down_workloads(&self) -> bool {
        self.workload_filters.contains(&FEW_PERSISTENT)
    }

    /// Starts the broker, with a TLS listener if `workload` needs one.
    pub async fn start(&self, workload: &Workload, selection: &BrokerSelection) -> BenchBroker {
        let peers = selection.peers.as_ref();
        let tls = workload.uses_tls.then(TlsEndpoint::new);
        match self.product {
            BrokerProduct::Rollcall => BenchBroker::rollcall(self.nodes, &QUEUE_SETTINGS, tls).await,
            BrokerProduct::Baseline => {
                let program = selection.baseline.as_deref().expect("the column `Baseline` needs --baseline");
                BenchBroker::rollcall_from(Some(program), self.nodes, &QUEUE_SETTINGS, tls).await
            }
            BrokerProduct::RollcallInCloud => start_in_cloud_profile(self.nodes).await,
            BrokerProduct::Mosquitto => {
                let in_flight = format!("max_inflight_messages {MAX_IN_FLIGHT}");
                BenchBroker::mosquitto(&[&in_flight, "set_tcp_nodelay true", "sys_interval 0"]).await
            }
            BrokerProduct::Flashmq => BenchBroker::flashmq().await,
            BrokerProduct::Nats => {
                let program = peers.map_or(DEBIAN_NATS_PROGRAM.into(), PeerDirectory::nats_program);
                BenchBroker::nats(&program, self.nodes, MAX_IN_FLIGHT).await
            }
            BrokerProduct::Rabbitmq => BenchBroker::rabbitmq(peers, self.nodes, MAX_IN_FLIGHT).await,
        }
    }
}

async fn start_in_cloud_profile(nodes: u16) -> BenchBroker {
    let settings = QUEUE_SETTINGS.map(str::to_owned).to_vec();
    let setup = ClusterSetup {
        rollcall: rollcall_binary(),
        layout: ClusterLayout { size: nodes.into(), settings, ..ClusterLayout::default() },
        disks: DiskMode::Reliable,
        disk_mib: None,
        net: false,
        is_cloud: true,
        keep_dirs: false,
    };
    let cluster = ProcessCluster::start(&setup).await.expect("failed to start the cluster");
    let addresses = cluster.mqtt_ports().iter().map(|port| SocketAddr::from(([127, 0, 0, 1], *port))).collect();
    BenchBroker::from_running_nodes("rollcall in the cloud profile", addresses, cluster.pids().collect(), cluster)
}

fn is_on_path(program: &str) -> bool {
    let paths = std::env::var_os("PATH").unwrap_or_default();
    // `command` also finds programs in /usr/sbin, where Debian installs servers.
    std::env::split_paths(&paths).chain(["/usr/sbin".into()]).any(|dir| dir.join(program).is_file())
}
