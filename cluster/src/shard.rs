//! This node's access to all shards, wherever their replicas are: commands go to each shard's leader, and reads to the
//! nearest replica.
//!
//! The submodules also hold the tasks of a shard's leader (`handoff`, `receipts`, `delayed`, `cleanup`) and the delivery of wills.

mod catch_up;
pub(crate) mod cleanup;
mod client;
pub(crate) mod delayed;
pub(crate) mod environment;
pub(crate) mod handoff;
mod in_flight;
pub(crate) mod inbox_lanes;
mod inbox_stream;
pub(crate) mod nonce;
mod ordering;
pub(crate) mod outbox;
mod queue;
pub(crate) mod read;
pub(crate) mod reader;
pub(crate) mod receipts;
mod remote_inbox;
mod removals;
mod response;
mod routing;
pub(crate) mod serve;
mod target_packer;
pub(crate) mod tenant_storage;
pub(crate) mod wills;

use std::collections::BTreeMap;
use std::future::Future;
use std::pin::Pin;
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::RwLock;
use rollcall_schema::node::{OrderingPermitId, OrderingPermitRequest};
use rollcall_schema::roster::ShardPlacement;
use rollcall_schema::shard::{SetRetained, ShardCommand, shard_command, shard_outcome};
use rollcall_state::inbox::Inbox;
use rollcall_state::shard_map::ShardMap;
use rollcall_util::long_work::LongWorkQueue;
use rollcall_util::watch::WatchExt as _;
use tokio::sync::{Semaphore, SemaphorePermit, oneshot, watch};
use tokio::time::{sleep, timeout, timeout_at};

use crate::admission::ReachedLimit;
use crate::consensus::error::ClusterError;
use crate::consensus::groups::RaftGroups;
use crate::consensus::state_budget::StateBudget;
use crate::node::memory::MemoryBudget;
use crate::node::payload_pool::PayloadPool;
use crate::shard::environment::ShardEnvironment;
use crate::transport::peers::{PeerClient, Traffic};

/// How long [`ShardRouter::wait_for_capacity`] sleeps for a shard that the roster does not know yet.
const UNKNOWN_SHARD_DELAY: Duration = Duration::from_millis(50);
/// How often a caller that waits for disk space checks whether the shard has moved.
const PLACEMENT_POLL_INTERVAL: Duration = Duration::from_secs(1);
/// How much all readers on this node may be fetching from other nodes at a time.
const MAX_FETCHING_BYTES: usize = 4 << 20;
/// The connection number that all wills share. The roster's log orders them, so they need not wait for each other. Two in
/// one batch would wait until the timeout, because both are delivered together.
const WILL_CONNECTION: u64 = u64::MAX;
/// The same for the delayed messages that are due, which one task publishes in order.
pub const DELAY_QUEUE_CONNECTION: u64 = u64::MAX - 1;

pub use crate::replica::shard::ShardReplica;
pub use crate::replica::spills::SpillAllowance;
use client::ShardClient;
use in_flight::InFlightMessages;
pub(crate) use in_flight::InFlightPermit;
use inbox_lanes::InboxLanePool;
pub use ordering::OrderingPermit;
pub use queue::PublishSource;
use queue::ReplySlot;
pub use read::{InboxDepth, InboxMessage, InboxState, ReadLimit, RetainedMessagePage, RetainedReadPoint};
pub use reader::InboxReader;
pub use response::{ShardResponse, ShardResponseFuture};
use rollcall_schema::ids::{GroupId, LogIndex, NodeId};

/// The pending response to storing a retained message. It completes when the message may be delivered to subscribers.
pub type RetainFuture = Pin<Box<dyn Future<Output = Result<ShardResponse, ClusterError>> + Send>>;

/// Routes this node's commands and ReadIndex requests to the right shard.
pub struct ShardRouter {
    env: Arc<ShardEnvironment>,
    /// For the clients, which return their commands after a split.
    this: Weak<Self>,
    /// The part of the roster's map by which commands are [routed](routing).
    active_splits: RwLock<ShardMap>,
    /// One client per shard, created on first use.
    clients: RwLock<BTreeMap<GroupId, Arc<ShardClient>>>,
    /// The payloads that were read from other nodes, and are still in use.
    pub(crate) payloads: PayloadPool,
    /// One permit for each of [`MAX_FETCHING_BYTES`].
    fetch_permits: Semaphore,
    in_flight: Arc<InFlightMessages>,
    pub(crate) long_work: LongWorkQueue,
    inbox_lanes: InboxLanePool,
}

