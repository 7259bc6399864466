//! Messages as large as MQTT allows, between nodes and on their way to persistent sessions.

use rollcall_proto::packet::QoS;
use rollcall_tests::client::{Options, RawClient, SOON};

use crate::PROFILE;

/// More than gRPC allows by default. The full size is also more than the requests between nodes of earlier versions.
const LARGE: usize = PROFILE.size(5 << 20, 70 << 20);

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_very_large_message_blocks_nobody_and_arrives() {
    let settings = ["listeners.tcp.max_packet=128MiB", "inbox.max_bytes=256MiB", "cluster.link_window_bytes=256MiB"];
    let cluster = PROFILE.start_with(3, &settings).await;
    let mut live = RawClient::connect(cluster.nodes[1].mqtt(), &Options::v5("live")).await;
    live.subscribe("large", QoS::AtMostOnce).await;
    let mut durable = RawClient::connect(cluster.nodes[2].mqtt(), &Options::v5("durable").persistent()).await;
    durable.subscribe("large", QoS::AtLeastOnce).await;
    let mut publisher = RawClient::connect(cluster.nodes[0].mqtt(), &Options::v5("publisher")).await;
    publisher.publish_without_waiting("large", &vec![7; LARGE]).await;
    assert_eq!(live.message(SOON).await.payload.len(), LARGE);
    assert_eq!(durable.message(SOON).await.payload.len(), LARGE);
    publisher.puback(rollcall_proto::packet::PacketId::MIN).await;
    publisher.publish("large", b"small", QoS::AtLeastOnce).await;
    assert_eq!(durable.message(SOON).await.payload, "small");
}
