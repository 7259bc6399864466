//! Helpers that write a snapshot of a shard and read it back.

use std::collections::BTreeMap;
use std::io::{self, Read as _, Write as _};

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

impl BodySink for BTreeMap<u64, Bytes> {
    fn store(&mut self, id: u64, body: &[u8]) -> io::Result<()> {
        self.insert(id, Bytes::copy_from_slice(body));
        Ok(())
    }
}

/// Saves and evicts all bodies, and returns them.
pub(super) fn spill_all(shard: &mut Shard) -> BTreeMap<u64, Bytes> {
    let bodies = shard.bodies_mut();
    let saved = bodies.oldest_unsaved(u64::MAX).into_iter().collect();
    bodies.mark_saved(bodies.next_id());
    bodies.evict(0);
    saved
}

/// Stores a shard detached, sends it to another node in small pieces, and checks that no step changes it.
pub(super) fn assert_survives_transfer(shard: &Shard) {
    let expected = snapshot_bytes(shard);
    let files = spill_all(&mut shard.clone());
    let mut stored = Vec::new();
    shard.write_detached_to(&mut stored).unwrap();
    let mut sent = Vec::new();
    BodyAttacher::new(&stored[..], |id| Ok(files[&id].clone())).unwrap().read_to_end(&mut sent).unwrap();
    assert_eq!(AttachedSize::of(&stored[..]).unwrap().total_bytes, sent.len() as u64);
    assert!(snapshot_bytes(&Shard::read_from(&mut &sent[..]).unwrap()) == expected);

    let mut detacher = BodyDetacher::new(Vec::new(), BTreeMap::new());
    sent.chunks(7 + sent.len() / 100).for_each(|piece| detacher.write_all(piece).unwrap());
    let (received, received_files) = detacher.finish().unwrap();
    assert!(received == stored && received_files == files);
    let copy = Shard::read_detached(&mut &received[..]).unwrap();
    copy.check_invariants();
    let mut of_copy = Vec::new();
    copy.write_to(&mut of_copy, &|id| Ok(files[&id].clone())).unwrap();
    assert!(of_copy == expected);
}
