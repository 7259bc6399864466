//! Takes a node's batch to whoever leads its group, again and again until it is settled.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use rollcall_proto::ids::{GroupId, LogIndex, LogTime, NodeId};
use rollcall_proto::schema::node::{ConfirmRequest, ProposeRequest, confirm_reply, propose_reply};
use tokio::time::{Instant, sleep, timeout, timeout_at};
use tonic::{Response, Status};

use crate::consensus::context::NodeContext;
use crate::consensus::leader_service::Logged;
use crate::consensus::log_writer::NotLeader;
use crate::node::clock::boottime;
use crate::replica::pending::Flight;
use crate::transport::peers::patience;

/// Before something is offered again: nobody leads, or the leader cannot be reached.
const RETRY: Duration = Duration::from_millis(20);
/// How often the caller is told again of a batch that is logged, but not applied here.
const LOGGED_REPEAT_INTERVAL: Duration = Duration::from_millis(100);
/// Hints that are followed without having found a leader.
const HINTS_IN_A_ROW: u32 = 2;
/// Questions by which a leader is found at once or not at all: to a member that does not lead, and to whom it names.
const ASKED_AT_ONCE: usize = 3;

/// Who leads a group, and where it is reached.
pub(crate) struct Leader {
    pub node: NodeId,
    pub address: String,
}

/// One group's.
#[derive(Clone)]
pub(crate) struct LeaderClient {
    context: Arc<NodeContext>,
    group: GroupId,
    /// Who led when this node, which has no replica or a mistaken one, was last told.
    known: Option<NodeId>,
    /// Hints followed in a row, none of which led to a leader.
    hints: u32,
    /// Which member a node that knows nothing asks next.
    turn: usize,
    /// Whether this node's own replica may say who leads.
    own_view: bool,
}

impl LeaderClient {
    pub(crate) fn new(context: Arc<NodeContext>, group: GroupId) -> Self {
        LeaderClient { context, group, known: None, hints: 0, turn: 0, own_view: true }
    }

    /// Asks the group's members, whatever this node's own replica believes.
    pub(crate) fn elsewhere(context: Arc<NodeContext>, group: GroupId) -> Self {
        LeaderClient { own_view: false, ..LeaderClient::new(context, group) }
    }

    /// Until the batch in flight is settled or given up. Offering it again is harmless: its number is known. `logged` is
    /// told what the leader made of it, and is told again while the batch is not applied here: this node's replica may be moving away.
    pub(crate) async fn offer<R>(&mut self, batch: Bytes, flight: &Flight<R>, logged: impl Fn(&Logged)) {
        let began = boottime();
        let mut settled = flight.watch();
        while !flight.is_empty() {
            let said = tokio::select! {
                said = self.submit(batch.clone()) => said,
                _ = settled.changed() => continue,
            };
            match said {
                // It comes to this node with the log. Only if that takes very long, ask again.
                Ok(said) => {
                    let deadline = Instant::now() + self.context.config.claim_timeout;
                    while Instant::now() < deadline {
                        logged(&said);
                        if timeout(LOGGED_REPEAT_INTERVAL, settled.changed()).await.is_ok() {
                            break;
                        }
                    }
                }
                Err(NotLeader(_)) => sleep(RETRY).await,
            }
        }
        let meters = &self.context.config.meters;
        let meters = if self.group == GroupId::ROSTER { &meters.roster } else { &meters.shards };
        meters.commit.record(boottime().since(began));
    }

    async fn submit(&mut self, batch: Bytes) -> Result<Logged, NotLeader> {
        let Some(leader) = self.leader() else { return Err(self.learn(NotLeader(None))) };
        let context = self.context.clone();
        let within = patience(context.config.rpc_timeout, batch.len());
        let said = if leader == context.replica.me() {
            timeout(within, context.leader_service.log(self.group, batch)).await.unwrap_or(Err(NotLeader(None)))
        } else {
            self.submit_to(leader, batch).await
        };
        if said.is_ok() {
            self.remember(leader);
        }
        said.map_err(|no| self.learn(no))
    }

