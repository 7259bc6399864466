//! The client side of proposing: finds a group's leader, and sends it batches and ReadIndex requests, with retries.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use rollcall_platform::environment::{ProposalFault, simulator};
use rollcall_schema::ids::{GroupId, LogIndex, LogTime, NodeId};
use rollcall_schema::node::{ConfirmRequest, ProposeRequest, confirm_reply, peer_reply, peer_request, propose_reply};
use rollcall_util::clock::boottime;
use tokio::time::{Instant, sleep, timeout};

use crate::consensus::batch_committer::NotLeader;
use crate::consensus::groups::RaftGroups;
use crate::consensus::leader_service::{CommittedBatch, LeaderService};
use crate::consensus::logged_part::remove_logged_part;
use crate::consensus::peer_calls::call_peer;
use crate::node::config::ClusterNodeConfig;
use crate::node::task::spawn_boxed;
use crate::replica::RosterReplica;
use crate::replica::in_flight_batches::{BatchId, InFlightBatches};
use crate::transport::peers::PeerConnections;
use crate::transport::suspects::Suspicion;

/// The delay before a retry when there is no leader or it cannot be reached.
const RETRY_INTERVAL: Duration = Duration::from_millis(20);
/// How often `on_committed` is called again for a batch that is committed but not yet applied locally.
const COMMITTED_REPEAT_INTERVAL: Duration = Duration::from_millis(100);
/// A batch up to this size is sent once more after `cluster.rpc_timeout`. That finds a new leader soonest, and costs little.
const MAX_SMALL_BATCH_BYTES: usize = 16 << 10;
/// How often a proposer that has waited for `cluster.rpc_timeout` checks whether it should try another node.
const LEADER_CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// How many leader hints are followed in a row before the next member is tried instead.
const MAX_CONSECUTIVE_HINTS: u32 = 2;
/// How many requests a lookup without retries sends: enough to ask a member that does not lead, and follow its hint.
const MAX_LEADER_LOOKUPS: usize = 3;

/// The id and RPC address of a group's leader.
pub(crate) struct LeaderAddress {
    pub node: NodeId,
    pub address: String,
}

/// What it takes to find the leader of any group and to call it, whether that is this node or another.
pub(crate) struct LeaderAccess {
    pub config: Arc<ClusterNodeConfig>,
    pub replica: Arc<RosterReplica>,
    pub groups: Arc<RaftGroups>,
    pub leader_service: Arc<LeaderService>,
    pub peers: PeerConnections,
}

/// Sends requests to the leader of one Raft group, and remembers who that is.
#[derive(Clone)]
pub(crate) struct LeaderClient {
    access: Arc<LeaderAccess>,
    group: GroupId,
    /// The leader according to another node. It is used if there is no local replica, or that has named the wrong node.
    leader_hint: Option<NodeId>,
    /// How many hints have been followed without finding the leader.
    consecutive_hints: u32,
    /// Selects the member to try when there is no hint, round-robin.
    next_member: usize,
    /// Whether the local replica's opinion of the leader is used.
    trusts_local_replica: bool,
    /// A batch in the log that the next proposal probably repeats.
    late_batch: Option<(LogIndex, Bytes)>,
}

impl LeaderClient {
    pub(crate) fn new(access: Arc<LeaderAccess>, group: GroupId) -> Self {
        LeaderClient {
            access,
            group,
            leader_hint: None,
            consecutive_hints: 0,
            next_member: 0,
            trusts_local_replica: true,
            late_batch: None,
        }
    }

    /// Creates a client that asks the group's other members for the leader, whatever the local replica believes.
    pub(crate) fn ignoring_local_replica(access: Arc<LeaderAccess>, group: GroupId) -> Self {
        LeaderClient { trusts_local_replica: false, ..LeaderClient::new(access, group) }
    }

    /// Lets the next proposal refer to `batch`, which was logged at `index` but refused.
    pub(crate) fn record_late_batch(&mut self, index: LogIndex, batch: Bytes) {
        self.late_batch = Some((index, batch));
    }

