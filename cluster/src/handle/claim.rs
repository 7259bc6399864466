//! Claims the ownership of a session for a new connection.
//!
//! A claim has three steps: close the connection that owns the session now, commit the claim in the roster, and wait
//! until the old connection's will and the session's subscriptions have reached every node.
//!
//! A CONNECT may have waited for any time before its claim. It closes no connection if its client has given up, or if
//! that connection's CONNECT is newer.

use std::sync::Arc;
use std::time::Duration;

use rollcall_proto::client_id::ClientId;
use rollcall_schema::ids::{Epoch, LogIndex, LogTime, NodeId};
use rollcall_schema::node::TakeOverRequest;
use rollcall_schema::roster::{Claim, ClaimGranted, Reason, Release, RosterCommand, roster_command, roster_outcome};
use rollcall_state::cost;
use rollcall_state::roster::{ReplacedConnection, RosterSession};
use rollcall_state::tenants::TenantQuotas;
use rollcall_util::clock::boottime;
use rollcall_util::future::join_optional;
use tokio::time::{Instant, sleep, timeout};

use super::commands::unexpected_outcome;
use super::{ConnectAttempt, InboxGrant, Sessions};
use crate::admission::ReachedLimit;
use crate::consensus::error::ClusterError;
use crate::consensus::peer_monitor::silence_until_lease_expiry;
use crate::consensus::state_budget::{StateGrowth, StateReservation, TenantShare};
use crate::replica::pending::{ClaimGuard, RosterResponse, release_before_connack};
use crate::shard::InboxReader;
use crate::tenants::session_memory_share;

/// The attempt from which a claim that keeps losing the race against other connections takes the session without
/// closing its owner first.
const MAX_TAKEOVER_ATTEMPTS: usize = 4;
/// How often the roster is asked whether a connection that looks newer really is, before it is taken over. It cannot tell
/// from a claim that was slow to commit, as during an election.
const MAX_ORDER_CHECKS: usize = 2;
/// With this many running replicas, a shard still has a quorum if one fails.
const MIN_REDUNDANT_REPLICAS: usize = 3;
/// How far log time and an age can be off together, because both are in whole milliseconds.
const ROUNDING_MS: u64 = 2;
/// How many takeover requests must fail immediately before the other node counts as dead.
const MAX_IMMEDIATE_FAILURES: u32 = 3;
/// The delay between takeover requests. A request that fails sooner than this counts as an immediate failure.
const TAKEOVER_RETRY_INTERVAL: Duration = Duration::from_millis(50);
/// The retry interval while a possibly partitioned node refuses connections, which can last for seconds.
const PARTITION_RETRY_INTERVAL: Duration = Duration::from_millis(500);
/// How much longer than a route lease's expiry (3 s by default) a takeover waits for a silent node. After a partition of
/// 1.7 s or more, Linux retransmits the request only 3.3 s after it was sent.
const RETRANSMISSION_MARGIN: Duration = Duration::from_millis(500);
/// A will up to this size is accepted on a disk that is almost full, and whenever a client returns to its session.
const MAX_SMALL_WILL_BYTES: u64 = 4 << 10;
/// A client counts as returning if its session grows by at most its will and this much, as with a new token.
const MAX_RETURN_GROWTH_BYTES: u64 = 128;
/// A session that ends with its connection may use the last of the state budget, up to this cost.
const MAX_CONNECTION_SESSION_BYTES: u64 = 16 << 10;

/// The result of [`Sessions::claim`].
pub enum ClaimOutcome {
    /// The connection owns the session. Only a persistent session has an inbox.
    Granted { epoch: Epoch, session_present: bool, inbox: Option<GrantedInbox> },
    /// The roster has rejected the connection, for example because of a limit. The reason is `Takeovered` if a newer
    /// CONNECT was faster, and `TcpClosed` if the attempt was abandoned.
    Refused(Reason),
}

/// The inbox of a persistent session that was granted.
pub enum GrantedInbox {
    Open(Box<InboxReader>),
    /// The connection opens it. The CONNACK need not wait for that, but deliveries and answers must. Only a client's CONNECT
    /// gets this.
    Unopened(InboxGrant),
}

impl GrantedInbox {
    pub fn into_reader(self) -> Option<Box<InboxReader>> {
        match self {
            GrantedInbox::Open(reader) => Some(reader),
            GrantedInbox::Unopened(_) => None,
        }
    }
}

