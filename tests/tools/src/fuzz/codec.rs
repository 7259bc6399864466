//! Fuzzes the codec. No input may panic or hang, decoding byte by byte must give the same packets, and every decoded
//! packet must survive a round trip.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::{Duration, Instant};

use anyhow::{Context as _, anyhow, ensure};
use bytes::BytesMut;
use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng as _};
use rollcall_proto::codec::{DecodeError, Decoder, encode, encoded_len};
use rollcall_proto::packet::{Packet, PacketType, Version};

use super::mutate::{encode_to_vec, mutate, random_connect, random_packet, random_version};

const MAX_PACKET_BYTES: usize = 4_096;
/// An input that takes longer than this counts as a hang. A few kilobytes take microseconds to decode.
const HANG_THRESHOLD: Duration = Duration::from_secs(2);

/// The packets decoded from an input, and the error that ended it, if any.
type DecodeResult = (Vec<(Version, Packet)>, Option<DecodeError>);

/// Checks random inputs for `duration`, and returns a summary.
pub fn run(duration: Duration, seed: u64) -> anyhow::Result<String> {
    let mut rng = SmallRng::seed_from_u64(seed);
    let started = Instant::now();
    let mut inputs = 0_u64;
    let mut packets = 0_u64;
    let mut refused = 0_u64;
    while started.elapsed() < duration {
        for _ in 0..1_000 {
            let (known_version, bytes) = generate_input(&mut rng);
            let input_started = Instant::now();
            let result = catch_unwind(AssertUnwindSafe(|| check_input(known_version, &bytes)));
            let describe_input = || format!("version {known_version:?}, bytes {bytes:02x?}");
            let result = result.unwrap_or_else(|_| Err(anyhow!("the codec panicked")));
            let (decoded, error) = result.with_context(describe_input)?;
            ensure!(input_started.elapsed() <= HANG_THRESHOLD, "{}: the codec hung", describe_input());
            inputs += 1;
            packets += decoded;
            refused += u64::from(error);
        }
    }
    Ok(format!("{inputs} inputs, {packets} packets in them, {refused} refused"))
}

/// Generates mutated bytes, either for a connection with a known version or starting with a CONNECT.
fn generate_input(rng: &mut SmallRng) -> (Option<Version>, Vec<u8>) {
    let version = random_version(rng);
    let known_version = rng.random_bool(0.7).then_some(version);
    let mut bytes =
        if known_version.is_none() { encode_to_vec(&random_connect(version, rng), version) } else { Vec::new() };
    for _ in 0..rng.random_range(0..4) {
        bytes.extend(encode_to_vec(&random_packet(version, rng), version));
    }
    mutate(&mut bytes, rng);
    (known_version, bytes)
}

/// Checks one input. Returns how many packets it has, and whether it ends with a decode error.
fn check_input(known_version: Option<Version>, bytes: &[u8]) -> anyhow::Result<(u64, bool)> {
    let whole = decode(known_version, std::iter::once(bytes));
    let bytewise = decode(known_version, bytes.chunks(1));
    ensure!(whole == bytewise, "decoding byte by byte gives {bytewise:?} instead of {whole:?}");
    for (version, packet) in &whole.0 {
        check_round_trip(*version, packet)?;
    }
    Ok((whole.0.len() as u64, whole.1.is_some()))
}

fn decode<'a>(known_version: Option<Version>, chunks: impl Iterator<Item = &'a [u8]>) -> DecodeResult {
    let mut decoder = match known_version {
        Some(version) => Decoder::with_version(version, MAX_PACKET_BYTES),
        None => Decoder::new(MAX_PACKET_BYTES),
    };
    let mut buf = BytesMut::new();
    let mut packets = Vec::new();
    for chunk in chunks {
        buf.extend_from_slice(chunk);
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

fn check_round_trip(version: Version, packet: &Packet) -> anyhow::Result<()> {
    let mut bytes = BytesMut::new();
    encode(packet, version, &mut bytes).with_context(|| format!("failed to encode {packet:?}"))?;
    ensure!(encoded_len(packet, version) == Ok(bytes.len()), "encoded_len of {packet:?} is not {}", bytes.len());
    let mut decoder = match packet.packet_type() {
        PacketType::Connect => Decoder::new(usize::MAX),
        _ => Decoder::with_version(version, usize::MAX),
    };
    let decoded = decoder.decode(&mut bytes);
    ensure!(decoded.as_ref() == Ok(&Some(packet.clone())), "a round trip turned {packet:?} into {decoded:?}");
    Ok(())
}
