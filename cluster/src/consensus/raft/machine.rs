//! Implements openraft's state machine on top of a [`ReplicatedState`]: applies entries, and builds and installs
//! snapshots.

use std::collections::BTreeMap;
use std::io::{self, BufReader, Read};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::Path;
use std::sync::Arc;

use futures_util::{Stream, TryStreamExt as _};
use openraft::storage::{EntryResponder, RaftSnapshotBuilder, RaftStateMachine};
use openraft::{EntryPayload, Membership, OptionalSend};
use prost::Message as _;
use rollcall_schema::ids::{GroupId, LogIndex, NodeId, Seq};
use rollcall_schema::node as wire;
use rollcall_state::inbox::{AttachedSize, BodyAttacher};
use rollcall_storage::{SnapshotStore, StoredSnapshot};
use rollcall_util::open_files;
use tokio::sync::{Mutex, OwnedMutexGuard};

use super::spiller::Spiller;
use super::state_capture::StateCapture;
use super::types::{LogId, MemberInfo, SnapshotMeta, StampedBatch, StoredMembership, TypeConfig};
use super::wire::{decode_log_id, decode_snapshot_meta, encode_snapshot_meta};
use crate::consensus::group_labels::group_name;
use crate::node::blocking::run_blocking;
use crate::replica::body_storage::{BodyStorage, is_damaged_body};
use crate::replica::replicated::{FrozenState, ReplicatedState};
use crate::replica::shard::children::PendingChild;

pub type RaftSnapshot = openraft::type_config::alias::SnapshotOf<TypeConfig, SnapshotFile>;

/// A complete snapshot on the local disk.
#[derive(Debug, Clone)]
pub struct SnapshotFile {
    stored: StoredSnapshot,
}

impl SnapshotFile {
    pub fn new(stored: StoredSnapshot) -> Self {
        SnapshotFile { stored }
    }

    pub fn open(&self) -> io::Result<impl Read + use<>> {
        self.stored.open()
    }

    /// Opens the snapshot in its self-contained form, and returns its size too. It does blocking I/O.
    pub(crate) fn open_for_transfer(
        &self,
        bodies: Arc<BodyStorage>,
    ) -> io::Result<(Box<dyn Read + Send>, AttachedSize)> {
        let data = self.stored.open()?;
        let Some(listed) = &self.stored.body_files else {
            return Ok((Box::new(data), AttachedSize { total_bytes: self.stored.len, body_ranges: Vec::new() }));
        };
        let mut files = bodies.store.set_of(listed)?.reader();
        let size = AttachedSize::of(self.stored.open()?)?;
        let fetch = move |id| files.read(id).inspect_err(|error| bodies.report_read_error(error));
        Ok((Box::new(BodyAttacher::new(data, fetch)?), size))
    }

    /// Returns the snapshot's metadata in its wire format.
    pub fn wire_meta(&self) -> io::Result<wire::SnapshotMeta> {
        wire::SnapshotMeta::decode(self.stored.meta.clone()).map_err(io::Error::other)
    }

    /// Returns the snapshot's metadata as openraft uses it.
    pub(crate) fn meta(&self) -> io::Result<SnapshotMeta> {
        decode_snapshot_meta(&self.wire_meta()?).map_err(io::Error::other)
    }

    pub(crate) fn restore(&self, state: &dyn ReplicatedState, index: LogIndex) -> io::Result<()> {
        let mut reader = BufReader::with_capacity(1 << 20, self.open()?);
        match &self.stored.body_files {
            Some(files) => state.restore_detached(&mut reader, files, index),
            None => state.restore(&mut reader, index),
        }
    }
}

/// The openraft state machine of the roster or of one shard.
pub struct RaftGroupStateMachine {
    group: GroupId,
    state: Arc<dyn ReplicatedState>,
    pub(crate) capture: Arc<StateCapture>,
    /// Held while the body files of the state are changed: by a spill, a snapshot or a repair.
    pub(crate) file_lock: Arc<Mutex<()>>,
    spiller: Spiller,
    snapshots: SnapshotStore,
    applied: Option<LogId>,
    membership: StoredMembership,
    /// The number of batches since the invariants were last checked.
    batches_since_check: u64,
}

/// Debug builds check the invariants at most once per this many batches, because even checking an empty state costs as
/// much as applying a few.
const MIN_BATCHES_BETWEEN_CHECKS: u64 = if cfg!(test) { 4 } else { 64 };
/// How many bytes of state may be checked per applied batch. A larger state is checked less often, so that checking
/// never takes longer than applying.
const CHECKED_BYTES_PER_BATCH: u64 = 4 << 10;

