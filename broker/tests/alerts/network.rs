//! Starts three nodes whose links go through a proxy network that tests can partition.

use rollcall_chaos::net::FaultyNetwork;
use rollcall_testkit::cluster::TestCluster;
use rollcall_testkit::node::{NodeSpec, TestNode};
use rollcall_testkit::ports;

/// Starts the cluster with leases short enough for a test to wait for their expiry. `customize` may modify each node's
/// spec.
pub async fn start(customize: impl Fn(&mut NodeSpec)) -> (TestCluster, FaultyNetwork) {
    let first = ports::reserve_consecutive(3);
    let proxy_ports = [first, first + 1, first + 2];
    let peers = proxy_ports.map(|port| format!("127.0.0.1:{port}")).join(",");
    let settings = ["cluster.route_lease=1s", "cluster.lease=2s", "cluster.node_timeout=3s"];
    let mut cluster = TestCluster::spawn_customized(3, &settings, |spec| {
        let index: u16 = spec.name.trim_start_matches("node-").parse().expect("invalid node name");
        spec.settings.push(format!("cluster.rpc_advertise=127.0.0.1:{}", first + index));
        spec.settings.push(format!("cluster.peers={peers}"));
        customize(spec);
    });
    let rpc_port = |node: &TestNode| {
        let bind = node.spec.setting("cluster.rpc_bind").expect("missing setting");
        bind.rsplit_once(':').expect("failed to parse address").1.parse().expect("expected a number")
    };
    let rpc_ports: Vec<u16> = cluster.nodes.iter().map(rpc_port).collect();
    let net = FaultyNetwork::start(&proxy_ports, &rpc_ports).await.expect("failed to start proxy network");
    for (index, node) in cluster.nodes.iter().enumerate() {
        net.register_process(index, node.pid());
    }
    cluster.wait_until_all_ready().await;
    (cluster, net)
}
