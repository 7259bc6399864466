//! Memory limits count what messages and subscriptions really use, whatever their shape.

use rand::rngs::StdRng;
use rand::{Rng as _, SeedableRng as _};
use rollcall_proto::codec::encoded_len;
use rollcall_proto::packet::{Packet, Publish, QoS, SubscribeOptions, Version};
use rollcall_proto::properties::{PublishProperties, SubscribeProperties};
use rollcall_proto::reason::ReasonCode;
use rollcall_testkit::client::{ClientOptions, HANG_TIMEOUT, RawClient, ack, new_publish};
use rollcall_testkit::node::TestNode;
use rollcall_testkit::samples::{fetch_samples, sum_samples};
use rollcall_testkit::wait::until;

use crate::PROFILE;

const MIB: f64 = (1 << 20) as f64;

async fn resident_mib(node: &TestNode) -> f64 {
    node.api().metric("process_resident_memory_bytes").await / MIB
}

/// Builds a QoS 1 message that has these properties and an empty payload.
fn with_properties(topic: &str, properties: PublishProperties) -> Publish {
    Publish { properties: Some(Box::new(properties)), ..new_publish(topic, "", QoS::AtLeastOnce) }
}

/// Connects a subscriber with a receive maximum of 1, so that further messages queue in the node until it acknowledges.
async fn connect_stalled_subscriber(node: &TestNode, options: &ClientOptions, filter: &str) -> RawClient {
    let mut connect = options.to_packet();
    connect.properties.receive_maximum = Some(1);
    let mut client = RawClient::connect(node.mqtt(), connect).await;
    assert_eq!(client.subscribe(filter, QoS::AtLeastOnce).await, ReasonCode::GrantedQoS1);
    client
}

/// Builds a message of random size. `shape` selects the part of the packet that holds its bytes.
fn random_message(random: &mut StdRng, shape: u32, max_bytes: usize) -> Publish {
    let text = "x".repeat(random.random_range(max_bytes / 4..max_bytes));
    let none = PublishProperties::default();
    let message = match shape {
        0 => new_publish("q/payload", &text, QoS::AtLeastOnce),
        1 => new_publish(format!("q/{text}"), "", QoS::AtLeastOnce),
        2 => with_properties("q/value", PublishProperties { user: [("k", &*text)].into(), ..none }),
        3 => with_properties("q/name", PublishProperties { user: [(&*text, "")].into(), ..none }),
        4 => with_properties(
            "q/pairs",
            PublishProperties { user: vec![("", ""); text.len() / 5].into_iter().collect(), ..none },
        ),
        5 => with_properties("q/correlation", PublishProperties { correlation_data: Some(text.into()), ..none }),
        6 => with_properties("q/response", PublishProperties { response_topic: Some(text.into()), ..none }),
        _ => with_properties("q/type", PublishProperties { content_type: Some(text.into()), ..none }),
    };
    let qos = if random.random_bool(0.2) { QoS::ExactlyOnce } else { QoS::AtLeastOnce };
    Publish { qos, retain: random.random_bool(0.2), ..message }
}

/// Returns how many bytes a message counts towards a queue's limit. An inbox (`is_stored`) keeps an empty user property
/// in two bytes instead of five.
fn queued_size_bytes(message: Publish, is_stored: bool) -> usize {
    let empty_pairs = message
        .properties
        .iter()
        .flat_map(|properties| properties.user.iter())
        .filter(|pair| *pair == ("", ""))
        .count();
    let saved = if is_stored { 3 * empty_pairs } else { 0 };
    encoded_len(&Packet::Publish(message), Version::V5).expect("failed to encode packet") - saved
}

