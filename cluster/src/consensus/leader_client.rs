//! Takes a node's batch to whoever leads its group, again and again until it is settled.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use rollcall_proto::ids::{GroupId, LogIndex, LogTime, NodeId};
use rollcall_proto::schema::node::{ConfirmRequest, ProposeRequest, confirm_reply, propose_reply};
use tokio::time::{Instant, sleep, timeout, timeout_at};
use tonic::{Response, Status};

use crate::consensus::context::NodeContext;
use crate::consensus::leader_service::CommittedBatch;
use crate::consensus::log_writer::NotLeader;
use crate::node::clock::boottime;
use crate::replica::pending::InFlightBatch;
use crate::transport::peers::timeout_for_size;

/// Before something is offered again: nobody leads, or the leader cannot be reached.
const RETRY_INTERVAL: Duration = Duration::from_millis(20);
/// How often the caller is told again of a batch that is logged, but not applied here.
const LOGGED_REPEAT_INTERVAL: Duration = Duration::from_millis(100);
/// Hints that are followed without having found a leader.
const MAX_CONSECUTIVE_HINTS: u32 = 2;
/// Questions by which a leader is found at once or not at all: to a member that does not lead, and to whom it names.
const MAX_LEADER_LOOKUPS: usize = 3;

/// Who leads a group, and where it is reached.
pub(crate) struct LeaderAddress {
    pub node: NodeId,
    pub address: String,
}

/// One group's.
#[derive(Clone)]
pub(crate) struct LeaderClient {
    context: Arc<NodeContext>,
    group: GroupId,
    /// Who led when this node, which has no replica or a mistaken one, was last told.
    leader_hint: Option<NodeId>,
    /// Hints followed in a row, none of which led to a leader.
    consecutive_hints: u32,
    /// Which member a node that knows nothing asks next.
    next_member: usize,
    /// Whether this node's own replica may say who leads.
    trusts_local_replica: bool,
}

impl LeaderClient {
    pub(crate) fn new(context: Arc<NodeContext>, group: GroupId) -> Self {
        LeaderClient { context, group, leader_hint: None, consecutive_hints: 0, next_member: 0, trusts_local_replica: true }
    }

    /// Asks the group's members, whatever this node's own replica believes.
    pub(crate) fn ignoring_local_replica(context: Arc<NodeContext>, group: GroupId) -> Self {
        LeaderClient { trusts_local_replica: false, ..LeaderClient::new(context, group) }
    }

    /// Until the batch in flight is settled or given up. Offering it again is harmless: its number is known. `logged` is
    /// told what the leader made of it, and is told again while the batch is not applied here: this node's replica may be moving away.
    pub(crate) async fn propose_until_settled<R>(&mut self, batch: Bytes, in_flight: &InFlightBatch<R>, on_committed: impl Fn(&CommittedBatch)) {
        let started_at = boottime();
        let mut settled = in_flight.watch();
        while !in_flight.is_empty() {
            let response = tokio::select! {
                response = self.propose_once(batch.clone()) => response,
                _ = settled.changed() => continue,
            };
            match response {
                // It comes to this node with the log. Only if that takes very long, ask again.
                Ok(response) => {
                    let deadline = Instant::now() + self.context.config.claim_timeout;
                    while Instant::now() < deadline {
                        on_committed(&response);
                        if timeout(LOGGED_REPEAT_INTERVAL, settled.changed()).await.is_ok() {
                            break;
                        }
                    }
                }
                Err(NotLeader(_)) => sleep(RETRY_INTERVAL).await,
            }
        }
        let meters = &self.context.config.meters;
        let meters = if self.group == GroupId::ROSTER { &meters.roster } else { &meters.shards };
        meters.commit_latency.record(boottime().since(started_at));
    }

    async fn propose_once(&mut self, batch: Bytes) -> Result<CommittedBatch, NotLeader> {
        let Some(leader) = self.presumed_leader() else { return Err(self.record_redirect(NotLeader(None))) };
        let context = self.context.clone();
        let request_timeout = timeout_for_size(context.config.rpc_timeout, batch.len());
        let response = if leader == context.replica.node_id() {
            timeout(request_timeout, context.leader_service.commit_batch(self.group, batch)).await.unwrap_or(Err(NotLeader(None)))
        } else {
            self.propose_remotely(leader, batch).await
        };
        if response.is_ok() {
            self.record_success(leader);
        }
        response.map_err(|not_leader| self.record_redirect(not_leader))
    }

