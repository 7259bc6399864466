//! What leaders do for the others: they log their batches and confirm positions; the roster's grants leases and
//! announces the barrier. Every node has a leader_service; only that of a group's leader answers.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::{BufMut as _, Bytes, BytesMut};
use openraft::async_runtime::WatchReceiver as _;
use parking_lot::Mutex;
use prost::Message as _;
use rollcall_proto::ids::{GroupId, LogIndex, LogTime, NodeEpoch, NodeId};
use rollcall_proto::schema::node::{Behind, FollowUp};
use rollcall_proto::schema::roster::{Batch, NodeState, command};
use rollcall_proto::schema::shard;
use rollcall_state::roster::level::LAST_WORD;
use tokio::sync::{Notify, watch};

use crate::consensus::calendar::Calendar;
use crate::consensus::division::Divisions;
use crate::consensus::groups::{Groups, RaftGroup};
use crate::consensus::lease::LeaseTable;
use crate::consensus::log_writer::NotLeader;
use crate::node::clock::boottime;
use crate::replica::Replica;

/// What became of a batch.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Logged {
    /// At which the leader has applied it.
    pub index: LogIndex,
    /// One for each command of a shard's batch.
    pub outcomes: Vec<shard::Outcome>,
    /// The time of the shard's log a moment ago.
    pub time: LogTime,
    /// What its retained messages have to wait for.
    pub behind: Vec<Behind>,
}

pub(crate) struct LeaderService {
    groups: Arc<Groups>,
    /// The roster's.
    group: Arc<RaftGroup>,
    replica: Arc<Replica>,
    table: Mutex<LeaseTable>,
    /// Locked after the table, and before the roster.
    divisions: Mutex<Divisions>,
    barrier: watch::Sender<LogIndex>,
    changed: Notify,
    calendar: Arc<Calendar>,
}

impl LeaderService {
    pub(crate) fn new(
        groups: Arc<Groups>,
        group: Arc<RaftGroup>,
        replica: Arc<Replica>,
        route_lease: Duration,
    ) -> Self {
        LeaderService {
            groups,
            group,
            replica,
            table: Mutex::new(LeaseTable::new(route_lease)),
            divisions: Mutex::default(),
            barrier: watch::Sender::new(LogIndex(0)),
            changed: Notify::new(),
            calendar: Arc::default(),
        }
    }

    /// Logs a batch in a group that this node leads.
    pub(crate) async fn log(&self, number: GroupId, batch: Bytes) -> Result<Logged, NotLeader> {
        let group = self.groups.get(number).ok_or(NotLeader(None))?;
        let Some(term) = group.leading() else { return Err(NotLeader(group.leader())) };
        if number == GroupId::ROSTER {
            let index = group.log_writer.log(term, self.dated(self.admit(term, batch)?)).await?;
            return Ok(Logged { index: LogIndex(index), outcomes: Vec::new(), time: LogTime(0), behind: Vec::new() });
        }
        let shard = self.groups.shard(number).ok_or(NotLeader(None))?;
        let told = shard::Batch::decode(batch.clone()).map_err(|error| unreadable(&error))?;
        let index = group.log_writer.log(term, batch).await?;
        let outcomes = shard.outcomes_of(&told);
        let behind = shard.behind(&told);
        Ok(Logged { index: LogIndex(index), outcomes, time: shard.log_now(), behind })
    }

    /// What people are told of it happened now. A field that is added at the end is as good as one that was there.
    fn dated(&self, batch: Bytes) -> Bytes {
        if self.replica.roster().level() < LAST_WORD {
            return batch;
        }
        let date = Batch { date: self.calendar.today(), ..Batch::default() };
        let mut dated = BytesMut::with_capacity(batch.len() + date.encoded_len());
        dated.put(batch);
        dated.put(date.encode_to_vec().as_slice());
        dated.freeze()
    }

    pub(crate) fn calendar(&self) -> &Arc<Calendar> {
        &self.calendar
    }

