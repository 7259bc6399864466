//! One node's way to one shard: its commands in numbered batches, one in flight; and its questions, those of one moment
//! as one.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use prost::Message as _;
use rollcall_proto::ids::{GroupId, LogIndex, LogTime, NodeEpoch};
use rollcall_proto::schema::node::Behind;
use rollcall_proto::schema::shard::{Batch, Command, Outcome, command, outcome};
use rollcall_proto::time::BootTime;
use rollcall_state::inbox::is_of_client;
use rollcall_state::message::from_body;
use rollcall_state::roster::Owner;
use rollcall_state::roster::level::{LAST_WORD, RETAINED_ORDER};
use tokio::sync::{Notify, oneshot};

use super::answer::ShardAnswer;
use super::queue::{Asked, Queue, Reply};
use super::turns::Turns;
use crate::consensus::context::NodeContext;
use crate::consensus::leader_client::LeaderClient;
use crate::consensus::leader_service::Logged;
use crate::consensus::propose::{Numbering, Proposer, Waiting};
use crate::consensus::unavailable::Unavailable;
use crate::node::clock::{LogClock, boottime};
use crate::replica::pending::Flight;
use crate::replica::shard::Submitter;

pub(crate) struct ShardClient {
    number: GroupId,
    context: Arc<NodeContext>,
    queue: Queue,
    flight: Flight<Reply>,
    /// Messages of the last batch that came too late, by their place in it, and who waits for them.
    late: Mutex<Vec<(usize, Reply)>>,
    /// The time of the shard's log, as far as this node has heard of it.
    clock: LogClock,
    turns: Arc<Turns>,
    /// Who waits for the next question's answer.
    asking: Mutex<Vec<oneshot::Sender<LogIndex>>>,
    asked: Notify,
    /// When the log last said that an inbox is full.
    told_of_full: Mutex<Option<BootTime>>,
}

/// Between two words about full inboxes.
const TELL_AGAIN: Duration = Duration::from_secs(60);

impl ShardClient {
    pub(crate) fn open(context: Arc<NodeContext>, number: GroupId) -> Arc<Self> {
        let queue = Queue::new(context.config.shard_queue, context.config.shard_queue_bytes);
        let client = Arc::new(ShardClient {
            number,
            context: context.clone(),
            queue,
            flight: Flight::default(),
            late: Mutex::default(),
            clock: LogClock::default(),
            turns: Arc::default(),
            asking: Mutex::default(),
            asked: Notify::new(),
            told_of_full: Mutex::default(),
        });
        let leader_client = LeaderClient::new(context.clone(), number);
        let waiting = ShardQueue { client: client.clone(), lapses: context.leases.lapses() };
        context.config.supervisor.spawn("shard proposer", Proposer::new(&context, number, waiting).run());
        context.config.supervisor.spawn("shard reads", client.clone().ask(leader_client));
        client
    }

    pub(crate) fn queue(&self) -> &Queue {
        &self.queue
    }

    pub(super) fn turns(&self) -> &Turns {
        &self.turns
    }

    /// Who waits for the answer; `None` while this node is not up. A retained message is of some connection.
    pub(super) fn submit(
        &self,
        command: Command,
        retained_by: Option<u64>,
        is_publish: bool,
    ) -> Option<oneshot::Receiver<ShardAnswer>> {
        if *self.context.replica.epoch().borrow() == NodeEpoch(0) {
            return None;
        }
        let (sender, answer) = oneshot::channel();
        self.queue.push(Asked::new(command, Reply { sender, retained_by, is_publish }));
        Some(answer)
    }

    pub(super) async fn confirm(&self) -> Result<LogIndex, Unavailable> {
        let (reply, answer) = oneshot::channel();
        self.asking.lock().push(reply);
        self.asked.notify_one();
        answer.await.map_err(|_| Unavailable::NotUp)
    }

    /// Whoever comes while a question is under way waits for the next: an answer counts only for those before it.
    async fn ask(self: Arc<Self>, mut leader_client: LeaderClient) {
        loop {
            self.asked.notified().await;
            let waiting = std::mem::take(&mut *self.asking.lock());
            if waiting.is_empty() {
                continue;
            }
            let index = leader_client.confirm_patiently().await;
            for reply in waiting {
                // The caller may have gone.
                let _ = reply.send(index);
            }
        }
    }

