//! This node's commands for one group, the roster or a shard: gathered into numbered batches, one in flight, and taken to whoever
//! leads.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures_util::FutureExt as _;
use prost::Message as _;
use rollcall_proto::ids::{GroupId, NodeEpoch};
use rollcall_proto::schema::roster::{Batch, Command, command, outcome};
use rollcall_proto::time::BootTime;
use rollcall_state::roster::level::LAST_WORD;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::timeout;

use crate::consensus::changes::{Changes, Decision};
use crate::consensus::context::NodeContext;
use crate::consensus::leader_client::{LeaderClient, Pace};
use crate::consensus::unavailable::Unavailable;
use crate::node::clock::boottime;
use crate::node::config::Config;
use crate::replica::Replica;
use crate::replica::pending::{Answer, Asked};
use crate::transport::peers::PART;

/// The commands that wait for one group, and how they are carried there.
pub(crate) trait Waiting: Send + 'static {
    type Asked: Send;

    /// Waits until there is something to propose; false once nobody is left who could ask for anything.
    fn filled(&mut self) -> impl Future<Output = bool> + Send;

    /// Waits until there are so many commands, or nobody is left who could ask for more.
    fn gathered(&mut self, commands: usize) -> impl Future<Output = ()> + Send;

    /// In order, so many commands and so many bytes at most; `None` where nothing is worth a batch.
    fn take(&mut self, commands: usize, bytes: usize) -> Option<Vec<Self::Asked>>;

    /// What waits is of an epoch that has ended: the callers learn it by their reply's end.
    fn clear(&mut self);

    /// This node is not up. Returns when it may be; false once the node stops.
    fn come_up(&mut self, numbering: &mut Numbering) -> impl Future<Output = bool> + Send;

    /// Until all of it is carried out, or refused.
    fn carry(&mut self, asked: Vec<Self::Asked>, numbering: &mut Numbering) -> impl Future<Output = ()> + Send;
}

/// Batches are numbered within this node's epoch: one that is offered again is known by its number.
pub(crate) struct Numbering {
    pub leader_client: LeaderClient,
    pub watched: watch::Receiver<NodeEpoch>,
    /// The epoch that is numbered.
    pub epoch: NodeEpoch,
    last: u64,
}

impl Numbering {
    pub(crate) fn next(&mut self) -> u64 {
        self.last += 1;
        self.last
    }

    /// Waits until the epoch has ended.
    pub(crate) async fn ended(&mut self) {
        let epoch = self.epoch;
        // A node that stops ends it too.
        drop(self.watched.wait_for(|now| *now != epoch).await);
    }
}

/// The task that empties the queue.
pub(crate) struct Proposer<W> {
    config: Arc<Config>,
    waiting: W,
    numbering: Numbering,
    pace: Pace,
}

impl<W: Waiting> Proposer<W> {
    pub(crate) fn new(context: &Arc<NodeContext>, group: GroupId, waiting: W) -> Self {
        let leader_client = LeaderClient::new(context.clone(), group);
        let numbering = Numbering { leader_client, watched: context.replica.epoch(), epoch: NodeEpoch(0), last: 0 };
        Proposer { config: context.config.clone(), waiting, numbering, pace: Pace::default() }
    }

    pub(crate) async fn run(mut self) {
        loop {
            self.follow_epoch();
            if self.numbering.epoch == NodeEpoch(0) {
                if !self.waiting.come_up(&mut self.numbering).await {
                    return;
                }
                continue;
            }
            tokio::select! {
                is_open = self.waiting.filled() => if !is_open { return },
                changed = self.numbering.watched.changed() => {
                    if changed.is_err() { return }
                    continue;
                }
            }
            self.pace.keep(self.config.batch_interval, |commands| self.waiting.gathered(commands)).await;
            if let Some(asked) = self.waiting.take(self.config.batch_commands, PART) {
                self.pace.leaves(asked.len());
                self.waiting.carry(asked, &mut self.numbering).await;
            }
        }
    }

    /// Nothing more is done in an ended epoch's name. What waits at the very first is of this one.
    fn follow_epoch(&mut self) {
        let before = self.numbering.epoch;
        let epoch = *self.numbering.watched.borrow_and_update();
        if epoch == NodeEpoch(0) || epoch != before && before != NodeEpoch(0) {
            self.waiting.clear();
        }
        if epoch != before {
            self.numbering.epoch = epoch;
            self.numbering.last = 0;
        }
    }
}

/// Where commands for the roster enter.
#[derive(Clone)]
pub(crate) struct Proposals {
    queue: mpsc::Sender<Asked>,
    epoch: watch::Receiver<NodeEpoch>,
    claim_timeout: Duration,
    changes: Changes,
}

impl Proposals {
    /// The answer, once this node has applied the command; at the latest after `cluster.claim_timeout`.
    pub(crate) fn ask(&self, kind: command::Kind) -> impl Future<Output = Result<Answer, Unavailable>> {
        self.ask_boxed(Box::new(Command { kind: Some(kind) }))
    }

    pub(crate) fn ask_boxed(&self, command: Box<Command>) -> impl Future<Output = Result<Answer, Unavailable>> {
        // Mapped, where an async block would have room for it twice.
        let asking = timeout(self.claim_timeout, self.put(command));
        asking.map(|answer| answer.unwrap_or(Err(Unavailable::Timeout)))
    }

