//! Benchmarks of the codec against mqttbytes, with 64-byte payloads, and of topic matching.

use std::hint::black_box;

use bytes::{Bytes, BytesMut};
use divan::Bencher;
use rollcall_proto::codec::{DEFAULT_MAX_PACKET_BYTES, Decoder, PublishParts, encode, encode_publish};
use rollcall_proto::packet::{Ack, Packet, PacketId, QoS, Version};
use rollcall_proto::reason::ReasonCode;
use rollcall_proto::trie::TopicTrie;

const TOPIC: &str = "site/12/device/3456/temperature";
/// About as many packets as one read of 8 KiB returns.
const PACKETS_PER_BATCH: usize = 64;
const DECODED_FORMS: [(Version, QoS); 3] =
    [(Version::V311, QoS::AtMostOnce), (Version::V5, QoS::AtMostOnce), (Version::V5, QoS::AtLeastOnce)];

fn publish_parts(qos: QoS) -> PublishParts<'static> {
    PublishParts {
        topic: TOPIC,
        payload: &[7; 64],
        qos,
        retain: false,
        dup: false,
        packet_id: if qos == QoS::AtMostOnce { None } else { PacketId::new(7) },
        properties: None,
        topic_alias: None,
        subscription_ids: &[],
    }
}

fn encode_batch(version: Version, qos: QoS) -> BytesMut {
    let mut batch = BytesMut::new();
    for _ in 0..PACKETS_PER_BATCH {
        encode_publish(&publish_parts(qos), version, &mut batch).expect("failed to encode PUBLISH");
    }
    batch
}

#[divan::bench(args = DECODED_FORMS, items_count = PACKETS_PER_BATCH)]
fn decode_publish_rollcall(bencher: Bencher<'_, '_>, (version, qos): (Version, QoS)) {
    let bytes = encode_batch(version, qos);
    let mut decoder = Decoder::with_version(version, DEFAULT_MAX_PACKET_BYTES);
    let mut buf = BytesMut::with_capacity(bytes.len());
    bencher.bench_local(|| {
        buf.extend_from_slice(&bytes);
        while let Ok(Some(packet)) = decoder.decode(&mut buf) {
            black_box(packet);
        }
    });
}

#[divan::bench(args = DECODED_FORMS, items_count = PACKETS_PER_BATCH)]
fn decode_publish_mqttbytes(bencher: Bencher<'_, '_>, (version, qos): (Version, QoS)) {
    let bytes = encode_batch(version, qos);
    let mut buf = BytesMut::with_capacity(bytes.len());
    bencher.bench_local(|| {
        buf.extend_from_slice(&bytes);
        if version == Version::V5 {
            while let Ok(packet) = mqttbytes::v5::read(&mut buf, DEFAULT_MAX_PACKET_BYTES) {
                black_box(packet);
            }
        } else {
            while let Ok(packet) = mqttbytes::v4::read(&mut buf, DEFAULT_MAX_PACKET_BYTES) {
                black_box(packet);
            }
        }
    });
}

/// Measures a batch of calls of `encode_one` into a buffer that never has to grow.
fn bench_encoding(bencher: Bencher<'_, '_>, encode_one: impl Fn(&mut BytesMut)) {
    let mut out = encode_batch(Version::V5, QoS::AtLeastOnce);
    bencher.counter(PACKETS_PER_BATCH).bench_local(|| {
        out.clear();
        for _ in 0..PACKETS_PER_BATCH {
            encode_one(&mut out);
        }
        black_box(&out);
    });
}

#[divan::bench(args = [Version::V311, Version::V5])]
fn encode_publish_rollcall(bencher: Bencher<'_, '_>, version: Version) {
    bench_encoding(bencher, |out| {
        encode_publish(black_box(&publish_parts(QoS::AtMostOnce)), version, out).expect("failed to encode PUBLISH");
    });
}

#[divan::bench]
fn encode_publish_mqttbytes_v311(bencher: Bencher<'_, '_>) {
    let publish = mqttbytes::v4::Publish::from_bytes(TOPIC, mqttbytes::QoS::AtMostOnce, Bytes::from_static(&[7; 64]));
    bench_encoding(bencher, |out| {
        black_box(&publish).write(out).expect("failed to encode PUBLISH");
    });
}

#[divan::bench]
fn encode_puback_rollcall_v5(bencher: Bencher<'_, '_>) {
    let ack = Packet::PubAck(Ack { packet_id: PacketId::MIN, reason: ReasonCode::Success, properties: None });
    bench_encoding(bencher, |out| {
        encode(black_box(&ack), Version::V5, out).expect("failed to encode PUBACK");
    });
}

#[divan::bench]
fn match_one_topic_among_100_000_filters(bencher: Bencher<'_, '_>) {
    let mut trie = TopicTrie::new();
    for device in 0..100_000 {
        trie.get_or_insert_with(&format!("site/{}/device/{device}/+", device % 100), || device);
    }
    for filter in ["site/+/device/3456/temperature", "site/12/#", "+/+/+/+/temperature", "#"] {
        trie.get_or_insert_with(filter, || 0);
    }
    bencher.bench_local(|| {
        let mut found = 0;
        trie.for_each_match(black_box("site/56/device/3456/temperature"), |_| found += 1);
        found
    });
}

fn main() {
    divan::main();
}
