//! A node is identified by its data directory: it may change its address, but must not run twice.
//!
//! Clients that connect while a node starts are held until it is ready.

use std::fs;
use std::time::Instant;

use rollcall_chaos::disk::damage;
use rollcall_proto::packet::{Publish, QoS};
use rollcall_proto::properties::PublishProperties;
use rollcall_testkit::client::{ClientOptions, HANG_TIMEOUT, RawClient, new_publish};
use rollcall_testkit::cluster::TestCluster;
use rollcall_testkit::ports;
use rollcall_testkit::wait::until;

use crate::PROFILE;
use crate::disk_faults::{QUEUED_TOPIC, assert_queued, create_offline_session};

#[apply(simulated!)]
async fn copy_of_running_node_is_refused() {
    let mut cluster = PROFILE.start(3).await;
    let mut client = RawClient::connect(cluster.nodes[1].mqtt(), &ClientOptions::v5("client")).await;
    let original = cluster.nodes[1].spec.data_dir.clone();
    cluster.nodes[1].pause();
    cluster.join_customized(&["node.name=node-1", "node.exit_delay=0s"], |copy| {
        damage::copy_replicated_dirs(&original, &copy.data_dir).expect("failed to copy data dir");
        fs::copy(original.join("meta"), copy.data_dir.join("meta")).expect("failed to copy data dir");
    });
    cluster.nodes[1].resume();
    assert!(!cluster.nodes[3].wait_for_exit(HANG_TIMEOUT).await.success());
    assert!(cluster.nodes[3].log_tail(10).contains("is a copy"), "{}", cluster.nodes[3].log_tail(10));
    assert!(!client.subscribe("still/here", QoS::AtLeastOnce).await.is_error());
}

#[apply(simulated!)]
async fn nodes_can_change_address_singly_or_all_together() {
    let mut cluster = PROFILE.start(3).await;
    create_offline_session(&cluster).await;
    for (number, moving) in [(0_u32, 2..3), (1, 0..3)] {
        for node in &mut cluster.nodes[moving.clone()] {
            node.kill();
            node.spec.settings.push(format!("cluster.rpc_bind=127.0.0.1:{}", ports::reserve_consecutive(1)));
        }
        let addresses =
            cluster.nodes.iter().map(|node| node.spec.setting("cluster.rpc_bind").expect("missing setting"));
        let peers = format!("cluster.peers={}", addresses.collect::<Vec<_>>().join(","));
        for node in &mut cluster.nodes[moving] {
            node.spec.settings.push(peers.clone());
            node.spawn();
        }
        cluster.wait_until_all_ready().await;
        let mut publisher = RawClient::connect(cluster.nodes[2].mqtt(), &ClientOptions::v5("publisher")).await;
        publisher.publish(QUEUED_TOPIC, &number.to_be_bytes(), QoS::AtLeastOnce).await;
    }
    assert_queued(&cluster, 0, &[0, 1]).await;
}

#[apply(simulated!)]
async fn client_connecting_during_startup_is_not_refused() {
    let cluster = TestCluster::spawn_customized(3, &PROFILE.prepare(&["cluster.node_timeout=60s"]), |_| {});
    let address = cluster.nodes[0].mqtt();
    let (_, ack) = until("the node listens", HANG_TIMEOUT, || async {
        RawClient::try_connect(address, &ClientOptions::v5("early")).await.map_err(|error| error.to_string())
    })
    .await;
    assert!(!ack.reason.is_error(), "{ack:?}");
}

#[apply(simulated!)]
async fn first_client_after_restart_gets_no_expired_state() {
    let mut cluster = PROFILE.start(1).await;
    let node = &mut cluster.nodes[0];
    let mut publisher = RawClient::connect(node.mqtt(), &ClientOptions::v5("publisher")).await;
    let properties = Some(Box::new(PublishProperties { message_expiry: Some(2), ..PublishProperties::default() }));
    publisher.publish_with(Publish { retain: true, properties, ..new_publish("state", "old", QoS::AtLeastOnce) }).await;
    publisher.disconnect().await;
    let mut connect = ClientOptions::v5("short").persistent().to_packet();
    connect.properties.session_expiry = Some(2);
    RawClient::connect(node.mqtt(), connect.clone()).await.disconnect().await;
    until("the session is offline", HANG_TIMEOUT, || async {
        let connections = node.api().get("cluster").await?["connections"].take();
        if connections == 0 { Ok(()) } else { Err(connections.to_string()) }
    })
    .await;
    node.kill();
    let stopped = Instant::now();
    until("the expiry interval has passed", HANG_TIMEOUT, || async {
        (stopped.elapsed().as_secs() >= 4).then_some(()).ok_or(String::new())
    })
    .await;
    node.spawn();
    let (_, ack) = until("the node listens", HANG_TIMEOUT, || async {
        RawClient::try_connect(node.mqtt(), connect.clone()).await.map_err(|error| error.to_string())
    })
    .await;
    assert!(!ack.reason.is_error() && !ack.session_present, "{ack:?}");
    let mut client = RawClient::connect(node.mqtt(), &ClientOptions::v5("late")).await;
    client.subscribe("state", QoS::AtLeastOnce).await;
    client.publish("state", b"end", QoS::AtLeastOnce).await;
    assert_eq!(client.messages_before(b"end").await, []);
}
