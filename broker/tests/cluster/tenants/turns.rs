//! Tenants take turns, and so do the clients of one tenant (P19).

use reqwest::StatusCode;
use rollcall_proto::packet::QoS;
use rollcall_proto::reason::ReasonCode;
use rollcall_testkit::access::{connack_reason, user_options};
use rollcall_testkit::client::{HANG_TIMEOUT, new_publish};
use rollcall_testkit::receiver::{WebhookCall, WebhookReceiver};
use rollcall_testkit::wait::until;
use serde_json::json;

use super::{connect, next_topic, options, save, start, subscriber};
use crate::state_budget::{SMALL_MEMORY, retain_until_refused};

#[apply(simulated!)]
async fn default_shares_of_the_state_budget_leave_room_for_other_tenants() {
    let cluster = start(1, &[SMALL_MEMORY]).await;
    for tenant in ["acme", "globex"] {
        let count = retain_until_refused(&mut connect(&cluster, 0, &options(tenant, "writer")).await).await;
        assert!((10..=12).contains(&count), "{count} topics of {tenant} take an eighth of the budget");
        let mut count = 0;
        let sleeper = |number| options(tenant, &format!("{number}")).persistent().will("gone", &[0; 60_000]);
        while connack_reason(&cluster, 0, &sleeper(count).will_delay(3_600)).await != ReasonCode::QuotaExceeded {
            count += 1;
            assert!(count < 100, "the wills that wait for their delay are not counted");
        }
        assert!((44..=47).contains(&count), "{count} wills of {tenant} take a quarter of the budget");
    }
}

#[apply(simulated!)]
async fn single_message_waits_for_one_turn_of_the_other_publishers() {
    const LOGGER_COUNT: usize = 40;
    let cluster = start(1, &[]).await;
    save(&cluster, "tenants/acme", json!({ "publish_rate": 10 })).await;
    let mut backend = subscriber(&cluster, 0, &options("acme", "backend"), "#").await;
    let mut loggers = Vec::new();
    for number in 0..LOGGER_COUNT {
        let mut logger = connect(&cluster, 0, &options("acme", &format!("logger-{number}"))).await;
        for _ in 0..10 {
            logger.publish_without_waiting("reading", b"x").await;
        }
        loggers.push(logger);
    }
    let mut sensor = connect(&cluster, 0, &options("acme", "sensor")).await;
    for _ in 0..3 {
        sensor.publish("alarm", b"x", QoS::AtMostOnce).await;
        let mut ahead = 0;
        while next_topic(&mut backend).await != "alarm" {
            ahead += 1;
        }
        assert!(ahead <= 2 * LOGGER_COUNT, "{ahead} readings have passed");
    }
}

#[apply(simulated!)]
async fn wills_beyond_the_rate_keep_further_wills_out() {
    let cluster = start(1, &[]).await;
    save(&cluster, "tenants/acme", json!({ "publish_byte_rate": 1_000 })).await;
    let mut backend = subscriber(&cluster, 0, &user_options("root"), "$tenant/+/gone").await;
    let with_will = |tenant| options(tenant, "restless").will("gone", &[0; 60_000]);
    drop(connect(&cluster, 0, &with_will("acme")).await);
    assert_eq!(next_topic(&mut backend).await, "$tenant/acme/gone");
    assert_eq!(connack_reason(&cluster, 0, &with_will("acme")).await, ReasonCode::QuotaExceeded);
    assert_eq!(connack_reason(&cluster, 0, &options("acme", "restless")).await, ReasonCode::Success);
    assert_eq!(connack_reason(&cluster, 0, &with_will("globex")).await, ReasonCode::Success);
}

#[apply(simulated!)]
async fn fleet_returns_with_its_wills_after_its_node_has_failed() {
    const DEVICE_COUNT: usize = 50;
    let mut cluster = start(1, &[]).await;
    save(&cluster, "tenants/acme", json!({ "publish_rate": 1 })).await;
    for _ in 0..2 {
        let mut devices = Vec::new();
        for number in 0..DEVICE_COUNT {
            devices.push(connect(&cluster, 0, &options("acme", &format!("{number}")).will("gone", b"x")).await);
        }
        cluster.nodes[0].kill();
        cluster.nodes[0].spawn();
        cluster.nodes[0].wait_until_ready().await;
    }
}

