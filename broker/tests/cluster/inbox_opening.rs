//! A session whose previous connection was settled gets its CONNACK before its inbox is open.

use std::net::SocketAddr;
use std::time::Duration;

use rollcall_chaos::cluster::DiskCondition;
use rollcall_proto::packet::{Disconnect, Packet, PacketId, Publish, QoS, Subscribe, SubscribeOptions, Unsubscribe};
use rollcall_proto::properties::{DisconnectProperties, SubscribeProperties, UnsubscribeProperties};
use rollcall_proto::reason::ReasonCode;
use rollcall_simulator::scripted::faults;
use rollcall_testkit::access::put;
use rollcall_testkit::client::{ClientOptions, HANG_TIMEOUT, RawClient, Received, ack, new_publish};
use rollcall_testkit::cluster::TestCluster;
use rollcall_testkit::wait::until;
use serde_json::json;
use tokio::time::sleep;

use crate::PROFILE;

const CONFIG_TOPICS: [&str; 3] = ["config/a", "config/b", "config/c"];

fn sensor_options() -> ClientOptions {
    ClientOptions::v5("sensor").persistent().will("events/will", b"will")
}

/// Starts a node whose syncs are so slow that a client's packets arrive while its inbox opens. Also returns a subscriber of
/// `events/#`.
async fn start_slow_node() -> (TestCluster, RawClient) {
    let cluster = PROFILE.start(1).await;
    let mut observer = RawClient::connect(cluster.nodes[0].mqtt(), &ClientOptions::v5("observer")).await;
    observer.subscribe("events/#", QoS::AtLeastOnce).await;
    faults::set_disk(&cluster.nodes[0].spec, DiskCondition::Slow(Duration::from_millis(100)));
    (cluster, observer)
}

#[apply(simulated!)]
async fn repeated_qos2_publish_right_after_the_connack_is_recognized() {
    let (cluster, mut observer) = start_slow_node().await;
    let id = PacketId::MIN;
    let publish = Publish { packet_id: Some(id), ..new_publish("events/once", "once", QoS::ExactlyOnce) };
    let mut sensor = RawClient::connect(cluster.nodes[0].mqtt(), &sensor_options()).await;
    sensor.send(&Packet::Publish(publish.clone())).await.unwrap();
    sensor.pubrec(id).await;
    sensor.disconnect().await;

    let mut sensor = RawClient::connect(cluster.nodes[0].mqtt(), &sensor_options()).await;
    sensor.send(&Packet::Publish(Publish { dup: true, ..publish })).await.unwrap();
    sensor.pubrec(id).await;
    sensor.send(&Packet::PubRel(ack(id))).await.unwrap();
    assert_eq!(sensor.pubcomp(id).await.reason, ReasonCode::Success);
    sensor.publish("events/last", b"last", QoS::AtLeastOnce).await;
    assert_eq!(observer.messages_before(b"last").await.len(), 1);
}

#[apply(simulated!)]
async fn short_visits_take_effect_and_mark_no_queued_message_as_sent() {
    let (cluster, mut observer) = start_slow_node().await;
    let mut sensor = RawClient::connect(cluster.nodes[0].mqtt(), &sensor_options()).await;
    sensor.subscribe("commands", QoS::AtLeastOnce).await;
    sensor.disconnect().await;
    for reading in ["1", "2", "3"] {
        let mut sensor = RawClient::connect(cluster.nodes[0].mqtt(), &sensor_options()).await;
        sensor.publish("events/reading", reading.as_bytes(), QoS::AtMostOnce).await;
        sensor.disconnect().await;
        assert_eq!(observer.next_message(HANG_TIMEOUT).await.payload, reading, "no will is published");
    }
    observer.publish("commands", b"queued", QoS::AtLeastOnce).await;
    let mut sensor = RawClient::connect(cluster.nodes[0].mqtt(), &sensor_options()).await;
    assert!(!sensor.next_message(HANG_TIMEOUT).await.dup);
}