    /// As [`Self::ask`], for somebody who is to know what becomes of the command also when that takes longer.
    pub(crate) async fn ask_for_change(&self, kind: command::Kind) -> Result<Answer, Unavailable> {
        let taken = Arc::new(AtomicBool::new(false));
        let command = Box::new(Command { kind: Some(kind) });
        let proposals = self.clone();
        let told = taken.clone();
        let mut answer = Box::pin(async move { proposals.put_taken(command, Some(told)).await });
        match timeout(self.claim_timeout, &mut answer).await {
            Ok(Err(Unavailable::NotUp)) if taken.load(Ordering::Acquire) => {
                Err(Unavailable::Undecided(self.changes.wait_for(std::future::ready(Err(Unavailable::NotUp)))))
            }
            Ok(answer) => answer,
            // What has not left this node by now never will: it goes with its caller.
            Err(_) if !taken.load(Ordering::Acquire) => Err(Unavailable::Timeout),
            Err(_) => Err(Unavailable::Undecided(self.changes.wait_for(answer))),
        }
    }

    /// What has become of a change that was [`Unavailable::Undecided`].
    pub(crate) fn decision(&self, change: u32) -> Option<Decision> {
        self.changes.get(change)
    }

    /// Waits as long as it takes, unless this node goes down.
    pub(crate) fn ask_patiently(&self, kind: command::Kind) -> impl Future<Output = Result<Answer, Unavailable>> {
        self.put(Box::new(Command { kind: Some(kind) }))
    }

    fn put(&self, command: Box<Command>) -> impl Future<Output = Result<Answer, Unavailable>> {
        self.put_taken(command, None)
    }

    async fn put_taken(&self, command: Box<Command>, taken: Option<Arc<AtomicBool>>) -> Result<Answer, Unavailable> {
        if *self.epoch.borrow() == NodeEpoch(0) {
            return Err(Unavailable::NotUp);
        }
        let (reply, answer) = oneshot::channel();
        let asked = Asked { taken, ..Asked::new(command, reply) };
        self.queue.send(asked).await.map_err(|_| Unavailable::NotUp)?;
        match answer.await.map_err(|_| Unavailable::NotUp)? {
            Answer { outcome: outcome::Kind::Late(_), .. } => Err(Unavailable::Timeout),
            answer => Ok(answer),
        }
    }
}

/// What waits for the roster.
pub(crate) struct RosterQueue {
    pub(super) config: Arc<Config>,
    pub(super) replica: Arc<Replica>,
    queue: mpsc::Receiver<Asked>,
    /// Those for the next batch that were taken out of the queue already.
    gathered: Vec<Asked>,
}

impl RosterQueue {
    pub(crate) fn open(config: Arc<Config>, replica: Arc<Replica>) -> (Self, Proposals) {
        let (sender, queue) = mpsc::channel(config.queue);
        let proposals = Proposals {
            queue: sender,
            epoch: replica.epoch(),
            claim_timeout: config.claim_timeout,
            changes: Changes::default(),
        };
        (RosterQueue { config, replica, queue, gathered: Vec::new() }, proposals)
    }
}

impl Waiting for RosterQueue {
    type Asked = Asked;

    async fn filled(&mut self) -> bool {
        while self.gathered.is_empty() && !self.replica.pending.has_abandoned() {
            tokio::select! {
                biased;
                first = self.queue.recv() => match first {
                    Some(first) => self.gathered.push(first),
                    None => return false,
                },
                // On a quiet node no other command would come to take it along.
                () = self.replica.pending.left_behind() => {}
            }
        }
        true
    }

    async fn gathered(&mut self, commands: usize) {
        while self.gathered.len() < commands {
            let Some(next) = self.queue.recv().await else { return };
            self.gathered.push(next);
        }
    }

    fn take(&mut self, commands: usize, most_bytes: usize) -> Option<Vec<Asked>> {
        let mut asked = std::mem::take(&mut self.gathered);
        let mut bytes: usize = asked.iter().map(|asked| asked.command.encoded_len()).sum();
        while asked.len() < commands && bytes < most_bytes {
            let Ok(next) = self.queue.try_recv() else { break };
            bytes += next.command.encoded_len();
            asked.push(next);
        }
        Some(asked)
    }

    fn clear(&mut self) {
        self.gathered.clear();
        while self.queue.try_recv().is_ok() {}
    }

    async fn come_up(&mut self, numbering: &mut Numbering) -> bool {
        self.arrive(&mut numbering.leader_client).await;
        true
    }

    async fn carry(&mut self, mut asked: Vec<Asked>, numbering: &mut Numbering) {
        // Who has been told that nothing came of it would be told wrong.
        asked.retain(Asked::is_wanted);
        if asked.is_empty() && !self.replica.pending.has_abandoned() {
            return;
        }
        asked.iter().for_each(Asked::take);
        let asked_at = asked.iter().map(|asked| asked.at).min().unwrap_or_else(boottime);
        let epoch = numbering.epoch;
        let number = numbering.next();
        let mut commands = self.replica.pending.put(epoch, number, asked);
        // At the end, so that the answers of the others keep their places.
        commands.extend(self.replica.pending.take_abandoned());
        self.config.meters.roster.batch.record(commands.len() as f64);
        let node = self.replica.me().0;
        let until = self.until(asked_at);
        let batch = Batch { node, node_epoch: epoch.0, number, commands, until, ..Batch::default() };
        if *self.replica.epoch().borrow() != epoch {
            self.replica.pending.abandon();
            return;
        }
        numbering.leader_client.offer(batch.encode_to_vec().into(), self.replica.pending.flight(), |_| {}).await;
    }
}

impl RosterQueue {
    /// The time of the log at which the first of the callers gives up.
    fn until(&self, asked_at: BootTime) -> u64 {
        if self.replica.roster().level() < LAST_WORD {
            return 0;
        }
        let left = (asked_at + self.config.claim_timeout).since(boottime());
        self.replica.clock().now().after(left.as_millis() as u64).0
    }
}
