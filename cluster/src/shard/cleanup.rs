//! What the leader of a shard cleans up: inboxes of sessions that have ended, expired messages, origins that will hand on
//! nothing more; and sessions that are to end because their inbox has overflowed.

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use rollcall_proto::ids::Epoch;
use rollcall_proto::schema::roster::{self, InboxOverflowed};
use rollcall_proto::schema::shard::{CloseInbox, ForgetOrigins, OriginKind, SweepExpired, shard_command};
use rollcall_state::inbox::OriginKey;
use rollcall_state::page_map::PAGE_COUNT;
use tokio::sync::watch;

use super::{ShardReplica, ShardRouter};
use crate::consensus::propose::RosterClient;
use crate::node::clock::next_tick;
use crate::replica::RosterReplica;

/// Between two looks.
const CLEANUP_INTERVAL: Duration = Duration::from_millis(250);
/// Pages looked through at one look: all of them in half a minute.
const PAGES_PER_TICK: usize = PAGE_COUNT / 128;
/// Inboxes closed, and messages swept, at one look.
const MAX_ITEMS_PER_TICK: usize = 1_000;
/// How long an origin is remembered that has handed on nothing and whose session has ended: longer than any leader of
/// its shard that was cut off may still believe to lead.
const ORIGIN_TTL: Duration = Duration::from_secs(3_600);

pub(crate) struct ShardCleanupTask {
    pub shards: Arc<ShardRouter>,
    pub roster: Arc<RosterReplica>,
    pub proposals: RosterClient,
    pub replica: Arc<ShardReplica>,
    /// 0 while this node does not lead the shard.
    pub leader_term: watch::Receiver<u64>,
}

impl ShardCleanupTask {
    /// Until the group stops.
    pub(crate) async fn run(mut self) {
        let mut pages = 0..PAGES_PER_TICK;
        let mut origin = None;
        while self.leader_term.wait_for(|term| *term != 0).await.is_ok() {
            next_tick(CLEANUP_INTERVAL).await;
            self.end_overflowed_sessions().await;
            let used = if self.replica.shard().inbox_count() == 0 { 0..0 } else { pages.clone() };
            self.close_ended_inboxes(used.clone()).await;
            self.sweep_expired(used).await;
            origin = self.forget_origins(origin).await;
            pages = if pages.end >= PAGE_COUNT { 0..PAGES_PER_TICK } else { pages.end..pages.end + PAGES_PER_TICK };
        }
    }

    /// Closes the inboxes of sessions that this node's roster, at least as new as the inbox's opening, does not know any more.
    async fn close_ended_inboxes(&self, pages: Range<usize>) {
        let roster_index = *self.roster.applied().borrow();
        let ended: Vec<CloseInbox> = {
            let shard = self.replica.shard();
            let roster = self.roster.roster();
            let is_alive = |client_id: &str, incarnation: Epoch| {
                roster.session(client_id).is_some_and(|session| session.durable && session.incarnation == incarnation)
            };
            let ended = shard.inboxes(pages).filter(|(client_id, inbox)| {
                inbox.roster_index() <= roster_index.0 && !is_alive(client_id, inbox.incarnation())
            });
            let close = |(client_id, inbox): (&str, &rollcall_state::inbox::Inbox)| CloseInbox {
                client_id: client_id.to_owned(),
                incarnation: inbox.incarnation().0,
                roster_index: roster_index.0,
            };
            ended.take(MAX_ITEMS_PER_TICK).map(close).collect()
        };
        for close in ended {
            drop(self.shards.submit(self.replica.shard_id(), shard_command::Kind::Close(close)));
        }
    }

    async fn sweep_expired(&self, pages: Range<usize>) {
        let now = self.replica.log_now();
        let sweep = {
            let shard = self.replica.shard();
            SweepExpired { client_ids: shard.inboxes_with_expired(pages, now, MAX_ITEMS_PER_TICK), topics: shard.expired_topics(now, MAX_ITEMS_PER_TICK) }
        };
        if !sweep.client_ids.is_empty() || !sweep.topics.is_empty() {
            drop(self.shards.submit(self.replica.shard_id(), shard_command::Kind::Sweep(sweep)));
        }
    }

    /// Goes on after `after`, and returns how far it has come.
    async fn forget_origins(&self, after: Option<OriginKey>) -> Option<OriginKey> {
        let cutoff = self.replica.log_now().before(ORIGIN_TTL.as_millis() as u64);
        let mut last = None;
        let mut origins = Vec::new();
        {
            let shard = self.replica.shard();
            let roster = self.roster.roster();
            for (source, mark) in shard.origins(after.as_ref()).take(MAX_ITEMS_PER_TICK) {
                last = Some(source.clone());
                let session = roster.session(&source.client_id);
                let is_alive = session.is_some_and(|session| match source.kind {
                    OriginKind::ExactlyOnce => session.incarnation == source.incarnation,
                    OriginKind::Will => true,
                });
                if mark.updated_at < cutoff && !is_alive {
                    origins.push(source.to_origin(mark.last_number()));
                }
            }
            if origins.iter().any(|origin| origin.kind() == OriginKind::Will) {
                // What the roster still has, its next leader brings again: however old it is by a clock that has jumped.
                let pending: BTreeSet<&str> = roster.pending_wills().map(|will| &*will.client_id).collect();
                origins
                    .retain(|origin| origin.kind() != OriginKind::Will || !pending.contains(origin.client_id.as_str()));
            }
        }
        if !origins.is_empty() {
            drop(self.shards.submit(self.replica.shard_id(), shard_command::Kind::ForgetOrigins(ForgetOrigins { origins })));
        }
        last
    }

    async fn end_overflowed_sessions(&self) {
        for (client_id, incarnation) in self.replica.take_overflowed() {
            let overflowed = InboxOverflowed { client_id: client_id.to_string(), incarnation: incarnation.0 };
            if let Err(error) = self.proposals.propose(roster::roster_command::Kind::Overflowed(overflowed)).await {
                tracing::warn!(%error, %client_id, "a session that has overflowed goes on for the moment");
                self.replica.record_overflowed(client_id, incarnation);
                return;
            }
        }
    }
}
