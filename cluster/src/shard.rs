//! The shards as this node uses them: commands and questions go to whoever leads, answers come back, wherever the
//! replicas are.

mod answer;
mod catch_up;
mod client;
pub(crate) mod hand_on;
pub(crate) mod janitor;
mod queue;
pub(crate) mod read;
pub(crate) mod reader;
pub(crate) mod serve;
mod turns;
pub(crate) mod wills;

use std::collections::BTreeMap;
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::RwLock;
use rollcall_proto::schema::node::{Turn as Place, TurnRequest};
use rollcall_proto::schema::shard::{Command, Retain, command, outcome};
use rollcall_state::inbox::Inbox;
use rollcall_state::roster::Roster;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use crate::consensus::context::NodeContext;
use crate::consensus::groups::Groups;
use crate::consensus::unavailable::Unavailable;
use crate::transport::peers::Peers;

/// Before a shard that the roster does not know yet is asked for again.
const UNKNOWN: Duration = Duration::from_millis(50);
/// Between two looks at which nodes hold a shard.
const MOVED: Duration = Duration::from_secs(1);

pub use crate::replica::shard::ShardReplica;
pub use answer::{Answer, ShardAnswer};
use client::ShardClient;
pub use read::{InboxDepth, InboxMessage, InboxState, Mark, Most, RetainedMessages};
pub use reader::InboxReader;
use rollcall_proto::ids::{GroupId, LogIndex};
pub use turns::Turn;

/// A retained message on its way.
pub type Retained = Pin<Box<dyn Future<Output = Result<ShardAnswer, Unavailable>> + Send>>;

pub struct Shards {
    context: Arc<NodeContext>,
    /// Made at first use, for shards that the roster knows.
    clients: RwLock<BTreeMap<GroupId, Arc<ShardClient>>>,
}

impl Shards {
    pub(crate) fn new(context: Arc<NodeContext>) -> Arc<Self> {
        Arc::new(Shards { context, clients: RwLock::default() })
    }

    fn groups(&self) -> &Groups {
        &self.context.groups
    }

    /// The way to that shard, whether or not the roster knows it.
    pub(crate) fn client(&self, shard: GroupId) -> Arc<ShardClient> {
        if let Some(client) = self.clients.read().get(&shard) {
            return client.clone();
        }
        self.clients.write().entry(shard).or_insert_with(|| ShardClient::open(self.context.clone(), shard)).clone()
    }

    fn known(&self, shard: GroupId) -> Result<Arc<ShardClient>, Unavailable> {
        let count = self.context.replica.roster().shard_count();
        if (1..=count).contains(&shard.0) { Ok(self.client(shard)) } else { Err(Unavailable::NotUp) }
    }

    /// Puts a command on its way; it is answered once this node's replica has applied it or, without one, the leader has.
    /// Commands are carried out in the order in which they are submitted here. Who can wait asks [`Self::has_room`]
    /// before: what comes nevertheless goes beyond the queue's bound.
    pub fn submit(&self, shard: GroupId, kind: command::Kind) -> Answer {
        Answer(self.known(shard).ok().and_then(|client| client.submit(Command { kind: Some(kind) }, None, false)))
    }

    /// As [`Self::submit`], of what a client has published: dropped if this node was out of touch and the client has gone.
    pub(crate) fn publish(&self, shard: GroupId, kind: command::Kind) -> Answer {
        Answer(self.known(shard).ok().and_then(|client| client.submit(Command { kind: Some(kind) }, None, true)))
    }

    /// As [`Self::submit`], of a retained message; `connection` has published it, or 0. Answered when everybody has what was
    /// retained under its topic before, or it has taken too long; the answer's turn is to be kept until everybody has it.
    pub(crate) fn retain(self: &Arc<Self>, shard: GroupId, retain: Retain, connection: u64) -> Retained {
        let command = Command { kind: Some(command::Kind::Retain(retain)) };
        let answer =
            Answer(self.known(shard).ok().and_then(|client| client.submit(command, Some(connection), connection != 0)));
        let shards = self.clone();
        Box::pin(async move {
            let answer = answer.await?;
            if let outcome::Kind::Full(_) = answer.outcome {
                return Err(Unavailable::TooManyRetained);
            }
            if let Some(place) = &answer.behind {
                // A node that is out of touch has nothing under way any more by then.
                let waiting = timeout(shards.context.config.route_lease, shards.over(shard, place, Some(connection)));
                if waiting.await.is_err() {
                    tracing::debug!(shard = shard.0, "a retained message may overtake another one on its topic");
                }
            }
            Ok(answer)
        })
    }

