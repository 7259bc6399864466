//! A session whose previous connection was settled gets its CONNACK before its inbox is open.

use std::time::Duration;

use rollcall_chaos::cluster::DiskCondition;
use rollcall_proto::packet::{Disconnect, Packet, PacketId, Publish, QoS, Subscribe, SubscribeOptions, Unsubscribe};
use rollcall_proto::properties::{DisconnectProperties, SubscribeProperties, UnsubscribeProperties};
use rollcall_proto::reason::ReasonCode;
use rollcall_simulator::scripted::faults;
use rollcall_testkit::client::{ClientOptions, HANG_TIMEOUT, RawClient, ack, new_publish};
use rollcall_testkit::cluster::TestCluster;
use rollcall_testkit::wait::until;
use serde_json::json;

use crate::PROFILE;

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
async fn last_message_takes_effect_although_the_inbox_does_not_open() {
    let (cluster, mut observer) = start_slow_node().await;
    RawClient::connect(cluster.nodes[0].mqtt(), &sensor_options()).await.disconnect().await;
    let mut sensor = RawClient::connect(cluster.nodes[0].mqtt(), &sensor_options()).await;
    faults::set_disk(&cluster.nodes[0].spec, DiskCondition::Hanging);
    sensor.send(&Packet::PubAck(ack(PacketId::MIN))).await.unwrap();
    sensor.publish("events/reading", b"reading", QoS::AtMostOnce).await;
    let disconnect = Disconnect { reason: ReasonCode::Success, properties: DisconnectProperties::default() };
    sensor.send(&Packet::Disconnect(Box::new(disconnect))).await.unwrap();
    assert_eq!(observer.next_message(HANG_TIMEOUT).await.payload, "reading");

    faults::set_disk(&cluster.nodes[0].spec, DiskCondition::Healthy);
    assert!(observer.try_next_message(Duration::from_secs(10)).await.is_none(), "no will is published");
}

#[apply(simulated!)]
async fn client_stays_connected_while_its_inbox_does_not_open() {
    let (cluster, _observer) = start_slow_node().await;
    RawClient::connect(cluster.nodes[0].mqtt(), &sensor_options()).await.disconnect().await;
    let mut sensor = RawClient::connect(cluster.nodes[0].mqtt(), &sensor_options()).await;
    faults::set_disk(&cluster.nodes[0].spec, DiskCondition::Hanging);
    assert!(!sensor.is_closed_within(Duration::from_secs(6)).await);
    faults::set_disk(&cluster.nodes[0].spec, DiskCondition::Healthy);
    assert!(sensor.try_publish("events/reading", b"reading").await);
}

