//! The periodic cleanup of a shard by its leader.
//!
//! It closes the inboxes of ended sessions, removes expired messages, forgets the deduplication state of origins that
//! are gone, and ends sessions whose inboxes have overflowed.

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use rollcall_proto::client_id::ClientId;
use rollcall_schema::ids::Epoch;
use rollcall_schema::roster::{self, InboxOverflowed};
use rollcall_schema::shard::{CloseInbox, ForgetOrigins, OriginKind, SweepExpired, shard_command};
use rollcall_state::inbox::OriginKey;
use rollcall_state::page_map::PAGE_COUNT;
use rollcall_state::shared_group::subscription_of_inbox;
use rollcall_util::watch::WatchExt as _;

use super::{ShardReplica, ShardRouter};
use crate::consensus::leader_task::LeaderTask;
use crate::consensus::roster_queue::RosterClient;
use crate::node::clock::next_tick;
use crate::replica::RosterReplica;

/// The time between two rounds of cleanup.
const CLEANUP_INTERVAL: Duration = Duration::from_millis(250);
/// How many pages of inboxes are scanned per tick. A full scan takes about half a minute.
const PAGES_PER_TICK: usize = PAGE_COUNT / 128;
/// The same for a shard with few inboxes, whose scan takes four seconds, so that drops and receipts appear sooner.
const SMALL_SHARD_PAGES_PER_TICK: usize = PAGE_COUNT / 16;
const SMALL_SHARD_MAX_INBOXES: usize = 4_096;
/// The maximum number of inboxes, topics or origins that one step handles.
const MAX_ITEMS_PER_STEP: usize = 1_000;
/// How often per tick a step is repeated while it reaches that maximum.
const MAX_STEPS_PER_TICK: usize = 8;
/// How long the deduplication state of an origin (a QoS 2 publisher or a will) is kept after its last message, once its
/// session has ended. It must be longer than a partitioned leader of the origin's shard can keep resending.
const ORIGIN_TTL: Duration = Duration::from_secs(3_600);

/// The task that cleans up one shard while this node leads it.
pub(crate) struct ShardCleanupTask {
    pub shards: Arc<ShardRouter>,
    pub roster: Arc<RosterReplica>,
    pub proposals: RosterClient,
    pub replica: Arc<ShardReplica>,
    /// The page of inboxes at which the scan continues.
    pub next_page: usize,
    /// The origin after which the scan continues.
    pub last_origin: Option<OriginKey>,
}

impl LeaderTask for ShardCleanupTask {
    async fn step(&mut self) {
        next_tick(CLEANUP_INTERVAL).await;
        self.deliver_new_splits();
        self.end_overflowed_sessions().await;
        let page_count = match self.replica.shard().inbox_count() {
            0 => 0,
            1..=SMALL_SHARD_MAX_INBOXES => SMALL_SHARD_PAGES_PER_TICK,
            _ => PAGES_PER_TICK,
        };
        let pages = self.next_page..PAGE_COUNT.min(self.next_page + page_count);
        for _ in 0..MAX_STEPS_PER_TICK {
            let closed = self.close_ended_inboxes(pages.clone()).await;
            let swept = self.sweep_expired(pages.clone()).await;
            if closed.max(swept) < MAX_ITEMS_PER_STEP {
                break;
            }
        }
        self.last_origin = self.forget_origins(self.last_origin.clone()).await;
        self.next_page = pages.end % PAGE_COUNT;
    }
}

impl ShardCleanupTask {
    /// Makes an idle shard carry out the splits that the roster has decided. Any batch brings it the new map.
    fn deliver_new_splits(&self) {
        let version = self.replica.shard().map().version();
        let shard = self.replica.shard_id();
        let has_new_split = self.roster.roster().shards().map().splits_since(version, shard).next().is_some();
        if has_new_split && self.shards.has_capacity(shard) {
            drop(self.shards.submit(shard, shard_command::Kind::Sweep(SweepExpired::default())));
        }
    }