    async fn submit_to(&self, leader: NodeId, batch: Bytes) -> Result<Logged, NotLeader> {
        let address = self.address_of(leader).ok_or(NotLeader(None))?;
        let mut client = self.context.peers.client(&address).map_err(|_| NotLeader(None))?;
        let group = self.group;
        let within = patience(self.context.config.rpc_timeout, batch.len());
        // A task of its own: the log often brings the batch here before the answer comes, and to cancel the call then,
        // batch after batch, is more work for both ends than to let it be answered.
        let asking =
            tokio::spawn(
                async move { timeout(within, client.propose(ProposeRequest { batch, group: group.0 })).await },
            );
        let reply = answered(asking.await.map_err(|_| NotLeader(None))?, &address)?;
        match reply.result {
            Some(propose_reply::Result::Applied(index)) => Ok(Logged {
                index: LogIndex(index),
                outcomes: reply.outcomes,
                time: LogTime(reply.time),
                behind: reply.behind,
            }),
            Some(propose_reply::Result::NotLeader(hint)) => Err(NotLeader(hint.known_leader())),
            None => Err(NotLeader(None)),
        }
    }

    /// An index at or above that of everything committed in the group when it was asked; and the group's members, if
    /// they are settled.
    pub(crate) async fn confirm(&mut self) -> Result<(LogIndex, Vec<NodeId>), NotLeader> {
        let Some(leader) = self.leader() else { return Err(self.learn(NotLeader(None))) };
        let context = self.context.clone();
        let said = if leader == context.replica.me() {
            let confirming = timeout(context.config.rpc_timeout, context.leader_service.confirm(self.group));
            confirming.await.unwrap_or(Err(NotLeader(None)))
        } else {
            self.confirm_with(leader).await
        };
        if said.is_ok() {
            self.remember(leader);
        }
        said.map_err(|no| self.learn(no))
    }

    async fn confirm_with(&self, leader: NodeId) -> Result<(LogIndex, Vec<NodeId>), NotLeader> {
        let address = self.address_of(leader).ok_or(NotLeader(None))?;
        let mut client = self.context.peers.client(&address).map_err(|_| NotLeader(None))?;
        let asking = client.confirm(ConfirmRequest { group: self.group.0 });
        let reply = answered(timeout(self.context.config.rpc_timeout, asking).await, &address)?;
        match &reply.result {
            Some(confirm_reply::Result::Index(index)) => Ok((LogIndex(*index), reply.members().collect())),
            Some(confirm_reply::Result::NotLeader(hint)) => Err(NotLeader(hint.known_leader())),
            None => Err(NotLeader(None)),
        }
    }

    /// As [`Self::confirm`], until it is answered.
    pub(crate) async fn confirm_patiently(&mut self) -> LogIndex {
        loop {
            match self.confirm().await {
                Ok((index, _)) => return index,
                Err(NotLeader(_)) => sleep(RETRY).await,
            }
        }
    }

    /// The group's members by its leader; `None` if it cannot be found at once, or they are not settled.
    pub(crate) async fn settled_members(&mut self) -> Option<Vec<NodeId>> {
        for _ in 0..ASKED_AT_ONCE {
            if let Ok((_, members)) = self.confirm().await {
                return (!members.is_empty()).then_some(members);
            }
        }
        None
    }

    /// By its own word; `None` if it is not found at once.
    pub(crate) async fn find_leader(&mut self) -> Option<Leader> {
        for _ in 0..ASKED_AT_ONCE {
            if self.confirm().await.is_ok() {
                let node = self.leader()?;
                return Some(Leader { node, address: self.address_of(node)? });
            }
        }
        None
    }

    fn leader_known_here(&self) -> Option<NodeId> {
        if !self.own_view {
            return None;
        }
        self.context.groups.get(self.group).and_then(|group| group.leader())
    }

