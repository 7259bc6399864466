//! The shards as this node uses them: commands and questions go to whoever leads, answers come back, wherever the
//! replicas are.

mod response;
mod catch_up;
mod client;
pub(crate) mod handoff;
pub(crate) mod cleanup;
mod queue;
pub(crate) mod read;
pub(crate) mod reader;
pub(crate) mod serve;
mod ordering;
pub(crate) mod wills;

use std::collections::BTreeMap;
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::RwLock;
use rollcall_proto::schema::node::{OrderingPermitId as Place, OrderingPermitRequest};
use rollcall_proto::schema::shard::{ShardCommand, SetRetained, shard_command, shard_outcome};
use rollcall_state::inbox::Inbox;
use rollcall_state::roster::Roster;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use crate::consensus::context::NodeContext;
use crate::consensus::groups::RaftGroups;
use crate::consensus::error::ClusterError;
use crate::transport::peers::PeerConnections;

/// Before a shard that the roster does not know yet is asked for again.
const UNKNOWN_SHARD_DELAY: Duration = Duration::from_millis(50);
/// Between two looks at which nodes hold a shard.
const PLACEMENT_POLL_INTERVAL: Duration = Duration::from_secs(1);

pub use crate::replica::shard::ShardReplica;
pub use response::{ShardResponseFuture, ShardResponse};
use client::ShardClient;
pub use read::{InboxDepth, InboxMessage, InboxState, RetainedReadPoint, ReadLimit, RetainedMessagePage};
pub use reader::InboxReader;
use rollcall_proto::ids::{GroupId, LogIndex};
pub use ordering::OrderingPermit;

/// A retained message on its way.
pub type RetainFuture = Pin<Box<dyn Future<Output = Result<ShardResponse, ClusterError>> + Send>>;

pub struct ShardRouter {
    context: Arc<NodeContext>,
    /// Made at first use, for shards that the roster knows.
    clients: RwLock<BTreeMap<GroupId, Arc<ShardClient>>>,
}

impl ShardRouter {
    pub(crate) fn new(context: Arc<NodeContext>) -> Arc<Self> {
        Arc::new(ShardRouter { context, clients: RwLock::default() })
    }

    fn groups(&self) -> &RaftGroups {
        &self.context.groups
    }

    /// The way to that shard, whether or not the roster knows it.
    pub(crate) fn client(&self, shard: GroupId) -> Arc<ShardClient> {
        if let Some(client) = self.clients.read().get(&shard) {
            return client.clone();
        }
        self.clients.write().entry(shard).or_insert_with(|| ShardClient::open(self.context.clone(), shard)).clone()
    }

    fn client_if_known(&self, shard: GroupId) -> Result<Arc<ShardClient>, ClusterError> {
        let count = self.context.replica.roster().shard_count();
        if (1..=count).contains(&shard.0) { Ok(self.client(shard)) } else { Err(ClusterError::NodeNotUp) }
    }

    /// Puts a command on its way; it is answered once this node's replica has applied it or, without one, the leader has.
    /// Commands are carried out in the order in which they are submitted here. Who can wait asks [`Self::has_capacity`]
    /// before: what comes nevertheless goes beyond the queue's bound.
    pub fn submit(&self, shard: GroupId, kind: shard_command::Kind) -> ShardResponseFuture {
        ShardResponseFuture(self.client_if_known(shard).ok().and_then(|client| client.submit(ShardCommand { kind: Some(kind) }, None, false)))
    }

    /// As [`Self::submit`], of what a client has published: dropped if this node was out of touch and the client has gone.
    pub(crate) fn publish(&self, shard: GroupId, kind: shard_command::Kind) -> ShardResponseFuture {
        ShardResponseFuture(self.client_if_known(shard).ok().and_then(|client| client.submit(ShardCommand { kind: Some(kind) }, None, true)))
    }

    /// As [`Self::submit`], of a retained message; `connection` has published it, or 0. Answered when everybody has what was
    /// retained under its topic before, or it has taken too long; the answer's turn is to be kept until everybody has it.
    pub(crate) fn retain(self: &Arc<Self>, shard: GroupId, retain: SetRetained, connection: u64) -> RetainFuture {
        let command = ShardCommand { kind: Some(shard_command::Kind::Retain(retain)) };
        let response =
            ShardResponseFuture(self.client_if_known(shard).ok().and_then(|client| client.submit(command, Some(connection), connection != 0)));
        let shards = self.clone();
        Box::pin(async move {
            let response = response.await?;
            if let shard_outcome::Kind::Full(_) = response.outcome {
                return Err(ClusterError::TooManyRetained);
            }
            if let Some(position) = &response.predecessor {
                // A node that is out of touch has nothing under way any more by then.
                let waiting = timeout(shards.context.config.route_lease, shards.wait_for_permit_release(shard, position, Some(connection)));
                if waiting.await.is_err() {
                    tracing::debug!(shard = shard.0, "a retained message may overtake another one on its topic");
                }
            }
            Ok(response)
        })
    }