    /// Proposes a batch repeatedly until it is no longer `in_flight`. Duplicates are harmless, because the
    /// state machine recognizes the batch number.
    ///
    /// `on_committed` receives the leader's response. It is called repeatedly while the batch is not applied locally,
    /// because the local replica may be moving to another node. If that replica `will_apply` the batch, the first attempt
    /// with a small one asks for no response.
    pub(crate) async fn propose_until_settled<T>(
        &mut self,
        id: BatchId,
        batch: Bytes,
        in_flight: &InFlightBatches<T>,
        will_apply: bool,
        on_committed: impl Fn(&CommittedBatch),
    ) {
        let started_at = boottime();
        let mut is_quick = batch.len() <= MAX_SMALL_BATCH_BYTES;
        let proposing = async {
            while in_flight.contains(id) {
                let response = match simulator().and_then(|simulator| simulator.next_proposal_fault()) {
                    Some(fault) => Box::pin(self.propose_with_fault(fault, batch.clone(), is_quick, will_apply)).await,
                    None => self.propose_once(batch.clone(), is_quick, will_apply).await,
                };
                is_quick = false;
                if response.is_err() {
                    sleep(RETRY_INTERVAL).await;
                }
                // Callers are answered in order. And a repetition would be ignored while its predecessor is missing.
                in_flight.wait_for_predecessors(id).await;
                let Ok(response) = response else { continue };
                // The batch is committed and will arrive through replication. Propose it again only if that takes very
                // long.
                let deadline = Instant::now() + self.access.config.claim_timeout;
                while Instant::now() < deadline {
                    on_committed(&response);
                    sleep(COMMITTED_REPEAT_INTERVAL).await;
                }
            }
        };
        tokio::select! {
            biased;
            () = proposing => {}
            () = in_flight.wait_until_settled(id) => {}
        }
        let meters = &self.access.config.meters;
        let meters = if self.group == GroupId::ROSTER { &meters.roster } else { &meters.shards };
        meters.commit_latency.record(boottime().since(started_at));
    }

    /// Like [`Self::propose_once`], with a fault of the simulator.
    async fn propose_with_fault(
        &mut self,
        fault: ProposalFault,
        batch: Bytes,
        is_quick: bool,
        will_apply: bool,
    ) -> Result<CommittedBatch, NotLeader> {
        match fault {
            ProposalFault::LostRequest => return Err(NotLeader(None)),
            ProposalFault::LostResponse => {
                return self.propose_once(batch, is_quick, will_apply).await.and(Err(NotLeader(None)));
            }
            ProposalFault::Delayed(delay) => sleep(delay).await,
            ProposalFault::Repeated(delay) => {
                let mut client = self.clone();
                let copy = batch.clone();
                spawn_boxed(async move {
                    sleep(delay).await;
                    drop(client.propose_once(copy, false, false).await);
                });
            }
        }
        self.propose_once(batch, is_quick, will_apply).await
    }

    /// An attempt that `is_quick` ends after `cluster.rpc_timeout`. Any other lasts until the leader responds or fails,
    /// because on a slow link, each repetition would only wait behind the previous one.
    async fn propose_once(
        &mut self,
        batch: Bytes,
        is_quick: bool,
        will_apply: bool,
    ) -> Result<CommittedBatch, NotLeader> {
        let Some(leader) = self.presumed_leader() else { return Err(self.record_redirect(NotLeader(None))) };
        // Only one attempt refers to the late entry. A leader that lacks it refuses, and the next attempt sends
        // everything.
        let late_batch = self.late_batch.take();
        let response = if leader == self.access.replica.node_id() {
            self.access.leader_service.commit_batch(self.group, batch).await
        } else {
            // Only a response can confirm a hint.
            let omit_success = is_quick && will_apply && self.leader_hint.is_none();
            let (batch, logged_part) = match late_batch {
                Some((index, logged)) => remove_logged_part(&batch, index, &logged),
                None => (batch, None),
            };
            let request = ProposeRequest { batch, group: self.group.0, omit_success, logged_part };
            tokio::select! {
                biased;
                response = self.propose_remotely(leader, request) => response,
                () = self.wait_for_proposal_timeout(leader, is_quick) => Err(NotLeader(None)),
            }
        };
        if response.is_ok() {
            self.record_success(leader);
        }
        response.map_err(|not_leader| self.record_redirect(not_leader))
    }

    /// Returns when a proposal to `leader` should be given up. A connection that makes no progress fails by itself.
    async fn wait_for_proposal_timeout(&self, leader: NodeId, is_quick: bool) {
        let LeaderAccess { config, groups, peers, .. } = &*self.access;
        sleep(config.rpc_timeout).await;
        peers.suspects().add(leader, Suspicion::Slow);
        if is_quick {
            return;
        }
        // A leader responds as soon as it has lost its quorum, so only one that cannot be reached has to be given up here.
        // While the local replica names the same leader, a repetition would go there again. A former leader's response can
        // wait behind everything else on its slow link.
        let is_worth_waiting = || match self.leader_of_local_replica() {
            Some(known) => known == leader,
            None => groups.links().can_use(leader) && !groups.links().verdict().impaired.contains(&leader),
        };
        while is_worth_waiting() {
            sleep(LEADER_CHECK_INTERVAL).await;
        }
    }

    async fn propose_remotely(&self, leader: NodeId, request: ProposeRequest) -> Result<CommittedBatch, NotLeader> {
        let reply = self.call(leader, peer_request::Call::Propose(request)).await;
        let Some(peer_reply::Result::Proposed(reply)) = reply else { return Err(NotLeader(None)) };
        match reply.result {
            Some(propose_reply::Result::Applied(index)) => Ok(CommittedBatch {
                index: LogIndex(index),
                outcomes: reply.outcomes,
                time: LogTime(reply.log_time_ms),
                predecessors: reply.predecessors,
            }),
            Some(propose_reply::Result::NotLeader(hint)) => Err(NotLeader(hint.known_leader())),
            None => Err(NotLeader(None)),
        }
    }

