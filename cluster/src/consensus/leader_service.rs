//! The leader's side of consensus: commits the batches of all nodes and serves ReadIndex requests. The roster leader
//! also grants leases and announces the barrier.
//!
//! Every node has a [`LeaderService`], which rejects requests for the groups that it does not lead.

use std::sync::Arc;
use std::time::Duration;

use bytes::{BufMut as _, Bytes, BytesMut};
use openraft::EntryPayload;
use openraft::async_runtime::WatchReceiver as _;
use parking_lot::Mutex;
use prost::Message as _;
use rollcall_schema::ids::{GroupId, LogIndex, LogTime, NodeEpoch, NodeId};
use rollcall_schema::node::{FollowerReport, FollowerVote, LoggedPart, RetainPredecessor, RetainedReports};
use rollcall_schema::roster::{NodeRecord, NodeState, RosterBatch, roster_command};
use rollcall_schema::shard;
use rollcall_util::clock::boottime;
use rollcall_util::watch::{WatchExt as _, WatchReceiverExt as _};
use tokio::sync::{Notify, watch};

use crate::consensus::batch_committer::NotLeader;
use crate::consensus::cluster_clock::ClusterClock;
use crate::consensus::groups::{RaftGroup, RaftGroups};
use crate::consensus::lease::LeaseTable;
use crate::consensus::logged_part::insert_logged_part;
use crate::node::downtime::DowntimeClock;
use crate::replica::RosterReplica;
use crate::replica::replicated::ReplicatedState as _;
use crate::replica::retained_reports::RetainedReportCollector;

/// The leader's response to a batch that it has committed and applied.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct CommittedBatch {
    /// The index of the batch's log entry.
    pub index: LogIndex,
    /// The outcome of each command of a shard batch. Empty for the roster.
    pub outcomes: Vec<shard::ShardOutcome>,
    /// The shard's current log time.
    pub time: LogTime,
    /// The earlier retained messages that those in this batch must be delivered after.
    pub predecessors: Vec<RetainPredecessor>,
}

/// Serves the requests that only a Raft leader can handle, from this node and from others.
pub(crate) struct LeaderService {
    groups: Arc<RaftGroups>,
    /// The roster group.
    group: Arc<RaftGroup>,
    replica: Arc<RosterReplica>,
    /// Lock order: this, then the roster.
    lease_table: Mutex<LeaseTable>,
    barrier: watch::Sender<LogIndex>,
    /// Locked last.
    retained_reports: Mutex<RetainedReportCollector>,
    /// Notified when a grant or a progress report may have moved the barrier.
    changed: Notify,
    cluster_clock: Arc<ClusterClock>,
    downtime_clock: Arc<DowntimeClock>,
}

impl LeaderService {
    pub(crate) fn new(
        groups: Arc<RaftGroups>,
        group: Arc<RaftGroup>,
        replica: Arc<RosterReplica>,
        downtime_clock: Arc<DowntimeClock>,
        route_lease: Duration,
    ) -> Self {
        LeaderService {
            groups,
            group,
            replica,
            lease_table: Mutex::new(LeaseTable::new(route_lease)),
            barrier: watch::Sender::new(LogIndex(0)),
            retained_reports: Mutex::default(),
            changed: Notify::new(),
            cluster_clock: Arc::default(),
            downtime_clock,
        }
    }