    /// Waits until everybody has the retained message at that place.
    pub(crate) async fn wait_for_permit_release(&self, shard: GroupId, position: &Place, connection: Option<u64>) {
        let me = self.context.replica.node_id();
        if position.node() == me {
            return self.client(shard).ordering_permits().wait_for_release(position, connection).await;
        }
        let address = self.context.replica.roster().node(position.node()).map(|node| node.rpc_address.clone());
        let Some(Ok(mut client)) = address.map(|address| self.context.peers.client(&address)) else { return };
        let request = OrderingPermitRequest { shard: shard.0, permit: Some(*position) };
        if let Err(status) = client.turn(request).await {
            tracing::debug!(%status, "a node cannot be asked whether everybody has its retained message");
        }
    }

    /// Whether a command would enter the shard's queue at once. Who holds a publisher waits for [`Self::wait_for_capacity`].
    pub fn has_capacity(&self, shard: GroupId) -> bool {
        self.client_if_known(shard).is_ok_and(|client| client.queue().has_capacity())
    }

    /// Waits until a command would enter the shard's queue at once. Where the roster knows no such shard, only a
    /// moment.
    pub async fn wait_for_capacity(&self, shard: GroupId) {
        match self.client_if_known(shard) {
            Ok(client) => client.queue().wait_for_capacity().await,
            Err(_) => sleep(UNKNOWN_SHARD_DELAY).await,
        }
    }

    /// Whether so many messages wait in an inbox that a shared subscription should prefer its other members. An inbox that this node
    /// has no copy of counts as empty.
    pub fn has_backlog(&self, shard: GroupId, client_id: &str) -> bool {
        const BACKLOG_THRESHOLD: usize = 256;
        let backlog = |replica: Arc<ShardReplica>| replica.shard().inbox(client_id).map_or(0, Inbox::len);
        self.replica(shard).map_or(0, backlog) > BACKLOG_THRESHOLD
    }

    /// Whether a node that holds the shard has an almost full disk: what can be refused is not to be stored there.
    pub fn is_low_on_disk(&self, shard: GroupId) -> bool {
        let space = &self.context.disk_space;
        let is_low =
            |roster: &Roster| roster.placement(shard).is_some_and(|placement| space.is_low_on_any(placement.members()));
        space.is_low_anywhere() && is_low(&self.context.replica.roster())
    }

    /// Waits until none has.
    pub async fn wait_for_disk_space(&self, shard: GroupId) {
        let mut low_nodes = self.context.disk_space.watch();
        while self.is_low_on_disk(shard) {
            // The shard may move, too.
            drop(timeout(PLACEMENT_POLL_INTERVAL, low_nodes.changed()).await);
        }
    }

    pub(crate) fn rpc_timeout(&self) -> Duration {
        self.context.config.rpc_timeout
    }

    /// How the nodes are reached that have a replica of the shard, those that are up first. This one is the last of them: a
    /// shard that has moved off it may have come back.
    pub(crate) fn replica_addresses(&self, shard: GroupId) -> (PeerConnections, Vec<String>) {
        let roster = self.context.replica.roster();
        let me = self.context.replica.node_id();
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
    /// [`ClusterError::Timeout`] when the shard's leader does not answer within `cluster.claim_timeout`.
    pub async fn read_index(&self, shard: GroupId) -> Result<LogIndex, ClusterError> {
        let client = self.client_if_known(shard)?;
        timeout(self.context.config.claim_timeout, client.read_index()).await.map_err(|_| ClusterError::Timeout)?
    }

    /// This node's replica of the shard; it may still be catching up.
    pub fn replica(&self, shard: GroupId) -> Option<Arc<ShardReplica>> {
        self.groups().shard(shard)
    }

    pub fn is_leader(&self, shard: GroupId) -> bool {
        self.groups().get(shard).is_some_and(|group| group.leader_term().is_some())
    }

    /// The term this node leads the shard in, 0 while it does not; `None` where there is no replica. Ends with the
    /// replica.
    pub fn watch_leader_term(&self, shard: GroupId) -> Option<watch::Receiver<u64>> {
        self.groups().get(shard).map(|group| group.watch_leader_term())
    }
}