    /// Whether this node's replica speaks for itself; one that still catches up would keep callers waiting. So would one that is
    /// moving away: it is not told when it has been removed from the group.
    fn is_held_here(&self) -> bool {
        let me = self.context.replica.me();
        let is_placed =
            self.context.replica.roster().placement(self.number).is_some_and(|placement| placement.is_on(me));
        is_placed && self.context.groups.get(self.number).is_some_and(|group| group.voters().contains(&me))
    }
}

impl Submitter for ShardClient {
    fn answer(&self, epoch: NodeEpoch, number: u64, index: LogIndex, outcomes: &[Outcome], behind: &[Behind]) {
        self.flight.settle(epoch, number, |replies| {
            for (at, (reply, outcome)) in replies.into_iter().zip(outcomes).enumerate() {
                let Some(outcome) = outcome.kind else { continue };
                if let outcome::Kind::Late(_) = outcome {
                    self.late.lock().push((at, reply));
                    continue;
                }
                let turn = reply.retained_by.map(|connection| self.turns.begin((number, at as u32), index, connection));
                let behind = behind.iter().find(|behind| behind.at == at as u32).and_then(|behind| behind.turn);
                // The caller may have gone.
                let _ = reply.sender.send(ShardAnswer { outcome, index, turn, behind });
            }
            self.turns.answered(epoch, number);
        });
    }

    fn count_dropped(&self, epoch: NodeEpoch, messages: u64, full: Option<&str>) {
        if messages == 0 || *self.context.replica.epoch().borrow() != epoch {
            return;
        }
        self.context.config.meters.inbox_dropped.increment(messages);
        let now = boottime();
        let mut told = self.told_of_full.lock();
        if told.is_none_or(|told| now >= told + TELL_AGAIN) {
            *told = Some(now);
            tracing::warn!(
                client_id = full,
                "messages for a session were dropped, as for others maybe: its inbox is full. If it is to hold more, raise inbox.max_messages or inbox.max_bytes"
            );
        }
    }
}

/// What waits for the shard.
struct ShardQueue {
    client: Arc<ShardClient>,
    /// [`Leases::lapses`] when this node was last known to be in touch.
    ///
    /// [`Leases::lapses`]: crate::consensus::lease::Leases::lapses
    lapses: u64,
}

impl Waiting for ShardQueue {
    type Asked = Asked;

    async fn filled(&mut self) -> bool {
        self.client.queue.gathered(1).await;
        true
    }

    async fn gathered(&mut self, commands: usize) {
        self.client.queue.gathered(commands).await;
    }

    fn take(&mut self, commands: usize, bytes: usize) -> Option<Vec<Asked>> {
        Some(self.client.queue.take(commands, bytes)).filter(|asked| !asked.is_empty())
    }

    fn clear(&mut self) {
        self.client.queue.clear();
    }

    async fn come_up(&mut self, numbering: &mut Numbering) -> bool {
        tokio::select! {
            () = self.client.queue.gathered(1) => true,
            changed = numbering.watched.changed() => changed.is_ok(),
        }
    }

    async fn carry(&mut self, asked: Vec<Asked>, numbering: &mut Numbering) {
        let (mut commands, mut replies): (Vec<_>, Vec<_>) =
            asked.into_iter().map(|asked| (asked.command, asked.reply)).unzip();
        while !commands.is_empty() {
            let mut until = 0;
            if self.sets_limit(&commands) {
                if !self.is_in_touch(&mut commands, &mut replies, numbering).await || commands.is_empty() {
                    return;
                }
                until = self.until();
            }
            let epoch = numbering.epoch;
            let number = numbering.next();
            self.client.context.config.meters.shards.batch.record(commands.len() as f64);
            let node = self.client.context.replica.me().0;
            let orders_retained = self.client.context.replica.roster().level() >= RETAINED_ORDER;
            let batch = Batch { node, node_epoch: epoch.0, number, commands, until, orders_retained };
            let encoded = Bytes::from(batch.encode_to_vec());
            drop(batch);
            self.client.flight.put(epoch, number, replies);
            self.offer(encoded.clone(), number, numbering).await;
            (commands, replies) = self.take_late(encoded);
        }
    }
}

