//! The Raft groups that run on this node: the roster and the shards that are placed here.
//!
//! They share one write-ahead log and the connections to other nodes. Shards are started and removed at run time.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use openraft::async_runtime::WatchReceiver as _;
use openraft::errors::Fatal;
use openraft::{ReadPolicy, ServerState};
use parking_lot::{Mutex, RwLock};
use rollcall_schema::ids::{GroupId, LogIndex, NodeId};
use rollcall_schema::node::FollowerVote;
use rollcall_state::stable_hash::stable_hash;
use rollcall_storage::{GroupState, RaftLog, SnapshotStore, SnapshotStoreError};
use rollcall_util::clock::boottime;
use tokio::sync::{oneshot, watch};
use tokio::time::{sleep, timeout};
use tracing::Instrument as _;

use crate::consensus::batch_committer::{BatchCommitter, NotLeader};
use crate::consensus::catch_up_target::CatchUpTarget;
use crate::consensus::group_environment::RaftGroupEnvironment;
use crate::consensus::group_labels::{group_name, group_span};
use crate::consensus::heartbeat::HeartbeatResponses;
use crate::consensus::link_health::LinkHealth;
use crate::consensus::liveness::{RaftGroupLiveness, confirm_leadership};
use crate::consensus::quorum::is_quorum;
use crate::consensus::raft::heartbeat_acks::HeartbeatAcks;
use crate::consensus::raft::log::LogStore;
use crate::consensus::raft::machine::RaftGroupStateMachine;
use crate::consensus::raft::network::RaftGroupNetwork;
use crate::consensus::raft::state_capture::StateCapture;
use crate::consensus::raft::wire::{decode_vote, encode_vote};
use crate::consensus::raft::{LogId, MemberInfo, Raft, RaftMetrics, TypeConfig, Vote};
use crate::consensus::transfer_gate::TransferGate;
use crate::consensus::vote_guard::{VoteGuard, are_contradictory};
use crate::node::blocking::run_blocking;
use crate::node::damage::DamageTracker;
use crate::replica::body_storage::BodyStorage;
use crate::replica::replicated::ReplicatedState;
use crate::replica::shard::ShardReplica;
use crate::transport::addresses::AddressBook;
use crate::transport::outdated::OutdatedPeers;
use crate::transport::suspects::Suspicion;

/// Why a Raft group could not be started or removed.
#[derive(Debug, thiserror::Error)]
pub enum RaftGroupError {
    #[error(transparent)]
    Snapshot(#[from] SnapshotStoreError),
    #[error("the node's state cannot be read: {0}")]
    ReadState(io::Error),
    #[error("Raft cannot start: {0}")]
    StartRaft(String),
    #[error("its files cannot be removed: {0}")]
    RemoveFiles(io::Error),
    #[error("this node is stopping")]
    Stopping,
}

/// The local replica of one Raft group: the openraft instance with its log, snapshots and state.
pub(crate) struct RaftGroup {
    pub group_id: GroupId,
    pub raft: Raft,
    pub batch_committer: BatchCommitter,
    pub store: LogStore,
    pub snapshots: SnapshotStore,
    pub state: Arc<dyn ReplicatedState>,
    pub capture: Arc<StateCapture>,
    /// Held while the body files of `state` are changed.
    pub file_lock: Arc<tokio::sync::Mutex<()>>,
    /// The term in which this node leads, or 0.
    leader_term: watch::Receiver<u64>,
    pub liveness: Arc<RaftGroupLiveness>,
    pub transfer_gate: Arc<TransferGate>,
    pub heartbeat_acks: Arc<HeartbeatAcks>,
    catch_up_target: Arc<CatchUpTarget>,
    /// Held while the election switch is updated, so that an outdated decision cannot overwrite a newer one.
    candidacy_lock: Mutex<()>,
    env: Arc<RaftGroupEnvironment>,
    /// How long [`Self::read_index`] and [`Self::commit`] wait for a quorum to confirm this leader.
    quorum_timeout: Duration,
}

impl RaftGroup {
    /// Returns a copy of openraft's current metrics.
    pub(crate) fn metrics(&self) -> RaftMetrics {
        self.raft.metrics().borrow_watched().clone()
    }

    /// Returns the current term if this node is the leader.
    pub(crate) fn leader_term(&self) -> Option<u64> {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        (metrics.state == ServerState::Leader && metrics.running_state.is_ok()).then_some(metrics.current_term)
    }

