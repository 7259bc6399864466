//! Publishes wills, on the roster leader.
//!
//! A will takes four steps. It is *fired* when its delay has ended. If it is retained, it is stored in its shard. It is
//! *matched* against the subscriptions: live sessions get it at that log entry, and this task puts it into the inboxes
//! of persistent ones. Finally it is dropped from the roster. Every step is idempotent, so a new leader can repeat it.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use rollcall_proto::message::Message;
use rollcall_schema::ids::{GroupId, LogIndex, LogTime};
use rollcall_schema::roster::{DeliveredWills, DropWills, FireWills, MatchWills, TenantQuota, WillId, roster_command};
use rollcall_schema::shard::{self, Enqueue, HandoffOrigin, OriginKind, SetRetained, ShardTargets};
use rollcall_state::message::{from_body, with_nonce, with_queued_at, with_retained_index};
use rollcall_state::receipts::{request_not_queued_receipt, request_receipts};
use rollcall_state::roster::PendingWill;
use rollcall_state::shared_group::tenant_of_inbox;
use rollcall_state::targets::add_target;
use rollcall_state::will_recipients::MatchedWill;
use rollcall_util::clock::wall_ms;
use tokio::sync::watch;
use tokio::time::timeout;

use crate::admission::ReachedLimit;
use crate::consensus::error::ClusterError;
use crate::consensus::leader_service::LeaderService;
use crate::consensus::roster_queue::RosterClient;
use crate::node::config::ClusterNodeConfig;
use crate::replica::RosterReplica;
use crate::shard::nonce::nonce_for;
use crate::shard::tenant_storage::{StoragePriority, TenantStorage};
use crate::shard::{ShardRouter, WILL_CONNECTION};

/// How often due wills are checked for while there are any or the roster changes.
const WILL_POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The maximum number of wills that one step handles.
const MAX_WILLS_PER_COMMAND: usize = 1_000;

/// The task that takes wills through all their steps while this node leads the roster.
pub(crate) struct WillPublisher {
    pub config: Arc<ClusterNodeConfig>,
    pub replica: Arc<RosterReplica>,
    pub leader_service: Arc<LeaderService>,
    pub proposals: RosterClient,
    pub shards: Arc<ShardRouter>,
    pub tenant_storage: Arc<TenantStorage>,
    pub barrier: watch::Receiver<LogIndex>,
}

impl WillPublisher {
    pub(crate) async fn run(self) {
        // The last term in which this node has led, and the number of the last will that is in all its inboxes.
        let mut term = 0;
        let mut delivered = 0;
        let mut ticker = self.replica.ticker(WILL_POLL_INTERVAL);
        loop {
            let has_work = self.replica.roster().wills().has_undelivered();
            // React to fired wills immediately, because a reconnecting client may be waiting for its own.
            tokio::select! {
                () = ticker.tick(has_work) => {}
                () = self.replica.wait_for_fired_wills() => {}
            }
            match self.leader_service.leader_term() {
                Some(leader_term) if leader_term == term => {}
                Some(leader_term) => {
                    term = leader_term;
                    delivered = self.replica.roster().wills().delivered_up_to();
                }
                None => continue,
            }
            let now = self.replica.clock().now();
            if let Err(error) = self.process_wills(now, &mut delivered).await {
                tracing::warn!(%error, "failed to publish wills; will retry");
            }
        }
    }

    async fn process_wills(&self, now: LogTime, delivered: &mut u64) -> Result<(), ClusterError> {
        self.fire_due_wills(now).await?;
        self.store_retained_wills().await?;
        self.enqueue_in_inboxes(delivered).await?;
        self.report_delivered(*delivered).await?;
        self.drop_delivered(*delivered).await
    }

    async fn fire_due_wills(&self, now: LogTime) -> Result<(), ClusterError> {
        // Log time may lag behind `now`. A will that the roster does not find due yet is fired at a later tick.
        let wills = self.replica.roster().wills().due(now, MAX_WILLS_PER_COMMAND);
        if wills.is_empty() {
            return Ok(());
        }
        self.proposals.propose(roster_command::Kind::FireWills(FireWills { wills })).await.map(|_| ())
    }