    /// Commits a batch in a group that this node leads, and waits until it is applied locally.
    pub(crate) async fn commit_batch(&self, group_id: GroupId, batch: Bytes) -> Result<CommittedBatch, NotLeader> {
        let group = self.groups.get(group_id).ok_or(NotLeader(None))?;
        let Some(term) = group.leader_term() else { return Err(NotLeader(group.leader())) };
        if group_id == GroupId::ROSTER {
            // Log time may be about to jump, which would shorten every delay that this batch starts. The caller retries.
            if !self.downtime_clock.is_decided() {
                return Err(NotLeader(None));
            }
            let decoded = RosterBatch::decode(batch.clone()).map_err(|error| reject_undecodable(&error))?;
            if self.groups.outdated_peers().contains(decoded.node()) {
                return Err(NotLeader(None));
            }
            if !is_presence_heartbeat(&decoded) {
                group.liveness.mark_active();
            }
            let RosterBatch { node, node_epoch, number, in_flight_before, .. } = decoded;
            let batch = self.add_timestamp(self.blank_foreign_node_downs(term, decoded).unwrap_or(batch));
            let index = group.commit(term, batch).await?;
            let is_unapplied = |node: &NodeRecord| node.epoch == node_epoch && node.last_batch_number < number;
            if in_flight_before > 0 && self.replica.roster().nodes().get(NodeId(node)).is_some_and(is_unapplied) {
                return Err(self.ask_for_repetition());
            }
            return Ok(CommittedBatch {
                index: LogIndex(index),
                outcomes: Vec::new(),
                time: LogTime(0),
                predecessors: Vec::new(),
            });
        }
        let shard = self.groups.shard(group_id).ok_or(NotLeader(None))?;
        let decoded = shard::ShardBatch::decode(batch.clone()).map_err(|error| reject_undecodable(&error))?;
        group.liveness.mark_active();
        let is_large = batch.len() > MAX_UNPACED_BATCH_BYTES;
        let logged_at = LogIndex(group.commit(term, batch).await?);
        // `commit` returns once the entry is applied here, so the shard has its outcomes, also if it was a duplicate.
        let outcomes = shard.outcomes_of(&decoded).ok_or_else(|| self.ask_for_repetition())?;
        let (index, predecessors) = shard.retained_order_of(&decoded).unwrap_or_else(|| {
            // If this entry has overtaken its predecessor, the outcomes are those of a later repetition.
            let is_pipelined = decoded.in_flight_before > 0;
            (if is_pipelined { shard.last_batch_index().max(logged_at) } else { logged_at }, Vec::new())
        });
        if is_large && self.groups.bodies().spills.is_spilling(group_id) {
            // A node without a replica does not see spills, and sends its next batch after this response. Other nodes do not
            // wait for the response.
            self.groups.bodies().spills.wait_for_end(group_id).await;
        }
        Ok(CommittedBatch { index, outcomes, time: shard.log_time_now(), predecessors })
    }

    /// Returns the response to a batch that has overtaken its predecessor. Its node proposes it here again.
    fn ask_for_repetition(&self) -> NotLeader {
        NotLeader(Some(self.replica.node_id()))
    }

    /// Inserts the part that a proposer has left out. Returns `None` if the log no longer has it.
    pub(crate) async fn complete_batch(&self, group_id: GroupId, rest: &[u8], part: &LoggedPart) -> Option<Bytes> {
        let entry = self.groups.get(group_id)?.store.entry(part.index).await.ok()??;
        let EntryPayload::Normal(logged) = entry.payload else { return None };
        insert_logged_part(rest, part, &logged.batch)
    }

    /// Adds the current wall-clock time to an encoded roster batch, for its events. Protobuf merges concatenated
    /// messages, so the field can be appended without decoding.
    fn add_timestamp(&self, batch: Bytes) -> Bytes {
        let timestamp = RosterBatch { wall_time_ms: self.cluster_clock.now_ms(), ..RosterBatch::default() };
        let mut stamped = BytesMut::with_capacity(batch.len() + timestamp.encoded_len());
        stamped.put(batch);
        stamped.put(timestamp.encode_to_vec().as_slice());
        stamped.freeze()
    }

    pub(crate) fn cluster_clock(&self) -> &Arc<ClusterClock> {
        &self.cluster_clock
    }

    /// Confirms that this node leads the group. Returns an index that covers everything committed before, and the
    /// group's stable voters.
    pub(crate) async fn read_index(
        &self,
        group_id: GroupId,
        follower: Option<FollowerVote>,
    ) -> Result<(LogIndex, Vec<NodeId>), NotLeader> {
        let group = self.groups.get(group_id).ok_or(NotLeader(None))?;
        let (_, index) = group.read_index(follower).await?;
        Ok((index, group.stable_voters().into_iter().collect()))
    }

    /// Blanks the `NodeDown` commands that this leader has not decided itself, and returns the encoded batch if there
    /// were any. The node may have been granted a lease since another leader did, so its failure must be detected again.
    fn blank_foreign_node_downs(&self, term: u64, mut batch: RosterBatch) -> Option<Bytes> {
        self.reset_on_new_term(term);
        let table = self.lease_table.lock();
        let mut changed = false;
        for command in &mut batch.commands {
            if let Some(roster_command::Kind::NodeDown(down)) = &command.kind
                && !table.is_blocked(down.node(), down.epoch())
            {
                command.kind = None;
                changed = true;
            }
        }
        changed.then(|| batch.encode_to_vec().into())
    }