    /// Performs Raft's ReadIndex: confirms with a quorum that this node still leads. Returns the term, and an index
    /// that covers everything committed before the call, or before the `follower` that asks read its vote.
    pub(crate) async fn read_index(&self, follower: Option<FollowerVote>) -> Result<(u64, LogIndex), NotLeader> {
        if let Some(follower) = follower
            && let Some(confirmed) = self.read_index_confirmed_by(follower).await
        {
            return Ok(confirmed);
        }
        let requested_at = boottime();
        let (applied, last) = {
            let metrics = self.raft.metrics();
            let metrics = metrics.borrow_watched();
            (metrics.last_applied, metrics.last_log_index.unwrap_or(0))
        };
        let read = self.raft.get_read_log_id(ReadPolicy::ReadIndex).await;
        let (read, _) = read.map_err(|_| NotLeader(self.leader()))?;
        let term = read.log_id().leader_id.term;
        let index = read.log_id().index;
        let voters = self.raft.metrics().borrow_watched().membership_config.membership().get_joint_config().clone();
        // openraft's own confirmation can rest on stale acknowledgements: see the `heartbeat_acks` module.
        let majority = self.heartbeat_acks.wait_for_quorum(self.env.me, term, requested_at, &voters);
        timeout(self.quorum_timeout, majority).await.map_err(|_| NotLeader(None))?;
        // A new leader may not know its commit index yet, but nothing committed lies beyond its last entry. Later,
        // uncommitted entries must not count, or lease grants would wait for the disks.
        let is_new_leader = applied.is_none_or(|applied| applied.leader_id.term != term);
        Ok((term, LogIndex(if is_new_leader { index.max(last) } else { index })))
    }

    /// Returns the term and the commit index if this leader and `follower` are a quorum with the same vote. No other
    /// leader can then have been elected before the follower read its vote.
    async fn read_index_confirmed_by(&self, follower: FollowerVote) -> Option<(u64, LogIndex)> {
        let vote = decode_vote(follower.vote).ok()?;
        let confirming = [self.env.me, follower.node()];
        let reading = self.raft.with_raft_state(move |state| {
            let voter_sets = state.membership_state.effective().membership().get_joint_config();
            let is_leader = state.server_state == ServerState::Leader && *state.vote_ref() == vote;
            let is_confirmed = is_leader && is_quorum(voter_sets, |voter| confirming.contains(&voter));
            // A leader knows its commit index once it has committed an entry of its own.
            let committed = state.local_committed().filter(|id| is_confirmed && id.leader_id == vote.leader_id)?;
            Some((vote.leader_id.term, LogIndex(committed.index)))
        });
        reading.await.ok()?
    }

    /// Returns this replica's current vote, for [`Self::read_index`] on the leader. A replica that is being repaired
    /// may have forgotten a later one, and has none.
    pub(crate) fn follower_vote(&self) -> Option<FollowerVote> {
        let vote = self.store.vote().ok()?.filter(|_| !self.env.vote_guard.is_repairing())?;
        Some(FollowerVote { node: self.env.me.0, vote: Some(encode_vote(&vote)) })
    }

    /// Returns whether this replica may vote for `candidate`, whose log ends at `last`: see [`VoteGuard`].
    pub(crate) fn may_vote_for(&self, candidate: NodeId, last: Option<LogId>) -> bool {
        self.catch_up_target.is_reached_by(candidate, last)
            && self.env.vote_guard.may_vote_for(self.group_id, self.voters().len(), last)
    }

    /// Sets the [`CatchUpTarget`] of a replica without a log. Call it before Raft sees a leader's entries or snapshot.
    pub(crate) fn prepare_to_catch_up(&self, leader: &Vote, committed: Option<LogId>) {
        if !self.has_log() {
            self.catch_up_target.raise_to_term_of(leader);
            self.catch_up_target.raise(committed);
            self.update_candidacy();
        }
    }

