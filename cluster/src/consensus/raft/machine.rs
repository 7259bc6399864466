//! openraft's state machine: it applies entries to what the group replicates, and makes and takes snapshots.

use std::io::{self, BufReader, Read};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use futures_util::{Stream, TryStreamExt as _};
use openraft::storage::{EntryResponder, RaftSnapshotBuilder, RaftStateMachine};
use openraft::{EntryPayload, OptionalSend};
use prost::Message as _;
use rollcall_proto::ids::{GroupId, LogIndex};
use rollcall_proto::schema::node as wire;
use rollcall_storage::{StoredSnapshot as StoredSnapshot, SnapshotStore};

use super::types::{LogId, SnapshotMeta, StampedBatch, StoredMembership, TypeConfig};
use super::wire::{encode_snapshot_meta, decode_snapshot_meta};
use crate::node::blocking::run_blocking;
use crate::replica::replicated::{FrozenState, ReplicatedState};

pub(crate) type RaftSnapshot = openraft::type_config::alias::SnapshotOf<TypeConfig, SnapshotFile>;

/// A finished snapshot on this node's disk.
#[derive(Debug, Clone)]
pub(crate) struct SnapshotFile {
    stored: StoredSnapshot,
}

impl SnapshotFile {
    pub(crate) fn new(stored: StoredSnapshot) -> Self {
        SnapshotFile { stored }
    }

    /// Bytes of the state.
    pub(crate) fn len(&self) -> u64 {
        self.stored.len
    }

    pub(crate) fn open(&self) -> io::Result<impl Read + use<>> {
        self.stored.open()
    }

    /// What it says of itself.
    pub(crate) fn description(&self) -> io::Result<wire::SnapshotMeta> {
        wire::SnapshotMeta::decode(self.stored.meta.clone()).map_err(io::Error::other)
    }

    pub(crate) fn meta(&self) -> io::Result<SnapshotMeta> {
        decode_snapshot_meta(&self.description()?).map_err(io::Error::other)
    }

    fn restore(&self, state: &dyn ReplicatedState, index: LogIndex) -> io::Result<()> {
        state.restore(&mut BufReader::with_capacity(1 << 20, self.open()?), index)
    }
}

pub(crate) struct GroupStateMachine {
    group: GroupId,
    state: Arc<dyn ReplicatedState>,
    snapshots: SnapshotStore,
    applied: Option<LogId>,
    membership: StoredMembership,
    /// Batches since the state was last checked.
    batches_since_check: u64,
}

/// Batches between two checks of the state: looking through an empty one takes as long as applying some.
const MIN_BATCHES_BETWEEN_CHECKS: u64 = if cfg!(test) { 4 } else { 64 };
/// Bytes of state for each of these batches. A larger state is checked more rarely, so that checking never takes longer than
/// applying.
const CHECKED_BYTES_PER_BATCH: u64 = 4 << 10;

impl GroupStateMachine {
    /// From the latest snapshot, if there is one; Raft replays the log after it. It reads files.
    pub(crate) fn open(group: GroupId, state: Arc<dyn ReplicatedState>, snapshots: SnapshotStore) -> io::Result<Self> {
        let membership = StoredMembership::default();
        let mut machine = GroupStateMachine { group, state, snapshots, applied: None, membership, batches_since_check: 0 };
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
        self.membership = meta.last_membership.clone();
    }

    /// A panic is an error like any other: the group stops on this node, and says so.
    fn apply_batch(&mut self, index: LogIndex, stamped: &StampedBatch) -> io::Result<()> {
        self.batches_since_check += 1;
        let is_checked = cfg!(debug_assertions)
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
            tracing::error!(group = self.group.0, index = index.0, %error, "an entry could not be applied: the group stops here");
        })
    }
}

fn last_index_of(meta: &SnapshotMeta) -> u64 {
    meta.last_log_id.map_or(0, |id| id.index)
}

impl RaftStateMachine<TypeConfig> for GroupStateMachine {
    type SnapshotData = SnapshotFile;
    type SnapshotBuilder = GroupSnapshotBuilder;

    async fn applied_state(&mut self) -> Result<(Option<LogId>, StoredMembership), io::Error> {
        Ok((self.applied, self.membership.clone()))
    }

    async fn apply<Strm>(&mut self, mut entries: Strm) -> Result<(), io::Error>
    where
        Strm: Stream<Item = Result<EntryResponder<TypeConfig>, io::Error>> + Unpin + OptionalSend,
    {
        while let Some((entry, responder)) = entries.try_next().await? {
            let index = entry.log_id.index;
            match &entry.payload {
                EntryPayload::Blank => {}
                EntryPayload::Normal(stamped) => self.apply_batch(LogIndex(index), stamped)?,
                EntryPayload::Membership(membership) => {
                    self.membership = StoredMembership::new(Some(entry.log_id), membership.clone());
                }
            }
            self.applied = Some(entry.log_id);
            self.state.mark_applied(LogIndex(index));
            if let Some(responder) = responder {
                responder.send(());
            }
        }
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> GroupSnapshotBuilder {
        GroupSnapshotBuilder {
            group: self.group,
            frozen: Arc::from(self.state.clone().freeze()),
            snapshots: self.snapshots.clone(),
            meta: SnapshotMeta { last_log_id: self.applied, last_membership: self.membership.clone() },
        }
    }

    async fn install_snapshot(&mut self, meta: &SnapshotMeta, snapshot: SnapshotFile) -> Result<(), io::Error> {
        let state = self.state.clone();
        let index = last_index_of(meta);
        run_blocking(move || snapshot.restore(&*state, LogIndex(index))).await??;
        self.adopt_snapshot_meta(meta);
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> Result<Option<RaftSnapshot>, io::Error> {
        let Some(file) = self.latest_snapshot() else { return Ok(None) };
        Ok(Some(RaftSnapshot { meta: file.meta()?, snapshot: file }))
    }
}

/// The state of one moment, to be written while entries go on being applied.
pub(crate) struct GroupSnapshotBuilder {
    group: GroupId,
    frozen: Arc<dyn FrozenState>,
    snapshots: SnapshotStore,
    meta: SnapshotMeta,
}

impl RaftSnapshotBuilder<TypeConfig> for GroupSnapshotBuilder {
    type SnapshotData = SnapshotFile;

    async fn build_snapshot(&mut self) -> Result<RaftSnapshot, io::Error> {
        let frozen = self.frozen.clone();
        let snapshots = self.snapshots.clone();
        let meta = self.meta.clone();
        let description = encode_snapshot_meta(&meta, frozen.seq()).encode_to_vec();
        let index = last_index_of(&meta);
        let write = move || {
            let mut writer = snapshots.begin()?;
            frozen.write_to(&mut writer)?;
            writer.finish(index, &description)
        };
        match run_blocking(write).await? {
            Ok(stored) => Ok(RaftSnapshot { meta, snapshot: SnapshotFile::new(stored) }),
            // Nobody needs it now: the log still has everything. Raft ignores a snapshot that covers no entry.
            Err(error) if error.kind() == io::ErrorKind::StorageFull => {
                tracing::warn!(group = self.group.0, "there is no room for a snapshot: it is taken later");
                let meta = SnapshotMeta { last_log_id: None, last_membership: StoredMembership::default() };
                Ok(RaftSnapshot { meta, snapshot: SnapshotFile::new(StoredSnapshot::default()) })
            }
            Err(error) => Err(error),
        }
    }
}
