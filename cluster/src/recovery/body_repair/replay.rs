//! Rebuilds bodies from a replica's own snapshot and log.
//!
//! The log still has the bodies that were spilled since the last snapshot. In data format 1, the snapshot has all others.

use std::collections::BTreeMap;
use std::io::{self, BufReader};

use bytes::Bytes;
use rollcall_schema::ids::{GroupId, LogIndex};
use rollcall_schema::shard::ShardBatch;
use rollcall_state::inbox::Shard;
use rollcall_storage::StoredSnapshot;

use crate::consensus::groups::RaftGroup;
use crate::node::blocking::run_blocking;

/// How much of a snapshot's bodies is in memory at a time.
const MAX_BUFFERED_BYTES: u64 = 1 << 20;

/// Keeps the wanted bodies of a shard that is being rebuilt.
struct BodyCollector {
    wanted: BTreeMap<u64, usize>,
    found: Vec<(u64, Bytes)>,
}

impl BodyCollector {
    fn collect<'a>(&mut self, bodies: impl Iterator<Item = (u64, &'a Bytes)>) {
        let wanted = bodies.filter(|(id, body)| self.wanted.get(id) == Some(&body.len()));
        self.found.extend(wanted.map(|(id, body)| (id, body.clone())));
    }

    /// Takes the wanted ones among the shard's new bodies, and frees the memory of all.
    fn drain(&mut self, shard: &mut Shard) {
        let bodies = shard.bodies_mut();
        self.collect(bodies.unsaved());
        bodies.mark_saved(bodies.next_id());
        bodies.evict_all_saved();
    }

    /// Returns the state in a snapshot, or `None` if neither it nor the log after it can have a wanted body.
    fn read_snapshot(&mut self, group: GroupId, snapshot: Option<StoredSnapshot>) -> io::Result<Option<Shard>> {
        let Some(snapshot) = snapshot else { return Ok(Some(Shard::new(group))) };
        let mut input = BufReader::new(snapshot.open()?);
        if snapshot.body_files.is_some() {
            let first_logged_id = Shard::read_header(&mut snapshot.open()?)?.next_body_id;
            let is_any_logged = self.wanted.range(first_logged_id..).next().is_some();
            return Ok(is_any_logged.then(|| Shard::read_detached(&mut input)).transpose()?);
        }
        let mut shard = Shard::read_spilling(&mut input, MAX_BUFFERED_BYTES, &mut |bodies| {
            self.collect(bodies.iter().map(|(id, body)| (*id, body)));
            true
        })?;
        // The snapshot's checksum is verified at its end.
        io::copy(&mut input, &mut io::sink())?;
        self.drain(&mut shard);
        Ok(Some(shard))
    }
}

/// Returns those of the bodies with these ids and sizes that the group's snapshot and log still have.
pub(super) async fn rebuild_bodies(group: &RaftGroup, wanted: BTreeMap<u64, usize>) -> io::Result<Vec<(u64, Bytes)>> {
    let snapshot = group.snapshots.latest();
    let first_entry = LogIndex(snapshot.as_ref().map_or(0, |snapshot| snapshot.index + 1));
    let group_id = group.group_id;
    let mut collector = BodyCollector { wanted, found: Vec::new() };
    let reading = run_blocking(move || (collector.read_snapshot(group_id, snapshot), collector));
    let (shard, mut collector) = reading.await?;
    if let Some(mut shard) = shard? {
        // Applying is deterministic, so each body gets the id that it has in the replica.
        let entries = first_entry..LogIndex(group.state.last_batch_index().0 + 1);
        let apply = |index, time, batch: ShardBatch| {
            shard.apply(index, time, &batch);
            collector.drain(&mut shard);
        };
        group.store.replay(entries, apply).await?;
    }
    Ok(collector.found)
}