#[apply(simulated!)]
async fn queued_message_precedes_the_first_answer() {
    let (cluster, mut observer) = start_slow_node().await;
    let mut sensor = RawClient::connect(cluster.nodes[0].mqtt(), &sensor_options()).await;
    sensor.subscribe("commands", QoS::AtLeastOnce).await;
    sensor.disconnect().await;
    observer.publish("commands", b"queued", QoS::AtLeastOnce).await;
    let mut sensor = RawClient::connect(cluster.nodes[0].mqtt(), &sensor_options()).await;
    sensor.publish("events/reading", b"reading", QoS::AtLeastOnce).await;
    assert_eq!(sensor.buffered_messages().count(), 1);
}

#[apply(simulated!)]
async fn queued_message_precedes_the_refusal_of_a_subscribe() {
    let (cluster, mut observer) = start_slow_node().await;
    put(&cluster, "policies/secret", json!({ "effect": "deny", "actions": ["sub"], "resources": ["secret"] })).await;
    let mut sensor = RawClient::connect(cluster.nodes[0].mqtt(), &sensor_options()).await;
    sensor.subscribe("commands", QoS::AtLeastOnce).await;
    sensor.disconnect().await;
    observer.publish("commands", b"queued", QoS::AtLeastOnce).await;
    let mut sensor = RawClient::connect(cluster.nodes[0].mqtt(), &sensor_options()).await;
    assert_eq!(sensor.subscribe("secret", QoS::AtLeastOnce).await, ReasonCode::NotAuthorized);
    assert_eq!(sensor.buffered_messages().count(), 1);
}

#[apply(simulated!)]
async fn last_message_takes_effect_although_the_inbox_does_not_open() {
    let (cluster, mut observer) = start_slow_node().await;
    RawClient::connect(cluster.nodes[0].mqtt(), &sensor_options()).await.disconnect().await;
    let mut sensor = RawClient::connect(cluster.nodes[0].mqtt(), &sensor_options()).await;
    faults::set_disk(&cluster.nodes[0].spec, DiskCondition::Hanging);
    sensor.send(&Packet::PubAck(ack(PacketId::MIN))).await.unwrap();
    sensor.publish("events/reading", b"reading", QoS::AtMostOnce).await;
    send_disconnect(&mut sensor).await;
    assert_eq!(observer.next_message(HANG_TIMEOUT).await.payload, "reading");

    faults::set_disk(&cluster.nodes[0].spec, DiskCondition::Healthy);
    assert!(observer.try_next_message(Duration::from_secs(10)).await.is_none(), "no will is published");
}

#[apply(simulated!)]
async fn publish_does_not_overtake_a_subscribe_when_the_connection_is_taken_over() {
    let (cluster, _observer) = start_slow_node().await;
    RawClient::connect(cluster.nodes[0].mqtt(), &sensor_options()).await.disconnect().await;
    let mut first = RawClient::connect(cluster.nodes[0].mqtt(), &sensor_options()).await;
    send_subscribe(&mut first, u16::MAX, "replies").await;
    first.publish_without_waiting("replies", b"reply").await;
    let mut second = RawClient::connect(cluster.nodes[0].mqtt(), &sensor_options()).await;
    assert_eq!(second.next_message(HANG_TIMEOUT).await.payload, "reply");
}

#[apply(simulated!)]
async fn subscribing_again_keeps_the_events_that_were_missed_although_the_inbox_opens_slowly() {
    let (cluster, _observer) = start_slow_node().await;
    let address = cluster.nodes[0].mqtt();
    let mut consumer = RawClient::connect(address, &sensor_options()).await;
    consumer.subscribe("$events/client_connected", QoS::AtLeastOnce).await;
    consumer.disconnect().await;
    RawClient::connect(address, &ClientOptions::v5("visitor")).await.disconnect().await;

    faults::set_disk(&cluster.nodes[0].spec, DiskCondition::Slow(Duration::from_millis(600)));
    let mut consumer = RawClient::connect(address, &sensor_options()).await;
    consumer.subscribe("$events/client_connected", QoS::AtLeastOnce).await;
    let event = consumer.next_message(HANG_TIMEOUT).await;
    assert!(String::from_utf8_lossy(&event.payload).contains("visitor"), "{event:?}");
}