    /// Returns whether Raft may see a request of the leader with `vote`, whose log has the entries `log_ids`.
    ///
    /// openraft takes any entry up to the committed one for a match without comparing it. It would then continue a state
    /// that the leader's log does not lead to.
    pub(crate) fn may_follow(&self, vote: &Vote, mut log_ids: impl Iterator<Item = LogId>) -> bool {
        let leader = vote.leader_id.node_id;
        let (own_vote, applied) = {
            let metrics = self.raft.metrics();
            let metrics = metrics.borrow_watched();
            (metrics.vote, metrics.last_applied)
        };
        // A deposed leader may well have other entries. Raft rejects it by its vote.
        let is_current = vote.leader_id >= own_vote.leader_id;
        if is_current && applied.is_some_and(|applied| log_ids.any(|id| are_contradictory(applied, id))) {
            self.env.vote_guard.record_contradiction(leader);
        }
        !self.env.vote_guard.contradicts(leader) && !self.env.peers.outdated().contains(leader)
    }

    /// Enables elections on this replica, unless its leader is alive, it may lack entries that it has acknowledged, or most
    /// nodes have trouble with this one's links.
    pub(crate) fn update_candidacy(&self) {
        let _updating = self.candidacy_lock.lock();
        let term = self.raft.metrics().borrow_watched().current_term;
        let may_campaign = !self.liveness.is_leader_alive(term, boottime()) && self.is_fit_to_campaign();
        let switches = self.raft.runtime_config();
        // Setting the switch wakes Raft, even if its value stays the same.
        if switches.is_elect_enabled() != may_campaign {
            switches.elect(may_campaign);
        }
    }

    fn is_fit_to_campaign(&self) -> bool {
        let last = self.raft.data_metrics().borrow_watched().last_log;
        self.catch_up_target.is_reached_by(self.env.me, last)
            && self.env.vote_guard.may_campaign(self.group_id, self.voters().len())
            && !self.env.links.verdict().impaired.contains(&self.env.me)
    }

    /// Returns the current RPC address of a member of this group.
    pub(crate) fn address_of(&self, id: NodeId) -> Option<String> {
        self.member(id).map(|member| self.env.addresses.lookup_or(id, &member.rpc_address))
    }

    /// Wakes the group if it is idle, and returns its Raft handle for a membership change: see [`confirm_leadership`].
    pub(crate) async fn wake_raft(&self) -> &Raft {
        self.liveness.mark_active();
        confirm_leadership(&self.raft).await;
        &self.raft
    }

    /// Starts to transfer the leadership to another voter.
    pub(crate) async fn transfer_leader(&self, to: NodeId) -> Result<(), Fatal<TypeConfig>> {
        self.liveness.record_transfer(self.metrics().current_term);
        self.raft.trigger().transfer_leader(to).await
    }

    /// Returns whether node-level heartbeats show that the group has a working leader. Raft itself may not have heard
    /// from the leader of an idle group.
    pub(crate) fn has_live_leader(&self) -> bool {
        let metrics = self.raft.metrics();
        let now = boottime();
        let metrics = metrics.borrow_watched();
        if metrics.state == ServerState::Leader {
            let max_ack_age = Duration::from_millis(self.raft.config().election_timeout_min);
            return self.liveness.last_quorum_ack().is_some_and(|at| now < at + max_ack_age);
        }
        self.liveness.is_leader_alive(metrics.current_term, now)
    }

    /// Commits a batch as the leader of `term`. That may take any time, but fails once a quorum no longer follows this node.
    pub(crate) async fn commit(&self, term: u64, batch: Bytes) -> Result<u64, NotLeader> {
        let quorum_lost = async {
            loop {
                sleep(self.quorum_timeout).await;
                let is_followed =
                    self.liveness.last_quorum_ack().is_some_and(|at| boottime() < at + self.quorum_timeout);
                if !is_followed && !self.voters().iter().eq([&self.env.me]) {
                    return;
                }
                // Slow links to the followers are one possible cause. Only a test of the links can tell.
                let followers = self.voters().into_iter().filter(|voter| *voter != self.env.me);
                followers.for_each(|follower| self.env.peers.suspects().add(follower, Suspicion::Slow));
            }
        };
        tokio::select! {
            biased;
            committed = self.batch_committer.commit(term, batch) => committed,
            // The entry may still be committed. The proposer repeats the batch with the same number, so it is applied
            // only once.
            () = quorum_lost => Err(NotLeader(None)),
        }
    }

    /// Watches the term in which this node leads, which is 0 while it does not.
    pub(crate) fn watch_leader_term(&self) -> watch::Receiver<u64> {
        self.leader_term.clone()
    }

    /// Returns the leader as far as this replica knows. After the group has stopped it returns `None`, because the last
    /// known leader would never be updated.
    pub(crate) fn leader(&self) -> Option<NodeId> {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        metrics.current_leader.filter(|_| metrics.running_state.is_ok())
    }

