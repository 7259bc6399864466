//! The task that opens or obtains the presence store, adds the events to it, and deletes what has expired.

use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use rollcall_presence::{HistoryOrigin, PresenceError, PresenceStore, StorePosition};
use rollcall_schema::ids::Seq;
use rollcall_state::roster::Roster;
use rollcall_util::retry::Backoff;
use tokio::time::{Instant, sleep};

use super::size_limit::SizeLimiter;
use super::transfer::fetch_older_history;
use crate::consensus::groups::RaftGroups;
use crate::consensus::leader_service::LeaderService;
use crate::consensus::roster_queue::RosterClient;
use crate::node::blocking::run_blocking;
use crate::node::clock::next_tick;
use crate::node::config::ClusterNodeConfig;
use crate::node::disk_space::DiskSpaceMonitor;
use crate::replica::presence_history::{HistoryError, PresenceHistory};
use crate::transport::peers::PeerConnections;

/// How often new events are written. A long interval makes them cheap, because a batch shares its pages and its sync.
const WRITE_INTERVAL: Duration = Duration::from_secs(5);
/// While more events than this arrive per [`WRITE_INTERVAL`], writing is postponed to make the batch larger still.
const BURST_EVENTS_PER_INTERVAL: u64 = 5_000;
/// Writing is postponed for at most this many intervals, and until this many events are waiting.
const MAX_POSTPONED_INTERVALS: u32 = 11;
const MAX_POSTPONED_EVENTS: u64 = 500_000;
/// The delays before the store is opened again after an error.
const REOPEN_BACKOFF: Backoff = Backoff::new(Duration::from_millis(50), Duration::from_secs(30));
/// The delays between the requests for an older history, while this one does not begin with the cluster's first event.
const OLDER_HISTORY_BACKOFF: Backoff = Backoff::new(WRITE_INTERVAL, Duration::from_secs(60));
/// Expired data leaves the file when the file is rewritten, which happens this often per retention.
const REWRITES_PER_RETENTION: u64 = 16;
/// The pause after a rewrite is this many times as long as that took.
const REWRITE_PAUSE_FACTOR: u32 = 20;
const REWRITE_RETRY_DELAY: Duration = Duration::from_secs(600);

/// Keeps this node's [`PresenceHistory`] up to date.
pub(crate) struct PresenceIndexer {
    config: Arc<ClusterNodeConfig>,
    groups: Arc<RaftGroups>,
    peers: PeerConnections,
    disk_space: Arc<DiskSpaceMonitor>,
    history: Arc<PresenceHistory>,
    size_limiter: SizeLimiter,
    next_rewrite_at: Instant,
    reopen_backoff: Backoff,
}

impl PresenceIndexer {
    pub(crate) fn new(
        config: Arc<ClusterNodeConfig>,
        groups: Arc<RaftGroups>,
        peers: PeerConnections,
        disk_space: Arc<DiskSpaceMonitor>,
        leader_service: Arc<LeaderService>,
        history: Arc<PresenceHistory>,
        proposals: RosterClient,
    ) -> Self {
        let size_limiter = SizeLimiter::new(config.clone(), leader_service, history.clone(), proposals);
        let next_rewrite_at = Instant::now();
        PresenceIndexer {
            config,
            groups,
            peers,
            disk_space,
            history,
            size_limiter,
            next_rewrite_at,
            reopen_backoff: REOPEN_BACKOFF,
        }
    }

    /// Runs for ever. An error never stops the node, because clients do not depend on the history.
    pub(crate) async fn run(mut self) {
        loop {
            let Err(error) = self.open_and_follow().await;
            self.history.store.send_replace(None);
            match error {
                HistoryError::Loading
                | HistoryError::Outdated
                | HistoryError::Store(PresenceError::MissingEvents { .. }) => {}
                HistoryError::Store(error) if error.is_damage() => self.set_aside_damaged_store(&error),
                HistoryError::Store(error) => {
                    tracing::warn!(%error, "failed to update the presence history; will retry")
                }
            }
            if self.disk_space.is_low() {
                // The Raft log needs the remaining space more than the history needs the pinned events.
                self.history.replica.feed().pin_after(Seq(u64::MAX));
            }
            sleep(self.reopen_backoff.next_delay()).await;
        }
    }