/// Five nodes with one shard. Clients use a node that has no replica of it.
struct FailingShard {
    cluster: TestCluster,
    /// The nodes whose disks fail. They are a majority of the shard's replicas, but the roster works without them.
    failing: Vec<usize>,
    address: SocketAddr,
    /// Subscribes to `events/#`.
    observer: RawClient,
}

impl FailingShard {
    /// The sensor is away. It subscribes to `commands`, where `old` is queued for it. The topics in [`CONFIG_TOPICS`] have their
    /// names as retained messages.
    async fn start(replica_count: usize) -> Self {
        let cluster = PROFILE.start_with(5, &[&format!("cluster.replicas={replica_count}"), "cluster.shards=1"]).await;
        let replicas = until("the roster and the shard have all their voters", HANG_TIMEOUT, || async {
            let view = cluster.nodes[0].api().get("cluster").await?;
            let [roster, shard] = [0, 1].map(|group| {
                let voters = view["groups"][group]["voters"].as_array().cloned().unwrap_or_default();
                (0..5).filter(|node| voters.contains(&json!(cluster.nodes[*node].spec.name))).collect::<Vec<_>>()
            });
            (roster.len() == 5 && shard.len() == replica_count).then_some(shard).ok_or(view.to_string())
        })
        .await;
        let roster_leader = cluster.leader().await;
        let address =
            cluster.nodes[(0..5).find(|node| !replicas.contains(node)).expect("all nodes are replicas")].mqtt();
        let mut failing = replicas;
        failing.sort_by_key(|node| *node == roster_leader);
        failing.truncate(replica_count / 2 + 1);
        let mut sensor = RawClient::connect(address, &sensor_options()).await;
        sensor.subscribe("commands", QoS::AtLeastOnce).await;
        sensor.disconnect().await;
        let mut observer = RawClient::connect(address, &ClientOptions::v5("observer")).await;
        observer.publish("commands", b"old", QoS::AtLeastOnce).await;
        for topic in CONFIG_TOPICS {
            observer.retain(topic, topic.as_bytes()).await;
        }
        observer.subscribe("events/#", QoS::AtMostOnce).await;
        FailingShard { cluster, failing, address, observer }
    }

    fn set_disks(&self, condition: DiskCondition) {
        for node in &self.failing {
            faults::set_disk(&self.cluster.nodes[*node].spec, condition);
        }
    }

    async fn resume_sensor(&self) -> RawClient {
        RawClient::connect(self.address, &sensor_options()).await
    }

    /// Lets the failing disks hang. The others get slow, so that the shard answers a read index before a claim is committed.
    fn begin_outage(&self) {
        for node in &self.cluster.nodes {
            faults::set_disk(&node.spec, DiskCondition::Slow(Duration::from_millis(30)));
        }
        self.set_disks(DiskCondition::Hanging);
    }
}

/// Sends a SUBSCRIBE at QoS 1 without waiting for its SUBACK.
async fn send_subscribe(client: &mut RawClient, packet_id: u16, filter: &str) {
    let filters = vec![(filter.into(), SubscribeOptions { qos: QoS::AtLeastOnce, ..SubscribeOptions::default() })];
    let packet_id = PacketId::new(packet_id).expect("packet id is zero");
    let subscribe = Subscribe { packet_id, filters, properties: SubscribeProperties::default() };
    client.send(&Packet::Subscribe(Box::new(subscribe))).await.expect("failed to send SUBSCRIBE");
}

async fn send_disconnect(client: &mut RawClient) {
    let disconnect = Disconnect { reason: ReasonCode::Success, properties: DisconnectProperties::default() };
    client.send(&Packet::Disconnect(Box::new(disconnect))).await.expect("failed to send DISCONNECT");
}

async fn assert_receives(client: &mut RawClient, payloads: &[&str]) {
    for payload in payloads {
        assert_eq!(client.next_message(HANG_TIMEOUT).await.payload, payload);
    }
}

