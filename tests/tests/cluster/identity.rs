//! A node is known by its data directory: it may move to another address, but it may not run twice. Its clients wait while it starts.

use std::fs;

use rollcall_chaos::disk::damage;
use rollcall_proto::packet::QoS;
use rollcall_tests::client::{Options, RawClient, SOON};
use rollcall_tests::cluster::TestCluster;
use rollcall_tests::patience::until;
use rollcall_tests::ports;

use crate::PROFILE;
use crate::disk_trouble::{TOPIC, assert_waiting, leave_a_session};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_copy_of_a_running_node_is_refused() {
    let mut cluster = PROFILE.start(3).await;
    let mut client = RawClient::connect(cluster.nodes[1].mqtt(), &Options::v5("client")).await;
    let original = cluster.nodes[1].spec.data_dir.clone();
    cluster.nodes[1].pause();
    cluster.join_changed(&["node.name=node-1", "node.exit_delay=0s"], |copy| {
        damage::copy_replicated(&original, &copy.data_dir).expect("a copy");
        fs::copy(original.join("meta"), copy.data_dir.join("meta")).expect("a copy");
    });
    cluster.nodes[1].resume();
    assert!(!cluster.nodes[3].ended(SOON).await.success());
    assert!(cluster.nodes[3].log_tail(10).contains("is a copy"), "{}", cluster.nodes[3].log_tail(10));
    assert!(!client.subscribe("still/here", QoS::AtLeastOnce).await.is_error());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_node_and_then_all_nodes_move_to_other_addresses() {
    let mut cluster = PROFILE.start(3).await;
    leave_a_session(&cluster).await;
    for (number, moving) in [(0_u32, 2..3), (1, 0..3)] {
        for node in &mut cluster.nodes[moving.clone()] {
            node.kill();
            node.spec.settings.push(format!("cluster.rpc_bind=127.0.0.1:{}", ports::consecutive(1)));
        }
        let addresses = cluster.nodes.iter().map(|node| node.spec.setting("cluster.rpc_bind").expect("an address"));
        let peers = format!("cluster.peers={}", addresses.collect::<Vec<_>>().join(","));
        for node in &mut cluster.nodes[moving] {
            node.spec.settings.push(peers.clone());
            node.spawn();
        }
        cluster.all_ready().await;
        let mut publisher = RawClient::connect(cluster.nodes[2].mqtt(), &Options::v5("publisher")).await;
        publisher.publish(TOPIC, &number.to_be_bytes(), QoS::AtLeastOnce).await;
    }
    assert_waiting(&cluster, 0, &[0, 1]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_client_that_comes_while_the_node_starts_is_not_refused() {
    let cluster = TestCluster::spawn_changed(3, &PROFILE.prepare(&["cluster.node_timeout=60s"]), |_| {});
    let address = cluster.nodes[0].mqtt();
    let (_, ack) = until("the node listens", SOON, || async {
        RawClient::try_connect(address, &Options::v5("early")).await.map_err(|error| error.to_string())
    })
    .await;
    assert!(!ack.reason.is_error(), "{ack:?}");
}
