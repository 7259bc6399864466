//! Hashes that are the same on every node, whatever its version, compiler or architecture.
//!
//! The standard library may change both its default hasher and the bytes that `Hash` feeds it. The values here must never
//! change, because old and new nodes compare them during a rolling upgrade.

use std::hash::Hasher as _;

use rollcall_schema::ids::Epoch;
use siphasher::sip::SipHasher13;

/// Ends a string. UTF-8 never contains this byte.
const STRING_TERMINATOR: &[u8] = &[0xFF];

/// Returns SipHash-1-3 of the concatenated `parts`, with a key of zero.
pub fn stable_hash(parts: &[&[u8]]) -> u64 {
    let mut hasher = SipHasher13::new();
    parts.iter().for_each(|part| hasher.write(part));
    hasher.finish()
}

/// Returns the weight of a group's member for an ordering key. The member with the highest weight gets that key's messages.
pub fn rendezvous_weight(key_hash: u64, client_id: &str) -> u64 {
    stable_hash(&[&key_hash.to_le_bytes(), client_id.as_bytes(), STRING_TERMINATOR])
}

/// Returns the number by which a group's dispatcher recognizes a persistent session that has moved to another node.
pub fn session_hash(client_id: &str, incarnation: Epoch) -> u64 {
    stable_hash(&[client_id.as_bytes(), STRING_TERMINATOR, &incarnation.0.to_le_bytes()])
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::shared_group::ShareStrategy;

    /// The expected values are those of `DefaultHasher` in Rust 1.95, which version 0.2.0 uses.
    #[test]
    fn hashes_equal_those_of_released_nodes() {
        assert_eq!(ShareStrategy::Topic.key_hash(b"pump-7", b"plant/7/state"), Some(0xc06b1b74ee3c7201));
        assert_eq!(rendezvous_weight(42, "worker-1"), 0xcbbfe486575b6e51);
        assert_eq!(session_hash("worker-1", Epoch(42)), 0x7bb0808b601acc7);
    }
}