#[apply(simulated!)]
async fn connack_waits_for_an_inbox_with_one_replica() {
    let test = FailingShard::start(1).await;
    test.begin_outage();
    let (_, connack) = RawClient::try_connect(test.address, &sensor_options()).await.unwrap();
    assert_eq!(connack.reason, ReasonCode::ServerUnavailable);
}

#[apply(simulated!)]
async fn connack_waits_for_an_inbox_while_one_of_its_replicas_is_down() {
    let mut test = FailingShard::start(3).await;
    let down = test.failing.remove(0);
    test.cluster.nodes[down].terminate();
    test.cluster.nodes[down].wait_for_exit(HANG_TIMEOUT).await;
    test.begin_outage();
    let (_, connack) = RawClient::try_connect(test.address, &sensor_options()).await.unwrap();
    assert_eq!(connack.reason, ReasonCode::ServerUnavailable);
}

#[apply(simulated!)]
async fn publish_at_qos0_does_not_wait_for_the_inbox() {
    let mut test = FailingShard::start(3).await;
    test.begin_outage();
    let mut sensor = test.resume_sensor().await;
    sensor.publish("events/reading", b"reading", QoS::AtMostOnce).await;
    assert_eq!(test.observer.next_message(Duration::from_millis(100)).await.payload, "reading");
}

#[apply(simulated!)]
async fn client_that_closes_its_socket_at_once_gets_a_retained_message_before_it_clears_it() {
    let (cluster, mut observer) = start_slow_node().await;
    let address = cluster.nodes[0].mqtt();
    let mut sensor = RawClient::connect(address, &sensor_options()).await;
    sensor.subscribe("commands", QoS::AtLeastOnce).await;
    sensor.disconnect().await;
    observer.publish("commands", b"queued", QoS::AtLeastOnce).await;
    observer.retain("config", b"retained").await;

    let mut sensor = RawClient::connect(address, &sensor_options()).await;
    send_subscribe(&mut sensor, 1, "config").await;
    sensor
        .send(&Packet::Publish(Publish { retain: true, ..new_publish("config", "", QoS::AtMostOnce) }))
        .await
        .unwrap();
    drop(sensor);
    assert_eq!(observer.next_message(HANG_TIMEOUT).await.payload, "will");
    assert_receives(&mut RawClient::connect(address, &sensor_options()).await, &["queued", "retained"]).await;
}

#[apply(simulated!)]
async fn retained_messages_for_a_broken_socket_do_not_evict_queued_ones() {
    const FILTER_COUNT: u16 = 6;
    const QUEUED_COUNT: usize = 18;
    let cluster = PROFILE.start_with(1, &["inbox.max_messages=20"]).await;
    let address = cluster.nodes[0].mqtt();
    let mut sensor = RawClient::connect(address, &sensor_options()).await;
    sensor.subscribe("commands", QoS::AtLeastOnce).await;
    sensor.disconnect().await;
    let mut observer = RawClient::connect(address, &ClientOptions::v5("observer")).await;
    observer.subscribe("events/#", QoS::AtMostOnce).await;
    for _ in 0..QUEUED_COUNT {
        observer.publish("commands", b"queued", QoS::AtLeastOnce).await;
    }
    for number in 0..60 {
        observer.retain(&format!("config/{}/{number}", number % FILTER_COUNT), b"retained").await;
    }
    faults::set_disk(&cluster.nodes[0].spec, DiskCondition::Slow(Duration::from_millis(30)));

    let mut sensor = RawClient::connect(address, &sensor_options()).await;
    for number in 0..FILTER_COUNT {
        send_subscribe(&mut sensor, number + 1, &format!("config/{number}/#")).await;
        sensor.publish("readings", b"between the subscriptions", QoS::AtMostOnce).await;
    }
    drop(sensor);
    assert_receives(&mut observer, &["will"]).await;
    assert_receives(&mut RawClient::connect(address, &sensor_options()).await, &["queued"; QUEUED_COUNT]).await;
}

