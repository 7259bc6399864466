//! This node's presence history: a [`PresenceStore`] that follows the event log.
//!
//! The store is not part of the Raft state. A query first adds the few events that are missing, so it never lags behind
//! this node's events.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use rollcall_presence::{EventBatch, PresenceError, PresenceExport, PresenceStore, PresenceView, StorePosition};
use rollcall_schema::ids::Seq;
use rollcall_util::watch::WatchExt as _;
use tokio::sync::watch;
use tokio::time::{Instant, timeout_at};

use crate::node::blocking::run_blocking;
use crate::replica::RosterReplica;

/// How long a query waits for the store while it is being opened or copied.
const STORE_WAIT_TIMEOUT: Duration = Duration::from_secs(5);
/// How many events are read from the event log at a time.
const EVENTS_PER_READ: u64 = 1_000;

/// Why the presence history cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum HistoryError {
    #[error("this node is still loading its presence history: try again, or ask another node")]
    Loading,
    #[error("this node cannot confirm with a majority that it is up to date: try again, or ask another node")]
    Outdated,
    #[error("failed to read or write the presence history: {0}")]
    Store(#[from] PresenceError),
}

impl From<io::Error> for HistoryError {
    fn from(error: io::Error) -> Self {
        HistoryError::Store(error.into())
    }
}

/// The handle through which the local presence history is queried.
pub struct PresenceHistory {
    pub(crate) replica: Arc<RosterReplica>,
    pub(crate) dir: PathBuf,
    /// `None` while the indexer opens, builds or copies it.
    pub(crate) store: watch::Sender<Option<Arc<PresenceStore>>>,
    /// Held while events are added, so that they are added once and in order.
    append_lock: Mutex<()>,
    /// The last event in the store.
    indexed_seq: AtomicU64,
    /// When this node lost a part of its history that no other node has replaced, or 0.
    pub(crate) lost_at_ms: AtomicU64,
}

impl PresenceHistory {
    pub(crate) fn new(replica: Arc<RosterReplica>, dir: PathBuf) -> Self {
        // It is not known yet which events the store needs.
        replica.feed().pin_after(Seq(0));
        let store = watch::Sender::new(None);
        PresenceHistory {
            replica,
            dir,
            store,
            append_lock: Mutex::new(()),
            indexed_seq: AtomicU64::new(0),
            lost_at_ms: AtomicU64::new(0),
        }
    }

