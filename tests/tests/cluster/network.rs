//! Three nodes whose links lead through a network that can be cut.

use rollcall_chaos::net::FaultyNetwork;
use rollcall_tests::cluster::TestCluster;
use rollcall_tests::node::{TestNode, NodeSpec};
use rollcall_tests::ports;

/// With leases short enough for a test to wait for their end; `change` has its way with what each node is started with.
pub async fn start(change: impl Fn(&mut NodeSpec)) -> (TestCluster, FaultyNetwork) {
    let first = ports::reserve_consecutive(3);
    let fronts = [first, first + 1, first + 2];
    let peers = fronts.map(|port| format!("127.0.0.1:{port}")).join(",");
    let settings = ["cluster.route_lease=1s", "cluster.lease=2s", "cluster.node_timeout=3s"];
    let mut cluster = TestCluster::spawn_customized(3, &settings, |spec| {
        let index: u16 = spec.name.trim_start_matches("node-").parse().expect("a node's number");
        spec.settings.push(format!("cluster.rpc_advertise=127.0.0.1:{}", first + index));
        spec.settings.push(format!("cluster.peers={peers}"));
        change(spec);
    });
    let back = |node: &TestNode| {
        let bind = node.spec.setting("cluster.rpc_bind").expect("a setting");
        bind.rsplit_once(':').expect("a port").1.parse().expect("a number")
    };
    let backs: Vec<u16> = cluster.nodes.iter().map(back).collect();
    let net = FaultyNetwork::start(&fronts, &backs).await.expect("free ports");
    for (index, node) in cluster.nodes.iter().enumerate() {
        net.register_process(index, node.pid());
    }
    cluster.wait_until_all_ready().await;
    (cluster, net)
}
