//! Delayed publishing follows a reload.

use rollcall_proto::packet::QoS;
use rollcall_testkit::access::put;
use rollcall_testkit::client::{ClientOptions, HANG_TIMEOUT, RawClient};
use serde_json::json;

use super::ReloadFixture;

pub(super) async fn check_delayed_publishing_key(fixture: &mut ReloadFixture) {
    fixture.set(&[("listeners.tcp.delayed_publishing", "true")]).await;
    let mut client = RawClient::connect(fixture.mqtt(), &ClientOptions::v5("delaying")).await;
    assert!(!client.subscribe("later", QoS::AtLeastOnce).await.is_error());
    client.publish("$delayed/1/later", b"x", QoS::AtLeastOnce).await;
    assert_eq!(client.next_message(HANG_TIMEOUT).await.topic, "later");
    client.disconnect().await;
    fixture.unset(&["listeners.tcp.delayed_publishing"]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn due_message_is_dropped_if_what_allowed_it_has_changed_since() {
    let mut fixture = ReloadFixture::start(&["listeners.tcp.delayed_publishing=true"]).await;
    let allow = |topic: &str| json!({ "effect": "allow", "actions": ["pub"], "resources": [topic] });
    assert!(put(&fixture.cluster, "policies/door", allow("door")).await.is_success());
    let mut client = fixture.connect_client().await;
    assert!(!client.subscribe("+", QoS::AtLeastOnce).await.is_error());
    client.publish("$delayed/4/window", b"allowed by a default that changes later", QoS::AtLeastOnce).await;
    fixture.set(&[("access.default", "\"deny\"")]).await;
    client.publish("$delayed/4/door", b"allowed by a policy that changes later", QoS::AtLeastOnce).await;
    client.publish("$delayed/4/lamp", b"allowed by the default that the connection keeps", QoS::AtLeastOnce).await;
    assert!(put(&fixture.cluster, "policies/door", allow("gate")).await.is_success());
    assert_eq!(client.next_message(HANG_TIMEOUT).await.topic, "lamp");
}