impl ShardRouter {
    pub(crate) fn new(env: Arc<ShardEnvironment>) -> Arc<Self> {
        Arc::new_cyclic(|this| ShardRouter {
            env,
            this: this.clone(),
            active_splits: RwLock::default(),
            clients: RwLock::default(),
            payloads: PayloadPool::default(),
            fetch_permits: Semaphore::new(MAX_FETCHING_BYTES),
            in_flight: Arc::default(),
            long_work: LongWorkQueue::default(),
            inbox_lanes: InboxLanePool::default(),
        })
    }

    fn groups(&self) -> &RaftGroups {
        &self.env.groups
    }

    /// Returns the client for a shard, whether or not the roster knows it.
    pub(crate) fn client(&self, shard: GroupId) -> Arc<ShardClient> {
        if let Some(client) = self.clients.read().get(&shard) {
            return client.clone();
        }
        self.clients
            .write()
            .entry(shard)
            .or_insert_with(|| ShardClient::open(self.env.clone(), self.this.clone(), shard))
            .clone()
    }

    fn client_if_known(&self, shard: GroupId) -> Result<Arc<ShardClient>, ClusterError> {
        let count = self.env.replica.roster().shards().count();
        if (1..=count).contains(&shard.0) { Ok(self.client(shard)) } else { Err(ClusterError::NodeNotUp) }
    }

    /// Queues a command for a shard. The future completes once the local replica has applied it or, without one, the
    /// leader has.
    ///
    /// Commands are applied in the order of submission. The queue never rejects one, so a caller that can wait should
    /// check [`Self::has_capacity`] first. If the shard has split since the caller looked it up, the command follows its keys.
    pub fn submit(&self, shard: GroupId, kind: shard_command::Kind) -> ShardResponseFuture {
        self.enqueue(shard, kind, None, None)
    }

    /// Like [`Self::submit`], but the command may wait for another one to share its log entry, and has no response.
    pub(crate) fn submit_lazily(&self, shard: GroupId, kind: shard_command::Kind) {
        if self.env.replica.is_up() {
            self.route(shard, ShardCommand { kind: Some(kind) }, ReplySlot::unused(), true);
        }
    }

    /// Like [`Self::submit`], for a publish. It is dropped if this node's lease has lapsed and its `source` has gone
    /// meanwhile.
    pub(crate) fn publish(
        &self,
        shard: GroupId,
        kind: shard_command::Kind,
        source: PublishSource,
    ) -> ShardResponseFuture {
        self.enqueue(shard, kind, None, Some(source))
    }

    fn enqueue(
        &self,
        shard: GroupId,
        kind: shard_command::Kind,
        retained_by: Option<u64>,
        source: Option<PublishSource>,
    ) -> ShardResponseFuture {
        if !self.env.replica.is_up() {
            return ShardResponseFuture(None);
        }
        let (sender, response) = oneshot::channel();
        let in_flight = kind.message().map(|message| self.in_flight.add(message.len() as u64).0);
        let reply = ReplySlot { sender, retained_by, source, in_flight };
        self.route(shard, ShardCommand { kind: Some(kind) }, reply, false);
        ShardResponseFuture(Some(response))
    }

    /// Like [`Self::submit`], for a retained message from the local `connection`, or 0 if there is none. Wills
    /// have [`WILL_CONNECTION`].
    ///
    /// The future completes when the previous retained message on the topic has been delivered everywhere, or after one
    /// route lease. Keep the response's ordering permit until this one has been delivered too.
    pub(crate) fn retain(self: &Arc<Self>, shard: GroupId, retain: SetRetained, connection: u64) -> RetainFuture {
        let source = match connection {
            0 | WILL_CONNECTION => None,
            DELAY_QUEUE_CONNECTION => Some(PublishSource::DelayQueue),
            _ => Some(PublishSource::Client),
        };
        let response = self.enqueue(shard, shard_command::Kind::Retain(retain), Some(connection), source);
        let shards = self.clone();
        Box::pin(async move {
            let response = response.await?;
            if let shard_outcome::Kind::Full(_) = response.outcome {
                return Err(ClusterError::Refused(ReachedLimit::Retained));
            }
            if let Some(position) = &response.predecessor {
                let shard = if position.shard == 0 { response.shard } else { GroupId(position.shard) };
                // After one route lease, a node that is unreachable can no longer deliver anything. It counts from the
                // commit, because a publisher awaits its messages one after another.
                let waiting = timeout_at(
                    response.committed_at + shards.env.config.route_lease,
                    shards.wait_for_permit_release(shard, position, Some(connection)),
                );
                if waiting.await.is_err() {
                    tracing::debug!(
                        shard = shard.0,
                        "timed out waiting for previous retained message; it may be overtaken"
                    );
                }
            }
            Ok(response)
        })
    }

