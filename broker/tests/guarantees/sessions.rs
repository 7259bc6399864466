//! Who may be connected: ownership, limits, revocation, and the order of reconnects.

use futures_util::future::join_all;
use rollcall_proto::packet::QoS;
use rollcall_proto::reason::ReasonCode;
use rollcall_testkit::access::{BCRYPT_HASH, connack_reason, delete, put, user_options};
use rollcall_testkit::client::{ClientOptions, HANG_TIMEOUT, RawClient};
use serde_json::json;

use crate::{PROFILE, QUEUED_TOPIC, connect, connect_with_will, create_offline_session, drain_offline_session};

#[tokio::test]
async fn p1_connection_on_another_node_takes_the_session_over() {
    let cluster = PROFILE.start(3).await;
    let mut owner = connect(&cluster.nodes[2], "pump").await;
    for node in &cluster.nodes {
        let mut previous = std::mem::replace(&mut owner, connect(node, "pump").await);
        let disconnect = previous.wait_for_close(HANG_TIMEOUT).await.expect("closed without DISCONNECT");
        assert_eq!(disconnect.reason, ReasonCode::SessionTakenOver);
        owner.ping().await;
    }
}

#[tokio::test]
async fn p2_concurrent_connects_fill_the_limit_exactly() {
    let cluster = PROFILE.start_with(3, &["limits.max_connections=10"]).await;
    let attempts = (0..30).map(async |number| {
        let options = ClientOptions::v5(format!("pump-{number}"));
        RawClient::try_connect(cluster.nodes[number % 3].mqtt(), &options).await.expect("no CONNACK received")
    });
    let answers = join_all(attempts).await;
    let count = |reason| answers.iter().filter(|(_, connack)| connack.reason == reason).count();
    assert_eq!([ReasonCode::Success, ReasonCode::QuotaExceeded].map(count), [10, 20]);
}

#[tokio::test]
async fn p10_removed_user_is_disconnected_on_another_node() {
    let cluster = PROFILE.start_with(3, &["access.anonymous=false"]).await;
    assert!(put(&cluster, "users/ann", json!({ "password_hash": BCRYPT_HASH })).await.is_success());
    let mut client = RawClient::connect(cluster.nodes[1].mqtt(), &user_options("ann")).await;
    assert!(delete(&cluster, "users/ann").await.is_success());
    assert!(client.is_closed_within(PROFILE.revocation_deadline()).await);
    assert_eq!(connack_reason(&cluster, 1, &user_options("ann")).await, ReasonCode::BadUserNameOrPassword);
}

#[tokio::test]
async fn p11_will_precedes_the_status_of_the_next_connection() {
    let cluster = PROFILE.start(3).await;
    create_offline_session(&cluster.nodes[0]).await;
    let mut connections = Vec::new();
    for node in &cluster.nodes {
        let mut pump = connect_with_will(node).await;
        pump.publish(QUEUED_TOPIC, b"online", QoS::AtLeastOnce).await;
        connections.push(pump);
    }
    assert_eq!(drain_offline_session(&cluster.nodes[0]).await, ["online", "offline", "online", "offline", "online"]);
}
