//! The Raft groups that run on this node: the roster, and the shards it holds. They share the log on disk and the
//! connections to the others, and start and stop at run time.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use openraft::async_runtime::WatchReceiver as _;
use openraft::errors::Fatal;
use openraft::{ReadPolicy, ServerState};
use parking_lot::RwLock;
use rollcall_proto::ids::{GroupId, LogIndex, NodeId};
use rollcall_storage::{GroupState, RaftLog, SnapshotError, Snapshots};
use rollcall_util::supervisor::Supervisor;
use tokio::sync::{oneshot, watch};
use tokio::time::timeout;

use crate::consensus::liveness::Liveness;
use crate::consensus::log_writer::{LogWriter, NotLeader};
use crate::consensus::raft::log::LogStore;
use crate::consensus::raft::machine::Machine;
use crate::consensus::raft::majority::Answered;
use crate::consensus::raft::network::Network;
use crate::consensus::raft::{LogId, Member, Metrics, Raft, TypeConfig};
use crate::consensus::vote_guard::VoteGuard;
use crate::node::blocking::blocking;
use crate::node::clock::{LogClock, boottime};
use crate::node::damage::DamageReport;
use crate::replica::replicated::Replicated;
use crate::replica::shard::ShardReplica;
use crate::transport::addresses::Addresses;
use crate::transport::peers::Peers;

/// Why a group cannot start, or its files cannot be removed.
#[derive(Debug, thiserror::Error)]
pub enum GroupError {
    #[error(transparent)]
    Snapshot(#[from] SnapshotError),
    #[error("the node's state cannot be read: {0}")]
    State(io::Error),
    #[error("Raft cannot start: {0}")]
    Raft(String),
    #[error("its files cannot be removed: {0}")]
    Remove(io::Error),
    #[error("this node is stopping")]
    Stopping,
}

/// One group as it runs on this node.
pub(crate) struct RaftGroup {
    pub number: GroupId,
    pub raft: Raft,
    pub log_writer: LogWriter,
    pub store: LogStore,
    pub snapshots: Snapshots,
    pub replicated: Arc<dyn Replicated>,
    /// The term this node leads in; 0 while it does not.
    leading: watch::Receiver<u64>,
    pub liveness: Arc<Liveness>,
    pub answered: Arc<Answered>,
    ground: Arc<Ground>,
    /// How long a majority is waited for.
    patience: Duration,
}

impl RaftGroup {
    pub(crate) fn metrics(&self) -> Metrics {
        self.raft.metrics().borrow_watched().clone()
    }

    /// The term this node leads in.
    pub(crate) fn leading(&self) -> Option<u64> {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        (metrics.state == ServerState::Leader && metrics.running_state.is_ok()).then_some(metrics.current_term)
    }

    /// The term this node leads in, confirmed by a majority since the call, and an index at or above that of
    /// everything committed before it.
    pub(crate) async fn read_index(&self) -> Result<(u64, LogIndex), NotLeader> {
        let asked = boottime();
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
        let majority = self.answered.majority(self.ground.me, term, asked, &voters);
        timeout(self.patience, majority).await.map_err(|_| NotLeader(None))?;
        // A new leader may not know yet all that was committed before it: none of that comes after its last entry. Later, entries
        // that are not committed must not count, or leases would wait for the disks.
        let is_new = applied.is_none_or(|applied| applied.leader_id.term != term);
        Ok((term, LogIndex(if is_new { index.max(last) } else { index })))
    }

    /// Whether a candidate with this last entry may get this replica's vote.
    pub(crate) fn may_vote_for(&self, last: Option<LogId>) -> bool {
        self.ground.vote_guard.may_vote_for(self.number, last) || self.needs_every_voter()
    }

    /// Lets this replica stand for election, unless it may lack entries that it has acknowledged.
    pub(crate) fn update_candidacy(&self) {
        let may_campaign = self.ground.vote_guard.may_campaign(self.number) || self.needs_every_voter();
        self.raft.runtime_config().elect(may_campaign);
    }

    /// With one or two voters, a committed entry is on all of them. Then one that has lost entries cannot outvote anybody.
    fn needs_every_voter(&self) -> bool {
        matches!(self.voters().len(), 1 | 2)
    }

    /// Where a member of this group is reached.
    pub(crate) fn address_of(&self, id: NodeId) -> Option<String> {
        self.member(id).map(|member| self.ground.addresses.of_member(id, &member.rpc_address))
    }

    /// Raft, ready to change the members: see [`Liveness::wake`].
    pub(crate) async fn awake(&self) -> &Raft {
        self.liveness.wake(&self.raft).await;
        &self.raft
    }

    /// Lets another member lead.
    pub(crate) async fn transfer_leader(&self, to: NodeId) -> Result<(), Fatal<TypeConfig>> {
        self.liveness.hand_over(self.metrics().current_term);
        self.raft.trigger().transfer_leader(to).await
    }