    /// An index at or above that of everything committed in the group before, and its members.
    pub(crate) async fn confirm(&self, number: GroupId) -> Result<(LogIndex, Vec<NodeId>), NotLeader> {
        let group = self.groups.get(number).ok_or(NotLeader(None))?;
        let (_, index) = group.read_index().await?;
        Ok((index, group.settled_members().into_iter().collect()))
    }

    /// What every node would fail to apply is never logged. Nor is a node's death that another leader has found: leases
    /// may have been given to that node since, so whoever leads now must find it dead anew.
    fn admit(&self, term: u64, bytes: Bytes) -> Result<Bytes, NotLeader> {
        let mut batch = Batch::decode(bytes.clone()).map_err(|error| unreadable(&error))?;
        self.notice_election(term);
        let table = self.table.lock();
        let mut changed = false;
        for command in &mut batch.commands {
            if let Some(command::Kind::NodeDown(down)) = &command.kind
                && !table.is_blocked(down.node(), down.epoch())
            {
                command.kind = None;
                changed = true;
            }
        }
        Ok(if changed { batch.encode_to_vec().into() } else { bytes })
    }

    /// Grants a lease. Returns the index that the asking node must have applied before the lease counts.
    pub(crate) async fn ask(&self, request: &FollowUp) -> Result<LogIndex, NotLeader> {
        let node = request.node();
        let epoch = request.node_epoch();
        let applied = LogIndex(request.applied);
        let keeps_up = self.judge_progress(request);
        let (term, index) = self.group.read_index().await?;
        self.notice_election(term);
        let index = {
            let mut table = self.table.lock();
            table.report(node, applied);
            let is_current = self.replica.roster().is_current(node, epoch);
            let mut divisions = self.divisions.lock();
            divisions.report(node, &request.apart().collect::<Vec<_>>(), boottime());
            let is_eligible = is_current && keeps_up && !divisions.is_set_apart(node);
            if is_eligible { table.grant(node, epoch, index, boottime()) } else { None }
        };
        self.changed.notify_one();
        index.ok_or(NotLeader(None))
    }

    /// See [`LeaseTable::keeps_up`].
    fn judge_progress(&self, request: &FollowUp) -> bool {
        let node = request.node();
        let now = boottime();
        let mut table = self.table.lock();
        table.note_progress(*self.replica.applied().borrow(), now);
        let was_lagging = table.is_lagging(node);
        let keeps_up = table.keeps_up(node, LogIndex(request.applied), request.slow_disk, now);
        if !keeps_up && !was_lagging && table.is_in_touch(node, now) {
            let name = self.replica.roster().node(node).map(|node| node.name.clone());
            tracing::warn!(
                node = name,
                slow_disk = request.slow_disk,
                "a node does not keep up: not renewing its lease"
            );
        }
        keeps_up
    }

    pub(crate) fn report(&self, node: NodeId, applied: LogIndex) {
        self.table.lock().report(node, applied);
        self.changed.notify_one();
    }

    pub(crate) fn barrier(&self) -> watch::Receiver<LogIndex> {
        self.barrier.subscribe()
    }

    /// The term this node leads the roster in.
    pub(crate) fn leading(&self) -> Option<u64> {
        self.group.leading()
    }

    /// The node that leads the roster.
    pub(crate) fn leader(&self) -> Option<NodeId> {
        self.group.leader()
    }

    /// Where a member of the cluster is reached.
    pub(crate) fn address_of(&self, member: NodeId) -> Option<String> {
        self.group.address_of(member)
    }

    fn notice_election(&self, term: u64) {
        let mut table = self.table.lock();
        if table.term() < term {
            let members: Vec<NodeId> = self.group.members().into_keys().collect();
            table.elected(term, members, boottime());
            self.divisions.lock().clear();
        }
    }

