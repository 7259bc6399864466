//! Users, policies and block rules that are created on one node apply on all nodes, also to connected clients.

use std::time::Duration;

use reqwest::{Method, StatusCode};
use rollcall_proto::packet::{Packet, PacketId, QoS, Subscribe, SubscribeOptions, Version};
use rollcall_proto::properties::SubscribeProperties;
use rollcall_proto::reason::ReasonCode;
use rollcall_testkit::access::{connack_reason, delete, put, wait_for_disconnect_event, wait_until_accepted};
use rollcall_testkit::client::{ClientOptions, HANG_TIMEOUT, RawClient, Received};
use rollcall_testkit::cluster::TestCluster;
use rollcall_testkit::events::string_field;
use rollcall_testkit::wait::until;
use serde_json::json;
use tokio::time::sleep;

use crate::PROFILE;

/// Waits for the client's disconnected event, and returns its `reason` field.
async fn wait_for_disconnect_event_reason(cluster: &TestCluster, client_id: &str) -> String {
    string_field(&wait_for_disconnect_event(cluster, client_id).await, "reason").to_owned()
}

/// Subscribes, and returns whether the subscription is refused or the connection is closed soon after.
async fn is_subscription_denied(client: &mut RawClient, filter: &str) -> bool {
    let filters = vec![(filter.into(), SubscribeOptions::default())];
    let packet_id = PacketId::new(1).expect("value is not zero");
    let subscribe = Subscribe { packet_id, filters, properties: SubscribeProperties::default() };
    client.send(&Packet::Subscribe(Box::new(subscribe))).await.expect("failed to send");
    loop {
        match client.receive(PROFILE.revocation_deadline()).await {
            Received::Packet(Packet::SubAck(ack)) if ack.reasons == [ReasonCode::NotAuthorized] => return true,
            Received::Packet(Packet::Disconnect(_)) | Received::Closed => return true,
            Received::Packet(_) => {}
            Received::TimedOut => return false,
        }
    }
}

#[apply(simulated!)]
async fn subscribe_racing_with_deny_policy_is_refused_or_disconnected() {
    let cluster = PROFILE.start_with(3, &[]).await;
    // Connections are reauthorized 100 ms after the change, while some of these SUBSCRIBEs are in flight.
    for round in (0..40).step_by(PROFILE.size(2, 1)) {
        let name = format!("eager-{round}");
        let mut client = RawClient::connect(cluster.nodes[1].mqtt(), &ClientOptions::v5(&name)).await;
        let deny = json!({ "effect": "deny", "actions": ["sub"], "resources": ["secret/#"], "client_id": name });
        put(&cluster, &format!("policies/{name}"), deny).await;
        sleep(Duration::from_millis(70 + round)).await;
        assert!(
            is_subscription_denied(&mut client, "secret/plan").await,
            "round {round}: the denied subscription is still active"
        );
    }
}

#[apply(simulated!)]
async fn new_policy_applies_to_next_connect_on_same_node() {
    let cluster = PROFILE.start_with(1, &["access.default=deny"]).await;
    for round in 0..PROFILE.size(40, 100) {
        let name = format!("next-{round}");
        let allow = json!({ "effect": "allow", "actions": ["connect"], "client_id": name });
        put(&cluster, &format!("policies/{name}"), allow).await;
        assert_eq!(connack_reason(&cluster, 0, &ClientOptions::v5(&name)).await, ReasonCode::Success, "{name}");
    }
}

