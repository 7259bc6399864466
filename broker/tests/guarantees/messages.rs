//! Where messages go in a healthy cluster, and in which order.

use std::time::{Duration, Instant};

use rollcall_proto::packet::{Packet, PacketId, QoS};
use rollcall_proto::reason::ReasonCode;
use rollcall_testkit::access::put;
use rollcall_testkit::client::{ClientOptions, HANG_TIMEOUT, RawClient, Received};
use serde_json::json;

use crate::{PROFILE, connect, connect_and_subscribe, payloads};

#[tokio::test]
async fn p3_suback_and_unsuback_apply_on_every_node() {
    let cluster = PROFILE.start(3).await;
    let mut subscriber = connect(&cluster.nodes[0], "subscriber").await;
    for node in &cluster.nodes {
        let mut publisher = connect(node, "publisher").await;
        for _ in 0..10 {
            subscriber.subscribe("state", QoS::AtLeastOnce).await;
            publisher.publish("state", b"after SUBACK", QoS::AtLeastOnce).await;
            assert_eq!(subscriber.next_message(HANG_TIMEOUT).await.payload, "after SUBACK");
            subscriber.unsubscribe("state").await;
            publisher.publish("state", b"after UNSUBACK", QoS::AtLeastOnce).await;
        }
    }
}

#[tokio::test]
async fn p13_huge_packet_ends_only_its_own_connection() {
    /// The start of a PUBLISH of 256 MiB, the largest that MQTT can announce.
    const HUGE_PUBLISH_HEADER: [u8; 5] = [0x30, 0xFF, 0xFF, 0xFF, 0x7F];
    let cluster = PROFILE.start(3).await;
    let mut bystander = connect_and_subscribe(&cluster.nodes[0], ClientOptions::v5("bystander"), "state").await;
    for node in &cluster.nodes {
        let mut sender = connect(node, "sender").await;
        sender.send_raw(&HUGE_PUBLISH_HEADER).await.expect("failed to send");
        let disconnect = sender.wait_for_close(HANG_TIMEOUT).await.expect("closed without DISCONNECT");
        assert_eq!(disconnect.reason, ReasonCode::PacketTooLarge);
        connect(node, "publisher").await.publish("state", b"serving", QoS::AtLeastOnce).await;
        assert_eq!(bystander.next_message(HANG_TIMEOUT).await.payload, "serving");
    }
}

#[tokio::test]
async fn p16_jobs_of_a_departed_member_go_to_the_next_in_order() {
    let cluster = PROFILE.start(3).await;
    let declaration = json!({ "filter": "jobs", "strategy": "topic" });
    assert!(put(&cluster, "shared-groups/workers", declaration).await.is_success());
    let mut publisher = connect(&cluster.nodes[0], "publisher").await;
    for job in ["first", "second", "last"] {
        publisher.publish("jobs", job.as_bytes(), QoS::AtLeastOnce).await;
    }
    let mut crashing = connect_and_subscribe(&cluster.nodes[1], ClientOptions::v5("one"), "$share/workers/jobs").await;
    assert_eq!(crashing.next_message_without_ack().await.payload, "first");
    drop(crashing);
    let mut next = connect_and_subscribe(&cluster.nodes[2], ClientOptions::v5("two"), "$share/workers/jobs").await;
    assert_eq!(payloads(&next.messages_before(b"last").await), ["first", "second"]);
}

#[tokio::test]
async fn p20_delayed_message_outlasts_a_crash_of_all_nodes() {
    let mut cluster = PROFILE.start_with(3, &["listeners.tcp.delayed_publishing=true"]).await;
    let options = ClientOptions::v5("pump").persistent();
    connect_and_subscribe(&cluster.nodes[0], options.clone(), "command").await.disconnect().await;
    let sent_at = Instant::now();
    connect(&cluster.nodes[1], "backend").await.publish("$delayed/3/command", b"open", QoS::AtLeastOnce).await;
    cluster.kill_all();
    cluster.nodes.iter_mut().for_each(|node| node.spawn());
    cluster.wait_until_all_ready().await;
    let mut pump = RawClient::connect(cluster.nodes[2].mqtt(), &options).await;
    assert_eq!(pump.next_message(HANG_TIMEOUT).await.payload, "open");
    assert!(sent_at.elapsed() >= Duration::from_secs(3));
}

#[tokio::test]
async fn p17_publish_takes_effect_after_the_subscribe_before_it() {
    /// Packet 1 subscribes to the topic `t` at QoS 1.
    const SUBSCRIBE: [u8; 9] = [0x82, 7, 0, 1, 0, 0, 1, b't', 1];
    /// Packet 2 publishes `x` there at QoS 1.
    const PUBLISH: [u8; 9] = [0x32, 7, 0, 1, b't', 0, 2, 0, b'x'];
    let cluster = PROFILE.start(3).await;
    for node in &cluster.nodes {
        let mut client = connect(node, "pump").await;
        client.send_raw(&[SUBSCRIBE, PUBLISH].concat()).await.expect("failed to send");
        let first = client.receive(HANG_TIMEOUT).await;
        assert!(matches!(first, Received::Packet(Packet::SubAck(_))), "{first:?}");
        assert_eq!(client.puback(PacketId::new(2).expect("2 is a packet id")).await.reason, ReasonCode::Success);
        assert_eq!(client.next_message(HANG_TIMEOUT).await.payload, "x");
        client.disconnect().await;
    }
}

#[tokio::test]
async fn p18_command_that_a_clean_start_discards_has_a_receipt() {
    let cluster = PROFILE.start(3).await;
    assert!(put(&cluster, "receipts", json!({ "topics": ["cmd"] })).await.is_success());
    connect_and_subscribe(&cluster.nodes[0], ClientOptions::v5("pump").persistent(), "cmd").await.disconnect().await;
    let mut backend = connect_and_subscribe(&cluster.nodes[1], ClientOptions::v5("backend"), "$receipts/cmd").await;
    backend.publish("cmd", b"open", QoS::AtLeastOnce).await;
    connect(&cluster.nodes[2], "pump").await;
    let receipt: serde_json::Value =
        serde_json::from_slice(&backend.next_message(HANG_TIMEOUT).await.payload).expect("invalid JSON");
    assert_eq!([&receipt["outcome"], &receipt["clientid"]], ["session_ended", "pump"]);
}
