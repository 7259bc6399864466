//! An accepted message is queued, acknowledged, a dead letter or counted. Nothing else removes it.

use reqwest::{Method, StatusCode};
use rollcall_proto::packet::{Ack, Packet, PacketId, Publish, QoS, SubscribeOptions};
use rollcall_proto::properties::SubscribeProperties;
use rollcall_proto::reason::ReasonCode;
use rollcall_testkit::access::{delete, put};
use rollcall_testkit::client::{ClientOptions, HANG_TIMEOUT, new_publish};
use rollcall_testkit::cluster::TestCluster;
use rollcall_testkit::profile::EIGHT_SHARDS;
use rollcall_testkit::samples::{fetch_samples, sum_samples};
use rollcall_testkit::wait::until;
use serde_json::json;

use super::group::{TestGroup, ack_until_received, expect_and_ack, expect_without_ack, reject};
use super::{NO_ACK_TIMEOUT, SHORT_BACKOFF};
use crate::PROFILE;

async fn start_cluster() -> TestCluster {
    PROFILE.start_with(3, &[NO_ACK_TIMEOUT, SHORT_BACKOFF, EIGHT_SHARDS, "inbox.max_messages=5"]).await
}

#[apply(simulated!)]
async fn qos_2_backlog_exceeds_the_inbox_of_its_member() {
    let cluster = start_cluster().await;
    let group = TestGroup::declared(&cluster, "large", json!({})).await;
    for number in 0..30 {
        group.publish_message(group.message("job", number, QoS::ExactlyOnce)).await;
    }
    let mut member = group.join_at(0, &group.options("member").persistent(), QoS::ExactlyOnce).await;
    let mut held = Vec::new();
    for _ in 0..30 {
        held.push(member.next_message_without_ack().await);
    }
    for message in held {
        member.acknowledge(message).await;
    }
    group.assert_drained_by(&mut member).await;
}

#[apply(simulated!)]
async fn qos_2_messages_of_an_ended_session_are_dead_letters() {
    let cluster = start_cluster().await;
    let group = TestGroup::declared(&cluster, "ended", json!({})).await;
    // The members' inboxes are in various shards.
    for number in 0..4 {
        let options = group.options(&format!("member-{number}")).persistent();
        let mut member = group.join_at(number, &options, QoS::ExactlyOnce).await;
        group.publish_message(group.message("job", number, QoS::ExactlyOnce)).await;
        expect_without_ack(&mut member, number..number + 1).await;
        drop(member);
        let mut clean_start = options.to_packet();
        clean_start.clean_start = true;
        group.connect(0, clean_start).await.disconnect().await;
        group.wait_for_status(json!({ "queued": 0, "dead_letters": number + 1 })).await;
    }
    assert!(group.list("dead-letters").await.iter().all(|(_, letter)| letter["reason"] == "session_ended"));
    group.call(Method::POST, "dead-letters/retry").await;
    expect_and_ack(&mut group.join(0, &group.options("next")).await, 0..4).await;
}

#[apply(simulated!)]
async fn pubrec_of_a_clean_member_is_an_acknowledgement() {
    let cluster = start_cluster().await;
    let group = TestGroup::declared(&cluster, "received", json!({})).await;
    let mut member = group.join_at(0, &group.options("member"), QoS::ExactlyOnce).await;
    group.publish_message(group.message("job", 0, QoS::ExactlyOnce)).await;
    let id = member.next_message_without_ack().await.packet_id.expect("QoS 2 needs a packet id");
    member.send(&Packet::PubRec(Ack::new(id, ReasonCode::Success))).await.expect("failed to send PUBREC");
    member.disconnect().await;
    group.wait_for_status(json!({ "queued": 0, "dead_letters": 0 })).await;
}

#[apply(simulated!)]
async fn declaration_saves_the_backlog_of_a_member_that_has_unsubscribed() {
    let cluster = start_cluster().await;
    let group = TestGroup::new(&cluster, "saved");
    let mut member = group.join(0, &group.options("member").persistent()).await;
    group.publish(0..3).await;
    expect_without_ack(&mut member, 0..3).await;
    member.unsubscribe(&group.subscription()).await;
    group.declare(json!({})).await;
    group.wait_for_status(json!({ "declared": true, "queued": 3 })).await;
}

