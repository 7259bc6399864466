//! The ways to the other nodes: a connection each, and on it one stream of appends.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::stream;
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use rollcall_proto::ids::NodeId;
use rollcall_proto::schema::node::{AppendReply, AppendRequest, PingReply, PingRequest};
use rollcall_rpc::node_client::NodeClient;
use tokio::time::timeout;
use tonic::transport::{Channel, Endpoint};
use tower::service_fn;

use super::multiplexed_stream::{MessageStream, MultiplexedStream};
use super::socket::connect;
use crate::node::tls::NodeTlsContext;
use crate::transport::protocol::user_agent;

/// The largest request between nodes has one MQTT packet, of 256 MiB at most, and what there is to say about it.
pub(crate) const MAX_RPC_MESSAGE_BYTES: usize = 320 << 20;
/// Bytes of messages in one request, unless a single one has more.
pub(crate) const MAX_BATCH_BYTES: usize = 4 << 20;
/// Bytes a second that every link between nodes carries: a large request is waited for so much longer.
const MIN_LINK_BYTES_PER_SECOND: u64 = 10 << 20;

/// How long a request of that size may take where a small one may take so long.
pub(crate) fn timeout_for_size(base_timeout: Duration, bytes: usize) -> Duration {
    base_timeout + Duration::from_millis(bytes as u64 * 1_000 / MIN_LINK_BYTES_PER_SECOND)
}

/// One connection per peer, made at first use and again whenever it breaks.
#[derive(Clone)]
pub(crate) struct PeerConnections {
    channels: Arc<Mutex<BTreeMap<String, Channel>>>,
    streams: Arc<Mutex<BTreeMap<String, Arc<MultiplexedStream>>>>,
    connect_timeout: Duration,
    tls: Option<Arc<NodeTlsContext>>,
}

impl PeerConnections {
    /// `timeout` bounds the connecting.
    pub(crate) fn new(connect_timeout: Duration, tls: Option<Arc<NodeTlsContext>>) -> Self {
        PeerConnections { channels: Arc::default(), streams: Arc::default(), connect_timeout, tls }
    }

    /// # Errors
    /// When the address is none.
    pub(crate) fn client(&self, address: &str) -> Result<NodeClient<Channel>, tonic::transport::Error> {
        let mut channels = self.channels.lock();
        let channel = match channels.get(address) {
            Some(channel) => channel.clone(),
            None => {
                let channel = self.new_channel(address)?;
                channels.insert(address.to_owned(), channel.clone());
                channel
            }
        };
        Ok(NodeClient::new(channel).max_decoding_message_size(MAX_RPC_MESSAGE_BYTES).max_encoding_message_size(MAX_RPC_MESSAGE_BYTES))
    }

    /// What a node says of itself; `None` when it says nothing within this time.
    pub(crate) async fn ping(&self, node: NodeId, address: &str, max_wait: Duration) -> Option<PingReply> {
        self.send_ping(PingRequest { to: node.0, probe_disk: false }, address, max_wait).await
    }

    /// As [`Self::ping`], but the node only answers after its disk has completed a write.
    pub(crate) async fn probe_disk(&self, node: NodeId, address: &str, max_wait: Duration) -> Option<PingReply> {
        self.send_ping(PingRequest { to: node.0, probe_disk: true }, address, max_wait).await
    }

    async fn send_ping(&self, request: PingRequest, address: &str, max_wait: Duration) -> Option<PingReply> {
        let mut client = self.client(address).ok()?;
        let response = timeout(max_wait, client.ping(request)).await;
        Some(response.ok()?.ok()?.into_inner())
    }

    /// The stream of all groups' appends to that node; another one once it has broken.
    ///
    /// # Errors
    /// When the address is none.
    pub(crate) fn append_stream(&self, address: &str) -> Result<Arc<MultiplexedStream>, tonic::transport::Error> {
        let mut streams = self.streams.lock();
        if let Some(stream) = streams.get(address).filter(|stream| stream.is_open()) {
            return Ok(stream.clone());
        }
        let client = self.client(address)?;
        let connect_timeout = self.connect_timeout;
        let stream = MultiplexedStream::open(|requests| open_append_rpc(client, requests, connect_timeout));
        streams.insert(address.to_owned(), stream.clone());
        Ok(stream)
    }

    /// A connection of its own, so that a long transfer does not hold up what is urgent.
    pub(crate) fn dedicated_client(&self, address: &str) -> Result<NodeClient<Channel>, tonic::transport::Error> {
        let channel = self.new_channel(address)?;
        Ok(NodeClient::new(channel).max_decoding_message_size(MAX_RPC_MESSAGE_BYTES).max_encoding_message_size(MAX_RPC_MESSAGE_BYTES))
    }

    fn new_channel(&self, address: &str) -> Result<Channel, tonic::transport::Error> {
        // Whatever the scheme says: how it is encrypted is up to the connector.
        let endpoint = Endpoint::from_shared(format!("http://{address}"))?;
        let tls = self.tls.clone();
        let address = address.to_owned();
        let connect_timeout = self.connect_timeout;
        let connector = service_fn(move |_| {
            let connecting = connect(address.clone(), tls.clone(), connect_timeout);
            async move { connecting.await.map(TokioIo::new) }
        });
        let endpoint = endpoint
            .user_agent(user_agent())?
            .connect_timeout(self.connect_timeout)
            .http2_keep_alive_interval(Duration::from_secs(1))
            .keep_alive_timeout(Duration::from_secs(3))
            .keep_alive_while_idle(true)
            .initial_stream_window_size(4 << 20)
            .initial_connection_window_size(16 << 20);
        Ok(endpoint.connect_with_connector_lazy(connector))
    }
}

async fn open_append_rpc(
    mut client: NodeClient<Channel>,
    requests: MessageStream<AppendRequest>,
    connect_timeout: Duration,
) -> Option<MessageStream<AppendReply>> {
    let opened = timeout(connect_timeout, client.append(requests)).await.ok()?.ok()?;
    // An error ends it as the end does.
    Some(MessageStream::new(stream::unfold(opened.into_inner(), |mut replies| async move {
        let reply = replies.message().await.ok().flatten()?;
        Some((reply, replies))
    })))
}
