//! A copy of a shard, and how it becomes a snapshot, a backup or a fingerprint.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::io::{self, Write};
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use rollcall_schema::ids::Seq;
use rollcall_state::inbox::Shard;
use rollcall_storage::{BodyFileSet, SnapshotWriter};

use super::ShardReplica;
use super::bodies::claim_on;
use super::compaction::FileUsage;
use crate::replica::body_storage::is_damaged_body;
use crate::replica::replicated::FrozenState;
use crate::replica::shared_files::FileClaim;

/// A shard at one log index, with the files that have its saved bodies.
pub(super) struct FrozenShard {
    replica: Arc<ShardReplica>,
    shard: Shard,
    files: BodyFileSet,
}

impl FrozenShard {
    pub fn new(replica: Arc<ShardReplica>) -> FrozenShard {
        let (shard, files) = replica.clone_with_files();
        FrozenShard { replica, shard, files }
    }

    /// Writes all unsaved bodies to new files.
    fn save_bodies(&mut self) -> io::Result<()> {
        let bodies = self.shard.bodies_mut();
        let mut writer = self.files.writer(self.replica.bodies.file_bytes(bodies));
        for (id, body) in bodies.unsaved() {
            // A spill may have begun to wait for this snapshot.
            writer.set_pace(self.replica.write_pace());
            writer.append(id, body)?;
        }
        self.files = writer.finish()?;
        bodies.mark_saved(bodies.next_id());
        bodies.evict_all_saved();
        self.publish_files();
        Ok(())
    }

    /// Stops using the files without live bodies, and returns the usage of the others, except for damaged ones.
    fn drop_dead_files(&mut self) -> Vec<FileUsage> {
        let bodies = self.shard.bodies();
        let mut live_files: Vec<(Range<u64>, FileClaim, bool)> = Vec::new();
        for (ids, file) in self.files.clone().ranges(bodies.first_unsaved_id()) {
            let claim = claim_on(file, ids.clone(), bodies);
            if claim.live_bytes == 0 {
                self.files.remove(ids.start..=ids.start);
                // The previous file covers these ids now.
                if let Some((previous_ids, ..)) = live_files.last_mut() {
                    previous_ids.end = ids.end;
                }
            } else {
                live_files.push((ids, claim, file.is_damaged()));
            }
        }
        self.replica.set_file_claims(live_files.iter().map(|(_, claim, _)| *claim).collect());
        let shared_files = self.replica.bodies.storage.shared_files.lock();
        let usage = |(ids, claim, _): (Range<u64>, FileClaim, bool)| FileUsage {
            ids,
            live_bytes: claim.live_bytes,
            garbage_bytes: shared_files.share_bytes(claim).saturating_sub(claim.live_bytes),
        };
        live_files.into_iter().filter(|(.., is_damaged)| !is_damaged).map(usage).collect()
    }

    /// Drops the dead files, and rewrites sparse ones as far as the disk has room for that.
    fn compact(&mut self) -> io::Result<()> {
        let usage = self.drop_dead_files();
        let replica_bodies = &self.replica.bodies;
        let bodies = self.shard.bodies();
        for (ids, copied_bytes) in replica_bodies.compaction_policy(bodies).plan(&usage) {
            // The reservation for this snapshot is made already, so compaction cannot take its space.
            if !replica_bodies.storage.disk.try_reserve_for_snapshot(copied_bytes) {
                break;
            }
            match replica_bodies.rewrite(&self.files, bodies, ids, &BTreeMap::new()) {
                Ok(files) => self.files = files,
                Err(error) if is_damaged_body(&error) => replica_bodies.storage.report_read_error(&error),
                Err(error) if error.kind() == io::ErrorKind::StorageFull => break,
                Err(error) => return Err(error),
            }
        }
        self.replica.release_claims_except(&self.files);
        let (_, garbage_bytes) = self.replica.live_and_garbage_bytes(bodies, &self.files);
        replica_bodies.kept_garbage_bytes.store(garbage_bytes, Ordering::Relaxed);
        self.publish_files();
        Ok(())
    }

    /// Makes the replica use these files. A body that is live there and older than this copy is live here too.
    fn publish_files(&self) {
        let end_of_saved = self.shard.bodies().first_unsaved_id();
        self.replica.bodies.replace_files(&mut self.replica.shard.write(), self.files.clone(), end_of_saved);
    }
}

impl FrozenState for FrozenShard {
    /// Returns 0, because shards generate no events.
    fn seq(&self) -> Seq {
        Seq(0)
    }

    fn write_to(&self, mut out: &mut dyn Write) -> io::Result<()> {
        let reader = RefCell::new(self.files.reader());
        let storage = &self.replica.bodies.storage;
        let fetch = |id| reader.borrow_mut().read(id).inspect_err(|error| storage.report_read_error(error));
        self.shard.write_to(&mut out, &fetch)
    }

    fn update_files(&mut self) -> io::Result<()> {
        if !self.replica.children.lock().is_empty() {
            return Err(io::Error::new(io::ErrorKind::ResourceBusy, "a child of the shard still needs its log"));
        }
        self.replica.packed_target_count.store(0, Ordering::Relaxed);
        self.save_bodies()?;
        self.compact()
    }

    fn write_snapshot(&self, writer: &mut SnapshotWriter) -> io::Result<()> {
        let replica_bodies = &self.replica.bodies;
        // A snapshot of format 1 has its bodies, and can repair a damaged file only until this one replaces it.
        if replica_bodies.inline_bytes.load(Ordering::Relaxed) > 0 {
            self.files.verify().inspect_err(|error| replica_bodies.storage.report_read_error(error))?;
        }
        self.shard.write_detached_to(writer)?;
        writer.refer_to(self.files.clone());
        replica_bodies.inline_bytes.store(0, Ordering::Relaxed);
        Ok(())
    }

    fn write_fingerprint(&self, mut out: &mut dyn Write) -> io::Result<()> {
        self.shard.write_detached_to(&mut out)
    }
}

impl Drop for FrozenShard {
    fn drop(&mut self) {
        let storage = &self.replica.bodies.storage;
        // Release the files before the task that deletes them wakes up.
        self.files = storage.store.empty_set();
        storage.files_released.notify_one();
    }
}