    /// Stores the fired wills that are retained in their shards, and only then has them matched against subscriptions.
    async fn store_retained_wills(&self) -> Result<(), ClusterError> {
        let firing: Vec<Arc<PendingWill>> =
            self.replica.roster().wills().firing().take(MAX_WILLS_PER_COMMAND).cloned().collect();
        if firing.is_empty() {
            return Ok(());
        }
        let mut ids = Vec::with_capacity(firing.len());
        let mut responses = Vec::with_capacity(firing.len());
        for will in firing {
            let Some(message) = from_body(will.will.message.clone(), None) else { continue };
            let reserve = || self.tenant_storage.reserve_retained(&message, StoragePriority::Accepted);
            let room = self.tenant_storage.decide(&message, reserve).await.unwrap_or_default();
            let shard = self.replica.roster().shards().shard_of(&message.topic);
            let retain = SetRetained {
                message: will.will.message.clone(),
                expires_in_ms: will.will.expires_in_ms,
                origin: Some(origin_of(&will)),
                limits: Some(room.restrict(self.replica.topology().retained_limits_of(shard, &self.config))),
                copies: None,
            };
            ids.push(will.id());
            responses.push(self.shards.retain(shard, retain, WILL_CONNECTION));
        }
        // Each may wait a whole route lease for the previous message on its topic, for example after a restart of that
        // message's node. They wait concurrently, because clients cannot reconnect until their wills are delivered.
        let responses = join_all(responses).await;
        let mut wills = Vec::with_capacity(responses.len());
        let mut permits = Vec::with_capacity(responses.len());
        for (id, response) in ids.into_iter().zip(responses) {
            match response {
                Ok(response) => {
                    wills.push(WillId { retained_index: response.index.0, ..id });
                    permits.extend(response.ordering_permit);
                }
                // It cannot be retained, but current subscribers still get it.
                Err(ClusterError::Refused(ReachedLimit::Retained)) => wills.push(id),
                Err(error) => return Err(error),
            }
        }
        let matched = self.proposals.propose(roster_command::Kind::MatchWills(MatchWills { wills })).await?;
        let mut barrier = self.barrier.clone();
        let max_wait = self.config.route_lease;
        tokio::spawn(async move {
            // Hold the permits until every node has delivered the wills, or has lost its route lease.
            drop(timeout(max_wait, barrier.wait_for(|index| *index >= matched.index)).await);
            drop(permits);
        });
        Ok(())
    }

    /// Puts matched wills into the inboxes of persistent sessions, which skip duplicates. Live sessions got them when
    /// they were matched.
    async fn enqueue_in_inboxes(&self, delivered: &mut u64) -> Result<(), ClusterError> {
        let wills: Vec<Arc<MatchedWill>> =
            self.replica.will_recipients().after(*delivered).take(MAX_WILLS_PER_COMMAND).cloned().collect();
        let mut responses = Vec::new();
        for matched in &wills {
            let will = &matched.will;
            let Some(message) = from_body(will.will.message.clone(), None) else { continue };
            for ShardTargets { shard, targets } in self.admitted_targets(matched, &message).await {
                let mut body = with_retained_index(&will.will.message, self.retained_index_of(will));
                if targets.iter().any(|target| target.group_limits.is_some() || target.wants_receipt) {
                    body = with_queued_at(&body, wall_ms());
                }
                let enqueue = Enqueue {
                    message: with_nonce(&body, nonce_for(&targets)),
                    targets,
                    expires_in_ms: will.will.expires_in_ms,
                    origin: Some(origin_of(will)),
                    ..Enqueue::default()
                };
                responses.push(self.shards.submit(GroupId(shard), shard::shard_command::Kind::Enqueue(enqueue)));
            }
        }
        for response in responses {
            response.await?;
        }
        if let Some(last) = wills.last() {
            *delivered = last.will.number;
        }
        Ok(())
    }

