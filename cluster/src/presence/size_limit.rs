//! Keeps the presence history within `presence.max_bytes`. The roster's leader decides what all nodes drop.

use std::sync::Arc;
use std::time::Duration;

use rollcall_presence::{PresenceStore, SizeRelief, StorePosition};
use rollcall_schema::ids::Seq;
use rollcall_schema::roster::{ErasePresence, ExpirePresence, roster_command};

use crate::consensus::leader_service::LeaderService;
use crate::consensus::roster_queue::RosterClient;
use crate::node::config::ClusterNodeConfig;
use crate::replica::presence_history::{HistoryError, PresenceHistory};

/// History is dropped early when it uses this share of `presence.max_bytes`. The rest is for the pages that a
/// transaction copies.
const MAX_USED_SHARE: f64 = 0.8;
/// The smallest share of the history that is dropped then.
const MIN_DROPPED_SHARE: f64 = 0.1;
/// The size is measured again after this many events per MiB of `presence.max_bytes`, which add a few percent of it.
const EVENTS_PER_SIZE_CHECK_AND_MIB: u64 = 200;
/// Once the history is this short, it is cut again only after further events.
const MIN_KEPT: Duration = Duration::from_secs(10);

/// Measures this node's store when its file is nearly too large.
pub(super) struct SizeLimiter {
    config: Arc<ClusterNodeConfig>,
    leader_service: Arc<LeaderService>,
    presence: Arc<PresenceHistory>,
    proposals: RosterClient,
    /// The size is not measured before this event.
    next_check: Seq,
    /// Whether the file was above the limit at the last measurement, although its rows were well below.
    is_file_bloated: bool,
}

impl SizeLimiter {
    pub fn new(
        config: Arc<ClusterNodeConfig>,
        leader_service: Arc<LeaderService>,
        presence: Arc<PresenceHistory>,
        proposals: RosterClient,
    ) -> Self {
        SizeLimiter { config, leader_service, presence, proposals, next_check: Seq(0), is_file_bloated: false }
    }

    /// Returns whether a new file would be within the limit again. A slow backup makes the file grow, because no page
    /// can be reused meanwhile.
    pub fn is_file_bloated(&self) -> bool {
        self.is_file_bloated
    }

    /// Call it when the file has been replaced.
    pub fn forget_measurement(&mut self) {
        self.is_file_bloated = false;
    }

    /// Measures the store if that is due. On the leader, has the whole cluster drop history if it is nearly too large.
    pub async fn check(&mut self, store: &Arc<PresenceStore>, position: StorePosition) -> Result<(), HistoryError> {
        let history = self.presence.clone();
        let max_bytes = history.replica.roster().nodes().agreed_presence_max_bytes(self.config.presence.max_bytes);
        let max_used_bytes = max_bytes as f64 * MAX_USED_SHARE;
        let file_bytes = history.disk_bytes();
        if position.seq < self.next_check || (file_bytes as f64) < max_used_bytes {
            return Ok(());
        }
        self.next_check = Seq(position.seq.0 + (max_bytes >> 20) * EVENTS_PER_SIZE_CHECK_AND_MIB);
        let used_bytes = history.with_store(store, |_, store| store.used_bytes()).await?;
        self.is_file_bloated = file_bytes > max_bytes.max(2 * used_bytes);
        if (used_bytes as f64) < max_used_bytes || self.leader_service.leader_term().is_none() {
            return Ok(());
        }
        let share = (1.0 - max_used_bytes / used_bytes as f64).max(MIN_DROPPED_SHARE);
        // The history is not spread evenly, so one step may not be enough.
        if self.drop_share(share, used_bytes).await? {
            self.next_check = position.seq;
        }
        Ok(())
    }

    /// Has all nodes drop about this share of the history. Returns whether more could be dropped.
    async fn drop_share(&self, share: f64, used_bytes: u64) -> Result<bool, HistoryError> {
        let history = &self.presence;
        let planning = history.query(move |view| Ok((view.plan_size_relief(share)?, view.now_ms())));
        let (command, has_more) = match planning.await? {
            (SizeRelief::OneTimeClients(one_time), _) => {
                tracing::warn!(
                    used_bytes,
                    "dropping one-time clients from the presence history; raise presence.max_bytes"
                );
                let erase = ErasePresence { one_time: Some(one_time), ..ErasePresence::default() };
                (roster_command::Kind::ErasePresence(erase), true)
            }
            (SizeRelief::Oldest { before_ms }, now_ms) => {
                let kept = Duration::from_secs(now_ms.saturating_sub(before_ms) / 1_000);
                tracing::warn!(
                    used_bytes,
                    ?kept,
                    "dropping presence history before its retention; raise presence.max_bytes"
                );
                (roster_command::Kind::ExpirePresence(ExpirePresence { before_ms }), kept > MIN_KEPT)
            }
            (SizeRelief::Impossible, _) => {
                tracing::warn!(
                    used_bytes,
                    "the connected clients alone fill the presence history; raise presence.max_bytes"
                );
                return Ok(false);
            }
        };
        if let Err(error) = self.proposals.propose(command).await {
            tracing::debug!(%error, "failed to shorten the presence history");
        }
        Ok(has_more)
    }
}
