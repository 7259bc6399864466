//! Flow control towards the client: its Receive Maximum and Maximum Packet Size.

use bytes::Bytes;
use rollcall_proto::packet::{Connect, Packet, Publish, QoS, Version};
use rollcall_testkit::client::{RawClient, ack, new_publish};

use crate::broker::Broker;
use crate::bytes::{ByteConnection, encode_packets, length_prefixed, packet_bytes};
use crate::sessions::resume_session;

crate::cases![
    in_flight_respects_receive_maximum,
    full_window_does_not_block_other_packets,
    qos_2_uses_window_until_pubcomp,
    oversized_message_counts_as_delivered,
    packets_respect_client_maximum_size,
];

fn with_receive_maximum(connect: Connect, receive_maximum: u16) -> Connect {
    let mut connect = connect;
    connect.properties.receive_maximum = Some(receive_maximum);
    connect
}

/// Receives `count` messages without acknowledging them, and asserts that no further message arrives.
async fn fill_window(client: &mut RawClient, count: u16) -> Vec<Publish> {
    let mut received = Vec::new();
    for _ in 0..count {
        received.push(client.next_message_without_ack().await);
    }
    client.ping().await;
    assert_eq!(client.buffered_messages().count(), 0, "more than {count} in flight");
    received
}

async fn acknowledge(client: &mut RawClient, message: &Publish) {
    let id = message.packet_id.expect("missing packet id");
    if message.qos == QoS::AtLeastOnce {
        return client.send(&Packet::PubAck(ack(id))).await.expect("failed to send PUBACK");
    }
    client.send(&Packet::PubRec(ack(id))).await.expect("failed to send PUBREC");
    client.pubrel(id).await;
    client.send(&Packet::PubComp(ack(id))).await.expect("failed to send PUBCOMP");
}

/// The server never has more unacknowledged messages in flight than the client's Receive Maximum.
///
/// [MQTT-3.3.4-9], [MQTT-4.9.0-1], [MQTT-4.9.0-2]
async fn in_flight_respects_receive_maximum(broker: Broker) {
    const MESSAGES: usize = 6;
    for connect in [broker.clean_v5("clean"), broker.persistent_session(Version::V5, "stays")] {
        for receive_maximum in [1, 2, 5] {
            let topic = broker.topic("flow");
            let mut client = broker.connect(with_receive_maximum(connect.clone(), receive_maximum)).await;
            client.subscribe(&topic, QoS::ExactlyOnce).await;
            let mut publisher = broker.connect(broker.clean_v5("publisher")).await;
            for number in 0..MESSAGES {
                let qos = if number % 2 == 0 { QoS::AtLeastOnce } else { QoS::ExactlyOnce };
                publisher.publish(&topic, number.to_string().as_bytes(), qos).await;
            }
            let mut in_flight = fill_window(&mut client, receive_maximum).await;
            let mut received = in_flight.len();
            while received < MESSAGES {
                acknowledge(&mut client, &in_flight.remove(0)).await;
                in_flight.extend(fill_window(&mut client, 1).await);
                received += 1;
            }
            for message in in_flight {
                acknowledge(&mut client, &message).await;
            }
            client.disconnect().await;
        }
    }
}

/// Responses and QoS 0 messages are still sent while the client's Receive Maximum is reached.
///
/// [MQTT-3.3.4-10], [MQTT-4.9.0-3]
async fn full_window_does_not_block_other_packets(broker: Broker) {
    let flow = broker.topic("flow");
    let free = broker.topic("free");
    for connect in [broker.clean_v5("clean"), broker.persistent_session(Version::V5, "stays")] {
        let mut client = broker.connect(with_receive_maximum(connect, 1)).await;
        client.subscribe(&flow, QoS::AtLeastOnce).await;
        let mut publisher = broker.connect(broker.clean_v5("publisher")).await;
        for _ in 0..3 {
            publisher.publish(&flow, b"waits", QoS::AtLeastOnce).await;
        }
        fill_window(&mut client, 1).await;
        // All of these requests get responses although the window is full.
        client.ping().await;
        client.subscribe(&free, QoS::AtMostOnce).await;
        publisher.publish(&free, b"free", QoS::AtMostOnce).await;
        assert_eq!(
            client.next_message_without_ack().await.payload,
            "free",
            "QoS 0 does not count toward the receive maximum"
        );
        for qos in [QoS::AtLeastOnce, QoS::ExactlyOnce] {
            client.publish_with(new_publish(broker.topic("elsewhere"), "x", qos)).await;
        }
        client.unsubscribe(&free).await;
        assert_eq!(client.buffered_messages().count(), 0, "no other message arrived meanwhile");
    }
}

