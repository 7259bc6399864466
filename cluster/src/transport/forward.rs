//! Links, which forward publishes to the live sessions on other nodes.
//!
//! A link is ordered and has a window. The receiver acknowledges messages on receipt. After a reconnect the sender
//! retransmits the unacknowledged ones, and the receiver skips duplicates.
//!
//! A link runs over a socket of its own (`direct`), or over a gRPC stream if the other node does not accept that.

pub(crate) mod direct;
mod link;
mod stream;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures_util::future::join_all;
use parking_lot::{Mutex, RwLock};
use rollcall_proto::time::BootTime;
use rollcall_schema::ids::NodeId;
use rollcall_schema::node::{ForwardAck, ForwardFrame, ForwardOpen, ForwardedMessage};
use rollcall_state::message;
use rollcall_util::clock::boottime;
use rollcall_util::retry::wait_until;
use tokio::time::{sleep, timeout};
use tokio_stream::StreamExt as _;

use crate::node::config::ClusterNodeConfig;
use crate::replica::RosterReplica;
use crate::transport::dial::DialOrder;
use crate::transport::peers::PeerConnections;
use crate::transport::suspects::Suspicion;

pub use link::NodeLink;
use stream::LinkStream;

pub use crate::replica::link_message::LinkMessage;
pub use crate::replica::qos0_connections::Qos0Connections;

/// The delay before reconnecting to a node.
const RECONNECT_DELAY: Duration = Duration::from_millis(50);
/// How often a link checks whether the epoch of the node that it sends to has ended.
const PEER_EPOCH_POLL_INTERVAL: Duration = Duration::from_millis(500);

/// A link that has had no acknowledgement for this long is reported as stalled.
pub const LINK_STALL_THRESHOLD: Duration = Duration::from_secs(5);
/// How often a link checks whether it is stalled.
const PROGRESS_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The links from this node to all others.
pub struct OutboundLinks {
    config: Arc<ClusterNodeConfig>,
    replica: Arc<RosterReplica>,
    peers: PeerConnections,
    /// The id of the next link. It lets the receiver tell that link's message numbers from those of an earlier one.
    next_link_id: AtomicU64,
    links: RwLock<BTreeMap<NodeId, Arc<NodeLink>>>,
}

impl OutboundLinks {
    pub(crate) fn new(
        config: Arc<ClusterNodeConfig>,
        replica: Arc<RosterReplica>,
        peers: PeerConnections,
    ) -> Arc<Self> {
        let next_link_id = AtomicU64::new(rand::random::<u64>() >> 1 | 1);
        Arc::new(OutboundLinks { config, replica, peers, next_link_id, links: RwLock::default() })
    }

    /// Returns the link to a node's current epoch, creating it on first use, or `None` if the node is not up.
    ///
    /// Each epoch has its own link, because the messages in a link are dropped when its epoch ends.
    pub fn link_to(&self, node: NodeId) -> Option<Arc<NodeLink>> {
        let epoch = self.replica.topology().epoch_of(node)?;
        let usable = |link: &&Arc<NodeLink>| link.epoch == epoch && !link.has_ended();
        if let Some(link) = self.links.read().get(&node).filter(usable) {
            return Some(link.clone());
        }
        let mut links = self.links.write();
        if let Some(link) = links.get(&node).filter(usable) {
            return Some(link.clone());
        }
        let link = Arc::new(NodeLink::new(epoch, &self.config));
        links.insert(node, link.clone());
        let sender = LinkSender {
            link: link.clone(),
            node,
            config: self.config.clone(),
            replica: self.replica.clone(),
            peers: self.peers.clone(),
            link_id: self.next_link_id.fetch_add(1, Ordering::Relaxed),
        };
        self.config.supervisor.spawn("link", sender.run());
        Some(link)
    }

