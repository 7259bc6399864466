//! The pool of gRPC connections to other nodes: one for each node and kind of [`Traffic`], which also carries a peer stream.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::stream;
use parking_lot::Mutex;
use rollcall_schema::ids::{GroupId, NodeId};
use rollcall_schema::node::{PeerReply, PeerRequest, PingReply, PingRequest};
use tokio::time::timeout;

use super::channel::{ChannelSettings, ConnectionTimeouts, PeerChannel};
use super::dial::{DialOrder, Dialer};
use super::identity::RecentCallers;
use super::log_once::LogOnce;
use super::outdated::{OutdatedPeers, is_outdated};
use super::peer_stream::{MessageStream, PeerStream};
use super::socket::NodeSocket;
use super::suspects::Suspects;
use super::tls_failures::TlsFailures;
use crate::node::config::ClusterNodeConfig;
use crate::node::tls::NodeTlsContext;
use crate::transport::rpc::node_client::NodeClient;

/// The size limit of a gRPC message. The largest holds one MQTT packet of up to 256 MiB and its metadata.
pub(crate) const MAX_RPC_MESSAGE_BYTES: usize = 320 << 20;
/// The maximum total size of the messages in one batch, frame or page, unless a single one is larger.
pub(crate) const MAX_BATCH_BYTES: usize = 4 << 20;
/// A connection for payloads is opened again when its output has made no progress for this long.
const STALL_TIMEOUT: Duration = Duration::from_secs(3);
const CONTROL_TIMEOUTS: ConnectionTimeouts = ConnectionTimeouts {
    ping_interval: Duration::from_secs(1),
    ping: Duration::from_secs(3),
    stall: Duration::from_secs(4),
};
/// A ping waits behind the payloads in the socket, which takes seconds on a slow link. A node that has failed is found by
/// the pings on its control connection instead.
const PAYLOAD_TIMEOUTS: ConnectionTimeouts =
    ConnectionTimeouts { ping_interval: Duration::from_secs(5), ping: Duration::from_secs(20), stall: STALL_TIMEOUT };
/// A long transfer outlasts a short outage, because it would have to start over.
const TRANSFER_TIMEOUTS: ConnectionTimeouts = ConnectionTimeouts {
    ping_interval: Duration::from_secs(1),
    ping: Duration::from_secs(20),
    stall: Duration::from_secs(20),
};
/// How many heartbeats and calls may wait for a control connection. It is far more than the number of groups.
const MAX_QUEUED_CONTROL_REQUESTS: usize = 1024;
/// How many appends and proposals may wait to be written. Further senders wait for room.
pub(super) const MAX_QUEUED_PAYLOADS: usize = 16;

/// What a connection carries. TCP delivers in order, so each kind has its own, and none waits behind another.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Traffic {
    /// Heartbeats, votes, leases, pings and other small requests.
    Control,
    /// The roster's log and proposals. A lease is valid only once the node has applied that log.
    Roster,
    /// Stored messages: the logs and proposals of shards, and reads from their replicas.
    Messages,
}

impl Traffic {
    /// Returns the kind of a group's entries.
    pub(crate) fn of_group(group: GroupId) -> Self {
        if group == GroupId::ROSTER { Traffic::Roster } else { Traffic::Messages }
    }
}

/// A gRPC client for one other node.
pub(crate) type PeerClient = NodeClient<PeerChannel>;

/// Values by the node's id, where the caller knows it, by the kind of traffic, and by address.
type ByPeer<T> = Arc<Mutex<BTreeMap<(Option<NodeId>, Traffic), BTreeMap<String, T>>>>;

/// The connections by node and address, each opened on first use and again whenever it breaks or has reached another node.
/// Clones share their connections.
#[derive(Clone)]
pub(crate) struct PeerConnections {
    channels: ByPeer<PeerChannel>,
    streams: ByPeer<Arc<PeerStream>>,
    settings: Arc<ChannelSettings>,
}