    /// Asks the leader once for an index that covers everything committed so far. Also returns the voters, which are
    /// empty during a membership change or if the group has learners.
    pub(crate) async fn read_index(&mut self) -> Result<(LogIndex, Vec<NodeId>), NotLeader> {
        let Some(leader) = self.presumed_leader() else { return Err(self.record_redirect(NotLeader(None))) };
        let access = self.access.clone();
        let response = if leader == access.replica.node_id() {
            let reading = timeout(access.config.rpc_timeout, access.leader_service.read_index(self.group, None));
            reading.await.unwrap_or(Err(NotLeader(None)))
        } else {
            self.read_index_remotely(leader).await
        };
        if response.is_ok() {
            self.record_success(leader);
        }
        response.map_err(|not_leader| self.record_redirect(not_leader))
    }

    async fn read_index_remotely(&self, leader: NodeId) -> Result<(LogIndex, Vec<NodeId>), NotLeader> {
        let LeaderAccess { leader_service, config, .. } = &*self.access;
        let request = ConfirmRequest { group: self.group.0, follower: leader_service.follower_vote(self.group) };
        let reply = timeout(config.rpc_timeout, self.call(leader, peer_request::Call::Confirm(request))).await;
        let Ok(Some(peer_reply::Result::Confirmed(reply))) = reply else { return Err(NotLeader(None)) };
        match &reply.result {
            Some(confirm_reply::Result::Index(index)) => Ok((LogIndex(*index), reply.members().collect())),
            Some(confirm_reply::Result::NotLeader(hint)) => Err(NotLeader(hint.known_leader())),
            None => Err(NotLeader(None)),
        }
    }

    /// Sends a request to another node. Returns `None` if it fails.
    async fn call(&self, node: NodeId, call: peer_request::Call) -> Option<peer_reply::Result> {
        call_peer(&self.access.peers, node, &self.address_of(node)?, call).await
    }

    /// Like [`Self::read_index`], but retries until a leader responds.
    pub(crate) async fn read_index_with_retries(&mut self) -> LogIndex {
        loop {
            match self.read_index().await {
                Ok((index, _)) => return index,
                Err(NotLeader(_)) => sleep(RETRY_INTERVAL).await,
            }
        }
    }

    /// Returns the group's voters according to its leader, or `None` if no leader is found quickly or the membership is
    /// changing.
    pub(crate) async fn stable_voters(&mut self) -> Option<Vec<NodeId>> {
        for _ in 0..MAX_LEADER_LOOKUPS {
            if let Ok((_, members)) = self.read_index().await {
                return (!members.is_empty()).then_some(members);
            }
        }
        None
    }

    /// Returns the node that has just confirmed its leadership, or `None` if none is found quickly.
    pub(crate) async fn find_leader(&mut self) -> Option<LeaderAddress> {
        for _ in 0..MAX_LEADER_LOOKUPS {
            if self.read_index().await.is_ok() {
                let node = self.presumed_leader()?;
                return Some(LeaderAddress { node, address: self.address_of(node)? });
            }
        }
        None
    }

    fn leader_of_local_replica(&self) -> Option<NodeId> {
        if !self.trusts_local_replica {
            return None;
        }
        self.access.groups.get(self.group).and_then(|group| group.leader())
    }

    /// Returns the node to try next: the last hint, else the local replica's leader, else the next member in turn.
    fn presumed_leader(&self) -> Option<NodeId> {
        self.leader_hint.or_else(|| self.leader_of_local_replica()).or_else(|| {
            let roster = self.access.replica.roster();
            let placement = roster.shards().placement(self.group)?;
            let me = self.access.replica.node_id();
            let others: Vec<NodeId> = placement.members().filter(|member| *member != me).collect();
            others.get(self.next_member % others.len().max(1)).copied()
        })
    }

    /// Remembers the leader, unless the local replica knows one. The replica is the first to learn of a change.
    fn record_success(&mut self, leader: NodeId) {
        self.consecutive_hints = 0;
        self.leader_hint = self.leader_of_local_replica().is_none().then_some(leader);
    }

    /// Records the hint in a `NotLeader` response, or moves on to the next member.
    ///
    /// Hints are not followed for ever, because a stopped node may name itself, and two nodes may name each other.
    fn record_redirect(&mut self, not_leader: NotLeader) -> NotLeader {
        self.leader_hint = not_leader.0.filter(|_| self.consecutive_hints < MAX_CONSECUTIVE_HINTS);
        if self.leader_hint.is_some() {
            self.consecutive_hints += 1;
        } else {
            self.consecutive_hints = 0;
            self.next_member = self.next_member.wrapping_add(1);
        }
        not_leader
    }

    fn address_of(&self, node: NodeId) -> Option<String> {
        let groups = &self.access.groups;
        groups.addresses().lookup(node).or_else(|| groups.get(self.group)?.address_of(node))
    }
}