    /// Returns all voters and learners.
    pub(crate) fn members(&self) -> BTreeMap<NodeId, MemberInfo> {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        metrics.membership_config.membership().nodes().map(|(id, member)| (*id, member.clone())).collect()
    }

    pub(crate) fn member(&self, id: NodeId) -> Option<MemberInfo> {
        self.raft.metrics().borrow_watched().membership_config.membership().get_node(&id).cloned()
    }

    pub(crate) fn voters(&self) -> BTreeSet<NodeId> {
        self.raft.metrics().borrow_watched().membership_config.voter_ids().collect()
    }

    /// Returns the sets of voters that each need a majority. There are two during joint consensus.
    pub(crate) fn voter_sets(&self) -> Vec<BTreeSet<NodeId>> {
        self.raft.metrics().borrow_watched().membership_config.membership().get_joint_config().clone()
    }

    /// Returns the voters, or an empty set while a membership change is in progress or there are learners.
    pub(crate) fn stable_voters(&self) -> BTreeSet<NodeId> {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        let membership = metrics.membership_config.membership();
        let voters: BTreeSet<NodeId> = membership.voter_ids().collect();
        let settled = metrics.membership_config == metrics.committed_membership_config
            && membership.get_joint_config().len() == 1
            && membership.nodes().count() == voters.len();
        if settled { voters } else { BTreeSet::new() }
    }

    /// Returns whether this replica has a log entry or a snapshot. A stored vote does not count, because a node with an
    /// empty disk has one as soon as it is asked to vote.
    pub(crate) fn has_log(&self) -> bool {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        metrics.last_log_index.is_some() || metrics.last_applied.is_some()
    }

    /// Returns whether this replica has a log or a stored vote.
    pub(crate) async fn is_initialized(&self) -> bool {
        self.raft.is_initialized().await.unwrap_or(false)
    }

    async fn stop(&self) {
        if let Err(error) = self.raft.shutdown().await {
            tracing::error!(group = group_name(self.group_id), %error, "failed to shut down Raft group");
        }
    }
}

/// Returns how long a follower waits for a node-level heartbeat before it considers the leader dead. It varies by node
/// and group, so that not all replicas start an election at once.
fn leader_timeout(config: &openraft::Config, me: NodeId, group_id: GroupId) -> Duration {
    let jitter = stable_hash(&[&me.0.to_le_bytes(), &group_id.0.to_le_bytes()]);
    let range = config.election_timeout_max - config.election_timeout_min;
    // The timeout is noticed up to one heartbeat interval late, so subtract half of one.
    let min_timeout_ms = config.election_timeout_min.saturating_sub(config.heartbeat_interval / 2);
    Duration::from_millis(min_timeout_ms + jitter % range.max(1))
}

#[derive(Default)]
struct RunningGroups {
    groups: BTreeMap<GroupId, Arc<RaftGroup>>,
    shards: BTreeMap<GroupId, Arc<ShardReplica>>,
    /// Set by the shutdown. No group is started afterwards.
    stopping: bool,
}

/// Starts, looks up and stops the Raft groups of this node.
pub(crate) struct RaftGroups {
    env: Arc<RaftGroupEnvironment>,
    running: RwLock<RunningGroups>,
    heartbeat_responses: HeartbeatResponses,
}

impl RaftGroups {
    pub(crate) fn new(env: RaftGroupEnvironment) -> Arc<Self> {
        Arc::new(RaftGroups {
            env: Arc::new(env),
            running: RwLock::default(),
            heartbeat_responses: HeartbeatResponses::default(),
        })
    }

    pub(crate) fn get(&self, group_id: GroupId) -> Option<Arc<RaftGroup>> {
        self.running.read().groups.get(&group_id).cloned()
    }

    /// Returns the state of a shard if it runs on this node.
    pub(crate) fn shard(&self, group_id: GroupId) -> Option<Arc<ShardReplica>> {
        self.running.read().shards.get(&group_id).cloned()
    }

    /// Returns all running groups, ordered by id.
    pub(crate) fn all(&self) -> Vec<Arc<RaftGroup>> {
        self.running.read().groups.values().cloned().collect()
    }