impl PeerConnections {
    pub(crate) fn new(config: &ClusterNodeConfig, tls: Option<Arc<NodeTlsContext>>) -> Self {
        let settings = ChannelSettings {
            own_address: config.rpc_advertise.parse().ok(),
            dialer: Dialer {
                connect_timeout: config.rpc_timeout,
                tls,
                callers: RecentCallers::default(),
                tls_failures: TlsFailures::default(),
            },
            log_once: LogOnce::default(),
            suspects: Suspects::default(),
            outdated: OutdatedPeers::default(),
        };
        PeerConnections { channels: Arc::default(), streams: Arc::default(), settings: Arc::new(settings) }
    }

    /// Returns the record of incoming calls, from which these connections learn where a node has moved.
    pub(crate) fn callers(&self) -> RecentCallers {
        self.settings.dialer.callers.clone()
    }

    pub(crate) fn suspects(&self) -> &Suspects {
        &self.settings.suspects
    }

    pub(crate) fn outdated(&self) -> &OutdatedPeers {
        &self.settings.outdated
    }

    /// Returns why a certificate has recently prevented a connection to `address`.
    pub(crate) fn tls_failure(&self, address: &str) -> Option<String> {
        self.settings.dialer.tls_failures.recent(address)
    }

    /// Returns a pool with the same settings and its own connections, which end with it.
    pub(crate) fn separate_pool(&self) -> Self {
        PeerConnections { channels: Arc::default(), streams: Arc::default(), settings: self.settings.clone() }
    }

    /// Returns a client on the control connection to `node`. Any other node at `address` rejects its requests.
    ///
    /// # Errors
    /// If the address is invalid.
    pub(crate) fn client(&self, node: NodeId, address: &str) -> Result<PeerClient, tonic::transport::Error> {
        self.client_for(Traffic::Control, node, address)
    }

    /// Like [`Self::client`], on the connection for `traffic`.
    pub(crate) fn client_for(
        &self,
        traffic: Traffic,
        node: NodeId,
        address: &str,
    ) -> Result<PeerClient, tonic::transport::Error> {
        self.channel(traffic, Some(node), address).map(new_client)
    }

    /// Like [`Self::client`], for whichever node is at `address`.
    pub(crate) fn client_at(&self, address: &str) -> Result<PeerClient, tonic::transport::Error> {
        self.channel(Traffic::Control, None, address).map(new_client)
    }

    /// Closes the connection of [`Self::client_at`], because a response has shown that it reaches the wrong node.
    pub(crate) fn disconnect(&self, address: &str, reason: &str) {
        if let Ok(channel) = self.channel(Traffic::Control, None, address) {
            channel.disconnect(reason);
        }
    }

    /// Fails the transfers to and from a node that has stopped responding, so that they can go to another.
    pub(crate) fn close_payload_connections(&self, node: NodeId) {
        let channels = self.channels.lock();
        let by_address =
            [Traffic::Roster, Traffic::Messages].into_iter().filter_map(|traffic| channels.get(&(Some(node), traffic)));
        by_address.flat_map(BTreeMap::values).for_each(PeerChannel::close);
    }

    fn channel(
        &self,
        traffic: Traffic,
        node: Option<NodeId>,
        address: &str,
    ) -> Result<PeerChannel, tonic::transport::Error> {
        let mut channels = self.channels.lock();
        let by_address = channels.entry((node, traffic)).or_default();
        if let Some(channel) = by_address.get(address) {
            return Ok(channel.clone());
        }
        let timeouts = if traffic == Traffic::Control { CONTROL_TIMEOUTS } else { PAYLOAD_TIMEOUTS };
        let channel = PeerChannel::new(self.settings.clone(), node, address, timeouts)?;
        by_address.insert(address.to_owned(), channel.clone());
        Ok(channel)
    }

    /// Pings a node and returns its status, or `None` if it does not respond within `max_wait`.
    pub(crate) async fn ping(&self, node: NodeId, address: &str, max_wait: Duration) -> Option<PingReply> {
        self.send_ping(PingRequest { to: node.0, ..PingRequest::default() }, address, max_wait).await
    }