impl ShardQueue {
    async fn offer(&self, batch: Bytes, number: u64, numbering: &mut Numbering) {
        let client = &self.client;
        let epoch = numbering.epoch;
        let logged = |said: &Logged| {
            if !client.is_held_here() {
                client.clock.set(said.time);
                client.answer(epoch, number, said.index, &said.outcomes, &said.behind);
            }
        };
        let Numbering { leader_client, watched, .. } = numbering;
        tokio::select! {
            () = leader_client.offer(batch, &client.flight, logged) => {}
            _ = watched.wait_for(|now| *now != epoch) => client.flight.abandon(),
        }
    }

    /// Whether clients' messages are among them.
    fn sets_limit(&self, commands: &[Command]) -> bool {
        self.client.context.replica.roster().level() >= LAST_WORD && commands.iter().any(is_of_client)
    }

    /// Waits until this node is in touch; `false` if its epoch ends before that. If it was out of touch it knows now whose clients
    /// are still here, and what others have published is nobody's business any more.
    async fn is_in_touch(
        &mut self,
        commands: &mut Vec<Command>,
        replies: &mut Vec<Reply>,
        numbering: &mut Numbering,
    ) -> bool {
        let context = self.client.context.clone();
        tokio::select! {
            () = context.leases.route() => {}
            () = numbering.ended() => return false,
        }
        let lapses = context.leases.lapses();
        if std::mem::replace(&mut self.lapses, lapses) != lapses {
            let both = std::mem::take(commands).into_iter().zip(std::mem::take(replies));
            (*commands, *replies) = self.only_wanted(both);
        }
        true
    }

    /// Those of them that still count, and none that wait after them and do not: a client's later messages never go without its
    /// earlier ones.
    fn only_wanted(&self, both: impl Iterator<Item = (Command, Reply)>) -> (Vec<Command>, Vec<Reply>) {
        let wanted = both.filter(|(command, reply)| self.is_wanted(command, reply)).unzip();
        self.client.queue.retain(|command, reply| self.is_wanted(command, reply));
        wanted
    }

    fn is_wanted(&self, command: &Command, reply: &Reply) -> bool {
        !reply.is_publish || self.is_here(command, reply)
    }

    /// The time of the shard's log until which clients' messages may be taken: that at which this node's route lease ends. From
    /// then on others no longer wait for it, and their clients may have moved on.
    fn until(&self) -> u64 {
        let context = &self.client.context;
        let now = match context.groups.shard(self.client.number) {
            Some(replica) => replica.log_now(),
            None => self.client.clock.now(),
        };
        // Who has not heard of the shard yet sets no limit, this once.
        if now == LogTime::NEVER { 0 } else { now.after(context.leases.route_left().as_millis() as u64).0 }
    }

    /// What came too late, to be offered again where it still counts.
    fn take_late(&mut self, batch: Bytes) -> (Vec<Command>, Vec<Reply>) {
        let late = std::mem::take(&mut *self.client.late.lock());
        if late.is_empty() {
            return Default::default();
        }
        let Ok(mut batch) = Batch::decode(batch) else { return Default::default() };
        tracing::debug!(shard = self.client.number.0, messages = late.len(), "messages came too late");
        let again =
            late.into_iter().filter_map(|(at, reply)| Some((std::mem::take(batch.commands.get_mut(at)?), reply)));
        self.only_wanted(again)
    }

    /// Whether the client that has published it is connected to this node and waits for it, by the same connection where one is named.
    /// What no client has published is from here.
    fn is_here(&self, command: &Command, reply: &Reply) -> bool {
        let message = match &command.kind {
            Some(command::Kind::Enqueue(enqueue)) => from_body(enqueue.message.clone(), None),
            Some(command::Kind::Retain(retain)) => from_body(retain.message.clone(), None),
            Some(_) | None => None,
        };
        let replica = &self.client.context.replica;
        let owner = |client_id: &str| replica.roster().session(client_id)?.owner;
        let is_same = |owner: Owner| {
            owner.node == replica.me() && reply.retained_by.is_none_or(|connection| connection == owner.connection)
        };
        message.is_some_and(|message| {
            message.publisher.is_empty() || !reply.sender.is_closed() && owner(&message.publisher).is_some_and(is_same)
        })
    }
}
