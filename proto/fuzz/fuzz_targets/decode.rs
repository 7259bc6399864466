//! Fuzzes the decoder. The first byte selects the protocol version, and the rest is the peer's input.
//!
//! Decoding must not panic, must give the same packets byte by byte, and each decoded packet must round-trip.
#![no_main]

use bytes::BytesMut;
use libfuzzer_sys::fuzz_target;
use rollcall_proto::codec::{DecodeError, Decoder, encode, encoded_len};
use rollcall_proto::packet::{Packet, PacketType, Version};

const MAX_PACKET_BYTES: usize = 4096;

fn decoder(choice: u8) -> Decoder {
    match Version::from_level(choice) {
        Some(version) => Decoder::with_version(version, MAX_PACKET_BYTES),
        None => Decoder::new(MAX_PACKET_BYTES),
    }
}

fn decode(choice: u8, chunks: impl Iterator<Item = impl AsRef<[u8]>>) -> (Vec<(Version, Packet)>, Option<DecodeError>) {
    let mut decoder = decoder(choice);
    let mut buf = BytesMut::new();
    let mut packets = Vec::new();
    for chunk in chunks {
        buf.extend_from_slice(chunk.as_ref());
        loop {
            match decoder.decode(&mut buf) {
                Ok(Some(packet)) => packets.push((decoder.version().unwrap_or(Version::V311), packet)),
                Ok(None) => break,
                Err(error) => return (packets, Some(error)),
            }
        }
    }
    (packets, None)
}

fn check_round_trip(version: Version, packet: &Packet) {
    let mut bytes = BytesMut::new();
    encode(packet, version, &mut bytes).expect("failed to encode a decoded packet");
    assert_eq!(encoded_len(packet, version), Ok(bytes.len()));
    let mut decoder = match packet.packet_type() {
        PacketType::Connect => Decoder::new(usize::MAX),
        _ => Decoder::with_version(version, usize::MAX),
    };
    assert_eq!(decoder.decode(&mut bytes), Ok(Some(packet.clone())));
}

fuzz_target!(|data: &[u8]| {
    let Some((&choice, bytes)) = data.split_first() else { return };
    let whole = decode(choice, std::iter::once(bytes));
    assert_eq!(whole, decode(choice, bytes.chunks(1)));
    for (version, packet) in &whole.0 {
        check_round_trip(*version, packet);
    }
});