    async fn propose_remotely(&self, leader: NodeId, batch: Bytes) -> Result<CommittedBatch, NotLeader> {
        let address = self.address_of(leader).ok_or(NotLeader(None))?;
        let mut client = self.context.peers.client(&address).map_err(|_| NotLeader(None))?;
        let group = self.group;
        let request_timeout = timeout_for_size(self.context.config.rpc_timeout, batch.len());
        // A task of its own: the log often brings the batch here before the answer comes, and to cancel the call then,
        // batch after batch, is more work for both ends than to let it be answered.
        let call =
            tokio::spawn(
                async move { timeout(request_timeout, client.propose(ProposeRequest { batch, group: group.0 })).await },
            );
        let reply = unwrap_response(call.await.map_err(|_| NotLeader(None))?, &address)?;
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

    /// An index at or above that of everything committed in the group when it was asked; and the group's members, if
    /// they are settled.
    pub(crate) async fn read_index(&mut self) -> Result<(LogIndex, Vec<NodeId>), NotLeader> {
        let Some(leader) = self.presumed_leader() else { return Err(self.record_redirect(NotLeader(None))) };
        let context = self.context.clone();
        let response = if leader == context.replica.node_id() {
            let reading = timeout(context.config.rpc_timeout, context.leader_service.read_index(self.group));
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
        let address = self.address_of(leader).ok_or(NotLeader(None))?;
        let mut client = self.context.peers.client(&address).map_err(|_| NotLeader(None))?;
        let call = client.confirm(ConfirmRequest { group: self.group.0 });
        let reply = unwrap_response(timeout(self.context.config.rpc_timeout, call).await, &address)?;
        match &reply.result {
            Some(confirm_reply::Result::Index(index)) => Ok((LogIndex(*index), reply.members().collect())),
            Some(confirm_reply::Result::NotLeader(hint)) => Err(NotLeader(hint.known_leader())),
            None => Err(NotLeader(None)),
        }
    }

    /// As [`Self::confirm`], until it is answered.
    pub(crate) async fn read_index_with_retries(&mut self) -> LogIndex {
        loop {
            match self.read_index().await {
                Ok((index, _)) => return index,
                Err(NotLeader(_)) => sleep(RETRY_INTERVAL).await,
            }
        }
    }

    /// The group's members by its leader; `None` if it cannot be found at once, or they are not settled.
    pub(crate) async fn stable_voters(&mut self) -> Option<Vec<NodeId>> {
        for _ in 0..MAX_LEADER_LOOKUPS {
            if let Ok((_, members)) = self.read_index().await {
                return (!members.is_empty()).then_some(members);
            }
        }
        None
    }

    /// By its own word; `None` if it is not found at once.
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
        self.context.groups.get(self.group).and_then(|group| group.leader())
    }

    /// Who is to be asked: whoever was named last, else who leads by this node's own replica, else the members in turn.
    fn presumed_leader(&self) -> Option<NodeId> {
        self.leader_hint.or_else(|| self.leader_of_local_replica()).or_else(|| {
            let roster = self.context.replica.roster();
            let placement = roster.placement(self.group)?;
            let me = self.context.replica.node_id();
            let others: Vec<NodeId> = placement.members().filter(|member| *member != me).collect();
            others.get(self.next_member % others.len().max(1)).copied()
        })
    }

    /// Where a replica of its own tells who leads, it is the first to hear of another.
    fn record_success(&mut self, leader: NodeId) {
        self.consecutive_hints = 0;
        self.leader_hint = self.leader_of_local_replica().is_none().then_some(leader);
    }

    /// A hint is followed, but not for ever: who has stopped may name itself, or two each other. Without one, the next
    /// member is asked.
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
        let groups = &self.context.groups;
        groups.addresses().lookup(node).or_else(|| groups.get(self.group)?.address_of(node))
    }
}

fn unwrap_response<T>(
    response: Result<Result<Response<T>, Status>, tokio::time::error::Elapsed>,
    address: &str,
) -> Result<T, NotLeader> {
    match response {
        Ok(Ok(reply)) => Ok(reply.into_inner()),
        Ok(Err(status)) => {
            tracing::debug!(%status, %address, "the leader did not answer");
            Err(NotLeader(None))
        }
        Err(_) => Err(NotLeader(None)),
    }
}

/// Commands in a batch by which a lane counts as busy.
const BUSY_BATCH_COMMANDS: u32 = 8;

/// When the next batch leaves. Whoever sends one command after the other's answer waits for nothing but the log; the more
/// commands came together, the longer the next batch gathers more, up to the whole interval: fewer entries for as much. Once as
/// many have gathered, those whose answers came have most likely sent their next ones, and there is no more to wait for.
#[derive(Debug, Default)]
pub(crate) struct BatchPacer {
    last_batch: Option<(Instant, usize)>,
}

impl BatchPacer {
    /// `gathered` waits until there are so many commands.
    pub(crate) async fn wait_for_next_batch<F: Future<Output = ()>>(&self, interval: Duration, wait_for_commands: impl FnOnce(usize) -> F) {
        let Some((sent_at, commands)) = self.last_batch else { return };
        let next = sent_at + batch_delay(interval, commands);
        // The runtime's clock ticks in milliseconds: also a sleep that is over already may last until the next.
        if next > Instant::now() {
            drop(timeout_at(next, wait_for_commands(commands)).await);
        }
    }

    pub(crate) fn record_batch(&mut self, commands: usize) {
        self.last_batch = Some((Instant::now(), commands));
    }
}

fn batch_delay(interval: Duration, commands: usize) -> Duration {
    let others = u32::try_from(commands.saturating_sub(1)).unwrap_or(BUSY_BATCH_COMMANDS);
    interval * others.min(BUSY_BATCH_COMMANDS) / BUSY_BATCH_COMMANDS
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn batch_delay_grows_with_previous_batch_size_up_to_interval() {
        let interval = Duration::from_millis(4);
        assert_eq!(batch_delay(interval, 0), Duration::ZERO);
        assert_eq!(batch_delay(interval, 1), Duration::ZERO);
        assert_eq!(batch_delay(interval, 5), Duration::from_millis(2));
        assert_eq!(batch_delay(interval, 9), interval);
        assert_eq!(batch_delay(interval, usize::MAX), interval);
    }

    #[tokio::test(start_paused = true)]
    async fn delay_ends_once_batch_is_as_large_as_previous_one() {
        let interval = Duration::from_millis(4);
        let mut pacer = BatchPacer::default();
        pacer.record_batch(50);
        let started_at = Instant::now();
        pacer.wait_for_next_batch(interval, |commands| async move { assert_eq!(commands, 50) }).await;
        assert_eq!(started_at.elapsed(), Duration::ZERO);
        pacer.wait_for_next_batch(interval, |_| std::future::pending()).await;
        assert_eq!(started_at.elapsed(), interval, "as no more come");
    }
}