    /// Returns the size of the messages that are in the log but in no file yet. Entries that are not applied count in full.
    pub(crate) fn unsaved_message_bytes(&self) -> u64 {
        let unsaved_bytes = |replica: Arc<ShardReplica>| {
            self.log().group_bytes_after(replica.shard_id().0, replica.last_batch_index().0) + replica.unsaved_bytes()
        };
        self.all().iter().filter_map(|group| self.shard(group.group_id)).map(unsaved_bytes).sum()
    }

    /// Returns the most disk space that wills of this size can take. They can be neither refused nor held back when they
    /// are due.
    pub(crate) fn max_disk_bytes_for_wills(&self, will_bytes: u64) -> u64 {
        // One copy is retained, and each shard may queue one. Each is written to the log, and then to a file.
        let copy_count = 1 + self.running.read().shards.len() as u64;
        2 * copy_count * will_bytes
    }

    pub(crate) fn node_id(&self) -> NodeId {
        self.env.me
    }

    pub(crate) fn addresses(&self) -> &AddressBook {
        &self.env.addresses
    }

    pub(crate) fn heartbeat_responses(&self) -> &HeartbeatResponses {
        &self.heartbeat_responses
    }

    pub(crate) fn links(&self) -> &Arc<LinkHealth> {
        &self.env.links
    }

    pub(crate) fn outdated_peers(&self) -> &OutdatedPeers {
        self.env.peers.outdated()
    }

    pub(crate) fn vote_guard(&self) -> &VoteGuard {
        &self.env.vote_guard
    }

    pub(crate) fn bodies(&self) -> &Arc<BodyStorage> {
        &self.env.bodies
    }

    pub(crate) fn snapshot_dir(&self) -> PathBuf {
        self.env.snapshot_dir.clone()
    }

    pub(crate) fn damage(&self) -> &DamageTracker {
        &self.env.damage
    }

    /// Returns one group's view of the write-ahead log, whether or not the group is running.
    pub(crate) fn log_store(&self, group_id: GroupId) -> LogStore {
        LogStore::new(self.env.log.clone(), group_id)
    }

    /// Returns the write-ahead log that all groups share.
    pub(crate) fn log(&self) -> &RaftLog {
        &self.env.log
    }

    pub(crate) async fn start_roster(&self, state: Arc<dyn ReplicatedState>) -> Result<Arc<RaftGroup>, RaftGroupError> {
        let group = self.open(GroupId::ROSTER, state).await?;
        self.running.write().groups.insert(GroupId::ROSTER, group.clone());
        Ok(group)
    }

    /// Starts a shard from its log and snapshot on disk, if any. Only one task may start and remove shards.
    pub(crate) async fn start_shard(&self, replica: Arc<ShardReplica>) -> Result<Arc<RaftGroup>, RaftGroupError> {
        let group_id = replica.shard_id();
        if self.running.read().stopping {
            return Err(RaftGroupError::Stopping);
        }
        let group = self.open(group_id, replica.clone()).await?;
        // The shutdown may have begun meanwhile, and stops only the groups that it finds. So check again under its
        // lock.
        let stopping = {
            let mut running = self.running.write();
            if !running.stopping {
                running.groups.insert(group_id, group.clone());
                running.shards.insert(group_id, replica);
            }
            running.stopping
        };
        if stopping {
            group.stop().await;
            return Err(RaftGroupError::Stopping);
        }
        Ok(group)
    }

    /// Returns whether the disk holds a log or a snapshot of the group. It does blocking I/O.
    pub(crate) fn has_files(&self, group_id: GroupId) -> bool {
        let snapshot =
            || SnapshotStore::open(&self.env.snapshot_dir, group_id.0).is_ok_and(|found| found.latest().is_some());
        self.env.log.group_state(group_id.0) != GroupState::default() || snapshot()
    }