impl RaftGroupStateMachine {
    /// Restores the state from the latest snapshot, if any. Raft then replays the log after it. It does blocking I/O.
    pub(crate) fn open(group: GroupId, state: Arc<dyn ReplicatedState>, snapshots: SnapshotStore) -> io::Result<Self> {
        let membership = StoredMembership::default();
        let capture = Arc::new(StateCapture::new(state.clone()));
        let file_lock = Arc::<Mutex<()>>::default();
        let spiller = Spiller::new(state.clone(), file_lock.clone());
        let mut machine = RaftGroupStateMachine {
            group,
            state,
            capture,
            file_lock,
            spiller,
            snapshots,
            applied: None,
            membership,
            batches_since_check: 0,
        };
        if let Some(file) = machine.latest_snapshot() {
            let meta = file.meta()?;
            file.restore(&*machine.state, LogIndex(last_index_of(&meta)))?;
            machine.adopt_snapshot_meta(&meta);
        }
        Ok(machine)
    }

    fn latest_snapshot(&self) -> Option<SnapshotFile> {
        self.snapshots.latest().map(SnapshotFile::new)
    }

    fn adopt_snapshot_meta(&mut self, meta: &SnapshotMeta) {
        self.applied = meta.last_log_id;
        self.capture.record_applied(LogIndex(last_index_of(meta)));
        self.membership = meta.last_membership.clone();
    }

    /// Applies one batch. A panic is converted to an error, which stops the group on this node.
    fn apply_batch(&mut self, index: LogIndex, stamped: &StampedBatch) -> io::Result<()> {
        self.capture.before_batch(stamped.time);
        self.batches_since_check += 1;
        let is_checked = (cfg!(debug_assertions) || rollcall_platform::environment::simulator().is_some())
            && self.batches_since_check >= MIN_BATCHES_BETWEEN_CHECKS
            && self.batches_since_check * CHECKED_BYTES_PER_BATCH >= self.state.estimated_snapshot_bytes();
        if is_checked {
            self.batches_since_check = 0;
        }
        let applying = AssertUnwindSafe(|| {
            self.state.apply(index, stamped.time, &stamped.batch)?;
            if is_checked {
                self.state.check_invariants();
            }
            Ok(())
        });
        let applied = catch_unwind(applying).unwrap_or_else(|_| Err(io::Error::other("the state machine panicked")));
        applied.inspect_err(|error| {
            let group = group_name(self.group);
            tracing::error!(group, index = index.0, %error, "failed to apply log entry; stopping Raft group");
        })
    }
}

fn last_index_of(meta: &SnapshotMeta) -> u64 {
    meta.last_log_id.map_or(0, |id| id.index)
}

impl RaftStateMachine<TypeConfig> for RaftGroupStateMachine {
    type SnapshotData = SnapshotFile;
    type SnapshotBuilder = RaftGroupSnapshotBuilder;

    async fn applied_state(&mut self) -> Result<(Option<LogId>, StoredMembership), io::Error> {
        Ok((self.applied, self.membership.clone()))
    }

    async fn apply<Strm>(&mut self, mut entries: Strm) -> Result<(), io::Error>
    where
        Strm: Stream<Item = Result<EntryResponder<TypeConfig>, io::Error>> + Unpin + OptionalSend,
    {
        let mut has_entries = false;
        while let Some((entry, responder)) = entries.try_next().await? {
            has_entries = true;
            let index = entry.log_id.index;
            match &entry.payload {
                EntryPayload::Blank => {}
                EntryPayload::Normal(stamped) => self.apply_batch(LogIndex(index), stamped)?,
                EntryPayload::Membership(membership) => {
                    self.membership = StoredMembership::new(Some(entry.log_id), membership.clone());
                }
            }
            self.applied = Some(entry.log_id);
            self.capture.record_applied(LogIndex(index));
            self.state.mark_applied(LogIndex(index));
            // Respond last, because the caller then reads the outcomes from the state.
            if let Some(responder) = responder {
                responder.send(());
            }
            self.spiller.make_room().await?;
        }
        // openraft's apply task outlives its shutdown, so it can read the log of a shard that has just been removed.
        // Success would claim that the entries were applied, which openraft asserts in debug builds.
        if has_entries { Ok(()) } else { Err(io::Error::new(io::ErrorKind::NotFound, "the group's log was removed")) }
    }

