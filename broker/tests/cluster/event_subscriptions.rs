//! A persistent subscriber to lifecycle events misses none while it is offline (P5).

use std::time::Duration;

use rollcall_proto::packet::QoS;
use rollcall_testkit::client::{ClientOptions, HANG_TIMEOUT, RawClient};
use rollcall_testkit::events::u64_field;
use serde_json::Value;

use crate::PROFILE;

#[apply(simulated!)]
async fn offline_event_subscriber_misses_no_event_across_leader_failure() {
    const CLIENTS: usize = PROFILE.size(12, 40);
    let mut cluster = PROFILE.start(3).await;
    let leader = cluster.leader().await;
    let here = cluster.others(leader)[0];
    let watcher = ClientOptions::v5("watcher").persistent();
    let mut client = RawClient::connect(cluster.nodes[here].mqtt(), &watcher).await;
    client.subscribe("$events/#", QoS::AtLeastOnce).await;
    let first: Value = serde_json::from_slice(&client.next_message(HANG_TIMEOUT).await.payload).expect("invalid JSON");
    client.disconnect().await;
    for index in 0..CLIENTS {
        let node = cluster.nodes[index % 3].mqtt();
        RawClient::connect(node, &ClientOptions::v5(format!("passer-by-{index}"))).await.disconnect().await;
    }
    cluster.nodes[leader].kill();
    for index in 0..CLIENTS {
        let node = cluster.nodes[cluster.others(leader)[index % 2]].mqtt();
        RawClient::connect(node, &ClientOptions::v5(format!("later-{index}"))).await.disconnect().await;
    }
    cluster.nodes[leader].spawn();
    cluster.wait_until_all_ready().await;

    let (mut client, ack) =
        RawClient::try_connect(cluster.nodes[leader].mqtt(), &watcher).await.expect("no CONNACK received");
    assert!(ack.session_present);
    let last = cluster.nodes[here].api().last_seq().await.expect("failed to get last event seq");
    let mut seq = u64_field(&first, "seq");
    while seq < last {
        let message = client.next_message(HANG_TIMEOUT).await;
        let event: Value = serde_json::from_slice(&message.payload).expect("invalid JSON");
        assert_eq!((u64_field(&event, "seq"), message.qos), (seq + 1, QoS::AtLeastOnce));
        seq += 1;
    }
    client.disconnect().await;
    // Acknowledged events are not resent, so the next one is that of the disconnect.
    let (mut client, _) =
        RawClient::try_connect(cluster.nodes[here].mqtt(), &watcher).await.expect("no CONNACK received");
    let event: Value = serde_json::from_slice(&client.next_message(HANG_TIMEOUT).await.payload).expect("invalid JSON");
    assert!(u64_field(&event, "seq") > seq, "{event} came before {seq}");
}

/// A connection that polled for events instead would keep virtual time from passing.
#[apply(simulated!)]
async fn persistent_event_subscriber_waits_while_its_window_is_full() {
    let cluster = PROFILE.start_with(1, &["session.max_inflight=1"]).await;
    let node = cluster.nodes[0].mqtt();
    let mut watcher = RawClient::connect(node, &ClientOptions::v5("watcher").persistent()).await;
    watcher.subscribe("$events/client_connected", QoS::AtLeastOnce).await;
    for client_id in ["first", "second"] {
        RawClient::connect(node, &ClientOptions::v5(client_id)).await.disconnect().await;
    }
    let first = watcher.next_message_without_ack().await;
    assert_eq!(watcher.try_next_message(Duration::from_millis(200)).await, None);
    watcher.acknowledge(first).await;
    let second: Value =
        serde_json::from_slice(&watcher.next_message(HANG_TIMEOUT).await.payload).expect("invalid JSON");
    assert_eq!(second["clientid"], "second");
}

#[apply(simulated!)]
async fn only_an_event_that_was_sent_before_has_the_dup_flag() {
    let cluster = PROFILE.start(1).await;
    let node = cluster.nodes[0].mqtt();
    let options = ClientOptions::v5("watcher").persistent();
    let mut watcher = RawClient::connect(node, &options).await;
    watcher.subscribe("$events/client_connected", QoS::AtLeastOnce).await;
    RawClient::connect(node, &ClientOptions::v5("first")).await.disconnect().await;
    let sent = watcher.next_message_without_ack().await;
    assert!(!sent.dup);
    watcher.disconnect().await;
    RawClient::connect(node, &ClientOptions::v5("second")).await.disconnect().await;

    let mut watcher = RawClient::connect(node, &options).await;
    let repeated = watcher.next_message(HANG_TIMEOUT).await;
    assert_eq!((repeated.payload, repeated.dup), (sent.payload, true));
    assert!(!watcher.next_message(HANG_TIMEOUT).await.dup);
}