/// How a claim ends the connections that it replaces.
#[derive(Clone, Copy)]
enum TakeoverMethod {
    /// Their nodes close them, and report how they ended.
    Ask,
    /// They are only recorded as taken over. Either other claims were always faster, or their node has restarted and
    /// does not know them.
    Force { is_node_lost: bool },
}

impl Sessions {
    /// Claims the ownership of a session for a local connection.
    ///
    /// # Errors
    /// [`ClusterError`] if the cluster does not respond. If the claim is granted later, it is released automatically.
    pub fn claim(self: &Arc<Self>, claim: Claim) -> impl Future<Output = Result<ClaimOutcome, ClusterError>> + use<> {
        let sessions = self.clone();
        async move { sessions.run_claim(claim, None).await }
    }

    /// Like [`Self::claim`], for a client's CONNECT, which may be outdated by now.
    pub fn claim_for_attempt(
        self: &Arc<Self>,
        claim: Claim,
        attempt: ConnectAttempt,
    ) -> impl Future<Output = Result<ClaimOutcome, ClusterError>> + use<> {
        let sessions = self.clone();
        async move { sessions.run_claim(claim, Some(&attempt)).await }
    }

    async fn run_claim(
        &self,
        mut claim: Claim,
        attempt: Option<&ConnectAttempt>,
    ) -> Result<ClaimOutcome, ClusterError> {
        let _reservation = self.reserve_session(&claim)?;
        let mut last_replaced = Epoch(0);
        let mut takeovers = 0;
        let mut order_checks = 0;
        loop {
            if let Some(attempt) = attempt.filter(|attempt| attempt.is_abandoned())
                && !Box::pin(self.wait_for_free_session(&claim, attempt)).await
            {
                return Ok(ClaimOutcome::Refused(Reason::TcpClosed));
            }
            // The local roster may be outdated. That is safe, because the roster responds with `Occupied` if the
            // session has a connection whose end the claim does not report.
            let replaced = self.replica.roster().connections_to_take_over(&claim, self.replica.node_id());
            let has_owner = !replaced.is_empty();
            let looks_older = |attempt| self.replica.roster().has_connect_after(&claim, self.earliest_arrival(attempt));
            if has_owner && order_checks < MAX_ORDER_CHECKS && attempt.is_some_and(looks_older) {
                // This node's estimate of log time lags, so only the roster can decide. Without a takeover, it either
                // refuses the claim or reports the session as occupied.
                order_checks += 1;
            } else if let Some(epoch) = replaced.first().map(|first| first.epoch) {
                takeovers += 1;
                order_checks = 0;
                let is_same_connection = std::mem::replace(&mut last_replaced, epoch) == epoch;
                let method = match takeovers < MAX_TAKEOVER_ATTEMPTS {
                    true => TakeoverMethod::Ask,
                    false => TakeoverMethod::Force { is_node_lost: is_same_connection },
                };
                // Close first, so that all that the client has sent on the old connection, including a DISCONNECT that
                // discards its will, takes effect before the new connection begins.
                Box::pin(self.close_previous_connections_before_claim(&mut claim, replaced, method)).await;
            }
            if let Some(attempt) = attempt {
                claim.received_at_ms = self.earliest_arrival(attempt).0;
                claim.age_ms = self.comparable_age(attempt, has_owner).as_millis() as u64;
            }
            let command = Box::new(RosterCommand { kind: Some(roster_command::Kind::Claim(claim.clone())) });
            // The claim may be granted after a timeout. Its response is then dropped, and the guard in it releases the
            // session.
            let proposing = self.commands.proposals.propose_boxed(command);
            let (response, is_shard_available) = if attempt.is_some() && self.may_open_inbox_later(&claim) {
                Box::pin(self.probe_shard_during(claim.client_id(), proposing)).await
            } else {
                (proposing.await, false)
            };
            let response = response?;
            match response.outcome {
                // Another connection was faster. The local roster now shows it as the owner, so try again.
                roster_outcome::Kind::Occupied(_) => {}
                roster_outcome::Kind::Granted(granted) => {
                    // After a settled connection, there is none left that the open would have to lock out.
                    let opens_later = is_shard_available && granted.settled_epoch != 0;
                    return self.complete_claim(claim.client_id(), granted, response, opens_later).await;
                }
                roster_outcome::Kind::Refused(reason) => {
                    return Ok(ClaimOutcome::Refused(Reason::try_from(reason).unwrap_or(Reason::ServerInternalError)));
                }
                roster_outcome::Kind::TenantQuotaReached(reached) => {
                    return Err(ClusterError::Refused(ReachedLimit::Tenant(reached.quota())));
                }
                roster_outcome::Kind::Stale(_) => return Err(ClusterError::NodeNotUp),
                other => return Err(unexpected_outcome(&other)),
            }
        }
    }

