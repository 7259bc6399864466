//! The user properties that say who has published a message.

use rollcall_proto::packet::{Publish, QoS};
use rollcall_proto::properties::PublishProperties;
use rollcall_testkit::access::{BCRYPT_HASH, PASSWORD, put};
use rollcall_testkit::client::{ClientOptions, HANG_TIMEOUT, RawClient, new_publish};
use serde_json::json;

use crate::PROFILE;

async fn next_user_properties(client: &mut RawClient) -> Vec<String> {
    let properties = client.next_message(HANG_TIMEOUT).await.properties.unwrap_or_default();
    properties.user.iter().map(|(name, value)| format!("{name}={value}")).collect()
}

#[apply(simulated!)]
async fn live_queued_and_retained_messages_name_their_publisher_who_cannot_forge_that() {
    let cluster = PROFILE.start_with(3, &["listeners.tcp.publisher_properties=true"]).await;
    assert!(put(&cluster, "users/alice", json!({ "password_hash": BCRYPT_HASH })).await.is_success());
    assert!(put(&cluster, "users/bob", json!({ "password_hash": BCRYPT_HASH, "tenant": "acme" })).await.is_success());
    let connect =
        async |node: usize, options: ClientOptions| RawClient::connect(cluster.nodes[node].mqtt(), &options).await;
    let subscriber = async |node, options| {
        let mut client = connect(node, options).await;
        client.subscribe("t", QoS::AtLeastOnce).await;
        client
    };
    subscriber(1, ClientOptions::v5("queued").persistent()).await.disconnect().await;
    let live = subscriber(1, ClientOptions::v5("live")).await;
    let user = [("rollcall-username", "root"), ("own", "kept"), ("Rollcall-ClientId", "root")].into();
    let properties = Some(Box::new(PublishProperties { user, ..PublishProperties::default() }));
    let forged = Publish { retain: true, properties, ..new_publish("t", "x", QoS::AtLeastOnce) };
    connect(0, ClientOptions::v5("pump").credentials("alice", PASSWORD)).await.publish_with(forged.clone()).await;
    let queued = connect(2, ClientOptions::v5("queued").persistent()).await;
    let mut clients = [live, queued, subscriber(2, ClientOptions::v5("late")).await];
    for client in &mut clients {
        assert_eq!(
            next_user_properties(client).await,
            ["own=kept", "rollcall-clientid=pump", "rollcall-username=alice"]
        );
    }

    connect(0, ClientOptions::v5("stranger").username("unproved")).await.publish_with(forged.clone()).await;
    assert_eq!(next_user_properties(&mut clients[0]).await, ["own=kept", "rollcall-clientid=stranger"]);
    let mut in_tenant = subscriber(0, ClientOptions::v5("valve").credentials("bob", PASSWORD)).await;
    in_tenant.publish_with(forged).await;
    assert_eq!(
        next_user_properties(&mut in_tenant).await,
        ["own=kept", "rollcall-clientid=valve", "rollcall-username=bob"]
    );
}

#[apply(simulated!)]
async fn name_on_which_a_subscriber_may_disconnect_is_left_out() {
    let cluster = PROFILE.start_with(1, &["listeners.tcp.publisher_properties=true"]).await;
    let mut client = RawClient::connect(cluster.nodes[0].mqtt(), &ClientOptions::v5("pump\u{ffff}")).await;
    client.subscribe("t", QoS::AtMostOnce).await;
    client.publish("t", b"", QoS::AtLeastOnce).await;
    assert_eq!(next_user_properties(&mut client).await, [""; 0]);
}
