//! A gRPC channel to one node, which closes its connection if that has reached another node or cluster.
//!
//! Such a connection is healthy, so nothing else would end it. The next request resolves the address again.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;

use futures_util::future::BoxFuture;
use futures_util::task::AtomicWaker;
use futures_util::{FutureExt as _, TryFutureExt as _};
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use rollcall_proto::time::BootTime;
use rollcall_schema::ids::NodeId;
use rollcall_util::clock::boottime;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::sleep;
use tonic::body::Body;
use tonic::codegen::http::{HeaderValue, Request, Response};
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Status};
use tower::{Service, service_fn};

use super::dial::{DialOrder, Dialer};
use super::identity::{CALLER_HEADER, RECIPIENT_HEADER, is_wrong_recipient};
use super::log_once::LogOnce;
use super::outdated::OutdatedPeers;
use super::protocol::user_agent;
use super::socket::NodeSocket;
use super::suspects::{Suspects, Suspicion};

/// The delay before the next connection after one to the wrong node, which may stay at that address for minutes.
const RECONNECT_DELAY: Duration = Duration::from_millis(200);

/// What all channels of a node share.
pub(super) struct ChannelSettings {
    /// This node's `cluster.rpc_advertise`.
    pub own_address: Option<HeaderValue>,
    pub dialer: Dialer,
    pub log_once: LogOnce,
    pub suspects: Suspects,
    pub outdated: OutdatedPeers,
}

/// When a connection counts as broken.
#[derive(Clone, Copy)]
pub(super) struct ConnectionTimeouts {
    /// After how much silence an HTTP/2 ping is sent.
    pub ping_interval: Duration,
    pub ping: Duration,
    /// For how long the peer may take none of the pending output. A transfer that makes progress has no limit.
    pub stall: Duration,
}

/// A channel that connects on first use, and again whenever its connection has ended. Clones share the connection.
#[derive(Clone)]
pub(crate) struct PeerChannel {
    channel: Channel,
    state: Arc<ChannelState>,
}

struct ChannelState {
    settings: Arc<ChannelSettings>,
    /// `None` if any node of this cluster will do.
    recipient: Option<NodeId>,
    address: String,
    stall_timeout: Duration,
    /// How often the channel was told to disconnect. A socket fails once this has changed.
    disconnects: AtomicU64,
    wrong_node_count: AtomicU64,
    /// The task that reads from the current socket.
    reader: AtomicWaker,
    reconnect_at: Mutex<BootTime>,
}

impl PeerChannel {
    /// # Errors
    /// If the address is invalid.
    pub(super) fn new(
        settings: Arc<ChannelSettings>,
        recipient: Option<NodeId>,
        address: &str,
        timeouts: ConnectionTimeouts,
    ) -> Result<Self, tonic::transport::Error> {
        // The scheme is always `http`, because the connector does the encryption.
        let endpoint = Endpoint::from_shared(format!("http://{address}"))?
            .user_agent(user_agent())?
            .connect_timeout(settings.dialer.connect_timeout + RECONNECT_DELAY)
            .http2_keep_alive_interval(timeouts.ping_interval)
            .keep_alive_timeout(timeouts.ping)
            .keep_alive_while_idle(true)
            .initial_stream_window_size(4 << 20)
            .initial_connection_window_size(16 << 20);
        let state = Arc::new(ChannelState {
            settings,
            recipient,
            address: address.to_owned(),
            stall_timeout: timeouts.stall,
            disconnects: AtomicU64::new(0),
            wrong_node_count: AtomicU64::new(0),
            reader: AtomicWaker::new(),
            reconnect_at: Mutex::default(),
        });
        let for_connector = state.clone();
        let connector = service_fn(move |_| for_connector.clone().connect().map_ok(TokioIo::new));
        Ok(PeerChannel { channel: endpoint.connect_with_connector_lazy(connector), state })
    }