#[apply(simulated!)]
async fn queued_bytes_stay_within_limit_for_every_packet_shape() {
    const MAX_PACKET_BYTES: usize = 16 << 10;
    const MAX_QUEUED_BYTES: usize = 64 << 10;
    const SHAPES: u32 = 8;
    let settings = ["listeners.tcp.max_packet_size=16KiB", "inbox.max_bytes=64KiB", "cluster.link_window_bytes=64KiB"];
    let cluster = PROFILE.start_with(2, &settings).await;
    let mut publisher = RawClient::connect(cluster.nodes[0].mqtt(), &ClientOptions::v5("publisher")).await;
    let mut subscribers = Vec::new();
    for (index, node) in cluster.nodes.iter().enumerate() {
        let options = |kind: &str| ClientOptions::v5(format!("{kind}-{index}"));
        subscribers.push(connect_stalled_subscriber(node, &options("clean"), "q/#").await);
        subscribers.push(connect_stalled_subscriber(node, &options("persistent").persistent(), "q/#").await);
        subscribers.push(connect_stalled_subscriber(node, &options("shared"), &format!("$share/{index}/q/#")).await);
    }
    // One round for each shape, and then rounds that mix them.
    for seed in 0..SHAPES + 4 {
        let mut random = StdRng::seed_from_u64(seed.into());
        for _ in 0..40 {
            let shape = if seed < SHAPES { seed } else { random.random_range(0..SHAPES) };
            let code = publisher.publish_with(random_message(&mut random, shape, MAX_PACKET_BYTES - 64)).await;
            assert_eq!(code, ReasonCode::Success, "seed {seed}");
        }
        publisher.publish("q/end", b"end", QoS::AtLeastOnce).await;
        for subscriber in &mut subscribers {
            // After two round trips, the connection has drained its mailbox.
            subscriber.ping().await;
            subscriber.ping().await;
            let queued = subscriber.messages_before(b"end").await;
            let client_id = subscriber.client_id();
            let is_stored = client_id.starts_with("persistent");
            let bytes: usize = queued.into_iter().map(|message| queued_size_bytes(message, is_stored)).sum();
            // One more message was in flight.
            assert!(
                (MAX_QUEUED_BYTES / 4..=MAX_QUEUED_BYTES + MAX_PACKET_BYTES).contains(&bytes),
                "seed {seed}: {bytes} bytes were queued for {client_id}"
            );
        }
    }
}

#[apply(simulated!)]
async fn small_queued_message_does_not_pin_its_read_buffer() {
    let cluster = PROFILE.start(1).await;
    let node = &cluster.nodes[0];
    let _subscriber = connect_stalled_subscriber(node, &ClientOptions::v5("stalled"), "small").await;
    let mut publisher = RawClient::connect(node.mqtt(), &ClientOptions::v5("publisher")).await;
    let before = resident_mib(node).await;
    let pair =
        [new_publish("small", "x", QoS::AtLeastOnce), new_publish("unwanted", vec![0; 50_000], QoS::AtLeastOnce)];
    publisher.publish_all(pair.iter().cycle().take(8_000).cloned()).await;
    let growth_mib = resident_mib(node).await - before;
    assert!(growth_mib < 60.0, "4,000 messages of one byte take {growth_mib} MiB");
}

#[apply(simulated!)]
async fn unacknowledged_shared_deliveries_stay_within_byte_limit() {
    let cluster = PROFILE.start_with(1, &["listeners.tcp.max_packet_size=16KiB", "inbox.max_bytes=64KiB"]).await;
    let mut member = RawClient::connect(cluster.nodes[0].mqtt(), &ClientOptions::v5("member")).await;
    member.subscribe("$share/g/jobs", QoS::AtLeastOnce).await;
    let mut publisher = RawClient::connect(cluster.nodes[0].mqtt(), &ClientOptions::v5("publisher")).await;
    for _ in 0..20 {
        publisher.publish("jobs", &[0; 10_000], QoS::AtLeastOnce).await;
        member.ping().await;
    }
    let sent: Vec<_> = member.buffered_messages().filter_map(|message| message.packet_id).collect();
    assert_eq!(sent.len(), 7, "each is kept for another member until it is acknowledged");
    member.send(&Packet::PubAck(ack(sent[0]))).await.expect("failed to send");
    member.ping().await;
    assert_eq!(member.buffered_messages().count(), 8);
}

#[apply(simulated!)]
async fn stalled_link_is_reported_and_recovers() {
    let settings = ["cluster.lease=60s", "cluster.node_timeout=90s", "cluster.link_window_bytes=4MiB"];
    let mut cluster = PROFILE.start_with(3, &settings).await;
    let leader = cluster.leader().await;
    let paused = cluster.others(leader)[0];
    let mut subscriber = RawClient::connect(cluster.nodes[paused].mqtt(), &ClientOptions::v5("subscriber")).await;
    subscriber.subscribe("large", QoS::AtLeastOnce).await;
    let mut publisher = RawClient::connect(cluster.nodes[leader].mqtt(), &ClientOptions::v5("publisher")).await;
    cluster.nodes[paused].pause();
    let value = "v".repeat(50_000);
    let large = with_properties(
        "large",
        PublishProperties { user: [("k", &*value); 20].into(), ..PublishProperties::default() },
    );
    for _ in 0..12 {
        publisher.publish_with(Publish { qos: QoS::AtMostOnce, ..large.clone() }).await;
    }
    let api = cluster.nodes[leader].api();
    let is_reported = async |expected: bool| {
        let warnings = api.get("cluster").await?["warnings"].to_string();
        if warnings.contains("link_stalled") == expected { Ok(()) } else { Err(warnings) }
    };
    until("the link is reported", HANG_TIMEOUT, || is_reported(true)).await;
    let metrics = fetch_samples(&api).await;
    assert!(sum_samples(&metrics, "rollcall_link_stalled_seconds", &[]) >= 5.0);
    assert_eq!(
        sum_samples(&metrics, "rollcall_link_waiting_messages", &[]),
        5.0,
        "five messages fill the link's window"
    );
    cluster.nodes[paused].resume();
    publisher.publish("large", b"end", QoS::AtLeastOnce).await;
    subscriber.messages_before(b"end").await;
    until("the warning ends", HANG_TIMEOUT, || is_reported(false)).await;
}