    /// Waits until the node that wrote the retained message at `position` has delivered it everywhere.
    pub(crate) async fn wait_for_permit_release(
        &self,
        shard: GroupId,
        position: &OrderingPermitId,
        connection: Option<u64>,
    ) {
        let me = self.env.replica.node_id();
        if position.node() == me {
            // Permits of an earlier epoch no longer count. The shard's client would learn that only from its first commit.
            if position.node_epoch() < self.env.replica.epoch().get() {
                return;
            }
            return self.client(shard).ordering_permits().wait_for_release(position, connection).await;
        }
        let address = self.env.replica.rpc_address(position.node());
        let Some(Ok(mut client)) = address.map(|address| self.env.peers.client(position.node(), &address)) else {
            return;
        };
        let request = OrderingPermitRequest { shard: shard.0, permit: Some(*position) };
        if let Err(status) = client.turn(request).await {
            tracing::debug!(%status, "failed to wait for another node's retained message");
        }
    }

    /// Returns whether the shard's queue is below its limits. If not, hold back the publisher with
    /// [`Self::wait_for_capacity`].
    pub fn has_capacity(&self, shard: GroupId) -> bool {
        self.queue_of(shard).is_some_and(|shard| self.client(shard).queue().has_capacity())
    }

    /// Waits until the shard's queue is below its limits. For a shard that the roster does not know, it only sleeps
    /// briefly.
    pub async fn wait_for_capacity(&self, shard: GroupId) {
        match self.queue_of(shard) {
            Some(shard) => self.client(shard).queue().wait_for_capacity().await,
            None => sleep(UNKNOWN_SHARD_DELAY).await,
        }
    }

    /// Returns whether the local replica of the shard is short of memory until it has written messages to files. One that is
    /// catching up does not count, because no commit waits for it.
    pub(crate) fn is_spilling(&self, shard: GroupId) -> bool {
        self.groups().bodies().spills.is_spilling(shard)
            && self.groups().shard(shard).is_some_and(|replica| replica.has_caught_up())
    }

    /// Charges a message to its publisher if one of `shards` [is spilling](Self::is_spilling). Returns that shard if the
    /// publisher must be held back with [`Self::wait_for_spill`].
    pub(crate) fn spill_to_wait_for(
        &self,
        mut shards: impl Iterator<Item = GroupId>,
        allowance: &mut SpillAllowance,
        message_bytes: usize,
    ) -> Option<GroupId> {
        let spilling = shards.find(|shard| self.is_spilling(*shard))?;
        (!self.groups().bodies().spills.try_charge(allowance, message_bytes)).then_some(spilling)
    }

    /// Waits until a publisher that [`Self::spill_to_wait_for`] has held back should try again.
    pub(crate) async fn wait_for_spill(&self, shard: GroupId) {
        self.groups().bodies().spills.wait_for_end(shard).await;
    }

    /// Returns whether an inbox is so long that a shared subscription should prefer its other members. An inbox without
    /// a local replica counts as empty.
    pub fn has_backlog(&self, shard: GroupId, client_id: &str) -> bool {
        const BACKLOG_THRESHOLD: usize = 256;
        let backlog = |replica: Arc<ShardReplica>| replica.shard().inbox(client_id).map_or(0, Inbox::len);
        self.replica(shard).map_or(0, backlog) > BACKLOG_THRESHOLD
    }

    /// Returns whether the shard needs a node that has an almost full disk. Writes that can be rejected should be.
    pub fn is_low_on_disk(&self, shard: GroupId) -> bool {
        let ShardEnvironment { disk_space, replica, .. } = &*self.env;
        disk_space.is_low_anywhere()
            && replica.roster().shards().placement(shard).is_some_and(|placement| self.needs_low_disk(placement))
    }

    /// Returns whether [`Self::is_low_on_disk`] is true for any shard.
    pub fn is_any_low_on_disk(&self) -> bool {
        let ShardEnvironment { disk_space, replica, .. } = &*self.env;
        disk_space.is_low_anywhere()
            && replica.roster().shards().placements().iter().any(|placement| self.needs_low_disk(placement))
    }