    /// Closes the connection, because it has reached the wrong node.
    pub(super) fn disconnect(&self, reason: &str) {
        self.state.disconnect(reason);
    }

    /// Closes the connection, which fails its requests. The next one opens another.
    pub(super) fn close(&self) {
        self.state.close();
    }
}

impl ChannelState {
    async fn connect(self: Arc<Self>) -> io::Result<ClosableSocket> {
        let delay = self.reconnect_at.lock().since(boottime());
        if !delay.is_zero() {
            sleep(delay).await;
        }
        let order = DialOrder::after_failures(self.wrong_node_count.load(Ordering::Acquire));
        let connecting = self.settings.dialer.connect(&self.address, order, self.stall_timeout);
        let socket = connecting.await.inspect_err(|_| self.report_failure())?;
        Ok(ClosableSocket { socket, disconnects: self.disconnects.load(Ordering::Acquire), channel: self })
    }

    fn report_failure(&self) {
        if let Some(node) = self.recipient {
            self.settings.suspects.add(node, Suspicion::Failed);
        }
    }

    fn disconnect(&self, reason: &str) {
        let address = &self.address;
        if self.settings.log_once.is_new(address, reason) {
            tracing::warn!(
                address,
                reason,
                "reached the wrong node; closing the connection to resolve the address again"
            );
        }
        *self.reconnect_at.lock() = boottime() + RECONNECT_DELAY;
        self.wrong_node_count.fetch_add(1, Ordering::Release);
        self.close();
    }

    fn close(&self) {
        self.disconnects.fetch_add(1, Ordering::Release);
        self.reader.wake();
    }

    fn check_response(&self, response: &Response<Body>) {
        // A request that is rejected at once has its status in the headers.
        let Some(status) = Status::from_header_map(response.headers()) else { return };
        // A request for no particular node fails a precondition only in another cluster, or in the caller itself.
        if is_wrong_recipient(&status) || (self.recipient.is_none() && status.code() == Code::FailedPrecondition) {
            self.disconnect(status.message());
        }
    }
}

impl Service<Request<Body>> for PeerChannel {
    type Response = Response<Body>;
    type Error = tonic::transport::Error;
    type Future = BoxFuture<'static, Result<Self::Response, Self::Error>>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), Self::Error>> {
        self.channel.poll_ready(cx)
    }

    fn call(&mut self, mut request: Request<Body>) -> Self::Future {
        let state = self.state.clone();
        let recipient = state.recipient.map(|node| HeaderValue::from(node.0));
        for (name, value) in [(CALLER_HEADER, &state.settings.own_address), (RECIPIENT_HEADER, &recipient)] {
            if let Some(value) = value {
                request.headers_mut().insert(name, value.clone());
            }
        }
        self.channel.call(request).inspect_ok(move |response| state.check_response(response)).boxed()
    }
}

/// A socket whose reads fail once its channel has been told to disconnect.
struct ClosableSocket {
    socket: NodeSocket,
    channel: Arc<ChannelState>,
    /// The channel's count when the socket was opened.
    disconnects: u64,
}

impl AsyncRead for ClosableSocket {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, into: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        self.channel.reader.register(cx.waker());
        if self.channel.disconnects.load(Ordering::Acquire) != self.disconnects {
            return Poll::Ready(Err(io::Error::new(
                io::ErrorKind::ConnectionAborted,
                "this node has closed the connection",
            )));
        }
        let result = Pin::new(&mut self.socket).poll_read(cx, into);
        // In TLS 1.3, a client learns only from its first read that its certificate was rejected.
        if let Poll::Ready(Err(error)) = &result {
            self.channel.settings.dialer.tls_failures.record(&self.channel.address, error);
            self.channel.report_failure();
        }
        result
    }
}

impl AsyncWrite for ClosableSocket {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.socket).poll_write(cx, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.socket).poll_write_vectored(cx, bytes)
    }

    fn is_write_vectored(&self) -> bool {
        self.socket.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_shutdown(cx)
    }
}