    /// Grants a lease to the requesting node, and returns the index that it must apply before the lease is valid.
    pub(crate) async fn grant_lease(&self, request: &FollowerReport) -> Result<LogIndex, NotLeader> {
        let node = request.node();
        let epoch = request.node_epoch();
        let applied = LogIndex(request.applied_index);
        self.retained_reports.lock().add(request);
        let keeps_up = self.check_node_keeps_up(request);
        request.links.iter().for_each(|report| self.groups.links().record_report(report));
        // A quorum confirms this leader after the lease has begun to run. So any successor starts later, and the full
        // route lease that it assumes for every member outlasts this one.
        let (term, index) = self.group.read_index(request.follower).await?;
        self.reset_on_new_term(term);
        let index = {
            let mut table = self.lease_table.lock();
            table.report_applied(node, applied);
            let is_current = self.replica.roster().nodes().is_current(node, epoch);
            let is_eligible = is_current && keeps_up && !self.groups.links().verdict().isolated.contains(&node);
            // `block_overdue_nodes` holds the same lock. Either it has blocked this epoch and the grant fails, or it
            // will see the grant and count the timeout from here.
            if is_eligible { table.grant(node, epoch, index, boottime()) } else { None }
        };
        self.changed.notify_one();
        index.ok_or(NotLeader(None))
    }

    /// Returns whether the requesting node keeps up with the log, and warns when it stops doing so: see
    /// [`LeaseTable::check_keeps_up`].
    fn check_node_keeps_up(&self, request: &FollowerReport) -> bool {
        let node = request.node();
        let now = boottime();
        // A node that has just restarted is expected to be behind.
        let is_serving = self.replica.roster().nodes().is_current(node, request.node_epoch());
        let mut table = self.lease_table.lock();
        table.record_progress(self.replica.applied().get(), now);
        let was_lagging = table.is_lagging(node);
        let keeps_up = table.check_keeps_up(node, LogIndex(request.applied_index), request.slow_disk, now);
        if is_serving && !keeps_up && !was_lagging && table.has_route_lease(node, now) {
            let name = self.replica.node_name(node);
            tracing::warn!(node = name, slow_disk = request.slow_disk, "node is lagging; not renewing its lease");
        }
        keeps_up
    }

    /// Records how far a node has applied the roster log.
    pub(crate) fn report_applied(&self, report: &FollowerReport) {
        self.retained_reports.lock().add(report);
        self.lease_table.lock().report_applied(report.node(), LogIndex(report.applied_index));
        self.changed.notify_one();
    }

    /// Returns the reports that belong to the current barrier or a later one.
    pub(crate) fn retained_reports(&self) -> Option<RetainedReports> {
        self.replica.retained_progress.announced_reports()
    }

    /// Watches the barrier: the log index that every node with a route lease has applied. It advances only while this
    /// node leads.
    pub(crate) fn barrier(&self) -> watch::Receiver<LogIndex> {
        self.barrier.subscribe()
    }

    /// Returns the current term if this node leads the roster.
    pub(crate) fn leader_term(&self) -> Option<u64> {
        self.group.leader_term()
    }

    /// Returns the roster leader, as far as this node knows.
    pub(crate) fn leader(&self) -> Option<NodeId> {
        self.group.leader()
    }

    /// Returns this node's vote in a group, for a read index or a lease. A node that is not up may be a duplicate, and
    /// has none.
    pub(crate) fn follower_vote(&self, group_id: GroupId) -> Option<FollowerVote> {
        self.groups.get(group_id).filter(|_| self.replica.is_up())?.follower_vote()
    }

    /// Returns the RPC address of a member of the cluster.
    pub(crate) fn address_of(&self, member: NodeId) -> Option<String> {
        self.group.address_of(member)
    }

    /// Resets the lease table if `term` is new.
    fn reset_on_new_term(&self, term: u64) {
        let mut table = self.lease_table.lock();
        if table.term() < term {
            let members: Vec<NodeId> = self.group.members().into_keys().collect();
            table.start_term(term, members, boottime());
        }
    }

