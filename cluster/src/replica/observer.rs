//! The interface through which the cluster notifies the broker.

use std::sync::Arc;

use futures_util::future::BoxFuture;
use rollcall_proto::message::Message;
use rollcall_schema::ids::{GroupId, NodeEpoch};
use rollcall_schema::node::ActivitySample;
use rollcall_schema::roster::{Release, TenantQuota};
use rollcall_schema::shard::{DeadLetterReason, PendingReceipt};
use rollcall_state::delayed::DelayedMessage;
use rollcall_state::inbox::ShardEffects;
use rollcall_state::roster::RosterEffects;
use rollcall_state::shared_group::GroupQueue;
use tokio::sync::oneshot;

use crate::replica::link_message::LinkMessage;
use crate::replica::qos0_connections::Qos0Connections;

/// What became of one delivery.
pub struct DeliveryReceipt {
    pub decided: PendingReceipt,
    pub message: Arc<Message>,
    /// When the message was published, in milliseconds since the Unix epoch.
    pub queued_at_ms: u64,
    /// False if the message is damaged, and `message` only stands for it.
    pub has_payload: bool,
}

/// The callbacks of the broker. They may be called while a log entry is applied, so they must not block.
/// By default they do what a broker without clients would.
///
/// The observer owns the cluster, which holds only a weak reference to it.
pub trait ClusterObserver: Send + Sync + 'static {
    /// Called when a batch has been applied to the roster and the routes, while this node had `epoch`.
    ///
    /// `is_own` is set if this process has proposed the batch. That is true on at most one node, and not again when the
    /// log is replayed.
    fn on_roster_changed(&self, _effects: &RosterEffects, _epoch: NodeEpoch, _is_own: bool) {}
    /// Called when the roster has changed in unknown ways: at the start, and after a snapshot. If this node
    /// `is_up`, its connections that are not in the roster have lost their sessions.
    fn on_roster_replaced(&self, _is_up: bool) {}
    /// Called when this node has lost its lease. Every connection must be closed immediately.
    fn on_fenced(&self) {}
    /// Called with messages that another node has forwarded for local sessions, in their order. Returns the connections
    /// among their recipients whose clients are not keeping up.
    fn on_forwarded(&self, _messages: Vec<LinkMessage>) -> Vec<u64> {
        Vec::new()
    }
    /// Called with a will that must be delivered to the matching live sessions on this node. Every node is called at
    /// the same log entry. If a snapshot has skipped that entry, `qos0_connections` are the persistent sessions to serve.
    fn on_will(&self, _message: Arc<Message>, _qos0_connections: Option<Qos0Connections>) {}
    /// Called on the roster's leader when a will is not queued, because its tenant is above a quota.
    fn on_will_over_quota(&self, _will: &Message, _quota: TenantQuota) {}
    /// Called on every replica of a shard when messages have left its inboxes undelivered. It is not called again when the
    /// log is replayed.
    fn on_inbox_drops(&self, _shard: GroupId, _effects: &ShardEffects) {}
    /// Redirects clients at the drain rate. Each destination is an MQTT address and a number of clients.
    fn redirect_clients(&self, _destinations: Vec<(String, u64)>) {}
    /// Closes a local connection because another one is claiming its session.
    ///
    /// The receiver yields the connection's release, or closes if it has released the session already. Returns `None`
    /// if there is no such connection.
    fn take_over(&self, _connection: u64) -> Option<oneshot::Receiver<Release>> {
        None
    }
    /// Publishes a message that a group could not deliver on the group's dead-letter topic. The result is true if a
    /// declared group or a sink has stored it.
    fn publish_dead_letter(
        &self,
        _queue: &GroupQueue,
        _message: Message,
        _reason: DeadLetterReason,
    ) -> BoxFuture<'static, bool> {
        Box::pin(std::future::ready(false))
    }
    /// Publishes receipts. The result is false if they must be published again.
    fn publish_receipts(&self, _receipts: Vec<DeliveryReceipt>) -> BoxFuture<'static, bool> {
        Box::pin(std::future::ready(false))
    }
    /// Publishes delayed messages that are due, in order. The result is false if they must be published again.
    fn publish_delayed(&self, _messages: Vec<DelayedMessage>) -> BoxFuture<'static, bool> {
        Box::pin(std::future::ready(false))
    }

    /// Returns this node's activity samples after a Unix time, oldest first and at most one step apart.
    fn activity(&self, _after_ms: u64, _step_ms: u64) -> Vec<ActivitySample> {
        Vec::new()
    }
}

/// The observer before the node has started, and after the broker has been dropped.
pub(crate) struct NoBroker;

impl ClusterObserver for NoBroker {}