    /// Waits until the other nodes have the messages that are queued now, but no longer than `max_wait`.
    pub async fn wait_for_queued(&self, max_wait: Duration) {
        let pending: Vec<_> = {
            let links = self.links.read();
            links.values().filter(|link| link.unacked_count() > 0).map(|link| link.clone().wait_for_queued()).collect()
        };
        if !pending.is_empty() {
            // The messages stay queued after a timeout.
            let _ = timeout(max_wait, join_all(pending)).await;
        }
    }

    /// Returns how many messages that node has not acknowledged.
    pub(crate) fn unacked_count(&self, node: NodeId) -> usize {
        self.links.read().get(&node).map_or(0, |link| link.unacked_count())
    }

    /// Returns for how long that node has acknowledged none of its pending messages.
    pub(crate) fn stalled_for(&self, node: NodeId) -> Duration {
        self.links.read().get(&node).map_or(Duration::ZERO, |link| link.stalled_for())
    }
}

/// The task that transmits the messages of one [`NodeLink`].
struct LinkSender {
    link: Arc<NodeLink>,
    node: NodeId,
    config: Arc<ClusterNodeConfig>,
    replica: Arc<RosterReplica>,
    peers: PeerConnections,
    link_id: u64,
}

impl LinkSender {
    /// Runs until the other node's epoch has ended. The remaining messages would find no session there.
    async fn run(self) {
        tokio::select! {
            () = self.transmit_all() => {}
            () = self.link.wake_publishers_on_silence() => {}
            () = self.report_stalls() => {}
        }
        self.link.end();
    }

    async fn report_stalls(&self) {
        let mut was_stalled = false;
        loop {
            sleep(PROGRESS_CHECK_INTERVAL).await;
            self.link.record_oldest_unacked();
            if self.link.stalled_for() >= self.config.rpc_timeout {
                self.peers.suspects().add(self.node, Suspicion::Slow);
            }
            let is_stalled = self.link.stalled_for() >= LINK_STALL_THRESHOLD;
            if is_stalled == was_stalled {
                continue;
            }
            was_stalled = is_stalled;
            let node = self.replica.node_name(self.node);
            if is_stalled {
                tracing::warn!(node, unacked = self.link.unacked_count(), "link to another node makes no progress");
            } else {
                tracing::info!(node, "link to another node makes progress again");
            }
        }
    }

    /// Connects whenever there are messages, and reconnects after errors, until the epoch ends.
    async fn transmit_all(&self) {
        // The wrong node only closes the socket, so every connection without an acknowledgement counts.
        let mut failures = 0;
        while self.replica.roster().nodes().is_current(self.node, self.link.epoch) {
            if self.link.unacked_count() > 0
                || timeout(PEER_EPOCH_POLL_INTERVAL, self.link.wait_for_outgoing()).await.is_ok()
            {
                let first = self.link.first_unacked();
                self.transmit(DialOrder::after_failures(failures)).await;
                self.peers.suspects().add(self.node, Suspicion::Failed);
                failures += u64::from(self.link.first_unacked() == first);
                sleep(RECONNECT_DELAY).await;
            }
        }
    }

    async fn wait_for_peer_epoch_end(&self) {
        wait_until(PEER_EPOCH_POLL_INTERVAL, || !self.replica.roster().nodes().is_current(self.node, self.link.epoch))
            .await;
    }

    /// Sends messages and processes acknowledgements over one stream, until it fails.
    async fn transmit(&self, order: DialOrder) {
        let Some(address) = self.replica.rpc_address(self.node) else { return };
        let mut next = self.link.first_unacked();
        let open = ForwardOpen {
            node: self.replica.node_id().0,
            boot_id: self.link_id,
            first_number: next,
            to: Some(self.node.0),
        };
        let opening = LinkStream::open(&self.peers, self.node, &address, order, open, self.config.rpc_timeout);
        let LinkStream { mut frames, mut acks } = match opening.await {
            Ok(stream) => stream,
            Err(error) => return tracing::debug!(%error, %address, "failed to open link"),
        };
        let listening = async {
            while let Some(ack) = acks.next().await {
                self.link.record_busy(&ack.busy_connections);
                self.link.acknowledge(ack.received_up_to);
            }
        };
        let sending = async {
            loop {
                let batch = self.link.frame_from(next);
                let Some((last, _)) = batch.last() else {
                    self.link.wait_for_outgoing().await;
                    continue;
                };
                next = last + 1;
                let now = boottime();
                let messages =
                    batch.iter().map(|(number, message)| encode_link_message(*number, message, now)).collect();
                if !frames.send(ForwardFrame { open: None, messages }).await {
                    return;
                }
            }
        };
        tokio::select! {
            () = listening => {}
            () = sending => {}
            () = self.wait_for_peer_epoch_end() => {}
        }
    }
}

