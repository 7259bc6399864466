//! Complete packet exchanges, compared byte for byte.

use crate::broker::Broker;
use crate::bytes::{ByteConnection, connect_bytes, length_prefixed, packet_bytes};

crate::cases![
    v3_1_exchange_matches_bytes,
    v3_1_1_exchange_matches_bytes,
    v5_exchange_matches_bytes,
    tcp_segmentation_does_not_matter,
];

/// Returns the bytes that a 3.x client sends, each paired with the expected response.
fn v3_exchange(level: u8, id: &str, topic: &str) -> Vec<(Vec<u8>, Vec<u8>)> {
    let elsewhere = length_prefixed(format!("{topic}/elsewhere"));
    let topic = length_prefixed(topic);
    let live = packet_bytes(0x30, &[&topic, b"live"]);
    vec![
        (connect_bytes(level, 0x02, &[&length_prefixed(id)]), vec![0x20, 2, 0, 0]),
        (packet_bytes(0x82, &[&[0, 1], &topic, &[1]]), vec![0x90, 3, 0, 1, 1]),
        (live.clone(), live),
        (packet_bytes(0x32, &[&elsewhere, &[0, 7], b"x"]), vec![0x40, 2, 0, 7]),
        (packet_bytes(0x34, &[&elsewhere, &[0, 8], b"x"]), vec![0x50, 2, 0, 8]),
        (vec![0x62, 2, 0, 8], vec![0x70, 2, 0, 8]),
        (packet_bytes(0xA2, &[&[0, 2], &topic]), vec![0xB0, 2, 0, 2]),
        (vec![0xC0, 0], vec![0xD0, 0]),
        (vec![0xE0, 0], vec![]),
    ]
}

async fn run_exchange(broker: &Broker, exchange: Vec<(Vec<u8>, Vec<u8>)>) {
    let mut client = ByteConnection::open(broker).await;
    for (sent, expected) in exchange {
        client.send(&sent).await;
        client.expect_bytes(&expected).await;
    }
    client.expect_close().await;
}

async fn v3_1_exchange_matches_bytes(broker: Broker) {
    let exchange = v3_exchange(3, &broker.client_id("bytes"), &broker.topic("bytes"));
    run_exchange(&broker, exchange).await;
}

/// Every response in a 3.1.1 session from CONNECT to DISCONNECT has exactly the specified bytes.
///
/// [MQTT-2.2.2-1/3.1.1], [MQTT-2.3.1-5/3.1.1], [MQTT-2.3.1-6/3.1.1], [MQTT-2.3.1-7/3.1.1], [MQTT-3.1.4-4/3.1.1],
/// [MQTT-3.2.0-1/3.1.1], [MQTT-3.3.2-1/3.1.1], [MQTT-3.3.4-1/3.1.1], [MQTT-3.8.4-1/3.1.1], [MQTT-3.8.4-2/3.1.1],
/// [MQTT-3.10.4-4/3.1.1], [MQTT-3.12.4-1/3.1.1], [MQTT-4.3.1-1/3.1.1], [MQTT-7.0.0-2/3.1.1], [MQTT-7.1.1-1/3.1.1]
async fn v3_1_1_exchange_matches_bytes(broker: Broker) {
    let exchange = v3_exchange(4, &broker.client_id("bytes"), &broker.topic("bytes"));
    run_exchange(&broker, exchange).await;
}

/// The responses in a 5.0 session have exactly the specified bytes, apart from the CONNACK's properties.
///
/// [MQTT-2.1.3-1], [MQTT-2.2.1-2], [MQTT-2.2.1-5], [MQTT-2.2.1-6], [MQTT-2.2.2-1], [MQTT-3.1.4-5], [MQTT-3.2.2-1],
/// [MQTT-3.3.2-1], [MQTT-3.3.4-1], [MQTT-3.4.2-1], [MQTT-3.5.2-1], [MQTT-3.7.2-1], [MQTT-3.8.4-1], [MQTT-3.8.4-2],
/// [MQTT-3.9.3-2], [MQTT-3.10.4-4], [MQTT-3.10.4-5], [MQTT-3.11.3-2], [MQTT-3.12.4-1], [MQTT-4.3.1-1]
async fn v5_exchange_matches_bytes(broker: Broker) {
    let topic = broker.topic("bytes");
    let elsewhere = length_prefixed(format!("{topic}/elsewhere"));
    let topic = length_prefixed(&topic);
    let mut client = ByteConnection::open(&broker).await;
    client.send(&connect_bytes(5, 0x02, &[&length_prefixed(broker.client_id("bytes"))])).await;
    let connack = client.read_packet().await;
    assert_eq!((connack[0], connack[2], connack[3]), (0x20, 0, 0), "no flag, no error: {connack:02X?}");
    assert_eq!(usize::from(connack[4]), connack.len() - 5, "the rest are properties: {connack:02X?}");
    client.send(&packet_bytes(0x82, &[&[0, 1, 0], &topic, &[1]])).await;
    client.expect_bytes(&[0x90, 4, 0, 1, 0, 1]).await;
    let live = packet_bytes(0x30, &[&topic, &[0], b"live"]);
    client.send(&live).await;
    client.expect_bytes(&live).await;
    client.send(&packet_bytes(0x32, &[&elsewhere, &[0, 7, 0], b"x"])).await;
    client.expect_bytes(&[0x40, 3, 0, 7, 0x10]).await;
    client.send(&packet_bytes(0x34, &[&elsewhere, &[0, 8, 0], b"x"])).await;
    client.expect_bytes(&[0x50, 3, 0, 8, 0x10]).await;
    client.send(&[0x62, 2, 0, 8]).await;
    client.expect_bytes(&[0x70, 2, 0, 8]).await;
    client.send(&packet_bytes(0xA2, &[&[0, 2, 0], &topic, &elsewhere])).await;
    client.expect_bytes(&[0xB0, 5, 0, 2, 0, 0, 0x11]).await;
    client.send(&[0xC0, 0]).await;
    client.expect_bytes(&[0xD0, 0]).await;
    client.send(&[0xE0, 0]).await;
    client.expect_close().await;
}

/// Packets get the same responses however their bytes are split over TCP writes.
///
/// [MQTT-4.2.0-1], [MQTT-7.1.1-1/3.1.1]
async fn tcp_segmentation_does_not_matter(broker: Broker) {
    let id = length_prefixed(broker.client_id("cut"));
    let topic = length_prefixed(broker.topic("cut"));
    let sent = [
        connect_bytes(4, 0x02, &[&id]),
        packet_bytes(0x82, &[&[0, 1], &topic, &[1]]),
        packet_bytes(0x32, &[&length_prefixed(broker.topic("elsewhere")), &[0, 7], b"x"]),
        vec![0xC0, 0],
    ]
    .concat();
    for size in [1, 3, sent.len()] {
        let mut client = ByteConnection::open(&broker).await;
        for part in sent.chunks(size) {
            client.send(part).await;
        }
        client.expect_bytes(&[0x20, 2, 0, 0]).await;
        // The responses may arrive in any order, because the requests take different times.
        let mut responses = [client.read_packet().await, client.read_packet().await, client.read_packet().await];
        responses.sort();
        assert_eq!(responses, [vec![0x40, 2, 0, 7], vec![0x90, 3, 0, 1, 1], vec![0xD0, 0]], "in pieces of {size}");
    }
}