    /// Waits until everybody has the retained message at that place.
    pub(crate) async fn over(&self, shard: GroupId, place: &Place, connection: Option<u64>) {
        let me = self.context.replica.me();
        if place.node() == me {
            return self.client(shard).turns().over(place, connection).await;
        }
        let address = self.context.replica.roster().node(place.node()).map(|node| node.rpc_address.clone());
        let Some(Ok(mut client)) = address.map(|address| self.context.peers.client(&address)) else { return };
        let asked = TurnRequest { shard: shard.0, turn: Some(*place) };
        if let Err(status) = client.turn(asked).await {
            tracing::debug!(%status, "a node cannot be asked whether everybody has its retained message");
        }
    }

    /// Whether a command would enter the shard's queue at once. Who holds a publisher waits for [`Self::room`].
    pub fn has_room(&self, shard: GroupId) -> bool {
        self.known(shard).is_ok_and(|client| client.queue().has_room())
    }

    /// Waits until a command would enter the shard's queue at once. Where the roster knows no such shard, only a
    /// moment.
    pub async fn room(&self, shard: GroupId) {
        match self.known(shard) {
            Ok(client) => client.queue().room().await,
            Err(_) => sleep(UNKNOWN).await,
        }
    }

    /// Whether so many messages wait in an inbox that a shared subscription should prefer its other members. An inbox that this node
    /// has no copy of counts as empty.
    pub fn has_backlog(&self, shard: GroupId, client_id: &str) -> bool {
        const BACKLOG: usize = 256;
        let backlog = |replica: Arc<ShardReplica>| replica.shard().inbox(client_id).map_or(0, Inbox::len);
        self.replica(shard).map_or(0, backlog) > BACKLOG
    }

    /// Whether a node that holds the shard has an almost full disk: what can be refused is not to be stored there.
    pub fn is_short_of_disk(&self, shard: GroupId) -> bool {
        let space = &self.context.space;
        let is_short =
            |roster: &Roster| roster.placement(shard).is_some_and(|placement| space.is_short_at(placement.members()));
        space.is_short_anywhere() && is_short(&self.context.replica.roster())
    }

    /// Waits until none has.
    pub async fn disk_room(&self, shard: GroupId) {
        let mut short = self.context.space.watch();
        while self.is_short_of_disk(shard) {
            // The shard may move, too.
            drop(timeout(MOVED, short.changed()).await);
        }
    }

    pub(crate) fn rpc_timeout(&self) -> Duration {
        self.context.config.rpc_timeout
    }

    /// How the nodes are reached that have a replica of the shard, those that are up first. This one is the last of them: a
    /// shard that has moved off it may have come back.
    pub(crate) fn ways_to(&self, shard: GroupId) -> (Peers, Vec<String>) {
        let roster = self.context.replica.roster();
        let me = self.context.replica.me();
        let members =
            roster.placement(shard).map(|placement| placement.members().collect::<Vec<_>>()).unwrap_or_default();
        let mut nodes: Vec<_> = members.iter().filter_map(|member| roster.node(*member)).collect();
        nodes.sort_by_key(|node| (node.id() == me, !roster.is_current(node.id(), node.epoch())));
        (self.context.peers.clone(), nodes.into_iter().map(|node| node.rpc_address.clone()).collect())
    }

    /// An index at or above that of everything committed in the shard when it was asked. Those who ask at one moment
    /// share one question.
    ///
    /// # Errors
    /// [`Unavailable::Timeout`] when the shard's leader does not answer within `cluster.claim_timeout`.
    pub async fn confirm(&self, shard: GroupId) -> Result<LogIndex, Unavailable> {
        let client = self.known(shard)?;
        timeout(self.context.config.claim_timeout, client.confirm()).await.map_err(|_| Unavailable::Timeout)?
    }

    /// This node's replica of the shard; it may still be catching up.
    pub fn replica(&self, shard: GroupId) -> Option<Arc<ShardReplica>> {
        self.groups().shard(shard)
    }

    pub fn leading(&self, shard: GroupId) -> bool {
        self.groups().get(shard).is_some_and(|group| group.leading().is_some())
    }

    /// The term this node leads the shard in, 0 while it does not; `None` where there is no replica. Ends with the
    /// replica.
    pub fn watch_leading(&self, shard: GroupId) -> Option<watch::Receiver<u64>> {
        self.groups().get(shard).map(|group| group.watch_leading())
    }
}