/// The receiving ends of the links from other nodes.
#[derive(Default)]
pub(crate) struct InboundLinks {
    senders: Mutex<BTreeMap<NodeId, Arc<Mutex<InboundLink>>>>,
}

/// The deduplication state of the link from one node.
#[derive(Default)]
pub(crate) struct InboundLink {
    link_id: u64,
    /// The number of the last message that was received.
    received: u64,
    /// The number of the sender's current stream. Frames on older streams are rejected.
    stream: u64,
}

impl InboundLinks {
    /// Registers a new stream of a sender. Returns the sender's state and the stream's number.
    pub(crate) fn open(&self, open: ForwardOpen) -> (Arc<Mutex<InboundLink>>, u64) {
        let inbound = self.senders.lock().entry(open.node()).or_default().clone();
        let mut record = inbound.lock();
        if record.link_id != open.boot_id {
            *record = InboundLink {
                link_id: open.boot_id,
                received: open.first_number.saturating_sub(1),
                stream: record.stream,
            };
        }
        record.stream += 1;
        let stream = record.stream;
        drop(record);
        (inbound, stream)
    }
}

impl InboundLink {
    /// Returns `false` if a newer stream has replaced this one.
    fn is_current(&self, stream: u64) -> bool {
        self.stream == stream
    }

    /// Passes the new messages of a frame to the broker, and returns the acknowledgement. Returns `None` if a newer
    /// stream has replaced this one.
    pub(crate) fn receive(
        &mut self,
        stream: u64,
        messages: Vec<ForwardedMessage>,
        replica: &RosterReplica,
    ) -> Option<ForwardAck> {
        if !self.is_current(stream) {
            return None;
        }
        let now = boottime();
        let mut fresh = Vec::with_capacity(messages.len());
        for forwarded in messages {
            if forwarded.number <= self.received {
                continue;
            }
            self.received = forwarded.number;
            match decode_link_message(forwarded, now) {
                Some(message) => fresh.push(message),
                None => tracing::error!("dropped malformed message from another node"),
            }
        }
        let mut busy_connections = replica.observer().on_forwarded(fresh);
        busy_connections.sort_unstable();
        busy_connections.dedup();
        Some(ForwardAck { received_up_to: self.received, busy_connections })
    }
}

fn encode_link_message(number: u64, link_message: &LinkMessage, now: BootTime) -> ForwardedMessage {
    let LinkMessage { message, recipients_only, recipients, qos0_connections } = link_message;
    let expires_in_ms = message::expires_in_ms(message, now);
    let message = Some(message::to_wire(message));
    ForwardedMessage {
        number,
        message,
        expires_in_ms,
        recipients_only: *recipients_only,
        recipients: recipients.clone(),
        qos0_connections: qos0_connections.clone().map(|connections| connections.0),
    }
}

fn decode_link_message(forwarded: ForwardedMessage, now: BootTime) -> Option<LinkMessage> {
    let ForwardedMessage { message, expires_in_ms, recipients_only, recipients, qos0_connections, .. } = forwarded;
    let message = message::from_wire(message?, message::expires_at(expires_in_ms, now))?;
    let qos0_connections = qos0_connections.map(Qos0Connections);
    Some(LinkMessage { message: Arc::new(message), recipients_only, recipients, qos0_connections })
}

#[cfg(test)]
mod tests;
