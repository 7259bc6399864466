//! The limit on messages in flight changes while the node runs.

use std::time::Duration;

use rollcall_proto::packet::{Packet, QoS};
use rollcall_tests::client::{Options, RawClient, SOON, ack};

use super::Live;

pub(super) async fn messages_in_flight(live: &mut Live) {
    live.set(&[("session.max_inflight", "1")]).await;
    let mut subscriber = live.client().await;
    subscriber.subscribe("window", QoS::AtLeastOnce).await;
    let mut publisher = RawClient::connect(live.mqtt(), &Options::v5("publisher")).await;
    for payload in [b"1", b"2"] {
        publisher.publish("window", payload, QoS::AtLeastOnce).await;
    }
    let first = subscriber.unacknowledged().await.packet_id.expect("a packet id");
    assert_eq!(subscriber.message_within(Duration::from_millis(300)).await, None);
    subscriber.send(&Packet::PubAck(ack(first))).await.expect("it is sent");
    assert_eq!(subscriber.message(SOON).await.payload, "2");
    subscriber.disconnect().await;
    publisher.disconnect().await;
    live.unset(&["session.max_inflight"]).await;
}