    /// Closes the inboxes in `pages` whose sessions or groups are no longer in the roster. Inboxes that are newer than
    /// the local roster are skipped. Returns how many were closed.
    async fn close_ended_inboxes(&self, pages: Range<usize>) -> usize {
        let roster_index = self.roster.applied().get();
        let now = self.replica.log_time_now();
        let ended: Vec<CloseInbox> = {
            let shard = self.replica.shard();
            let roster = self.roster.roster();
            let is_alive = |client_id: &str, incarnation: Epoch| {
                roster
                    .sessions()
                    .get(ClientId::from_validated(client_id))
                    .is_some_and(|session| session.durable && session.incarnation == incarnation)
            };
            let ended = shard.inboxes(pages).filter(|(client_id, inbox)| match subscription_of_inbox(client_id) {
                Some(_) => roster.shared_groups().has_queue_ended(client_id, inbox.incarnation(), now),
                None => inbox.roster_index() <= roster_index.0 && !is_alive(client_id, inbox.incarnation()),
            });
            let close = |(client_id, inbox): (&str, &rollcall_state::inbox::Inbox)| CloseInbox {
                client_id: client_id.to_owned(),
                incarnation: inbox.incarnation().0,
                roster_index: roster_index.0,
            };
            ended.take(MAX_ITEMS_PER_STEP).map(close).collect()
        };
        let submit = |close| self.shards.submit(self.replica.shard_id(), shard_command::Kind::Close(close));
        join_all(ended.into_iter().map(submit)).await.iter().flatten().count()
    }

    /// Removes the expired messages of the inboxes in `pages`, and expired retained messages. Returns the number of
    /// inboxes or of topics, whichever is higher.
    async fn sweep_expired(&self, pages: Range<usize>) -> usize {
        let now = self.replica.log_time_now();
        let sweep = {
            let shard = self.replica.shard();
            SweepExpired {
                client_ids: shard.inboxes_with_expired(pages, now, MAX_ITEMS_PER_STEP),
                topics: shard.expired_topics(now, MAX_ITEMS_PER_STEP),
            }
        };
        let count = sweep.client_ids.len().max(sweep.topics.len());
        if count == 0 {
            return 0;
        }
        self.shards.submit(self.replica.shard_id(), shard_command::Kind::Sweep(sweep)).await.map_or(0, |_| count)
    }

    /// Forgets old origins whose sessions have ended. It starts after `after`, and returns where to continue.
    async fn forget_origins(&self, after: Option<OriginKey>) -> Option<OriginKey> {
        let cutoff = self.replica.log_time_now().before(ORIGIN_TTL.as_millis() as u64);
        let mut last = None;
        let mut origins = Vec::new();
        {
            let shard = self.replica.shard();
            let roster = self.roster.roster();
            for (source, mark) in shard.origins(after.as_ref()).take(MAX_ITEMS_PER_STEP) {
                last = Some(source.clone());
                let session = roster.sessions().get(ClientId::from_validated(&source.client_id));
                let is_alive = session.is_some_and(|session| match source.kind {
                    OriginKind::ExactlyOnce => session.incarnation == source.incarnation,
                    OriginKind::Will => true,
                });
                if mark.updated_at < cutoff
                    && !is_alive
                    && roster.shared_groups().queue_of_inbox(&source.client_id).is_none()
                {
                    origins.push(source.to_origin(mark.last_number()));
                }
            }
            if origins.iter().any(|origin| origin.kind() == OriginKind::Will) {
                // The roster's next leader resends every will that is still pending, so keep its origin, however old a
                // clock jump makes it look.
                let pending: BTreeSet<&str> = roster.wills().iter().map(|will| will.client_id.as_str()).collect();
                origins
                    .retain(|origin| origin.kind() != OriginKind::Will || !pending.contains(origin.client_id.as_str()));
            }
        }
        if !origins.is_empty() {
            let command = shard_command::Kind::ForgetOrigins(ForgetOrigins { origins });
            drop(self.shards.submit(self.replica.shard_id(), command));
        }
        last
    }

    /// Asks the roster to end the sessions whose inboxes have overflowed.
    async fn end_overflowed_sessions(&self) {
        while let Some((client_id, incarnation)) = self.replica.first_overflowed() {
            let overflowed = InboxOverflowed { client_id: client_id.to_string(), incarnation: incarnation.0 };
            if let Err(error) = self.proposals.propose(roster::roster_command::Kind::Overflowed(overflowed)).await {
                tracing::warn!(%error, %client_id, "failed to end session with overflowed inbox; will retry");
                return;
            }
            // An overflow is reported only once, so it stays listed until now in case this step fails or is cancelled.
            self.replica.remove_first_overflowed();
        }
    }
}