    /// Whether the leader is known to be alive, though Raft itself may not have heard of it for a while.
    pub(crate) fn has_live_leader(&self) -> bool {
        let metrics = self.raft.metrics();
        let now = boottime();
        let metrics = metrics.borrow_watched();
        if metrics.state == ServerState::Leader {
            let patience = Duration::from_millis(self.raft.config().election_timeout_min);
            return self.liveness.followed().is_some_and(|at| now < at + patience);
        }
        self.liveness.is_led(metrics.current_term, now)
    }

    /// Changes when this node begins or ceases to lead; 0 while it does not.
    pub(crate) fn watch_leading(&self) -> watch::Receiver<u64> {
        self.leading.clone()
    }

    /// Nobody, once the group has stopped here: what it knew last would mislead for ever.
    pub(crate) fn leader(&self) -> Option<NodeId> {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        metrics.current_leader.filter(|_| metrics.running_state.is_ok())
    }

    /// Voters and learners.
    pub(crate) fn members(&self) -> BTreeMap<NodeId, Member> {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        metrics.membership_config.membership().nodes().map(|(id, member)| (*id, member.clone())).collect()
    }

    pub(crate) fn member(&self, id: NodeId) -> Option<Member> {
        self.raft.metrics().borrow_watched().membership_config.membership().get_node(&id).cloned()
    }

    pub(crate) fn voters(&self) -> BTreeSet<NodeId> {
        self.raft.metrics().borrow_watched().membership_config.voter_ids().collect()
    }

    /// The voters, if no change of members is under way and nobody is still learning.
    pub(crate) fn settled_members(&self) -> BTreeSet<NodeId> {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        let membership = metrics.membership_config.membership();
        let voters: BTreeSet<NodeId> = membership.voter_ids().collect();
        let settled = metrics.membership_config == metrics.committed_membership_config
            && membership.get_joint_config().len() == 1
            && membership.nodes().count() == voters.len();
        if settled { voters } else { BTreeSet::new() }
    }

    /// Whether there is an entry here, or a snapshot in the place of entries. A vote alone is none: whoever has lost its disk
    /// has one again as soon as it was asked for it.
    pub(crate) fn has_log(&self) -> bool {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        metrics.last_log_index.is_some() || metrics.last_applied.is_some()
    }

    /// It has a log, or somebody has asked for its vote.
    pub(crate) async fn is_formed_here(&self) -> bool {
        self.raft.is_initialized().await.unwrap_or(false)
    }

    async fn stop(&self) {
        if let Err(error) = self.raft.shutdown().await {
            tracing::error!(group = self.number.0, %error, "Raft did not stop cleanly");
        }
    }
}

/// How long a leader may be silent. It differs by node and group: else all would stand for election at once.
fn silence(config: &openraft::Config, me: NodeId, number: GroupId) -> Duration {
    let mut hasher = DefaultHasher::new();
    (me, number).hash(&mut hasher);
    let range = config.election_timeout_max - config.election_timeout_min;
    // It is noticed up to one heartbeat later.
    let least = config.election_timeout_min.saturating_sub(config.heartbeat_interval / 2);
    Duration::from_millis(least + hasher.finish() % range.max(1))
}

/// What the groups stand on.
pub(crate) struct Ground {
    pub me: NodeId,
    pub log: RaftLog,
    /// The folder of all groups' snapshots.
    pub snapshots: PathBuf,
    pub peers: Peers,
    pub rpc_address: String,
    pub raft_config: Arc<openraft::Config>,
    /// The time of the roster's log.
    pub clock: Arc<LogClock>,
    pub addresses: Addresses,
    pub vote_guard: VoteGuard,
    pub damage: DamageReport,
    pub supervisor: Supervisor,
}

#[derive(Default)]
struct Running {
    groups: BTreeMap<GroupId, Arc<RaftGroup>>,
    shards: BTreeMap<GroupId, Arc<ShardReplica>>,
    stopping: bool,
}

pub(crate) struct Groups {
    ground: Arc<Ground>,
    running: RwLock<Running>,
}

impl Groups {
    pub(crate) fn new(ground: Ground) -> Arc<Self> {
        Arc::new(Groups { ground: Arc::new(ground), running: RwLock::default() })
    }

    pub(crate) fn get(&self, number: GroupId) -> Option<Arc<RaftGroup>> {
        self.running.read().groups.get(&number).cloned()
    }

    pub(crate) fn shard(&self, number: GroupId) -> Option<Arc<ShardReplica>> {
        self.running.read().shards.get(&number).cloned()
    }

    /// In the order of their numbers.
    pub(crate) fn all(&self) -> Vec<Arc<RaftGroup>> {
        self.running.read().groups.values().cloned().collect()
    }

    pub(crate) fn me(&self) -> NodeId {
        self.ground.me
    }

    pub(crate) fn addresses(&self) -> &Addresses {
        &self.ground.addresses
    }

    pub(crate) fn vote_guard(&self) -> &VoteGuard {
        &self.ground.vote_guard
    }

    pub(crate) fn damage(&self) -> &DamageReport {
        &self.ground.damage
    }

    /// One group's part of the log, whether or not the group runs.
    pub(crate) fn store(&self, number: GroupId) -> LogStore {
        LogStore::new(self.ground.log.clone(), number)
    }

    pub(crate) fn log(&self) -> &RaftLog {
        &self.ground.log
    }

