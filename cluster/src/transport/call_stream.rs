//! Makes consecutive calls to one node over a gRPC stream that stays open. A unary call costs both nodes several times
//! as much, for its headers and tasks.

use futures_util::future::BoxFuture;
use futures_util::stream::BoxStream;
use futures_util::{FutureExt as _, StreamExt as _, TryFutureExt as _};
use rollcall_proto::schema::node::{ConfirmReply, ConfirmRequest, ProposeReply, ProposeRequest};
use rollcall_rpc::node_client::NodeClient;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::Channel;
use tonic::{Code, Response, Status, Streaming};

use super::peers::PeerConnections;

/// How many calls of one stream the server handles at once. The caller waits only for its last one.
const MAX_CONCURRENT_CALLS: usize = 4;

type PendingResponse<T> = BoxFuture<'static, Result<Response<T>, Status>>;

/// The request of an RPC that exists both as a unary call and as a stream.
pub(crate) trait StreamableCall: Sized + Send + 'static {
    type Reply: Send + 'static;

    fn call_once(self, client: NodeClient<Channel>) -> PendingResponse<Self::Reply>;

    fn open_stream(
        client: NodeClient<Channel>,
        requests: ReceiverStream<Self>,
    ) -> PendingResponse<Streaming<Self::Reply>>;
}

impl StreamableCall for ProposeRequest {
    type Reply = ProposeReply;

    fn call_once(self, mut client: NodeClient<Channel>) -> PendingResponse<ProposeReply> {
        async move { client.propose(self).await }.boxed()
    }

    fn open_stream(
        mut client: NodeClient<Channel>,
        requests: ReceiverStream<Self>,
    ) -> PendingResponse<Streaming<ProposeReply>> {
        async move { client.propose_stream(requests).await }.boxed()
    }
}

impl StreamableCall for ConfirmRequest {
    type Reply = ConfirmReply;

    fn call_once(self, mut client: NodeClient<Channel>) -> PendingResponse<ConfirmReply> {
        async move { client.confirm(self).await }.boxed()
    }

    fn open_stream(
        mut client: NodeClient<Channel>,
        requests: ReceiverStream<Self>,
    ) -> PendingResponse<Streaming<ConfirmReply>> {
        async move { client.confirm_stream(requests).await }.boxed()
    }
}

/// Makes one call at a time, and keeps its stream for the next call to the same address.
pub(crate) struct CallStream<C: StreamableCall> {
    /// Whether streams are used at all. They are not worth it for a few calls.
    is_enabled: bool,
    /// The address of the last call.
    address: String,
    state: StreamState<C>,
}

enum StreamState<C: StreamableCall> {
    Closed,
    Open(Box<OpenStream<C>>),
    /// The node runs an older version, which has only the unary call.
    Unsupported,
}

struct OpenStream<C: StreamableCall> {
    requests: mpsc::Sender<C>,
    replies: Streaming<C::Reply>,
    /// The number of requests whose replies have not been read, because their calls were cancelled.
    unread_replies: usize,
}

impl<C: StreamableCall> CallStream<C> {
    pub(crate) fn new(is_enabled: bool) -> Self {
        CallStream { is_enabled, address: String::new(), state: StreamState::Closed }
    }

    /// Sends a request and returns its reply. Cancel safe. After an error or a timeout, call [`Self::close`].
    ///
    /// # Errors
    /// If the node cannot be reached or ends the stream.
    pub(crate) async fn call(
        &mut self,
        peers: &PeerConnections,
        address: &str,
        request: C,
    ) -> Result<C::Reply, Status> {
        let client = || peers.client(address).map_err(|error| Status::unavailable(error.to_string()));
        if self.address != address {
            self.close();
            address.clone_into(&mut self.address);
        }
        if self.is_enabled && matches!(self.state, StreamState::Closed) {
            let (requests, receiver) = mpsc::channel(1);
            self.state = match C::open_stream(client()?, ReceiverStream::new(receiver)).await {
                Ok(replies) => StreamState::Open(Box::new(OpenStream {
                    requests,
                    replies: replies.into_inner(),
                    unread_replies: 0,
                })),
                Err(status) if status.code() == Code::Unimplemented => StreamState::Unsupported,
                Err(status) => return Err(status),
            };
        }
        match &mut self.state {
            StreamState::Open(stream) => stream.call(request).await,
            StreamState::Closed | StreamState::Unsupported => {
                request.call_once(client()?).map_ok(Response::into_inner).await
            }
        }
    }

    /// Drops the stream, which cancels its calls. The next call opens another.
    pub(crate) fn close(&mut self) {
        self.state = StreamState::Closed;
    }
}

impl<C: StreamableCall> OpenStream<C> {
    async fn call(&mut self, request: C) -> Result<C::Reply, Status> {
        let closed = || Status::unavailable("the stream of calls is closed");
        self.requests.send(request).await.map_err(|_| closed())?;
        self.unread_replies += 1;
        loop {
            let reply = self.replies.message().await?.ok_or_else(closed)?;
            self.unread_replies -= 1;
            if self.unread_replies == 0 {
                return Ok(reply);
            }
        }
    }
}

/// Serves a stream of calls with `handle`, and returns the replies in request order.
pub(crate) fn serve_calls<C: StreamableCall, F: Future<Output = C::Reply> + Send + 'static>(
    requests: Streaming<C>,
    handle: impl Fn(C) -> F + Send + 'static,
) -> BoxStream<'static, Result<C::Reply, Status>> {
    let calls = requests.map(move |request| {
        let reply = request.map(&handle);
        async move { Ok(reply?.await) }
    });
    calls.buffered(MAX_CONCURRENT_CALLS).boxed()
}