#[apply(simulated!)]
async fn client_with_a_backlog_and_a_broken_socket_gets_the_retained_message_that_it_clears() {
    const QUEUED_COUNT: usize = 200;
    let cluster = PROFILE.start_with(1, &[]).await;
    let address = cluster.nodes[0].mqtt();
    let mut sensor = RawClient::connect(address, &sensor_options()).await;
    sensor.subscribe("commands", QoS::AtLeastOnce).await;
    sensor.disconnect().await;
    let mut observer = RawClient::connect(address, &ClientOptions::v5("observer")).await;
    observer.subscribe("events/#", QoS::AtMostOnce).await;
    for _ in 0..QUEUED_COUNT {
        observer.publish("commands", b"queued", QoS::AtLeastOnce).await;
    }
    observer.retain("config", b"retained").await;
    faults::set_disk(&cluster.nodes[0].spec, DiskCondition::Slow(Duration::from_millis(30)));

    let mut sensor = RawClient::connect(address, &sensor_options()).await;
    send_subscribe(&mut sensor, 1, "config").await;
    let clear = Publish { retain: true, ..new_publish("config", "", QoS::AtMostOnce) };
    sensor.send(&Packet::Publish(clear)).await.unwrap();
    drop(sensor);
    assert_receives(&mut observer, &["will"]).await;
    let mut sensor = RawClient::connect(address, &sensor_options()).await;
    assert_receives(&mut sensor, &["queued"; QUEUED_COUNT]).await;
    assert_receives(&mut sensor, &["retained"]).await;
}

#[apply(simulated!)]
async fn client_that_is_always_disconnected_for_its_first_publish_gets_its_queued_message() {
    let (cluster, mut observer) = start_slow_node().await;
    let address = cluster.nodes[0].mqtt();
    let mut sensor = RawClient::connect(address, &sensor_options()).await;
    sensor.subscribe("commands", QoS::AtLeastOnce).await;
    sensor.disconnect().await;
    observer.publish("commands", b"queued", QoS::AtLeastOnce).await;
    let mut message_count = 0;
    for _ in 0..2 {
        let mut sensor = RawClient::connect(address, &sensor_options()).await;
        sensor.publish("$SYS/forbidden", b"reading", QoS::AtMostOnce).await;
        assert!(sensor.is_closed_within(HANG_TIMEOUT).await);
        message_count += sensor.buffered_messages().count();
        assert_receives(&mut observer, &["will"]).await;
    }
    assert!(message_count > 0);
}

#[apply(simulated!)]
async fn client_that_has_left_gets_a_retained_message_before_it_clears_it_or_unsubscribes() {
    let topic = CONFIG_TOPICS[0];
    let clear = Publish { retain: true, ..new_publish(topic, "", QoS::AtMostOnce) };
    let filters = vec![topic.into()];
    let unsubscribe = Unsubscribe { packet_id: PacketId::MAX, filters, properties: UnsubscribeProperties::default() };
    for packet in [Packet::Publish(clear), Packet::Unsubscribe(Box::new(unsubscribe))] {
        let test = FailingShard::start(3).await;
        test.begin_outage();
        let mut sensor = test.resume_sensor().await;
        send_subscribe(&mut sensor, 1, topic).await;
        sensor.send(&packet).await.unwrap();
        send_disconnect(&mut sensor).await;
        assert!(!sensor.is_closed_within(Duration::from_secs(3)).await);
        test.set_disks(DiskCondition::Healthy);
        sensor.wait_for_close(HANG_TIMEOUT).await;
        assert_receives(&mut test.resume_sensor().await, &["old", topic]).await;
    }
}

#[apply(simulated!)]
async fn nothing_is_answered_or_delivered_during_a_short_outage_of_the_inbox() {
    let mut test = FailingShard::start(3).await;
    test.begin_outage();
    let mut sensor = test.resume_sensor().await;
    send_subscribe(&mut sensor, 1, CONFIG_TOPICS[0]).await;
    test.observer.publish("commands", b"live", QoS::AtMostOnce).await;
    assert!(matches!(sensor.receive(Duration::from_secs(3)).await, Received::TimedOut));

    test.set_disks(DiskCondition::Healthy);
    assert_receives(&mut sensor, &["old", "live", CONFIG_TOPICS[0]]).await;
}