    /// Who is to be asked: whoever was named last, else who leads by this node's own replica, else the members in turn.
    fn leader(&self) -> Option<NodeId> {
        self.known.or_else(|| self.leader_known_here()).or_else(|| {
            let roster = self.context.replica.roster();
            let placement = roster.placement(self.group)?;
            let me = self.context.replica.me();
            let others: Vec<NodeId> = placement.members().filter(|member| *member != me).collect();
            others.get(self.turn % others.len().max(1)).copied()
        })
    }

    /// Where a replica of its own tells who leads, it is the first to hear of another.
    fn remember(&mut self, leader: NodeId) {
        self.hints = 0;
        self.known = self.leader_known_here().is_none().then_some(leader);
    }

    /// A hint is followed, but not for ever: who has stopped may name itself, or two each other. Without one, the next
    /// member is asked.
    fn learn(&mut self, no: NotLeader) -> NotLeader {
        self.known = no.0.filter(|_| self.hints < HINTS_IN_A_ROW);
        if self.known.is_some() {
            self.hints += 1;
        } else {
            self.hints = 0;
            self.turn = self.turn.wrapping_add(1);
        }
        no
    }

    fn address_of(&self, node: NodeId) -> Option<String> {
        let groups = &self.context.groups;
        groups.addresses().of(node).or_else(|| groups.get(self.group)?.address_of(node))
    }
}

fn answered<T>(
    answer: Result<Result<Response<T>, Status>, tokio::time::error::Elapsed>,
    address: &str,
) -> Result<T, NotLeader> {
    match answer {
        Ok(Ok(reply)) => Ok(reply.into_inner()),
        Ok(Err(status)) => {
            tracing::debug!(%status, %address, "the leader did not answer");
            Err(NotLeader(None))
        }
        Err(_) => Err(NotLeader(None)),
    }
}

/// Commands in a batch by which a lane counts as busy.
const BUSY: u32 = 8;

/// When the next batch leaves. Whoever sends one command after the other's answer waits for nothing but the log; the more
/// commands came together, the longer the next batch gathers more, up to the whole interval: fewer entries for as much. Once as
/// many have gathered, those whose answers came have most likely sent their next ones, and there is no more to wait for.
#[derive(Debug, Default)]
pub(crate) struct Pace {
    last: Option<(Instant, usize)>,
}

impl Pace {
    /// `gathered` waits until there are so many commands.
    pub(crate) async fn keep<F: Future<Output = ()>>(&self, interval: Duration, gathered: impl FnOnce(usize) -> F) {
        let Some((left, commands)) = self.last else { return };
        let next = left + gap(interval, commands);
        // The runtime's clock ticks in milliseconds: also a sleep that is over already may last until the next.
        if next > Instant::now() {
            drop(timeout_at(next, gathered(commands)).await);
        }
    }

    pub(crate) fn leaves(&mut self, commands: usize) {
        self.last = Some((Instant::now(), commands));
    }
}

fn gap(interval: Duration, commands: usize) -> Duration {
    let others = u32::try_from(commands.saturating_sub(1)).unwrap_or(BUSY);
    interval * others.min(BUSY) / BUSY
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_more_commands_came_together_the_longer_the_next_batch_gathers_up_to_the_interval() {
        let interval = Duration::from_millis(4);
        assert_eq!(gap(interval, 0), Duration::ZERO);
        assert_eq!(gap(interval, 1), Duration::ZERO);
        assert_eq!(gap(interval, 5), Duration::from_millis(2));
        assert_eq!(gap(interval, 9), interval);
        assert_eq!(gap(interval, usize::MAX), interval);
    }

    #[tokio::test(start_paused = true)]
    async fn nothing_is_waited_for_once_as_many_commands_have_gathered_as_the_last_batch_had() {
        let interval = Duration::from_millis(4);
        let mut pace = Pace::default();
        pace.leaves(50);
        let began = Instant::now();
        pace.keep(interval, |commands| async move { assert_eq!(commands, 50) }).await;
        assert_eq!(began.elapsed(), Duration::ZERO);
        pace.keep(interval, |_| std::future::pending()).await;
        assert_eq!(began.elapsed(), interval, "as no more come");
    }
}
