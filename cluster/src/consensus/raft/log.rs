//! Implements openraft's log storage on the node's shared write-ahead log.

use std::fmt::Debug;
use std::io;
use std::ops::{Bound, Range, RangeBounds};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use openraft::storage::{IOFlushed, LogState, RaftLogStorage};
use openraft::{EntryPayload, OptionalSend, RaftLogReader};
use prost::Message as _;
use rollcall_schema::ids::{GroupId, LogIndex, LogTime};
use rollcall_schema::node as wire;
use rollcall_storage::RaftLog;
use rollcall_util::retry::wait_until;
use tokio::sync::oneshot;

use super::wire::{decode_entry, decode_log_id, decode_vote, encode_entry, encode_log_id, encode_vote};
use super::{LogId, RaftLogEntry, TypeConfig, Vote};
use crate::consensus::catch_up_target::CatchUpTarget;
use crate::node::blocking::run_blocking;

/// The maximum size of the entries in one read for replication. Both ends of a gRPC stream keep a buffer of the size
/// of its largest message.
const MAX_READ_BYTES: u64 = 1 << 20;

/// How often a blocked append checks whether the write queue has capacity again.
const FULL_QUEUE_POLL_INTERVAL: Duration = Duration::from_millis(5);

/// One group's view of the write-ahead log.
#[derive(Clone)]
pub struct LogStore {
    log: RaftLog,
    group: GroupId,
    /// Saved with each vote.
    catch_up_target: Arc<CatchUpTarget>,
}

impl LogStore {
    pub fn new(log: RaftLog, group: GroupId) -> Self {
        LogStore { log, group, catch_up_target: Arc::default() }
    }

    /// Raises `target` to the saved one, and saves it with each later vote.
    pub(crate) fn with_catch_up_target(self, target: Arc<CatchUpTarget>) -> io::Result<Self> {
        let saved = self.stored_vote()?.and_then(|vote| vote.catch_up_target);
        target.raise(saved.as_ref().map(decode_log_id));
        Ok(LogStore { catch_up_target: target, ..self })
    }

    /// Returns the write-ahead log of all groups.
    pub(crate) fn shared_log(&self) -> RaftLog {
        self.log.clone()
    }

    fn stored_vote(&self) -> io::Result<Option<wire::StoredVote>> {
        self.log.group_state(self.group.0).vote.map(wire::StoredVote::decode).transpose().map_err(invalid_data)
    }

    /// Returns the last vote that Raft has saved or is saving. It cannot have announced a later one.
    pub(crate) fn vote(&self) -> io::Result<Option<Vote>> {
        let Some(wire::StoredVote { term, node, committed, .. }) = self.stored_vote()? else { return Ok(None) };
        decode_vote(Some(wire::Vote { term, node, committed })).map(Some).map_err(invalid_data)
    }

    /// Returns the last entry that is known to be committed.
    pub(crate) fn committed(&self) -> io::Result<Option<LogId>> {
        let state = self.log.group_state(self.group.0);
        let committed = state.committed.map(Self::decode_stored_log_id).transpose()?;
        let purged = state.purged.map(|(_, meta)| Self::decode_stored_log_id(meta)).transpose()?;
        Ok(committed.max(purged))
    }

    /// Returns the entry at `index`, unless it has been purged or does not exist yet.
    pub(crate) async fn entry(&self, index: u64) -> io::Result<Option<RaftLogEntry>> {
        Ok(self.read(index..index.saturating_add(1), u64::MAX).await?.pop())
    }

    /// Passes on each batch in a range of entries, up to the first entry that the log lacks. Returns the index after the
    /// last entry that was read.
    pub(crate) async fn replay<B: prost::Message + Default>(
        &self,
        entries: Range<LogIndex>,
        mut apply: impl FnMut(LogIndex, LogTime, B),
    ) -> io::Result<LogIndex> {
        let mut index = entries.start.0;
        while index < entries.end.0
            && let Some(entry) = self.entry(index).await?
        {
            if let EntryPayload::Normal(stamped) = entry.payload {
                apply(LogIndex(index), stamped.time, B::decode(stamped.batch).map_err(invalid_data)?);
            }
            index += 1;
        }
        Ok(LogIndex(index))
    }

    /// Waits until the disk has completed a test write, and thereby all earlier writes.
    pub(crate) async fn probe_disk(&self) -> io::Result<()> {
        let (done, written) = oneshot::channel();
        self.log.probe_disk(self.group.0, move |result| drop(done.send(result)));
        written.await.map_err(io::Error::other)?
    }