/// A QoS 2 message counts towards the Receive Maximum until its PUBCOMP.
///
/// [MQTT-3.3.4-9], [MQTT-4.9.0-2]
async fn qos_2_uses_window_until_pubcomp(broker: Broker) {
    let topic = broker.topic("flow");
    for connect in [broker.clean_v5("clean"), broker.persistent_session(Version::V5, "stays")] {
        let mut client = broker.connect(with_receive_maximum(connect, 1)).await;
        client.subscribe(&topic, QoS::ExactlyOnce).await;
        let mut publisher = broker.connect(broker.clean_v5("publisher")).await;
        for payload in ["1", "2"] {
            publisher.publish(&topic, payload.as_bytes(), QoS::ExactlyOnce).await;
        }
        let first = fill_window(&mut client, 1).await.remove(0);
        let id = first.packet_id.expect("missing packet id");
        client.send(&Packet::PubRec(ack(id))).await.expect("failed to send PUBREC");
        client.pubrel(id).await;
        client.ping().await;
        assert_eq!(client.buffered_messages().count(), 0, "the window is full until PUBCOMP");
        client.send(&Packet::PubComp(ack(id))).await.expect("failed to send PUBCOMP");
        assert_eq!(client.next_message_without_ack().await.payload, "2");
    }
}

fn with_maximum_packet_size(connect: Connect, maximum_packet_size: u32) -> Connect {
    let mut connect = connect;
    connect.properties.maximum_packet_size = Some(maximum_packet_size);
    connect
}

/// A message above the client's Maximum Packet Size is dropped for good and blocks no other.
///
/// [MQTT-3.1.2-24], [MQTT-3.1.2-25]
async fn oversized_message_counts_as_delivered(broker: Broker) {
    let topic = broker.topic("large");
    for connect in [broker.clean_v5("clean"), broker.persistent_session(Version::V5, "stays")] {
        for qos in [QoS::AtMostOnce, QoS::AtLeastOnce, QoS::ExactlyOnce] {
            // With a window of one, a dropped message that stayed in flight would block all others.
            let mut client =
                broker.connect(with_receive_maximum(with_maximum_packet_size(connect.clone(), 100), 1)).await;
            client.subscribe(&topic, QoS::ExactlyOnce).await;
            let mut publisher = broker.connect(broker.clean_v5("publisher")).await;
            // Header and length, topic with its length, packet identifier, and no properties.
            let fits = 100 - 2 - 2 - topic.len() - if qos == QoS::AtMostOnce { 0 } else { 2 } - 1;
            for len in [200, fits, fits + 1] {
                let payload = Bytes::from(vec![b'x'; len]);
                publisher.publish_with(Publish { payload, ..new_publish(topic.clone(), "", qos) }).await;
            }
            publisher.publish(&topic, b"end", qos).await;
            let received: Vec<usize> = client.messages_before(b"end").await.iter().map(|m| m.payload.len()).collect();
            assert_eq!(received, [fits], "{qos:?}");
            client.disconnect().await;
            if connect.clean_start {
                continue;
            }
            // The message is not delivered later either, when the client allows larger packets.
            publisher.publish(&topic, b"end", QoS::AtLeastOnce).await;
            let mut client = resume_session(&broker, &connect).await;
            assert_eq!(client.messages_before(b"end").await, [], "{qos:?}");
            client.disconnect().await;
        }
    }
}

/// No response exceeds the client's Maximum Packet Size, however small that is.
///
/// [MQTT-3.1.2-24], [MQTT-3.2.2-19], [MQTT-3.2.2-20], [MQTT-3.4.2-2], [MQTT-3.4.2-3], [MQTT-3.5.2-2], [MQTT-3.5.2-3],
/// [MQTT-3.7.2-2], [MQTT-3.7.2-3], [MQTT-3.9.2-1], [MQTT-3.9.2-2], [MQTT-3.11.2-1], [MQTT-3.11.2-2], [MQTT-3.14.2-3],
/// [MQTT-3.14.2-4]
async fn packets_respect_client_maximum_size(broker: Broker) {
    let good = length_prefixed(broker.topic("good"));
    let filters: Vec<u8> = (0..30).flat_map(|_| [&good[..], &[0]].concat()).collect();
    let connect = |max_size| {
        encode_packets(
            &[Packet::Connect(Box::new(with_maximum_packet_size(broker.clean_v5("small"), max_size)))],
            Version::V5,
        )
    };
    let sent = [
        packet_bytes(0x82, &[&[0, 1, 0], &filters]),
        packet_bytes(0xA2, &[&[0, 2, 0], &good, &good, &good, &length_prefixed("never")]),
        packet_bytes(0x32, &[&length_prefixed("$events/forged"), &[0, 3, 0], b"x"]),
        packet_bytes(0x34, &[&length_prefixed("$events/forged"), &[0, 4, 0], b"x"]),
        packet_bytes(0x62, &[&[0, 99]]),
        vec![0xC0, 0],
    ]
    .concat();
    // One response per request, plus the CONNACK.
    const RESPONSE_COUNT: usize = 7;
    for max_size in 1..=60 {
        let mut client = ByteConnection::open(&broker).await;
        client.send(&[&connect(max_size)[..], &sent].concat()).await;
        let mut received = client.read_packets(RESPONSE_COUNT).await;
        if received.len() == RESPONSE_COUNT {
            client.send(&[0xC1, 0]).await;
            received.extend(client.read_until_closed().await);
        }
        let largest = received.iter().map(Vec::len).max().unwrap_or(0);
        assert!(
            largest <= max_size as usize,
            "{largest} bytes exceed the client's maximum of {max_size}: {received:02X?}"
        );
        // Once the limit is large enough for every response, all of them must arrive.
        assert!(max_size < 40 || received.len() == RESPONSE_COUNT + 1, "{max_size}: {received:02X?}");
    }
}