    fn set_aside_damaged_store(&self, error: &PresenceError) {
        /// The name under which the damage is reported.
        const HISTORY_LABEL: &str = "the presence history";
        let damage = self.groups.damage();
        damage.record_damage(HISTORY_LABEL, error);
        match PresenceStore::set_aside_as_damaged(&self.history.dir) {
            Ok(path) => {
                tracing::error!(%error, moved_to = %path.display(), "the presence history is damaged; replacing it");
                damage.record_repair(HISTORY_LABEL);
                self.history.lost_at_ms.store(self.history.now_ms(), Ordering::Relaxed);
            }
            Err(cause) => tracing::error!(%error, %cause, "the presence history is damaged, and cannot be moved"),
        }
    }

    /// Opens the store and follows the events, until that fails or a query has closed the store.
    async fn open_and_follow(&mut self) -> Result<Infallible, HistoryError> {
        let (mut store, mut position) = self.open().await?;
        self.history.publish(store.clone(), position.seq);
        let mut stores = self.history.store.subscribe();
        let mut backoff = OLDER_HISTORY_BACKOFF;
        let mut next_fetch_at = Instant::now();
        loop {
            if position.origin == HistoryOrigin::COMPLETE {
                self.history.lost_at_ms.store(0, Ordering::Relaxed);
            } else if Instant::now() >= next_fetch_at {
                if let Some(older) = fetch_older_history(&self.history, &self.peers, position.origin).await {
                    (store, position) = self.install(older).await?;
                    self.history.publish(store.clone(), position.seq);
                }
                self.history.replica.feed().pin_after(position.seq);
                next_fetch_at = Instant::now() + backoff.next_delay();
            }
            tokio::select! {
                biased;
                _ = stores.wait_for(Option::is_none) => return Err(HistoryError::Loading),
                () = self.wait_for_batch() => {}
            }
            position = self.write(&store, position).await?;
            self.reopen_backoff.reset();
            self.size_limiter.check(&store, position).await?;
            if let Some(copy) = self.rewrite_if_due(&store, position).await? {
                (store, position) = self.install(copy).await?;
                self.history.publish(store.clone(), position.seq);
            }
        }
    }

    /// Waits for one write interval, and for more during a burst of events, such as the reconnect of a fleet.
    async fn wait_for_batch(&self) {
        let feed = self.history.replica.feed();
        for _ in 0..=MAX_POSTPONED_INTERVALS {
            let before = feed.last();
            next_tick(WRITE_INTERVAL).await;
            let is_burst = feed.last().0 - before.0 > BURST_EVENTS_PER_INTERVAL;
            if !is_burst || self.history.lag_events() >= MAX_POSTPONED_EVENTS {
                return;
            }
        }
    }

    /// Returns the store on this disk if it can be continued. Otherwise copies or builds the best one that is available.
    async fn open(&self) -> Result<(Arc<PresenceStore>, StorePosition), HistoryError> {
        let history = &self.history;
        history.replica.feed().pin_after(Seq(0));
        // The roster must have a cluster, and must not be older than the event log, as it may be during a replay.
        let is_usable = |roster: &Roster| roster.cluster_id() != 0 && roster.seq() >= history.min_continuable_seq();
        let mut applied = history.replica.applied();
        applied.wait_for(|_| is_usable(&history.replica.roster())).await.map_err(|_| HistoryError::Loading)?;

        let dir = history.dir.clone();
        if let Some(store) = run_blocking(move || PresenceStore::open(&dir)).await?? {
            let position = store.position()?;
            let is_of_this_cluster = position.cluster_id == history.replica.roster().cluster_id();
            if is_of_this_cluster && position.seq >= history.min_continuable_seq() {
                return Ok((Arc::new(store), position));
            }
            tracing::info!(seq = position.seq.0, "the event log does not continue the presence history; replacing it");
        }

        let roster = history.replica.roster().clone();
        let origin = match history.min_continuable_seq().next() {
            Seq(1) => HistoryOrigin::COMPLETE,
            first_seq => HistoryOrigin { first_seq, baseline_seq: roster.seq() },
        };
        if origin != HistoryOrigin::COMPLETE
            && let Some(older) = fetch_older_history(&self.history, &self.peers, origin).await
        {
            return self.install(older).await;
        }
        self.install(self.build(origin, roster).await?).await
    }