    /// Reads entries, on a blocking thread unless they are cached.
    async fn read(&self, range: Range<u64>, max_bytes: u64) -> io::Result<Vec<RaftLogEntry>> {
        let group = self.group.0;
        let entries = if self.log.is_cached(group, range.start) {
            self.log.read(group, range, max_bytes)?
        } else {
            let log = self.log.clone();
            run_blocking(move || log.read(group, range, max_bytes)).await??
        };
        entries.into_iter().map(|(_, bytes)| Self::decode(bytes)).collect()
    }

    /// Waits until the write queue has capacity. The roster gets twice the limit, because leases depend on it and
    /// shards must not block it.
    async fn wait_for_queue_capacity(&self) {
        let factor = if self.group == GroupId::ROSTER { 2 } else { 1 };
        wait_until(FULL_QUEUE_POLL_INTERVAL, || self.log.has_queue_capacity(factor)).await;
    }

    fn decode(bytes: Bytes) -> io::Result<RaftLogEntry> {
        decode_entry(wire::RaftEntry::decode(bytes).map_err(invalid_data)?).map_err(invalid_data)
    }

    fn decode_stored_log_id(bytes: Bytes) -> io::Result<LogId> {
        Ok(decode_log_id(&wire::LogId::decode(bytes).map_err(invalid_data)?))
    }
}

fn invalid_data(error: impl std::error::Error + Send + Sync + 'static) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, error)
}

impl RaftLogReader<TypeConfig> for LogStore {
    async fn try_get_log_entries<RB: RangeBounds<u64> + Clone + Debug + OptionalSend>(
        &mut self,
        range: RB,
    ) -> Result<Vec<RaftLogEntry>, io::Error> {
        let start = match range.start_bound() {
            Bound::Included(start) => *start,
            Bound::Excluded(before) => before + 1,
            Bound::Unbounded => 0,
        };
        let end = match range.end_bound() {
            Bound::Included(last) => last + 1,
            Bound::Excluded(end) => *end,
            Bound::Unbounded => u64::MAX,
        };
        self.read(start..end, u64::MAX).await
    }

    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> Result<Vec<RaftLogEntry>, io::Error> {
        self.read(start..end, MAX_READ_BYTES).await
    }

    async fn read_vote(&mut self) -> Result<Option<Vote>, io::Error> {
        self.vote()
    }
}

impl RaftLogStorage<TypeConfig> for LogStore {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> Result<LogState<TypeConfig>, io::Error> {
        let state = self.log.group_state(self.group.0);
        let last_purged_log_id = state.purged.map(|(_, meta)| Self::decode_stored_log_id(meta)).transpose()?;
        let last = match state.last_index {
            Some(index) => self.entry(index).await?,
            None => None,
        };
        let last_log_id = last.map(|entry| entry.log_id).or(last_purged_log_id);
        Ok(LogState { last_purged_log_id, last_log_id })
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> Result<(), io::Error> {
        let (tx, rx) = oneshot::channel();
        let wire::Vote { term, node, committed } = encode_vote(vote);
        let catch_up_target = self.catch_up_target.get().as_ref().map(encode_log_id);
        let bytes = wire::StoredVote { term, node, committed, catch_up_target }.encode_to_vec().into();
        self.log.save_vote(self.group.0, bytes, move |result| {
            // The receiver is gone only if Raft has been shut down.
            let _ = tx.send(result);
        });
        rx.await.map_err(io::Error::other)?
    }

    async fn save_committed(&mut self, committed: Option<LogId>) -> Result<(), io::Error> {
        match committed {
            Some(id) => self.log.save_committed(self.group.0, encode_log_id(&id).encode_to_vec().into()),
            None => Ok(()),
        }
    }

    async fn read_committed(&mut self) -> Result<Option<LogId>, io::Error> {
        self.log.group_state(self.group.0).committed.map(Self::decode_stored_log_id).transpose()
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<TypeConfig>) -> Result<(), io::Error>
    where
        I: IntoIterator<Item = RaftLogEntry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let encoded = entries
            .into_iter()
            .map(|entry| (entry.log_id.index, Bytes::from(encode_entry(&entry).encode_to_vec())))
            .collect();
        self.wait_for_queue_capacity().await;
        self.log.append(self.group.0, encoded, move |result| callback.io_completed(result));
        Ok(())
    }

    async fn truncate_after(&mut self, last_log_id: Option<LogId>) -> Result<(), io::Error> {
        self.log.truncate_after(self.group.0, last_log_id.map(|id| id.index))
    }

    async fn purge(&mut self, log_id: LogId) -> Result<(), io::Error> {
        self.log.purge(self.group.0, log_id.index, encode_log_id(&log_id).encode_to_vec().into())
    }
}