    /// Restores a group's state from its latest snapshot and starts its Raft instance.
    async fn open(&self, group_id: GroupId, state: Arc<dyn ReplicatedState>) -> Result<Arc<RaftGroup>, RaftGroupError> {
        let dir = self.env.snapshot_dir.clone();
        let copy = state.clone();
        let opening = run_blocking(move || {
            let snapshots = SnapshotStore::open(&dir, group_id.0)?;
            let machine =
                RaftGroupStateMachine::open(group_id, copy, snapshots.clone()).map_err(RaftGroupError::ReadState)?;
            Ok::<_, RaftGroupError>((snapshots, machine))
        });
        let (snapshots, machine) = opening.await.map_err(RaftGroupError::ReadState)??;
        let capture = machine.capture.clone();
        let file_lock = machine.file_lock.clone();
        let heartbeat_acks = Arc::new(HeartbeatAcks::default());
        let network =
            RaftGroupNetwork { group: group_id, env: self.env.clone(), heartbeat_acks: heartbeat_acks.clone() };
        let catch_up_target = self.env.vote_guard.catch_up_target(group_id);
        let store = self
            .log_store(group_id)
            .with_catch_up_target(catch_up_target.clone())
            .map_err(RaftGroupError::ReadState)?;
        let raft = Raft::new(self.env.me, self.env.raft_config.clone(), network, store.clone(), machine)
            .await
            .map_err(|error| RaftGroupError::StartRaft(error.to_string()))?;
        let (sender, leader_term) = watch::channel(0);
        let log = self.env.log.clone();
        let until_stopped = publish_leader_term(raft.clone(), sender);
        let watcher = async move {
            if let Some(reason) = until_stopped.await {
                log.mark_failed(&format!("running Raft group {group_id}"), &io::Error::other(reason));
            }
        };
        self.env.supervisor.spawn("Raft group", watcher.instrument(group_span(group_id)));
        let liveness = Arc::new(RaftGroupLiveness::new(leader_timeout(&self.env.raft_config, self.env.me, group_id)));
        let batch_committer = BatchCommitter::new(raft.clone(), state.clone(), self.env.clock.clone());
        let quorum_timeout = 2 * Duration::from_millis(self.env.raft_config.election_timeout_max);
        let env = self.env.clone();
        let group = RaftGroup {
            group_id,
            raft,
            batch_committer,
            store,
            snapshots,
            state,
            capture,
            file_lock,
            transfer_gate: Arc::new(TransferGate::new(liveness.clone(), leader_term.clone())),
            leader_term,
            liveness,
            heartbeat_acks,
            catch_up_target,
            candidacy_lock: Mutex::default(),
            env,
            quorum_timeout,
        };
        group.update_candidacy();
        Ok(Arc::new(group))
    }

    /// Stops a shard on this node, and deletes its log and snapshots.
    pub(crate) async fn remove_shard(&self, group_id: GroupId) -> Result<(), RaftGroupError> {
        let (group, replica) = {
            let mut running = self.running.write();
            let replica = running.shards.remove(&group_id);
            (running.groups.remove(&group_id), replica)
        };
        if let Some(group) = group {
            group.stop().await;
        }
        if let Some(replica) = replica {
            replica.close();
        }
        // Delete the log first. After a crash, a snapshot without a log is still a valid state, but a log without its
        // snapshot is not.
        let (done, removed) = oneshot::channel();
        self.env.log.remove_group(group_id.0, move |result| drop(done.send(result)));
        removed.await.map_err(io::Error::other).flatten().map_err(RaftGroupError::RemoveFiles)?;
        let dir = self.env.snapshot_dir.clone();
        let removing = run_blocking(move || SnapshotStore::open(&dir, group_id.0)?.remove());
        removing.await.map_err(RaftGroupError::RemoveFiles)??;
        Ok(())
    }

    /// Stops all groups and prevents new ones from starting.
    pub(crate) async fn shutdown(&self) {
        let groups = {
            let mut running = self.running.write();
            running.stopping = true;
            running.shards.clear();
            std::mem::take(&mut running.groups)
        };
        for group in groups.into_values() {
            group.stop().await;
        }
    }
}

/// Publishes the term in which this node leads, until the group stops. Returns the error if it did not stop on request.
///
/// A replica that failed to apply an entry or write a snapshot has dropped out of its group, and the node must not
/// carry on without it.
async fn publish_leader_term(raft: Raft, sender: watch::Sender<u64>) -> Option<String> {
    let mut metrics = raft.server_metrics();
    let state = raft.metrics();
    drop(raft);
    loop {
        let term = {
            let now = metrics.borrow_watched();
            if now.state == ServerState::Leader { now.vote.leader_id.term } else { 0 }
        };
        sender.send_if_modified(|last| std::mem::replace(last, term) != term);
        if metrics.changed().await.is_err() {
            sender.send_replace(0);
            return match &state.borrow_watched().running_state {
                Ok(()) | Err(Fatal::Stopped) => None,
                Err(fatal) => Some(fatal.to_string()),
            };
        }
    }
}