#[apply(simulated!)]
async fn backlog_outlives_its_declaration_and_a_lower_limit() {
    let cluster = start_cluster().await;
    let group = TestGroup::declared(&cluster, "deleted", json!({})).await;
    let options = group.options("member").persistent();
    group.join(0, &options).await.disconnect().await;
    group.publish(0..20).await;
    assert_eq!(delete(&cluster, "shared-groups/deleted").await, StatusCode::NO_CONTENT);
    group.publish(20..22).await;
    group.wait_for_status(json!({ "declared": false, "queued": 22, "dropped": 0 })).await;
    group.declare(json!({ "max_messages": 3 })).await;
    group.publish(22..23).await;
    group.wait_for_status(json!({ "queued": 22, "dropped": 1 })).await;
    expect_and_ack(&mut group.connect(1, &options).await, 1..23).await;
}

#[apply(simulated!)]
async fn backlog_waits_for_its_only_member_to_subscribe_again() {
    let cluster = start_cluster().await;
    let group = TestGroup::new(&cluster, "again");
    let options = group.options("member").persistent();
    let mut member = group.join(0, &options).await;
    group.publish(0..3).await;
    expect_without_ack(&mut member, 0..3).await;
    member.unsubscribe(&group.subscription()).await;
    member.disconnect().await;
    group.publish(3..4).await;
    let mut member = group.join(1, &options).await;
    assert_eq!(ack_until_received(&mut member, 0..3).await.len(), 3);
    group.assert_drained_by(&mut member).await;
}

#[apply(simulated!)]
async fn denied_member_leaves_the_backlog_untouched() {
    let cluster = start_cluster().await;
    let policy =
        json!({ "effect": "deny", "actions": ["receive"], "client_id": "denied-*", "resources": ["denied/job"] });
    assert_eq!(put(&cluster, "policies/denied", policy).await, StatusCode::CREATED);
    let group = TestGroup::declared(&cluster, "denied", json!({ "max_deliveries": 1, "ack_timeout": "5s" })).await;
    group.publish(0..20).await;
    group.publish_on("public", 20..21).await;
    let mut member = group.join(0, &group.options("member")).await;
    expect_and_ack(&mut member, [20]).await;
    group.wait_for_status(json!({ "queued": 20, "dead_letters": 0 })).await;
    assert_eq!(delete(&cluster, "policies/denied").await, StatusCode::NO_CONTENT);
    ack_until_received(&mut member, 0..20).await;
}

#[apply(simulated!)]
async fn disconnect_for_a_forbidden_result_is_a_failed_delivery() {
    let cluster = start_cluster().await;
    let policy = json!({ "effect": "deny", "actions": ["pub"], "resources": ["forbidden/result"] });
    assert_eq!(put(&cluster, "policies/forbidden", policy).await, StatusCode::CREATED);
    let group = TestGroup::declared(&cluster, "forbidden", json!({ "max_deliveries": 1 })).await;
    let mut member = group.join(0, &ClientOptions::v311("forbidden-member")).await;
    group.publish(0..1).await;
    expect_without_ack(&mut member, 0..1).await;
    let result = Publish { packet_id: PacketId::new(1), ..group.message("result", 0, QoS::AtLeastOnce) };
    member.send(&Packet::Publish(result)).await.expect("failed to publish");
    group.wait_for_status(json!({ "queued": 0, "dead_letters": 1 })).await;
}

