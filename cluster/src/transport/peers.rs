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

use super::trunk::{Flow, Trunk};
use super::wiring::connect;
use crate::node::tls::Tls;
use crate::transport::protocol::caller;

/// The largest request between nodes has one MQTT packet, of 256 MiB at most, and what there is to say about it.
pub(crate) const MAX_MESSAGE: usize = 320 << 20;
/// Bytes of messages in one request, unless a single one has more.
pub(crate) const PART: usize = 4 << 20;
/// Bytes a second that every link between nodes carries: a large request is waited for so much longer.
const SLOWEST: u64 = 10 << 20;

/// How long a request of that size may take where a small one may take so long.
pub(crate) fn patience(within: Duration, bytes: usize) -> Duration {
    within + Duration::from_millis(bytes as u64 * 1_000 / SLOWEST)
}

/// One connection per peer, made at first use and again whenever it breaks.
#[derive(Clone)]
pub(crate) struct Peers {
    channels: Arc<Mutex<BTreeMap<String, Channel>>>,
    trunks: Arc<Mutex<BTreeMap<String, Arc<Trunk>>>>,
    timeout: Duration,
    tls: Option<Arc<Tls>>,
}

impl Peers {
    /// `timeout` bounds the connecting.
    pub(crate) fn new(timeout: Duration, tls: Option<Arc<Tls>>) -> Self {
        Peers { channels: Arc::default(), trunks: Arc::default(), timeout, tls }
    }

    /// # Errors
    /// When the address is none.
    pub(crate) fn client(&self, address: &str) -> Result<NodeClient<Channel>, tonic::transport::Error> {
        let mut channels = self.channels.lock();
        let channel = match channels.get(address) {
            Some(channel) => channel.clone(),
            None => {
                let channel = self.channel(address)?;
                channels.insert(address.to_owned(), channel.clone());
                channel
            }
        };
        Ok(NodeClient::new(channel).max_decoding_message_size(MAX_MESSAGE).max_encoding_message_size(MAX_MESSAGE))
    }

    /// What a node says of itself; `None` when it says nothing within this time.
    pub(crate) async fn ping(&self, node: NodeId, address: &str, within: Duration) -> Option<PingReply> {
        self.send_ping(PingRequest { to: node.0, probe_disk: false }, address, within).await
    }

    /// As [`Self::ping`], but the node only answers after its disk has completed a write.
    pub(crate) async fn probe_disk(&self, node: NodeId, address: &str, within: Duration) -> Option<PingReply> {
        self.send_ping(PingRequest { to: node.0, probe_disk: true }, address, within).await
    }

    async fn send_ping(&self, request: PingRequest, address: &str, within: Duration) -> Option<PingReply> {
        let mut client = self.client(address).ok()?;
        let answered = timeout(within, client.ping(request)).await;
        Some(answered.ok()?.ok()?.into_inner())
    }

    /// The stream of all groups' appends to that node; another one once it has broken.
    ///
    /// # Errors
    /// When the address is none.
    pub(crate) fn trunk(&self, address: &str) -> Result<Arc<Trunk>, tonic::transport::Error> {
        let mut trunks = self.trunks.lock();
        if let Some(trunk) = trunks.get(address).filter(|trunk| trunk.is_open()) {
            return Ok(trunk.clone());
        }
        let client = self.client(address)?;
        let within = self.timeout;
        let trunk = Trunk::open(|requests| append(client, requests, within));
        trunks.insert(address.to_owned(), trunk.clone());
        Ok(trunk)
    }

    /// A connection of its own, so that a long transfer does not hold up what is urgent.
    pub(crate) fn own_client(&self, address: &str) -> Result<NodeClient<Channel>, tonic::transport::Error> {
        let channel = self.channel(address)?;
        Ok(NodeClient::new(channel).max_decoding_message_size(MAX_MESSAGE).max_encoding_message_size(MAX_MESSAGE))
    }

    fn channel(&self, address: &str) -> Result<Channel, tonic::transport::Error> {
        // Whatever the scheme says: how it is encrypted is up to the connector.
        let endpoint = Endpoint::from_shared(format!("http://{address}"))?;
        let tls = self.tls.clone();
        let address = address.to_owned();
        let within = self.timeout;
        let connector = service_fn(move |_| {
            let connecting = connect(address.clone(), tls.clone(), within);
            async move { connecting.await.map(TokioIo::new) }
        });
        let endpoint = endpoint
            .user_agent(caller())?
            .connect_timeout(self.timeout)
            .http2_keep_alive_interval(Duration::from_secs(1))
            .keep_alive_timeout(Duration::from_secs(3))
            .keep_alive_while_idle(true)
            .initial_stream_window_size(4 << 20)
            .initial_connection_window_size(16 << 20);
        Ok(endpoint.connect_with_connector_lazy(connector))
    }
}

async fn append(
    mut client: NodeClient<Channel>,
    requests: Flow<AppendRequest>,
    within: Duration,
) -> Option<Flow<AppendReply>> {
    let opened = timeout(within, client.append(requests)).await.ok()?.ok()?;
    // An error ends it as the end does.
    Some(Flow::of(stream::unfold(opened.into_inner(), |mut replies| async move {
        let reply = replies.message().await.ok().flatten()?;
        Some((reply, replies))
    })))
}