#[apply(simulated!)]
async fn publish_does_not_overtake_a_subscribe_when_the_connection_is_taken_over() {
    let (cluster, _observer) = start_slow_node().await;
    RawClient::connect(cluster.nodes[0].mqtt(), &sensor_options()).await.disconnect().await;
    let mut first = RawClient::connect(cluster.nodes[0].mqtt(), &sensor_options()).await;
    let filters = vec![("replies".into(), SubscribeOptions { qos: QoS::AtLeastOnce, ..SubscribeOptions::default() })];
    let subscribe = Subscribe { packet_id: PacketId::MAX, filters, properties: SubscribeProperties::default() };
    first.send(&Packet::Subscribe(Box::new(subscribe))).await.unwrap();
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

/// A sensor that has resumed its session while the disk of its inbox's only replica hangs.
struct OverdueInbox {
    cluster: TestCluster,
    replica: usize,
    sensor: RawClient,
    /// Subscribes to `events/#`.
    observer: RawClient,
}

impl OverdueInbox {
    /// `old` is queued for the sensor on the topic `config`, and `new` has been retained there since, at `retained_qos`.
    async fn start(retained_qos: QoS) -> Self {
        let cluster = PROFILE.start_with(3, &["cluster.replicas=1", "cluster.shards=1"]).await;
        let replica = until("the shard has one replica", HANG_TIMEOUT, || async {
            let view = cluster.nodes[0].api().get("cluster").await?;
            let voters = &view["groups"][1]["voters"];
            cluster.nodes.iter().position(|node| *voters == json!([node.spec.name])).ok_or(voters.to_string())
        })
        .await;
        let address = cluster.nodes[(replica + 1) % 3].mqtt();
        let mut sensor = RawClient::connect(address, &sensor_options()).await;
        sensor.subscribe("config", QoS::AtLeastOnce).await;
        sensor.disconnect().await;
        let mut observer = RawClient::connect(address, &ClientOptions::v5("observer")).await;
        observer.publish("config", b"old", QoS::AtLeastOnce).await;
        observer.publish_with(Publish { retain: true, ..new_publish("config", "new", retained_qos) }).await;
        observer.subscribe("events/#", QoS::AtMostOnce).await;

        // The slow syncs let the shard answer its read index before the claim is committed.
        for node in &cluster.nodes {
            faults::set_disk(&node.spec, DiskCondition::Slow(Duration::from_millis(30)));
        }
        faults::set_disk(&cluster.nodes[replica].spec, DiskCondition::Hanging);
        let sensor = RawClient::connect(address, &sensor_options()).await;
        OverdueInbox { cluster, replica, sensor, observer }
    }

    fn repair_disk(&self) {
        faults::set_disk(&self.cluster.nodes[self.replica].spec, DiskCondition::Healthy);
    }

    async fn assert_sensor_receives(&mut self, payloads: &[&str]) {
        for payload in payloads {
            assert_eq!(self.sensor.next_message(HANG_TIMEOUT).await.payload, payload);
        }
    }
}

#[apply(simulated!)]
async fn publish_passes_retained_messages_that_wait_for_an_overdue_inbox() {
    let mut test = OverdueInbox::start(QoS::AtLeastOnce).await;
    // The second subscription lowers the QoS, while the first one's retained message must still go through the inbox.
    test.sensor.subscribe("config", QoS::AtLeastOnce).await;
    test.sensor.subscribe("config", QoS::AtMostOnce).await;
    test.sensor.publish("events/reading", b"reading", QoS::AtMostOnce).await;
    assert_eq!(test.observer.next_message(Duration::from_secs(1)).await.payload, "reading");
    assert_eq!(test.sensor.buffered_messages().count(), 0);

    test.repair_disk();
    test.assert_sensor_receives(&["old", "new", "new", "new"]).await;
}

#[apply(simulated!)]
async fn retained_message_at_qos0_follows_the_messages_in_an_overdue_inbox() {
    let mut test = OverdueInbox::start(QoS::AtMostOnce).await;
    test.sensor.subscribe("config", QoS::AtMostOnce).await;
    assert!(test.sensor.try_next_message(Duration::from_secs(2)).await.is_none());
    test.repair_disk();
    test.assert_sensor_receives(&["old", "new"]).await;
}

#[apply(simulated!)]
async fn client_reads_a_retained_message_before_it_clears_it_or_unsubscribes_although_its_inbox_is_overdue() {
    let clear = Publish { retain: true, ..new_publish("config", "", QoS::AtMostOnce) };
    let filters = vec!["config".into()];
    let unsubscribe = Unsubscribe { packet_id: PacketId::MAX, filters, properties: UnsubscribeProperties::default() };
    for packet in [Packet::Publish(clear), Packet::Unsubscribe(Box::new(unsubscribe))] {
        let mut test = OverdueInbox::start(QoS::AtMostOnce).await;
        test.sensor.subscribe("config", QoS::AtLeastOnce).await;
        test.sensor.send(&packet).await.unwrap();
        assert!(test.sensor.try_next_message(Duration::from_secs(2)).await.is_none());
        test.repair_disk();
        test.assert_sensor_receives(&["old", "new"]).await;
    }
}
