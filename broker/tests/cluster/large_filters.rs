//! The cached routes of a filter with many subscribers follow each change of one of them (P3).

use rollcall_proto::packet::QoS;
use rollcall_state::routes::MIN_LOGGED_SESSIONS;
use rollcall_testkit::client::{ClientOptions, HANG_TIMEOUT, RawClient};
use rollcall_testkit::cluster::TestCluster;

use crate::PROFILE;

const TOPIC: &str = "fleet/all";

async fn connect(cluster: &TestCluster, node: usize, client_id: &str) -> RawClient {
    RawClient::connect(cluster.nodes[node].mqtt(), &ClientOptions::v5(client_id).persistent()).await
}

/// Publishes at QoS 1, and returns the QoS at which it arrives as the client's next message.
async fn delivery_qos(publisher: &mut RawClient, client: &mut RawClient, payload: &str) -> QoS {
    publisher.publish(TOPIC, payload.as_bytes(), QoS::AtLeastOnce).await;
    let message = client.next_message(HANG_TIMEOUT).await;
    assert_eq!(message.payload, payload.as_bytes());
    message.qos
}

#[apply(simulated!)]
async fn subscriber_of_a_large_filter_gets_each_message_once_through_all_its_changes() {
    let cluster = PROFILE.start(3).await;
    for number in 0..=MIN_LOGGED_SESSIONS {
        let mut sleeper = connect(&cluster, number % 3, &format!("sleeper-{number}")).await;
        sleeper.subscribe(TOPIC, QoS::AtLeastOnce).await;
        sleeper.disconnect().await;
    }
    // This keeps the second filter in the table, so that the same cache entry serves all publishes.
    let mut auditor = connect(&cluster, 0, "auditor").await;
    auditor.subscribe("fleet/#", QoS::AtLeastOnce).await;
    let mut publisher = RawClient::connect(cluster.nodes[0].mqtt(), &ClientOptions::v5("publisher")).await;
    publisher.publish(TOPIC, b"before", QoS::AtLeastOnce).await;

    let mut device = connect(&cluster, 1, "device").await;
    device.subscribe(TOPIC, QoS::AtMostOnce).await;
    assert_eq!(delivery_qos(&mut publisher, &mut device, "subscribed").await, QoS::AtMostOnce);
    for node in [2, 0] {
        device.disconnect().await;
        device = connect(&cluster, node, "device").await;
        assert_eq!(delivery_qos(&mut publisher, &mut device, "moved").await, QoS::AtMostOnce);
    }
    device.subscribe("fleet/#", QoS::AtLeastOnce).await;
    assert_eq!(delivery_qos(&mut publisher, &mut device, "overlapping").await, QoS::AtLeastOnce);
    device.unsubscribe("fleet/#").await;
    assert_eq!(delivery_qos(&mut publisher, &mut device, "no longer overlapping").await, QoS::AtMostOnce);
    device.unsubscribe(TOPIC).await;
    publisher.publish(TOPIC, b"unsubscribed", QoS::AtLeastOnce).await;
    device.subscribe(TOPIC, QoS::AtLeastOnce).await;
    assert_eq!(delivery_qos(&mut publisher, &mut device, "last").await, QoS::AtLeastOnce);

    let mut sleeper = connect(&cluster, 2, "sleeper-0").await;
    assert_eq!(sleeper.messages_before(b"last").await.len(), 7);
}