    fn needs_low_disk(&self, placement: &ShardPlacement) -> bool {
        self.env.admission.needs_low_disk(placement.shard(), placement.members())
    }

    /// Waits until a message that had no room on the shard's disks should be tried again: [`Self::is_low_on_disk`] is
    /// false, and some time has passed, because a large message may not fit even then.
    pub(crate) async fn wait_for_disk_space(&self, shard: GroupId) {
        let mut low_nodes = self.env.disk_space.watch();
        loop {
            // Check periodically too, because the shard may move to other nodes, or stop needing the low one.
            drop(timeout(PLACEMENT_POLL_INTERVAL, low_nodes.changed()).await);
            if !self.is_low_on_disk(shard) {
                return;
            }
        }
    }

    /// Waits until this much may be fetched from another node. Keep the permit until it has arrived.
    pub(crate) async fn acquire_fetch_permit(&self, bytes: usize) -> Option<SemaphorePermit<'_>> {
        self.fetch_permits.acquire_many(bytes.min(MAX_FETCHING_BYTES) as u32).await.ok()
    }

    fn memory(&self) -> &MemoryBudget {
        &self.env.config.memory
    }

    pub(crate) fn state_budget(&self) -> &StateBudget {
        &self.env.local_status.state_budget
    }

    fn local_replicas(&self) -> impl Iterator<Item = Arc<ShardReplica>> {
        self.groups().all().into_iter().filter_map(|group| self.groups().shard(group.group_id))
    }

    /// Returns the memory of the queued and retained messages on this node.
    pub fn message_memory_bytes(&self) -> u64 {
        self.local_replicas().map(|replica| replica.message_memory_bytes()).sum()
    }

    /// Frees the memory of the messages that are also in files.
    pub fn evict_saved_messages(&self) {
        self.local_replicas().for_each(|replica| replica.evict_saved_bodies());
    }

    pub(crate) fn rpc_timeout(&self) -> Duration {
        self.env.config.rpc_timeout
    }

    /// Returns the connection pool and the addresses of the shard's replicas, starting with the nodes that are up and have good links.
    ///
    /// This node is listed last, because a shard that has moved away from it may have come back.
    pub(crate) fn replica_clients(&self, shard: GroupId) -> Vec<(NodeId, PeerClient)> {
        let roster = self.env.replica.roster();
        let me = self.env.replica.node_id();
        let members = roster
            .shards()
            .placement(shard)
            .map(|placement| placement.members().collect::<Vec<_>>())
            .unwrap_or_default();
        let mut nodes: Vec<_> = members.iter().filter_map(|member| roster.nodes().get(*member)).collect();
        let links = self.groups().links();
        let verdict = links.verdict();
        let has_bad_link = |node| !links.can_use(node) || verdict.impaired.contains(&node);
        nodes.sort_by_key(|node| {
            (node.id() == me, !roster.nodes().is_current(node.id(), node.epoch()), has_bad_link(node.id()))
        });
        let peers = &self.env.peers;
        nodes
            .into_iter()
            .filter_map(|node| {
                Some((node.id(), peers.client_for(Traffic::Messages, node.id(), &node.rpc_address).ok()?))
            })
            .collect()
    }

    /// Returns an index that covers everything committed in the shard before the call. Concurrent callers share one
    /// request to the leader.
    ///
    /// # Errors
    /// [`ClusterError::Timeout`] if the shard's leader does not respond within `cluster.claim_timeout`.
    pub async fn read_index(&self, shard: GroupId) -> Result<LogIndex, ClusterError> {
        let client = self.client_if_known(shard)?;
        timeout(self.env.config.claim_timeout, client.read_index()).await.map_err(|_| ClusterError::Timeout)?
    }

    /// Returns the local replica of the shard, which may still be catching up. One that is paused for lack of disk space
    /// is outdated, and counts as absent.
    pub fn replica(&self, shard: GroupId) -> Option<Arc<ShardReplica>> {
        self.groups().shard(shard).filter(|replica| !replica.is_paused() || self.is_leader(shard))
    }

    pub fn is_leader(&self, shard: GroupId) -> bool {
        self.groups().get(shard).is_some_and(|group| group.leader_term().is_some())
    }

    /// Watches the term in which this node leads the shard, which is 0 while it does not. Returns `None` without a
    /// local replica, and the channel closes when the replica stops.
    pub fn watch_leader_term(&self, shard: GroupId) -> Option<watch::Receiver<u64>> {
        self.groups().get(shard).map(|group| group.watch_leader_term())
    }
}