    /// Builds a store from the events that this node still has, and from the sessions that they do not mention.
    async fn build(&self, origin: HistoryOrigin, roster: Roster) -> Result<PresenceStore, HistoryError> {
        let history = self.history.clone();
        let mut last_event = history.replica.feed().watch();
        last_event.wait_for(|last| *last >= origin.baseline_seq).await.map_err(|_| HistoryError::Loading)?;
        let simulated_history = self.config.presence.simulated_history.clone();
        let build = move || {
            let store = PresenceStore::create(&history.dir, roster.cluster_id(), origin)?;
            if origin != HistoryOrigin::COMPLETE {
                tracing::info!(first_seq = origin.first_seq.0, "starting the presence history from the stored events");
                history.append_events(&store, origin.baseline_seq)?;
                store.add_baseline(&roster)?;
            } else if let Some(path) = simulated_history {
                store.add_simulated_history(&std::fs::read(path)?)?;
            }
            Ok::<_, PresenceError>(store)
        };
        Ok(run_blocking(build).await??)
    }

    /// Replaces the file on disk with a new store.
    async fn install(&self, store: PresenceStore) -> Result<(Arc<PresenceStore>, StorePosition), HistoryError> {
        let replica = self.history.replica.clone();
        let install = move || {
            replica.feed().sync()?;
            store.install()?;
            let position = store.position()?;
            Ok::<_, PresenceError>((Arc::new(store), position))
        };
        Ok(run_blocking(install).await??)
    }

    /// Adds the new events and deletes what has expired. `durable` is the position after the last call.
    async fn write(&self, store: &Arc<PresenceStore>, durable: StorePosition) -> Result<StorePosition, HistoryError> {
        let (expired_before_ms, forgotten_before_ms) = {
            let roster = self.history.replica.roster();
            (roster.presence().expired_before_ms(), roster.presence().forgotten_before_ms())
        };
        // A roster that is still being replayed has an outdated time, which must not make deleted history look complete.
        let is_roster_current = self.history.replica.roster().seq() >= durable.seq;
        let needs_pruning = is_roster_current && expired_before_ms != durable.pruned_before_ms;
        if !needs_pruning && self.history.replica.feed().last() <= durable.seq {
            return Ok(durable);
        }
        let write = move |history: &PresenceHistory, store: &PresenceStore| {
            if needs_pruning {
                store.prune(expired_before_ms, forgotten_before_ms)?;
            }
            history.catch_up_durably(store)
        };
        self.history.with_store(store, write).await
    }

    /// Copies the store to a new file if the free pages of this one have data that must go, or make it too large.
    async fn rewrite_if_due(
        &mut self,
        store: &Arc<PresenceStore>,
        position: StorePosition,
    ) -> Result<Option<PresenceStore>, HistoryError> {
        let config = &self.config.presence;
        let max_age_ms = config.settings.retention_ms / REWRITES_PER_RETENTION;
        let is_due = position.residue.has_retired_clients
            || position
                .residue
                .expired_since_ms
                .is_some_and(|since_ms| position.pruned_before_ms >= since_ms + max_age_ms)
            || self.size_limiter.is_file_bloated();
        let started_at = Instant::now();
        if !is_due || started_at < self.next_rewrite_at || self.disk_space.is_low() {
            return Ok(None);
        }
        let store = store.clone();
        match run_blocking(move || store.rewrite()).await? {
            Ok(copy) => {
                self.next_rewrite_at = Instant::now() + started_at.elapsed() * REWRITE_PAUSE_FACTOR;
                self.size_limiter.forget_measurement();
                Ok(Some(copy))
            }
            Err(error) if error.is_damage() => Err(error.into()),
            Err(error) => {
                tracing::warn!(%error, "failed to rewrite the presence history, so deleted data stays in its file");
                self.next_rewrite_at = Instant::now() + REWRITE_RETRY_DELAY;
                Ok(None)
            }
        }
    }
}