#[apply(simulated!)]
async fn user_needs_password_and_is_disconnected_when_it_changes() {
    let cluster = PROFILE.start_with(3, &["access.anonymous=false"]).await;
    assert_eq!(put(&cluster, "users/eve", json!({ "password": "first" })).await, StatusCode::CREATED);
    let first_password = ClientOptions::v5("device").credentials("eve", "first");
    let second_password = ClientOptions::v5("device").credentials("eve", "second");
    assert_eq!(connack_reason(&cluster, 1, &second_password).await, ReasonCode::BadUserNameOrPassword);
    assert_eq!(
        connack_reason(&cluster, 1, &ClientOptions::v5("device").username("eve")).await,
        ReasonCode::BadUserNameOrPassword
    );
    assert_eq!(
        connack_reason(&cluster, 1, &ClientOptions::v5("device").credentials("adam", "first")).await,
        ReasonCode::BadUserNameOrPassword
    );
    let mut device = RawClient::connect(cluster.nodes[1].mqtt(), &first_password).await;
    let mut older =
        RawClient::connect(cluster.nodes[2].mqtt(), &ClientOptions::v311("older").credentials("eve", "first")).await;
    assert_eq!(put(&cluster, "users/eve", json!({ "password": "second" })).await, StatusCode::NO_CONTENT);
    assert_eq!(
        device.wait_for_close(PROFILE.revocation_deadline()).await.expect("closed without DISCONNECT").reason,
        ReasonCode::NotAuthorized
    );
    assert!(
        older.wait_for_close(PROFILE.revocation_deadline()).await.is_none(),
        "3.1.1 has no DISCONNECT from the server"
    );
    assert_eq!(wait_for_disconnect_event_reason(&cluster, "device").await, "not_authenticated");
    assert_eq!(connack_reason(&cluster, 1, &first_password).await, ReasonCode::BadUserNameOrPassword);
    assert_eq!(connack_reason(&cluster, 1, &second_password).await, ReasonCode::Success);
    let users = cluster.nodes[2].api().get("users").await.expect("failed to get list");
    let eve = json!({ "username": "eve", "scram": false, "superuser": false, "hash": "argon2id" });
    assert_eq!(users, json!({ "items": [eve], "next": null }), "the hash itself is not shown");
    assert_eq!(delete(&cluster, "users/eve").await, StatusCode::NO_CONTENT);
    assert_eq!(connack_reason(&cluster, 1, &second_password).await, ReasonCode::BadUserNameOrPassword);
}

#[apply(simulated!)]
async fn policies_control_connect_publish_and_subscribe() {
    let cluster = PROFILE.start_with(3, &["access.default=deny"]).await;
    assert_eq!(connack_reason(&cluster, 1, &ClientOptions::v5("pump")).await, ReasonCode::NotAuthorized);
    assert_eq!(wait_for_disconnect_event_reason(&cluster, "pump").await, "not_authorized");
    let everybody = json!({ "effect": "allow", "actions": ["connect"] });
    assert_eq!(put(&cluster, "policies/everybody", everybody).await, StatusCode::CREATED);
    let own = json!({ "effect": "allow", "actions": ["pub", "sub"], "resources": ["home/${ClientId}/#"] });
    assert_eq!(put(&cluster, "policies/own", own).await, StatusCode::CREATED);
    wait_until_accepted(&cluster, 1, &ClientOptions::v5("pump")).await;
    let mut pump = RawClient::connect(cluster.nodes[1].mqtt(), &ClientOptions::v5("pump")).await;
    assert_eq!(pump.subscribe("home/#", QoS::AtLeastOnce).await, ReasonCode::NotAuthorized);
    assert_eq!(pump.subscribe("home/pump/in", QoS::AtLeastOnce).await, ReasonCode::GrantedQoS1);
    pump.publish("home/pump/in", b"hello", QoS::AtLeastOnce).await;
    assert_eq!(pump.next_message(HANG_TIMEOUT).await.payload, "hello");
    pump.publish_without_waiting("home/other", b"no").await;
    let refused = pump.wait_for("PUBACK", HANG_TIMEOUT, |packet| match packet {
        Packet::PubAck(ack) => Some(ack.reason),
        _ => None,
    });
    assert_eq!(refused.await, ReasonCode::NotAuthorized);
    for (query, is_allowed, by) in [
        ("sub&topic=home/%23", false, "access.default, as no policy fits"),
        ("pub&topic=home/pump/in&qos=1", true, "the policy own"),
        ("connect", true, "the policy everybody"),
    ] {
        let decision = cluster.nodes[0].api().get(&format!("access/check?clientid=pump&action={query}")).await;
        let decision = decision.expect("access check failed");
        assert_eq!((&decision["allowed"], &decision["decided_by"]), (&json!(is_allowed), &json!(by)), "{query}");
    }
    let will = connack_reason(&cluster, 1, &ClientOptions::v5("wilful").will("home/other", b"x")).await;
    assert_eq!(
        (will, &*wait_for_disconnect_event_reason(&cluster, "wilful").await),
        (ReasonCode::NotAuthorized, "bad_will_message")
    );
    let mut older = RawClient::connect(cluster.nodes[1].mqtt(), &ClientOptions::v311("older")).await;
    older.publish_without_waiting("home/other", b"no").await;
    assert!(older.wait_for_close(HANG_TIMEOUT).await.is_none());
    assert_eq!(wait_for_disconnect_event_reason(&cluster, "older").await, "not_authorized");
    // Without the policy, its existing subscription is no longer allowed.
    assert_eq!(delete(&cluster, "policies/own").await, StatusCode::NO_CONTENT);
    assert_eq!(
        pump.wait_for_close(PROFILE.revocation_deadline()).await.expect("closed without DISCONNECT").reason,
        ReasonCode::NotAuthorized
    );
}