    /// Like [`Self::ping`], but the node responds only after its disk has completed a write.
    pub(crate) async fn probe_disk(&self, node: NodeId, address: &str, max_wait: Duration) -> Option<PingReply> {
        self.send_ping(PingRequest { to: node.0, probe_disk: true, ..PingRequest::default() }, address, max_wait).await
    }

    async fn send_ping(&self, request: PingRequest, address: &str, max_wait: Duration) -> Option<PingReply> {
        let mut client = self.client(request.to(), address).ok()?;
        ping_and_record(&mut client, &self.settings, request, address, max_wait).await
    }

    /// Returns the peer stream to a node, and replaces it if it has closed or retired.
    ///
    /// # Errors
    /// If the address is invalid.
    pub(crate) fn stream(
        &self,
        traffic: Traffic,
        node: NodeId,
        address: &str,
    ) -> Result<Arc<PeerStream>, tonic::transport::Error> {
        let mut streams = self.streams.lock();
        let by_address = streams.entry((Some(node), traffic)).or_default();
        if let Some(stream) = by_address.get(address).filter(|stream| stream.is_open() && !stream.retire_if_due()) {
            return Ok(stream.clone());
        }
        let client = self.client_for(traffic, node, address)?;
        let capacity = if traffic == Traffic::Control { MAX_QUEUED_CONTROL_REQUESTS } else { MAX_QUEUED_PAYLOADS };
        let open = |requests| open_append_rpc(client, self.settings.clone(), node, address.to_owned(), requests);
        let stream = PeerStream::open(capacity, open);
        by_address.insert(address.to_owned(), stream.clone());
        Ok(stream)
    }

    /// Returns a client on a new connection, so that a long transfer does not delay urgent requests.
    pub(crate) fn dedicated_client(&self, node: NodeId, address: &str) -> Result<PeerClient, tonic::transport::Error> {
        PeerChannel::new(self.settings.clone(), Some(node), address, TRANSFER_TIMEOUTS).map(new_client)
    }

    /// Opens a socket that is not used for gRPC.
    pub(super) async fn connect_socket(&self, address: &str, order: DialOrder) -> std::io::Result<NodeSocket> {
        self.settings.dialer.connect(address, order, STALL_TIMEOUT).await
    }
}

fn new_client(channel: PeerChannel) -> PeerClient {
    NodeClient::new(channel)
        .max_decoding_message_size(MAX_RPC_MESSAGE_BYTES)
        .max_encoding_message_size(MAX_RPC_MESSAGE_BYTES)
}

async fn ping_and_record(
    client: &mut PeerClient,
    settings: &ChannelSettings,
    request: PingRequest,
    address: &str,
    max_wait: Duration,
) -> Option<PingReply> {
    let node = request.to();
    let reply = timeout(max_wait, client.ping(request)).await.ok()?.ok()?.into_inner();
    settings.outdated.record(node, address, &reply);
    Some(reply)
}

/// Starts the `Append` call, and returns its replies, or `None` if that fails or the node is [outdated](super::outdated).
async fn open_append_rpc(
    mut client: PeerClient,
    settings: Arc<ChannelSettings>,
    node: NodeId,
    address: String,
    requests: MessageStream<PeerRequest>,
) -> Option<MessageStream<PeerReply>> {
    let connect_timeout = settings.dialer.connect_timeout;
    let ping = PingRequest { to: node.0, ..PingRequest::default() };
    if is_outdated(&ping_and_record(&mut client, &settings, ping, &address, connect_timeout).await?) {
        return None;
    }
    let opened = timeout(connect_timeout, client.append(requests)).await.ok()?.ok()?;
    // An error simply ends the stream.
    Some(MessageStream::new(stream::unfold(opened.into_inner(), |mut replies| async move {
        let reply = replies.message().await.ok().flatten()?;
        Some((reply, replies))
    })))
}