async fn subscribe_all(client: &mut RawClient, filters: &[String]) -> Vec<ReasonCode> {
    let filters: Vec<_> = filters.iter().map(|filter| (filter.as_str(), SubscribeOptions::default())).collect();
    client.subscribe_with(&filters, SubscribeProperties::default()).await.reasons
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn session_filters_stay_within_memory_budget() {
    let cluster = PROFILE.start(1).await;
    let node = &cluster.nodes[0];
    let mut client = RawClient::connect(node.mqtt(), &ClientOptions::v5("deep")).await;
    let before = resident_mib(node).await;
    let filters: Vec<String> = (0..10_000).map(|number| format!("{number}{}", "/a".repeat(127))).collect();
    let mut granted = 0;
    for part in filters.chunks(500) {
        let reasons = subscribe_all(&mut client, part).await;
        granted += reasons.iter().filter(|reason| **reason != ReasonCode::QuotaExceeded).count();
    }
    assert_eq!(granted, 7_000, "each counts as about 9,500 bytes of 64 MiB");
    let growth_mib = resident_mib(node).await - before;
    assert!(growth_mib < 128.0, "memory grew by {growth_mib} MiB");
    client.unsubscribe(&filters[0]).await;
    assert_eq!(client.subscribe(&filters[9_999], QoS::AtMostOnce).await, ReasonCode::Success);
}

/// Subscribes to 50,000 event filters and unsubscribes again, which would take many minutes if it were quadratic in
/// their number.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn session_can_hold_maximum_number_of_event_filters() {
    let cluster = PROFILE.start(1).await;
    let mut client = RawClient::connect(cluster.nodes[0].mqtt(), &ClientOptions::v5("many")).await;
    let filters: Vec<String> = (1..50_000).map(|number| format!("$events/{number}")).collect();
    assert!(subscribe_all(&mut client, &filters).await.iter().all(|reason| *reason == ReasonCode::Success));
    client.subscribe("$events/client_connected", QoS::AtMostOnce).await;
    RawClient::connect(cluster.nodes[0].mqtt(), &ClientOptions::v5("late")).await;
    assert_eq!(&*client.next_message(HANG_TIMEOUT).await.topic, "$events/client_connected");
    let filters: Vec<&str> = filters.iter().map(String::as_str).collect();
    assert_eq!(client.unsubscribe_from(&filters).await.reasons.len(), filters.len());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn broadcast_to_offline_sessions_is_stored_about_once() {
    const SESSIONS: usize = 400;
    const MESSAGES: usize = 4_000;
    let cluster = PROFILE.start_with(1, &["inbox.max_memory=16MiB"]).await;
    let node = &cluster.nodes[0];
    let offline_options = |number: usize| ClientOptions::v5(format!("d{number}")).persistent();
    for number in 0..SESSIONS {
        let mut client = RawClient::connect(node.mqtt(), &offline_options(number)).await;
        client.subscribe("all", QoS::AtLeastOnce).await;
        client.disconnect().await;
    }
    let mut publisher = RawClient::connect(node.mqtt(), &ClientOptions::v5("publisher")).await;
    let before = resident_mib(node).await;
    publisher.publish_all((0..MESSAGES).map(|number| new_publish("all", number.to_string(), QoS::AtLeastOnce))).await;
    let growth_mib = resident_mib(node).await - before;
    assert!(growth_mib < 64.0, "memory grew by {growth_mib} MiB");
    let mut client = RawClient::connect(node.mqtt(), &offline_options(7)).await;
    for number in 0..MESSAGES {
        assert_eq!(client.next_message(HANG_TIMEOUT).await.payload, number.to_string());
    }
}