    /// Returns whether the claim resumes an inbox that one hanging disk cannot keep from opening. A read index would not show
    /// such a disk. Either the shard can do without it, or there is a single node, whose claim needs the same disk.
    fn may_open_inbox_later(&self, claim: &Claim) -> bool {
        if claim.clean_start {
            return false;
        }
        let shard = self.replica.shard_of(claim.client_id());
        let roster = self.replica.roster();
        let replicas = roster.shards().placement(shard).into_iter().flat_map(|placement| &placement.members);
        let running_count = replicas.filter(|node| !roster.nodes().is_down(NodeId(**node))).count();
        roster.sessions().get(claim.client_id()).is_some_and(|session| session.durable)
            && (running_count >= MIN_REDUNDANT_REPLICAS
                || roster.nodes().iter().filter(|node| !node.leaving).count() == 1)
    }

    /// Awaits `proposing`, and also returns whether the shard of the client's inbox has shown a quorum meanwhile. If not, the
    /// CONNACK waits for the inbox, so that the client sends nothing that would have to wait for long.
    async fn probe_shard_during<T>(&self, client_id: &ClientId, proposing: impl Future<Output = T>) -> (T, bool) {
        // A read index needs no sync, and half the hops of a commit.
        let probing = self.inboxes.shards.read_index(self.replica.shard_of(client_id));
        let (response, index) = join_optional(proposing, probing).await;
        (response, matches!(index, Some(Ok(_))))
    }

    /// Returns a lower bound of the log time at which the CONNECT arrived.
    fn earliest_arrival(&self, attempt: &ConnectAttempt) -> LogTime {
        let now = self.replica.clock().now();
        LogTime(now.0.saturating_sub(attempt.age().as_millis() as u64 + ROUNDING_MS))
    }

    /// Returns the part of the CONNECT's age during which log time has certainly been running.
    ///
    /// Log time can miss a short stop of all nodes, so a CONNECT that has waited for the start would look older than those
    /// before the stop. If the session has a connection on a running node, there was no such stop.
    fn comparable_age(&self, attempt: &ConnectAttempt, has_owner: bool) -> Duration {
        if has_owner { attempt.age() } else { attempt.age().min(boottime().since(self.replica.up_since())) }
    }

    /// Returns whether an abandoned attempt may be claimed, because it displaces nobody. The release of the client's
    /// previous connection may be under way, and is waited for.
    async fn wait_for_free_session(&self, claim: &Claim, attempt: &ConnectAttempt) -> bool {
        let mut applied = self.replica.applied();
        let is_free =
            |_: &LogIndex| self.replica.roster().connections_to_take_over(claim, self.replica.node_id()).is_empty();
        let became_free = matches!(timeout(attempt.remaining_grace(), applied.wait_for(is_free)).await, Ok(Ok(_)));
        became_free && !attempt.is_expired()
    }