    /// Returns the log index at which a will was retained. It is 0 if that was before a recovery, after which the topic's
    /// shard may give out lower indexes to newer messages.
    fn retained_index_of(&self, will: &PendingWill) -> u64 {
        let last_former_will = self.replica.roster().recovery().map_or(0, |recovery| recovery.last_will_number);
        if will.number > last_former_will { will.retained_index } else { 0 }
    }

    /// Records in the roster that all wills up to `up_to` are in their inboxes.
    async fn report_delivered(&self, up_to: u64) -> Result<(), ClusterError> {
        if self.replica.roster().wills().delivered_up_to() >= up_to {
            return Ok(());
        }
        self.proposals.propose(roster_command::Kind::DeliveredWills(DeliveredWills { up_to })).await.map(|_| ())
    }

    /// Like [`Self::inbox_targets`], but without the inboxes of a tenant that is above its quota. Its clients could otherwise
    /// fill the disks with wills.
    async fn admitted_targets(&self, matched: &MatchedWill, message: &Message) -> Vec<ShardTargets> {
        let reserve = || {
            let inboxes = self.inbox_targets(matched, message);
            self.tenant_storage.reserve_queued(message, &inboxes, StoragePriority::Accepted).map(|()| inboxes)
        };
        self.tenant_storage.decide(message, reserve).await.unwrap_or_else(|_| {
            self.replica.observer().on_will_over_quota(message, TenantQuota::QueuedBytes);
            let mut inboxes = self.inbox_targets(matched, message);
            for shard in &mut inboxes {
                shard.targets.retain(|target| tenant_of_inbox(&target.client_id).is_none());
            }
            inboxes.retain(|shard| !shard.targets.is_empty());
            inboxes
        })
    }

    /// Returns the persistent sessions and the queues of groups that should receive a will, grouped by shard.
    fn inbox_targets(&self, matched: &MatchedWill, message: &Message) -> Vec<ShardTargets> {
        let has_receipts = self.replica.routes().has_receipts(message);
        let live_subscribers = if has_receipts { self.replica.routes().live_subscriber_count(message) } else { 0 };
        let roster = self.replica.roster();
        let mut targets = Vec::new();
        for target in matched.inboxes(message) {
            add_target(&mut targets, roster.shards().shard_of(&target.client_id), target);
        }
        for queue in
            matched.queues().iter().filter_map(|subscription| roster.shared_groups().get(subscription)?.queue())
        {
            let limits = self.config.shared.settings_of(Some(queue)).inbox_limits();
            add_target(&mut targets, queue.shard, queue.inbox_target(message.qos, limits));
        }
        if has_receipts && !request_receipts(&mut targets, self.replica.tenant_of(&message.topic)) {
            request_not_queued_receipt(&mut targets, &roster, live_subscribers);
        }
        targets
    }

    /// Drops delivered wills from the roster, `cluster.node_timeout` after they were matched.
    ///
    /// A node that has not applied the match by then has had no lease since, and has closed its connections. So no
    /// client there misses the will if a snapshot skips the match.
    async fn drop_delivered(&self, delivered: u64) -> Result<(), ClusterError> {
        let retention_ms = self.config.node_timeout.as_millis() as u64;
        let numbers: Vec<u64> = {
            let roster = self.replica.roster();
            let old = roster
                .wills()
                .matched_after(0)
                .take_while(|will| will.number <= delivered && will.matched_at.after(retention_ms) <= roster.time());
            old.take(MAX_WILLS_PER_COMMAND).map(|will| will.number).collect()
        };
        if numbers.is_empty() {
            return Ok(());
        }
        self.proposals.propose(roster_command::Kind::DropWills(DropWills { numbers })).await.map(|_| ())
    }
}

fn origin_of(will: &PendingWill) -> HandoffOrigin {
    HandoffOrigin {
        kind: OriginKind::Will.into(),
        client_id: will.client_id.to_string(),
        incarnation: 0,
        number: will.epoch.0,
    }
}