    async fn get_snapshot_builder(&mut self) -> RaftGroupSnapshotBuilder {
        let file_guard = self.file_lock.clone().lock_owned().await;
        // No entry can be applied while `self` is borrowed, so the frozen state is exactly that of `self.applied`.
        RaftGroupSnapshotBuilder {
            group: self.group,
            frozen: Some((self.state.clone().freeze(), file_guard)),
            snapshots: self.snapshots.clone(),
            meta: SnapshotMeta { last_log_id: self.applied, last_membership: self.membership.clone() },
        }
    }

    async fn install_snapshot(&mut self, meta: &SnapshotMeta, snapshot: SnapshotFile) -> Result<(), io::Error> {
        let state = self.state.clone();
        let index = last_index_of(meta);
        let file_guard = self.file_lock.lock().await;
        run_blocking(move || snapshot.restore(&*state, LogIndex(index))).await??;
        drop(file_guard);
        self.adopt_snapshot_meta(meta);
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> Result<Option<RaftSnapshot>, io::Error> {
        let Some(file) = self.latest_snapshot() else { return Ok(None) };
        Ok(Some(RaftSnapshot { meta: file.meta()?, snapshot: file }))
    }
}

/// Writes a frozen copy of the state as a snapshot, while further entries are applied.
pub struct RaftGroupSnapshotBuilder {
    group: GroupId,
    /// The state, with the file lock. `None` once the snapshot has been built.
    frozen: Option<(Box<dyn FrozenState>, OwnedMutexGuard<()>)>,
    snapshots: SnapshotStore,
    meta: SnapshotMeta,
}

impl RaftSnapshotBuilder<TypeConfig> for RaftGroupSnapshotBuilder {
    type SnapshotData = SnapshotFile;

    async fn build_snapshot(&mut self) -> Result<RaftSnapshot, io::Error> {
        let (mut frozen, file_guard) =
            self.frozen.take().ok_or_else(|| io::Error::other("the snapshot is built already"))?;
        let snapshots = self.snapshots.clone();
        let meta = self.meta.clone();
        let encoded_meta = encode_snapshot_meta(&meta, frozen.seq()).encode_to_vec();
        let index = last_index_of(&meta);
        let write = move || {
            // The writer comes first, because the scheduler learns of a failure by its being dropped.
            let mut writer = snapshots.begin()?;
            frozen.update_files()?;
            drop(file_guard);
            frozen.write_snapshot(&mut writer)?;
            writer.finish(index, &encoded_meta)
        };
        match run_blocking(write).await? {
            Ok(stored) => Ok(RaftSnapshot { meta, snapshot: SnapshotFile::new(stored) }),
            // These are not fatal, because the log still has everything.
            Err(error) if error.kind() == io::ErrorKind::ResourceBusy => Ok(ignored_snapshot()),
            // The read has started the repair of that file.
            Err(error) if is_damaged_body(&error) => Ok(ignored_snapshot()),
            Err(error) if is_lack_of_resources(&error) => {
                let group = group_name(self.group);
                tracing::warn!(group, %error, "not enough disk space or open files for a snapshot; will retry later");
                Ok(ignored_snapshot())
            }
            Err(error) => Err(error),
        }
    }
}

/// Returns a snapshot that Raft ignores, because it covers no entry.
fn ignored_snapshot() -> RaftSnapshot {
    let meta = SnapshotMeta { last_log_id: None, last_membership: StoredMembership::default() };
    RaftSnapshot { meta, snapshot: SnapshotFile::new(StoredSnapshot::default()) }
}

/// Stores the first state of a child as its snapshot, from which its group then starts. It does blocking I/O.
pub(crate) fn store_first_snapshot(
    snapshot_dir: &Path,
    child: PendingChild,
    voters: BTreeMap<NodeId, MemberInfo>,
    max_file_bytes: u64,
) -> io::Result<()> {
    let index = child.index.0;
    // As for the first entry of any log, no leader has written it.
    let last_log_id = Some(decode_log_id(&wire::LogId { term: 0, node: 0, index }));
    let membership = Membership::new(vec![voters.keys().copied().collect()], voters).map_err(io::Error::other)?;
    let meta = SnapshotMeta { last_log_id, last_membership: StoredMembership::new(last_log_id, membership) };
    let mut writer = SnapshotStore::open(snapshot_dir, child.shard_id().0).map_err(io::Error::other)?.begin()?;
    child.write_to(&mut writer, max_file_bytes)?;
    writer.finish(index, &encode_snapshot_meta(&meta, Seq(0)).encode_to_vec()).map(drop)
}

fn is_lack_of_resources(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
        || open_files::are_exhausted(error)
}
