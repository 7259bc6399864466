//! Snapshots of a shard, written and read again.

use super::*;

pub(super) fn bytes(shard: &Shard) -> Vec<u8> {
    let mut bytes = Vec::new();
    shard.write_to(&mut bytes, &|id| panic!("{id} is not spilled")).unwrap();
    bytes
}

pub(super) fn reread(shard: &Shard) -> Shard {
    let copy = Shard::read_from(&mut bytes(shard).as_slice()).unwrap();
    copy.check();
    copy
}
