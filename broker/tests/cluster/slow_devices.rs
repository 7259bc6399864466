//! Devices on slow links or with small processors stay connected, and cannot use up a listener.

use std::time::Duration;

use bytes::BytesMut;
use rollcall_proto::codec::encode;
use rollcall_proto::packet::{Packet, QoS, Version};
use rollcall_testkit::client::{ClientOptions, HANG_TIMEOUT, RawClient, new_publish};
use tokio::net::TcpSocket;

use crate::PROFILE;
use crate::transports::is_closed_by_peer;

#[apply(simulated!)]
async fn publish_that_takes_longer_than_the_keep_alive_arrives() {
    let cluster = PROFILE.start(1).await;
    let mut viewer = RawClient::connect(cluster.nodes[0].mqtt(), &ClientOptions::v5("viewer")).await;
    viewer.subscribe("camera/#", QoS::AtMostOnce).await;
    let options = ClientOptions::v5("camera").keep_alive(3).will("camera/state", b"offline");
    let mut camera = RawClient::connect(cluster.nodes[0].mqtt(), &options).await;
    let mut bytes = BytesMut::new();
    let picture = Packet::Publish(new_publish("camera/picture", [0; 12_000], QoS::AtMostOnce));
    encode(&picture, Version::V5, &mut bytes).expect("the packet is valid");
    // 16 kbit/s, for two keep alives.
    for chunk in bytes.chunks(200) {
        camera.send_raw(chunk).await.expect("the camera was disconnected");
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    assert_eq!(viewer.next_message(HANG_TIMEOUT).await.topic, "camera/picture");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unfinished_handshake_gives_way_on_a_full_listener() {
    let cluster = PROFILE.start_with(1, &["listeners.tcp.max_connections=4", "session.connect_timeout=10m"]).await;
    let address = cluster.nodes[0].mqtt();
    let mut first = RawClient::connect(address, &ClientOptions::v5("first")).await;
    let mut unfinished = Vec::new();
    for host in 2..5 {
        let socket = TcpSocket::new_v4().expect("failed to create socket");
        socket.bind(([127, 0, 0, host], 0).into()).expect("failed to bind");
        unfinished.push(socket.connect(address).await.expect("failed to connect"));
    }
    let mut newest = RawClient::connect(address, &ClientOptions::v5("newest")).await;
    assert!(is_closed_by_peer(&mut unfinished[1]).await, "the oldest of the newer half");
    first.ping().await;
    newest.ping().await;
}