    /// Sets apart one of each two nodes that are in touch with this one, which leads, but have not reached each other for
    /// `patience`.
    pub(crate) fn judge_divisions(&self, patience: Duration) {
        let now = boottime();
        let table = self.table.lock();
        let mut divisions = self.divisions.lock();
        let living: BTreeMap<NodeId, u64> = {
            let roster = self.replica.roster();
            let current = roster.nodes().filter(|node| roster.is_current(node.id(), node.epoch()));
            let heard = current.filter(|node| table.is_in_touch(node.id(), now) || divisions.is_set_apart(node.id()));
            heard.map(|node| (node.id(), node.connections)).collect()
        };
        let found = divisions.judge(self.replica.me(), &living, patience, now);
        drop((table, divisions));
        for node in found {
            tracing::warn!(
                node = node.to_string(),
                "this node and another do not reach each other: it gets no lease until they do"
            );
        }
    }

    /// Announces the barrier while this node leads.
    pub(crate) async fn run(&self) {
        let mut applied = self.replica.applied();
        let mut metrics = self.group.raft.server_metrics();
        loop {
            let mut next_end = None;
            if let Some(term) = self.leading() {
                self.notice_election(term);
                let now = boottime();
                let mut table = self.table.lock();
                // Before the roster is looked at: a node that the roster takes for stopped and that has come up again has
                // applied more than this.
                let index = *applied.borrow_and_update();
                table.note_progress(index, now);
                let roster = self.replica.roster();
                let has_stopped = |id| roster.node(id).is_some_and(|node| node.state() == NodeState::Stopped);
                let index = table.barrier(index, has_stopped, now);
                drop(roster);
                next_end = table.next_end(now).map(|end| end.since(now));
                drop(table);
                self.barrier.send_if_modified(|last| std::mem::replace(last, index) != index);
            }
            tokio::select! {
                closed = applied.changed() => if closed.is_err() { return },
                closed = metrics.changed() => if closed.is_err() { return },
                () = self.changed.notified() => {}
                () = tokio::time::sleep(next_end.unwrap_or(IDLE)) => {}
            }
        }
    }

    /// Who is in touch, and so could take over the lead.
    pub(crate) fn successor(&self) -> Option<NodeId> {
        let voters = self.group.voters();
        self.table.lock().successor(self.replica.me(), &voters, boottime())
    }

    /// Whether that node has a lease: this node, which leads the roster, has heard from it just now.
    pub(crate) fn is_in_touch(&self, node: NodeId) -> bool {
        self.table.lock().is_in_touch(node, boottime())
    }

    /// Nodes that are up by the roster, but have had no lease for `node_timeout`. From now on they get none.
    pub(crate) fn overdue(&self, node_timeout: Duration) -> Vec<(NodeId, NodeEpoch)> {
        let Some(term) = self.leading() else { return Vec::new() };
        self.notice_election(term);
        // In this order, as everywhere: a reader that waits after a waiting writer must not hold up who holds the other.
        let mut table = self.table.lock();
        let divisions = self.divisions.lock();
        let roster = self.replica.roster();
        let now = boottime();
        if !table.may_judge(self.replica.me(), now) {
            return Vec::new();
        }
        let overdue: Vec<_> = roster
            .nodes()
            // Who is set apart and holds nothing would only come up again, and be overdue again.
            .filter(|node| node.connections > 0 || !divisions.is_set_apart(node.id()))
            .map(|node| (node.id(), node.epoch()))
            .filter(|(id, epoch)| roster.is_current(*id, *epoch))
            .filter(|(id, epoch)| table.is_overdue(*id, *epoch, node_timeout, now))
            .collect();
        for (id, epoch) in &overdue {
            table.block(*id, *epoch);
        }
        overdue
    }
}

/// Looks again at the latest after this time when no lease runs.
const IDLE: Duration = Duration::from_secs(1);

fn unreadable(error: &prost::DecodeError) -> NotLeader {
    tracing::error!(%error, "a batch that cannot be read was refused");
    NotLeader(None)
}