    pub(crate) async fn start_roster(&self, replicated: Arc<dyn Replicated>) -> Result<Arc<RaftGroup>, GroupError> {
        let group = self.open(GroupId::ROSTER, replicated).await?;
        self.running.write().groups.insert(GroupId::ROSTER, group.clone());
        Ok(group)
    }

    /// From what the disk holds of it, which may be nothing. Only one task starts and stops shards.
    pub(crate) async fn start_shard(&self, replica: Arc<ShardReplica>) -> Result<Arc<RaftGroup>, GroupError> {
        let number = replica.number();
        if self.running.read().stopping {
            return Err(GroupError::Stopping);
        }
        let group = self.open(number, replica.clone()).await?;
        let stopping = {
            let mut running = self.running.write();
            if !running.stopping {
                running.groups.insert(number, group.clone());
                running.shards.insert(number, replica);
            }
            running.stopping
        };
        if stopping {
            group.stop().await;
            return Err(GroupError::Stopping);
        }
        Ok(group)
    }

    /// Whether the disk holds anything of it. It reads files.
    pub(crate) fn has_files(&self, number: GroupId) -> bool {
        let snapshot = || Snapshots::open(&self.ground.snapshots, number.0).is_ok_and(|found| found.latest().is_some());
        self.ground.log.state(number.0) != GroupState::default() || snapshot()
    }

    async fn open(&self, number: GroupId, replicated: Arc<dyn Replicated>) -> Result<Arc<RaftGroup>, GroupError> {
        let dir = self.ground.snapshots.clone();
        let copy = replicated.clone();
        let opening = blocking(move || {
            let snapshots = Snapshots::open(&dir, number.0)?;
            let machine = Machine::open(number, copy, snapshots.clone()).map_err(GroupError::State)?;
            Ok::<_, GroupError>((snapshots, machine))
        });
        let (snapshots, machine) = opening.await.map_err(GroupError::State)??;
        let answered = Arc::new(Answered::default());
        let network = Network { group: number, ground: self.ground.clone(), answered: answered.clone() };
        let store = self.store(number);
        let raft = Raft::new(self.ground.me, self.ground.raft_config.clone(), network, store.clone(), machine)
            .await
            .map_err(|error| GroupError::Raft(error.to_string()))?;
        let (leads, leading) = watch::channel(0);
        let log = self.ground.log.clone();
        let until_stopped = tell_leading(raft.clone(), leads);
        self.ground.supervisor.spawn("Raft group", async move {
            if let Some(why) = until_stopped.await {
                log.condemn(&format!("running Raft group {number}"), &io::Error::other(why));
            }
        });
        let liveness = Arc::new(Liveness::new(silence(&self.ground.raft_config, self.ground.me, number)));
        let log_writer = LogWriter::new(raft.clone(), replicated.clone(), self.ground.clock.clone(), liveness.clone());
        let patience = 2 * Duration::from_millis(self.ground.raft_config.election_timeout_max);
        let ground = self.ground.clone();
        let group = RaftGroup {
            number,
            raft,
            log_writer,
            store,
            snapshots,
            replicated,
            leading,
            liveness,
            answered,
            ground,
            patience,
        };
        group.update_candidacy();
        Ok(Arc::new(group))
    }

    /// Stops a shard on this node and removes what the disk holds of it.
    pub(crate) async fn remove_shard(&self, number: GroupId) -> Result<(), GroupError> {
        let (group, replica) = {
            let mut running = self.running.write();
            let replica = running.shards.remove(&number);
            (running.groups.remove(&number), replica)
        };
        if let Some(group) = group {
            group.stop().await;
        }
        if let Some(replica) = replica {
            replica.end();
        }
        // The log first: a snapshot without a log is a beginning, a log without what came before it is none.
        let (done, forgotten) = oneshot::channel();
        self.ground.log.forget(number.0, move |result| drop(done.send(result)));
        forgotten.await.map_err(io::Error::other).flatten().map_err(GroupError::Remove)?;
        let dir = self.ground.snapshots.clone();
        let removing = blocking(move || Snapshots::open(&dir, number.0)?.remove());
        removing.await.map_err(GroupError::Remove)??;
        Ok(())
    }

    /// Stops all; none is started after it, and nobody finds them any more.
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

/// Until the group stops; why, if nobody has asked it to. A group that could not write a snapshot, or apply an entry, is
/// no part of its group any more, and a node must not go on as if it were.
async fn tell_leading(raft: Raft, leads: watch::Sender<u64>) -> Option<String> {
    let mut metrics = raft.server_metrics();
    let state = raft.metrics();
    drop(raft);
    loop {
        let term = {
            let now = metrics.borrow_watched();
            if now.state == ServerState::Leader { now.vote.leader_id.term } else { 0 }
        };
        leads.send_if_modified(|last| std::mem::replace(last, term) != term);
        if metrics.changed().await.is_err() {
            leads.send_replace(0);
            return match &state.borrow_watched().running_state {
                Ok(()) | Err(Fatal::Stopped) => None,
                Err(fatal) => Some(fatal.to_string()),
            };
        }
    }
}
