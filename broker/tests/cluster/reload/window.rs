//! The limit on messages in flight changes while the node runs.

use std::time::Duration;

use rollcall_proto::packet::{Packet, QoS};
use rollcall_testkit::client::{ClientOptions, HANG_TIMEOUT, RawClient, ack};

use super::ReloadFixture;

/// Checks that `session.max_inflight` holds back a second message until the first is acknowledged.
pub(super) async fn check_max_inflight_key(fixture: &mut ReloadFixture) {
    fixture.set(&[("session.max_inflight", "1")]).await;
    let mut subscriber = fixture.connect_client().await;
    subscriber.subscribe("window", QoS::AtLeastOnce).await;
    let mut publisher = RawClient::connect(fixture.mqtt(), &ClientOptions::v5("publisher")).await;
    for payload in [b"1", b"2"] {
        publisher.publish("window", payload, QoS::AtLeastOnce).await;
    }
    let first = subscriber.next_message_without_ack().await.packet_id.expect("missing packet id");
    assert_eq!(subscriber.try_next_message(Duration::from_millis(300)).await, None);
    subscriber.send(&Packet::PubAck(ack(first))).await.expect("failed to send");
    assert_eq!(subscriber.next_message(HANG_TIMEOUT).await.payload, "2");
    subscriber.disconnect().await;
    publisher.disconnect().await;
    fixture.unset(&["session.max_inflight"]).await;
}