    /// Runs `query` on a blocking thread, with a view that includes all events that this node had before the call.
    ///
    /// # Errors
    /// [`HistoryError`] if the store is not ready within five seconds, or the disk fails.
    pub async fn query<T: Send + 'static>(
        self: &Arc<Self>,
        query: impl FnOnce(&PresenceView) -> Result<T, PresenceError> + Send + 'static,
    ) -> Result<T, HistoryError> {
        let store = self.up_to_date_store().await?;
        let roster = self.replica.roster().clone();
        let now_ms = self.now_ms();
        self.with_store(&store, move |_, store| query(&store.view(roster, now_ms)?)).await
    }

    /// Returns the cluster's wall-clock time. It continues the time of the last log entry, so it does not depend on this
    /// node's wall clock.
    pub fn now_ms(&self) -> u64 {
        self.replica.roster().wall_time_ms_at(self.replica.clock().now())
    }

    /// Returns when this node lost a part of its history, unless another node has replaced it.
    pub fn lost_at_ms(&self) -> Option<u64> {
        Some(self.lost_at_ms.load(Ordering::Relaxed)).filter(|at_ms| *at_ms > 0)
    }

    /// Returns the disk space of the history.
    pub fn disk_bytes(&self) -> u64 {
        PresenceStore::file_bytes(&self.dir)
    }

    /// Returns how many of this node's events are not in the history yet.
    pub fn lag_events(&self) -> u64 {
        self.replica.feed().last().0.saturating_sub(self.indexed_seq.load(Ordering::Acquire))
    }

    /// Starts a copy of the history that includes all events that this node has.
    pub(crate) async fn export(self: &Arc<Self>) -> Result<PresenceExport, HistoryError> {
        let store = self.up_to_date_store().await?;
        self.with_store(&store, |_, store| store.export()).await
    }

    /// Writes the remaining events, so that the history is complete even if the next version to run does not keep it.
    pub(crate) async fn shutdown(self: &Arc<Self>) {
        let Some(store) = self.store.get() else { return };
        if let Err(error) = self.with_store(&store, |history, store| history.catch_up_durably(store)).await {
            tracing::warn!(%error, "failed to sync the presence history; it will catch up at the next start");
        }
    }

    async fn up_to_date_store(self: &Arc<Self>) -> Result<Arc<PresenceStore>, HistoryError> {
        let deadline = Instant::now() + STORE_WAIT_TIMEOUT;
        let mut stores = self.store.subscribe();
        loop {
            let opened = timeout_at(deadline, stores.wait_for(Option::is_some)).await;
            let store = opened.ok().and_then(|opened| opened.ok()?.clone()).ok_or(HistoryError::Loading)?;
            if self.lag_events() == 0 {
                return Ok(store);
            }
            let last = self.replica.feed().last();
            match self.with_store(&store, move |history, store| history.catch_up(store, last)).await {
                // A snapshot has skipped events, so the indexer is about to replace the store.
                Err(HistoryError::Store(PresenceError::MissingEvents { .. })) => {}
                caught_up => return caught_up.map(|()| store),
            }
        }
    }

    /// Runs `work` on a blocking thread. If it fails or panics, the store is closed, which makes the indexer verify it and
    /// open it again.
    pub(crate) async fn with_store<T: Send + 'static>(
        self: &Arc<Self>,
        store: &Arc<PresenceStore>,
        work: impl FnOnce(&Self, &PresenceStore) -> Result<T, PresenceError> + Send + 'static,
    ) -> Result<T, HistoryError> {
        let history = self.clone();
        let used = store.clone();
        let result = run_blocking(move || work(&history, &used)).await.unwrap_or_else(|error| Err(error.into()));
        if result.is_err() {
            self.store.send_if_modified(|current| current.take_if(|current| Arc::ptr_eq(current, store)).is_some());
        }
        Ok(result?)
    }

    /// Adds the events up to `until` to the store that is in use. It blocks on the disk.
    fn catch_up(&self, store: &PresenceStore, until: Seq) -> Result<(), PresenceError> {
        let _append_guard = self.append_lock.lock();
        let indexed = self.append_events(store, until)?;
        // The store may have been replaced meanwhile.
        if self.store.with(|current| current.as_deref().is_some_and(|current| std::ptr::eq(current, store))) {
            self.indexed_seq.store(indexed.0, Ordering::Release);
        }
        Ok(())
    }

    /// Adds all events and makes the store durable, so that the event log may delete them. It blocks on the disk.
    pub(crate) fn catch_up_durably(&self, store: &PresenceStore) -> Result<StorePosition, PresenceError> {
        let feed = self.replica.feed();
        self.catch_up(store, feed.last())?;
        let _append_guard = self.append_lock.lock();
        // A durable store must not be ahead of the event log, because a disaster recovery continues the events from there.
        feed.sync()?;
        store.sync()?;
        let durable = store.position()?;
        feed.pin_after(durable.seq);
        Ok(durable)
    }

    /// Adds the events up to `until` to a store, and returns its last event. It blocks on the disk.
    pub(crate) fn append_events(&self, store: &PresenceStore, until: Seq) -> Result<Seq, PresenceError> {
        let mut indexed = store.position()?.seq;
        let mut batch = EventBatch::default();
        while indexed < until {
            let records = self.replica.feed().read(indexed, EVENTS_PER_READ.min(until.0 - indexed.0) as usize)?;
            let expected = indexed.next().0;
            match records.first().map(|first| first.event.seq) {
                Some(found) if found != expected => return Err(PresenceError::MissingEvents { expected, found }),
                Some(_) => indexed = Seq(indexed.0 + records.len() as u64),
                None => break,
            }
            records.iter().for_each(|record| batch.push(&record.event));
            if batch.is_full() {
                store.append(&std::mem::take(&mut batch))?;
            }
        }
        if !batch.is_empty() {
            store.append(&batch)?;
        }
        Ok(indexed)
    }

    /// Makes `store` the one that queries use.
    pub(crate) fn publish(&self, store: Arc<PresenceStore>, indexed: Seq) {
        let _append_guard = self.append_lock.lock();
        self.indexed_seq.store(indexed.0, Ordering::Release);
        self.store.send_replace(Some(store));
    }

    /// Returns the last event that a store must include, because the event log on disk has only the later ones.
    pub(crate) fn min_continuable_seq(&self) -> Seq {
        Seq(self.replica.feed().log().first_seq()).previous()
    }
}
