//! Helpers that write a snapshot of a shard and read it back.

use super::*;

pub(super) fn snapshot_bytes(shard: &Shard) -> Vec<u8> {
    let mut bytes = Vec::new();
    shard.write_to(&mut bytes, &|id| panic!("{id} is not spilled")).unwrap();
    bytes
}

pub(super) fn round_trip(shard: &Shard) -> Shard {
    let copy = Shard::read_from(&mut snapshot_bytes(shard).as_slice()).unwrap();
    copy.check_invariants();
    copy
}