    /// Recomputes and announces the barrier whenever this node leads the roster.
    pub(crate) async fn run_barrier_announcer(&self) {
        let mut applied = self.replica.applied();
        let mut metrics = self.group.raft.server_metrics();
        loop {
            let mut next_expiry = None;
            if let Some(term) = self.leader_term() {
                self.reset_on_new_term(term);
                let now = boottime();
                let mut table = self.lease_table.lock();
                // Read the index before the roster. A node that the roster then shows as stopped, but that has
                // restarted, has applied more than this index.
                let index = applied.get_and_update();
                table.record_progress(index, now);
                let roster = self.replica.roster();
                let has_stopped = |id| roster.nodes().get(id).is_some_and(|node| node.state() == NodeState::Stopped);
                let index = table.advance_barrier(index, has_stopped, now);
                let reports = self.retained_reports.lock().complete_for(index, &roster);
                self.replica.retained_progress.record_announcement(index, reports);
                drop(roster);
                next_expiry = table.next_expiry(now).map(|end| end.since(now));
                drop(table);
                self.barrier.send_if_modified(|last| std::mem::replace(last, index) != index);
            }
            tokio::select! {
                closed = applied.changed() => if closed.is_err() { return },
                closed = metrics.changed() => if closed.is_err() { return },
                () = self.changed.notified() => {}
                () = tokio::time::sleep(next_expiry.unwrap_or(IDLE_POLL_INTERVAL)) => {}
            }
        }
    }

    /// Returns the best voter to transfer the roster leadership to.
    pub(crate) fn successor(&self) -> Option<NodeId> {
        let voters = self.group.voters();
        self.lease_table.lock().successor(self.replica.node_id(), &voters, boottime())
    }

    /// Returns whether this node, as the roster leader, has granted `node` a route lease that has not expired.
    pub(crate) fn has_route_lease(&self, node: NodeId) -> bool {
        self.lease_table.lock().has_route_lease(node, boottime())
    }

    /// Returns the nodes that are up according to the roster but have had no lease for `node_timeout`, and denies them
    /// further leases in their current epoch.
    pub(crate) fn block_overdue_nodes(&self, node_timeout: Duration) -> Vec<(NodeId, NodeEpoch)> {
        let Some(term) = self.leader_term() else { return Vec::new() };
        self.reset_on_new_term(term);
        // Keep the usual lock order. A reader of the roster queues behind a waiting writer, so any other order could
        // deadlock.
        let mut table = self.lease_table.lock();
        let verdict = self.groups.links().verdict();
        let roster = self.replica.roster();
        let now = boottime();
        if !table.may_detect_failures(self.replica.node_id(), now) {
            return Vec::new();
        }
        let overdue: Vec<_> = roster
            .nodes()
            .iter()
            // Skip isolated nodes without connections. They would only register again and become overdue again.
            .filter(|node| node.connections > 0 || !verdict.isolated.contains(&node.id()))
            .map(|node| (node.id(), node.epoch()))
            .filter(|(id, epoch)| roster.nodes().is_current(*id, *epoch))
            .filter(|(id, epoch)| table.is_overdue(*id, *epoch, node_timeout, now))
            .collect();
        // `node_timeout` exceeds both leases, so these nodes no longer serve clients. Blocking them before the lock is
        // released keeps it so while their `NodeDown` is being committed.
        for (id, epoch) in &overdue {
            table.block(*id, *epoch);
        }
        overdue
    }
}

/// While a shard spills, its leader delays the response to a larger batch.
const MAX_UNPACED_BATCH_BYTES: usize = 64 << 10;
/// How often the barrier is recomputed when no lease is about to expire.
const IDLE_POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Returns whether a batch only confirms that its node is alive. An idle cluster commits those too, so they do not make
/// the roster's group active.
fn is_presence_heartbeat(batch: &RosterBatch) -> bool {
    batch.commands.iter().all(|command| matches!(command.kind, Some(roster_command::Kind::ReportAlive(_))))
}

/// Rejects a batch that cannot be decoded, because every node would fail to apply it.
fn reject_undecodable(error: &prost::DecodeError) -> NotLeader {
    tracing::error!(%error, "rejected undecodable batch");
    NotLeader(None)
}