    /// Reserves what a claim adds to the state. That includes its will, which cannot be refused when it is published.
    fn reserve_session(&self, claim: &Claim) -> Result<StateReservation<'_>, ReachedLimit> {
        let will_bytes = claim.will.as_ref().map_or(0, |will| will.message.len() as u64);
        if will_bytes > MAX_SMALL_WILL_BYTES && self.disk_space.is_low_anywhere() {
            return Err(ReachedLimit::Disk);
        }
        let client_id = claim.client_id();
        let replaced_bytes = self.replica.roster().sessions().get(client_id).map(|old| old.cost_bytes(client_id));
        let mut bytes = cost::claim_bytes(claim).saturating_sub(replaced_bytes.unwrap_or(0));
        if will_bytes > MAX_SMALL_WILL_BYTES {
            // The will that it replaces stays in the roster for a while, if the takeover publishes it.
            bytes = bytes.max(will_bytes);
        }
        let is_returning =
            replaced_bytes.is_some() && bytes <= will_bytes.min(MAX_SMALL_WILL_BYTES) + MAX_RETURN_GROWTH_BYTES;
        let tenant = self.replica.tenant_of(client_id).filter(|_| bytes > 0);
        let share = tenant.map(|tenant| self.session_share_of(tenant, is_returning));
        let is_small = is_returning || (claim.session_expiry_secs == 0 && bytes <= MAX_CONNECTION_SESSION_BYTES);
        self.state_budget.reserve(if is_small { StateGrowth::Connection } else { StateGrowth::Session }, bytes, share)
    }

    fn session_share_of<'a>(&self, tenant: &'a str, is_returning: bool) -> TenantShare<'a> {
        let budget_bytes = self.state_budget.current_use().budget_bytes;
        let roster = self.replica.roster();
        let share = session_memory_share(TenantQuotas::of(roster.registry(), tenant), budget_bytes);
        // Offline sessions have no will, so they can have filled the share by the time that their clients return with one.
        let max_bytes = if is_returning { share.saturating_add(share / 2) } else { share };
        let used = roster.sessions().of_tenant(tenant);
        let will_bytes = used.will_bytes + roster.wills().bytes_of_tenant(tenant);
        let used_bytes = cost::session_bytes(used.sessions, used.name_bytes, will_bytes);
        TenantShare { tenant, free_bytes: max_bytes.saturating_sub(used_bytes) }
    }

    /// Closes the connections that the claim replaces, and adds their releases to the claim.
    async fn close_previous_connections_before_claim(
        &self,
        claim: &mut Claim,
        replaced: Vec<ReplacedConnection>,
        method: TakeoverMethod,
    ) {
        for ReplacedConnection { client_id, epoch, owner } in replaced {
            // A release applies only to the epoch that it names, so it cannot end a connection that has claimed since.
            let taken_over = |node_unreachable| Release {
                client_id: client_id.to_string(),
                epoch: epoch.0,
                reason: Reason::Takeovered.into(),
                node_unreachable,
                ..Release::default()
            };
            let ended = if let TakeoverMethod::Force { is_node_lost } = method {
                Some(taken_over(is_node_lost))
            } else if owner.node == self.replica.node_id() {
                self.close_local_connection(owner.connection).await
            } else {
                self.close_remote_connection(owner.node, owner.connection)
                    .await
                    .unwrap_or_else(|_| Some(taken_over(true)))
            };
            // A connection that has released its session itself adds nothing. If the claim overtakes that release, the
            // session is still occupied, and the claim is repeated.
            claim.replaced_connections.extend(ended);
        }
    }

    /// Closes a local connection and returns its release, or `None` if it has released its session already.
    async fn close_local_connection(&self, connection: u64) -> Option<Release> {
        let release_receiver = self.replica.observer().take_over(connection)?;
        timeout(self.config.claim_timeout, release_receiver).await.ok()?.ok()
    }

    /// Like [`Self::close_local_connection`], for a connection on another node.
    ///
    /// Fails if that node is down or does not respond in time. A node that is only partitioned is waited for, because
    /// publishes from its clients can take effect until its route lease has expired.
    async fn close_remote_connection(&self, node: NodeId, connection: u64) -> Result<Option<Release>, ClusterError> {
        let address = self.replica.rpc_address(node).ok_or(ClusterError::Unreachable)?;
        let mut client = self.peers.client(node, &address).map_err(|_| ClusterError::Unreachable)?;
        let request_takeover = async {
            let mut immediate_failures = 0;
            while immediate_failures < MAX_IMMEDIATE_FAILURES {
                let sent_at = Instant::now();
                match client.take_over(TakeOverRequest { node: node.0, connection }).await {
                    Ok(reply) => return Ok(reply.into_inner().release),
                    Err(status) => tracing::debug!(%status, %address, "takeover request failed"),
                }
                // A slow error proves nothing: it comes from a network partition, which may have healed.
                let is_immediate = sent_at.elapsed() < TAKEOVER_RETRY_INTERVAL;
                if is_immediate && self.peer_monitor.may_be_partitioned(node, &address) {
                    sleep(PARTITION_RETRY_INTERVAL).await;
                    continue;
                }
                immediate_failures += u32::from(is_immediate);
                sleep(TAKEOVER_RETRY_INTERVAL).await;
            }
            Err(ClusterError::Unreachable)
        };
        tokio::select! {
            reply = timeout(self.config.claim_timeout, request_takeover) => reply.unwrap_or(Err(ClusterError::Timeout)),
            () = self.wait_for_route_lease_expiry(node) => Err(ClusterError::Unreachable),
        }
    }

    /// Waits until another node has been silent for longer than a route lease. By then, the deadlines of the batches
    /// that it had proposed have passed, and it has had time to commit a DISCONNECT.
    ///
    /// Silence before the call does not count, because the node may still renew its lease at the leader.
    async fn wait_for_route_lease_expiry(&self, node: NodeId) {
        let lease = silence_until_lease_expiry(self.config.route_lease);
        let mut remaining = lease + RETRANSMISSION_MARGIN;
        while !remaining.is_zero() {
            sleep(remaining).await;
            let (silence, _) = self.peer_monitor.ping_status(node);
            remaining = lease.saturating_sub(silence.unwrap_or(lease));
        }
    }

    /// Finishes a granted claim, and releases the session again if that fails.
    async fn complete_claim(
        &self,
        client_id: &ClientId,
        granted: ClaimGranted,
        mut response: RosterResponse,
        opens_later: bool,
    ) -> Result<ClaimOutcome, ClusterError> {
        let grant = granted.durable.then_some(InboxGrant { granted, roster_index: response.index });
        let inbox = match (self.wait_for_other_nodes(client_id, &granted, response.index).await, grant) {
            (Ok(()), Some(grant)) if !opens_later => {
                let opening = timeout(self.config.claim_timeout, self.inboxes.open(client_id, grant));
                let opened = opening.await.unwrap_or(Err(ClusterError::Timeout));
                opened.map(|reader| Some(GrantedInbox::Open(Box::new(reader))))
            }
            (waited, _) => waited.map(|()| grant.map(GrantedInbox::Unopened)),
        };
        // Up to here, the guard releases the session if the caller is cancelled.
        response.claim_guard.take().into_iter().for_each(ClaimGuard::disarm);
        if inbox.is_err() {
            Box::pin(self.release_without_will(client_id, granted.epoch())).await;
        }
        Ok(ClaimOutcome::Granted { epoch: granted.epoch(), session_present: granted.session_present, inbox: inbox? })
    }

    /// Waits for what other nodes must do between the claim at `index` and the CONNACK.
    ///
    /// - The will of the previous connection is delivered, so that it precedes anything the client publishes now.
    /// - Every node learns that a resumed session's subscriptions are on this node.
    async fn wait_for_other_nodes(
        &self,
        client_id: &ClientId,
        granted: &ClaimGranted,
        index: LogIndex,
    ) -> Result<(), ClusterError> {
        let (has_moved, will) = {
            let roster = self.replica.roster();
            let has_subscriptions = |session: &RosterSession| !session.subscriptions.is_empty();
            let has_moved = granted.session_present && roster.sessions().get(client_id).is_some_and(has_subscriptions);
            let will = roster.wills().are_earlier_delivered(client_id, granted.epoch());
            (has_moved, will)
        };
        if let Some(is_delivered) = will {
            if !is_delivered {
                Box::pin(self.wait_for_earlier_wills(client_id, granted.epoch())).await?;
            }
            // The will may have been published by an entry after the claim, so wait for the latest change.
            self.commands.wait_for_barrier(LogIndex(u64::MAX)).await?;
        } else if has_moved {
            self.commands.wait_for_barrier(index).await?;
        }
        Ok(())
    }

    /// Waits until the wills of the client's earlier connections are in all inboxes [MQTT 5.0 §3.1.4].
    async fn wait_for_earlier_wills(&self, client_id: &ClientId, epoch: Epoch) -> Result<(), ClusterError> {
        let mut delivered = self.replica.wills_delivered();
        let is_delivered =
            |_: &u64| self.replica.roster().wills().are_earlier_delivered(client_id, epoch) != Some(false);
        let waiting = delivered.wait_for(is_delivered);
        match timeout(self.config.claim_timeout, waiting).await {
            Ok(Ok(_)) => Ok(()),
            Ok(Err(_)) | Err(_) => Err(ClusterError::Timeout),
        }
    }

    /// Releases a session whose client is rejected after its claim was granted. No CONNACK was sent, so the will is not
    /// published [MQTT-3.1.2-7].
    pub async fn release_without_will(&self, client_id: &ClientId, epoch: Epoch) {
        self.release(release_before_connack(client_id.into(), epoch.0, Reason::ServerInternalError)).await;
    }
}