#[apply(simulated!)]
async fn block_rule_disconnects_and_refuses_clients_until_deleted() {
    let cluster = PROFILE.start(3).await;
    let mut pump = RawClient::connect(cluster.nodes[2].mqtt(), &ClientOptions::v5("pump-1").persistent()).await;
    let mut valve = RawClient::connect(cluster.nodes[2].mqtt(), &ClientOptions::v5("valve-1")).await;
    assert_eq!(put(&cluster, "block-rules/pumps", json!({ "client_id": "pump-*" })).await, StatusCode::CREATED);
    assert_eq!(
        pump.wait_for_close(PROFILE.revocation_deadline()).await.expect("closed without DISCONNECT").reason,
        ReasonCode::NotAuthorized
    );
    valve.ping().await;
    for version in [Version::V311, Version::V5] {
        // 3.1.1 has one code for both.
        let code = if version == Version::V5 { ReasonCode::Banned } else { ReasonCode::NotAuthorized };
        until("another node refuses the blocked clients", PROFILE.revocation_deadline(), || async {
            let reason = connack_reason(&cluster, 1, &ClientOptions::new(version, "pump-2")).await;
            if reason == code { Ok(()) } else { Err(format!("{reason:?}")) }
        })
        .await;
    }
    assert_eq!(delete(&cluster, "block-rules/pumps").await, StatusCode::NO_CONTENT);
    until("the unblocked clients are accepted", HANG_TIMEOUT, || async {
        let code = connack_reason(&cluster, 1, &ClientOptions::v5("pump-1")).await;
        if code == ReasonCode::Success { Ok(()) } else { Err(format!("{code:?}")) }
    })
    .await;
    for (path, body) in [
        ("block-rules/none", json!({})),
        ("policies/none", json!({ "effect": "allow", "actions": [] })),
        ("policies/wild", json!({ "effect": "allow", "actions": ["pub"], "resources": ["a/#/b"] })),
        ("users/none", json!({ "password": "" })),
    ] {
        assert_eq!(put(&cluster, path, body).await, StatusCode::UNPROCESSABLE_ENTITY, "{path}");
    }
}

#[apply(simulated!)]
async fn paused_node_accepts_user_created_during_pause() {
    let mut cluster = PROFILE.start(3).await;
    // The registry becomes available once all nodes have reported that they support it.
    assert_eq!(put(&cluster, "users/old", json!({ "password": "old" })).await, StatusCode::CREATED);
    let paused = cluster.follower().await;
    let other_node = cluster.others(paused)[0];
    cluster.nodes[paused].pause();
    // The response comes once the paused node may no longer accept clients based on its stale state.
    let user = json!({ "password": "new" });
    let response = cluster.nodes[other_node].api().request(Method::PUT, "/api/v1/users/new", Some(&user)).await;
    assert_eq!(response.expect("HTTP request failed").status(), StatusCode::CREATED);
    // The CONNECT is in the node's socket before the node resumes.
    let mut device = RawClient::open_tcp(cluster.nodes[paused].mqtt(), Version::V5).await.expect("failed to connect");
    let connect = ClientOptions::v5("device").credentials("new", "new").to_packet();
    device.send(&Packet::Connect(Box::new(connect))).await.expect("failed to send CONNECT");
    cluster.nodes[paused].resume();
    let Received::Packet(Packet::ConnAck(connack)) = device.receive(HANG_TIMEOUT).await else { panic!("no CONNACK") };
    assert_eq!(connack.reason, ReasonCode::Success);
    assert!(
        !device.is_closed_within(Duration::from_secs(1)).await,
        "a client with the correct password stays connected"
    );
    device.ping().await;
}