#[apply(simulated!)]
async fn sessions_cannot_outgrow_their_share_by_returning() {
    let cluster = start(1, &[SMALL_MEMORY]).await;
    let sleeper = |number: usize| options("acme", &format!("{number}")).persistent();
    for number in 0..1_200 {
        connect(&cluster, 0, &sleeper(number)).await.disconnect().await;
    }
    let mut count = 0;
    while connack_reason(&cluster, 0, &sleeper(count).will("gone", &[0; 4_000]).will_delay(3_600)).await
        != ReasonCode::QuotaExceeded
    {
        count += 1;
        assert!(count < 1_200, "nothing is refused");
    }
    assert!((800..950).contains(&count), "{count} wills fill the share and half as much again");
}

#[apply(simulated!)]
async fn due_message_overtakes_the_backlog_of_another_tenant_which_keeps_its_order() {
    const BACKLOG_MESSAGES: usize = 3_000;
    let cluster = start(1, &["listeners.tcp.delayed_publishing=true", "delayed.max_publish_rate=1000"]).await;
    let mut backend = subscriber(&cluster, 0, &user_options("root"), "$tenant/+/due").await;
    let due = |number: usize| new_publish("$delayed/10/due", number.to_string(), QoS::AtLeastOnce);
    connect(&cluster, 0, &options("acme", "planner")).await.publish_all((0..BACKLOG_MESSAGES).map(due)).await;
    connect(&cluster, 0, &options("globex", "planner")).await.publish_all([due(0)]).await;
    let mut acme_count = 0;
    let mut ahead_of_globex = BACKLOG_MESSAGES;
    while acme_count < BACKLOG_MESSAGES {
        let message = backend.next_message(HANG_TIMEOUT).await;
        if message.topic == "$tenant/globex/due" {
            ahead_of_globex = acme_count;
        } else {
            assert_eq!(message.payload, acme_count.to_string());
            acme_count += 1;
        }
    }
    assert!(ahead_of_globex < BACKLOG_MESSAGES * 2 / 3, "it has waited for {ahead_of_globex} messages");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn refused_messages_of_one_tenant_leave_the_sink_and_its_dead_letters_to_the_others() {
    let cluster = start(1, &["sinks.max_dead_letters=16"]).await;
    let respond = |call: &WebhookCall| if call.body == "good" { StatusCode::OK } else { StatusCode::PAYLOAD_TOO_LARGE };
    let receiver = WebhookReceiver::start_responding(respond).await;
    // A sink that keeps its messages cannot leave one in its queue.
    for (name, keep) in [("plain", 0), ("keeping", 100)] {
        let sink =
            json!({ "type": "webhook", "url": receiver.url, "messages": ["$tenant/#"], "mode": "raw", "keep": keep });
        save(&cluster, &format!("sinks/{name}"), sink).await;
    }
    let api = cluster.nodes[0].api();
    for (tenant, bad_count, dead_letters, good_count) in [("acme", 30, 14, 2), ("globex", 1, 15, 4)] {
        let payloads = std::iter::repeat_n("bad", bad_count).chain(["good"]);
        let mut client = connect(&cluster, 0, &options(tenant, "camera")).await;
        client.publish_all(payloads.map(|payload| new_publish("file", payload, QoS::AtLeastOnce))).await;
        until("the good messages have arrived", HANG_TIMEOUT, || async {
            let arrived = receiver.calls().iter().filter(|call| call.status == StatusCode::OK).count();
            let sinks = [api.get("sinks/plain").await?, api.get("sinks/keeping").await?];
            let is_done = arrived == good_count && sinks.iter().all(|sink| sink["dead_letters"] == dead_letters);
            if is_done { Ok(()) } else { Err(format!("{arrived} have arrived: {sinks:?}")) }
        })
        .await;
    }
}