#[apply(simulated!)]
async fn full_queue_rejects_every_kind_of_publisher() {
    let cluster = start_cluster().await;
    let group = TestGroup::declared(&cluster, "reject", json!({ "overflow": "reject", "max_messages": 3 })).await;
    group.publish(0..3).await;
    let clean = group.options("clean");
    let persistent = group.options("persistent").persistent();
    for (options, qos) in [(&clean, QoS::AtLeastOnce), (&clean, QoS::ExactlyOnce), (&persistent, QoS::ExactlyOnce)] {
        let mut publisher = group.connect(1, options).await;
        assert_eq!(publisher.publish_with(group.message("job", 9, qos)).await, ReasonCode::QuotaExceeded, "{qos:?}");
    }
    let mut old = group.connect(0, &ClientOptions::v311("reject-old")).await;
    let message = Publish { packet_id: PacketId::new(1), ..group.message("job", 9, QoS::AtLeastOnce) };
    old.send(&Packet::Publish(message)).await.expect("failed to publish");
    assert!(old.is_closed_within(HANG_TIMEOUT).await);

    group.wait_for_status(json!({ "queued": 3, "dropped": 0 })).await;
    let mut member = group.join(2, &group.options("member")).await;
    expect_and_ack(&mut member, 0..3).await;
    group.wait_for_status(json!({ "queued": 0 })).await;
    group.assert_drained_by(&mut member).await;
}

#[apply(simulated!)]
async fn deleted_backlog_and_groups_without_a_queue_are_reported() {
    let cluster = PROFILE.start(1).await;
    let group = TestGroup::declared(&cluster, "gone", json!({})).await;
    group.publish(0..7).await;
    assert_eq!(delete(&cluster, "shared-groups/gone").await, StatusCode::NO_CONTENT);

    let greedy = TestGroup::new(&cluster, "greedy");
    let mut client = greedy.connect(0, &greedy.options("client").persistent()).await;
    let options = SubscribeOptions { qos: QoS::AtLeastOnce, ..SubscribeOptions::default() };
    let filters: Vec<String> =
        (0..200).map(|number| format!("$share/{number}/t")).chain([greedy.subscription()]).collect();
    let filters: Vec<_> = filters.iter().map(|filter| (filter.as_str(), options)).collect();
    client.subscribe_with(&filters, SubscribeProperties::default()).await;
    greedy.wait_for_status(json!({ "durable": false, "no_queue_reason": "limit" })).await;

    until("both are counted", HANG_TIMEOUT, || async {
        let samples = fetch_samples(&cluster.nodes[0].api()).await;
        let deleted = sum_samples(&samples, "rollcall_messages_dropped_total", &[("reason", "no_member")]);
        let counts = (deleted, sum_samples(&samples, "rollcall_shared_groups_without_queue", &[]));
        if counts == (7.0, 1.0) { Ok(()) } else { Err(format!("{counts:?}")) }
    })
    .await;
    let _other = greedy.join(0, &greedy.options("other").persistent()).await;
    greedy.wait_for_status(json!({ "durable": true, "no_queue_reason": null })).await;
}

#[apply(simulated!)]
async fn dead_letters_survive_a_restart_and_hide_their_content_from_viewers() {
    let mut cluster = PROFILE.start_with(1, &["http.token=adm1n", "http.viewer_token=v1ewer"]).await;
    let admin = cluster.nodes[0].api().with_token("adm1n");
    let declaration = json!({ "filter": "secret/#", "on_error_ack": "dead_letter" });
    admin.request(Method::PUT, "/api/v1/shared-groups/secret", Some(&declaration)).await.expect("PUT failed");
    let group = TestGroup::new(&cluster, "secret");
    let mut member = group.join(0, &group.options("member")).await;
    for payload in ["first", "second"] {
        group.publish_message(new_publish(group.topic("salary"), payload, QoS::AtLeastOnce)).await;
    }
    let message = member.next_message_without_ack().await;
    reject(&mut member, &message).await;
    until("it is a dead letter", HANG_TIMEOUT, || async {
        let status = admin.get("shared-groups/secret").await?;
        if status["dead_letters"] == 1 { Ok(()) } else { Err(status.to_string()) }
    })
    .await;

    cluster.kill_all();
    cluster.nodes[0].spawn();
    cluster.wait_until_all_ready().await;
    let viewer = cluster.nodes[0].api().with_token("v1ewer");
    for (list, payload) in [("dead-letters", "first"), ("messages", "second")] {
        let path = format!("shared-groups/secret/{list}");
        assert_eq!(admin.get(&path).await.expect("GET failed")["items"][0]["message"]["payload"], payload);
        let redacted = viewer.get(&path).await.expect("GET failed");
        assert!(redacted["items"][0]["seq"].is_u64() && redacted["items"][0].get("message").is_none(), "{redacted}");
    }
}
