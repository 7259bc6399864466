//! When two nodes reach the leader but not each other, one of them is fenced until the partition heals.

use rollcall_chaos::net::LinkCondition;
use rollcall_proto::packet::QoS;
use rollcall_testkit::client::{ClientOptions, HANG_TIMEOUT, RawClient};
use rollcall_testkit::profile::use_short_leases;
use rollcall_testkit::wait::until;

use crate::network;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn partial_partition_fences_node_with_fewer_connections_until_healed() {
    let (mut cluster, net) = network::start(use_short_leases).await;
    let leader = cluster.leader().await;
    let others = cluster.others(leader);
    let busier_node = others[1];
    let fenced_node = others[0];
    let mut staying = Vec::new();
    for number in 0..3 {
        let options = ClientOptions::v5(format!("staying-{number}"));
        staying.push(RawClient::connect(cluster.nodes[busier_node].mqtt(), &options).await);
    }
    let mut losing = RawClient::connect(cluster.nodes[fenced_node].mqtt(), &ClientOptions::v5("losing")).await;
    net.set_pair(busier_node, fenced_node, LinkCondition::CUT);
    assert!(losing.is_closed_within(HANG_TIMEOUT).await, "the fenced node closes its connections");
    until("the fenced node reports that it has no lease", HANG_TIMEOUT, || async {
        let readiness = cluster.nodes[fenced_node].api().check_ready().await.map_err(String::from);
        if readiness.as_ref().is_err_and(|reason| reason.contains("has no lease")) {
            Ok(())
        } else {
            Err(format!("{readiness:?}"))
        }
    })
    .await;
    for client in &mut staying {
        client.ping().await;
    }
    // The other nodes serve the fenced node's client, even if the fenced node led its shard.
    let options = ClientOptions::v5("losing").persistent();
    let mut losing = RawClient::connect(cluster.nodes[busier_node].mqtt(), &options).await;
    losing.subscribe("half/cut", QoS::AtLeastOnce).await;
    for (number, node) in [leader, busier_node].into_iter().enumerate() {
        let options = ClientOptions::v5(format!("publisher-{number}"));
        let mut publisher = RawClient::connect(cluster.nodes[node].mqtt(), &options).await;
        publisher.publish("half/cut", b"heard", QoS::AtLeastOnce).await;
        assert_eq!(losing.next_message(HANG_TIMEOUT).await.payload, b"heard"[..]);
    }
    net.heal();
    cluster.wait_until_ready(fenced_node).await;
    let mut publisher = RawClient::connect(cluster.nodes[fenced_node].mqtt(), &ClientOptions::v5("back")).await;
    publisher.publish("half/cut", b"again", QoS::AtLeastOnce).await;
    assert_eq!(losing.next_message(HANG_TIMEOUT).await.payload, b"again"[..]);
}
