//! Very large messages, forwarded between nodes and stored for persistent sessions.

use rollcall_proto::packet::QoS;
use rollcall_testkit::client::{ClientOptions, HANG_TIMEOUT, RawClient};

use crate::PROFILE;

/// A payload size above gRPC's default message limit. In the `timing` target, it also exceeds the limit that earlier
/// versions had on requests between nodes.
const LARGE_PAYLOAD_BYTES: usize = PROFILE.size(5 << 20, 70 << 20);

#[apply(simulated!)]
async fn very_large_message_is_delivered_without_blocking_others() {
    let settings =
        ["listeners.tcp.max_packet_size=128MiB", "inbox.max_bytes=256MiB", "cluster.link_window_bytes=256MiB"];
    let cluster = PROFILE.start_with(3, &settings).await;
    let mut live = RawClient::connect(cluster.nodes[1].mqtt(), &ClientOptions::v5("live")).await;
    live.subscribe("large", QoS::AtMostOnce).await;
    let mut durable = RawClient::connect(cluster.nodes[2].mqtt(), &ClientOptions::v5("durable").persistent()).await;
    durable.subscribe("large", QoS::AtLeastOnce).await;
    let mut publisher = RawClient::connect(cluster.nodes[0].mqtt(), &ClientOptions::v5("publisher")).await;
    publisher.publish_without_waiting("large", &vec![7; LARGE_PAYLOAD_BYTES]).await;
    assert_eq!(live.next_message(HANG_TIMEOUT).await.payload.len(), LARGE_PAYLOAD_BYTES);
    assert_eq!(durable.next_message(HANG_TIMEOUT).await.payload.len(), LARGE_PAYLOAD_BYTES);
    publisher.puback(rollcall_proto::packet::PacketId::MIN).await;
    publisher.publish("large", b"small", QoS::AtLeastOnce).await;
    assert_eq!(durable.next_message(HANG_TIMEOUT).await.payload, "small");
}