#[apply(simulated!)]
async fn connection_ends_after_its_input_if_the_inbox_does_not_open_within_the_claim_timeout() {
    let mut test = FailingShard::start(3).await;
    test.begin_outage();
    let mut sensor = test.resume_sensor().await;
    send_subscribe(&mut sensor, 1, CONFIG_TOPICS[0]).await;
    sensor.publish("events/reading", b"reading", QoS::AtMostOnce).await;
    sensor.wait_for_close(Duration::from_secs(7)).await;
    assert_receives(&mut test.observer, &["reading", "will"]).await;

    let (_, connack) = RawClient::try_connect(test.address, &sensor_options()).await.unwrap();
    assert_eq!(connack.reason, ReasonCode::ServerUnavailable);
    test.set_disks(DiskCondition::Healthy);
    assert_receives(&mut test.resume_sensor().await, &["old", CONFIG_TOPICS[0]]).await;
}

#[apply(simulated!)]
async fn visit_without_waiting_takes_effect_during_an_outage_of_the_inbox() {
    let mut test = FailingShard::start(3).await;
    test.begin_outage();
    let mut sensor = test.resume_sensor().await;
    send_subscribe(&mut sensor, 1, CONFIG_TOPICS[0]).await;
    sensor.publish("events/reading", b"reading", QoS::AtMostOnce).await;
    sensor.disconnect().await;
    assert_receives(&mut test.observer, &["reading"]).await;
}

#[apply(simulated!)]
async fn will_and_retained_messages_of_a_subscriber_that_has_left_survive_a_long_outage_of_its_inbox() {
    let mut test = FailingShard::start(3).await;
    let mut sensor = test.resume_sensor().await;
    assert_receives(&mut sensor, &["old"]).await;
    test.set_disks(DiskCondition::Hanging);
    sensor.subscribe(CONFIG_TOPICS[0], QoS::AtLeastOnce).await;
    for (packet_id, topic) in (100..).zip(&CONFIG_TOPICS[1..]) {
        send_subscribe(&mut sensor, packet_id, topic).await;
    }
    sensor.publish("events/reading", b"reading", QoS::AtMostOnce).await;
    drop(sensor);
    assert_eq!(test.observer.next_message(Duration::from_secs(10)).await.payload, "reading");
    assert_eq!(test.observer.next_message(Duration::from_secs(3)).await.payload, "will");

    sleep(Duration::from_secs(45)).await;
    test.set_disks(DiskCondition::Healthy);
    assert_receives(&mut test.resume_sensor().await, &CONFIG_TOPICS).await;
}

#[apply(simulated!)]
async fn retained_messages_wait_for_room_only_if_they_do_not_fit() {
    let cluster = PROFILE.start_with(1, &["inbox.max_bytes=256KiB", "listeners.tcp.max_packet_size=256KiB"]).await;
    let address = cluster.nodes[0].mqtt();
    let mut observer = RawClient::connect(address, &ClientOptions::v5("observer")).await;
    for (topic, size) in [("config/0", 50_000), ("config/1", 230_000), ("small", 1)] {
        observer.retain(topic, &vec![0; size]).await;
    }
    let mut sensor = RawClient::connect(address, &sensor_options()).await;
    sensor.subscribe("config/#", QoS::AtLeastOnce).await;
    for topic in ["config/0", "config/1"] {
        assert_eq!(sensor.next_message(HANG_TIMEOUT).await.topic, topic);
    }

    observer.publish("config/live", &vec![0; 230_000], QoS::AtLeastOnce).await;
    sensor.next_message_without_ack().await;
    send_subscribe(&mut sensor, 99, "small").await;
    sensor.send(&Packet::Publish(Publish { retain: true, ..new_publish("small", "", QoS::AtMostOnce) })).await.unwrap();
    assert_eq!(
        sensor.next_message(HANG_TIMEOUT).await.payload.len(),
        1,
        "the clear has overtaken the retained message"
    );
}
