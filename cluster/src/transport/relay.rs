//! Relays requests to the one node that can serve them. They are shaped like HTTP GET requests, and the broker both
//! sends and handles them.

use std::io;
use std::pin::Pin;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::{Stream, StreamExt as _};
use rollcall_schema::ids::NodeId;
use rollcall_schema::node::{RelayChunk, RelayRequest};
use tokio::time::timeout;
use tonic::Status;

use crate::transport::peers::PeerConnections;

/// How long another node may take to start its response.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);

/// The streaming response to a relayed request. Its body ends with an error if the connection between the nodes breaks.
pub struct RelayResponse {
    /// The HTTP status code.
    pub status: u16,
    pub content_type: String,
    pub body: Pin<Box<dyn Stream<Item = io::Result<Bytes>> + Send>>,
}

/// A function that serves a relayed GET request, given its path and query.
pub type RelayHandler = Box<dyn Fn(String) -> BoxFuture<'static, RelayResponse> + Send + Sync>;

/// Why a relayed request got no response.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum RelayError {
    #[error("there is no such node")]
    UnknownNode,
    #[error("it cannot be reached: {0}")]
    Unreachable(String),
}

/// Sends relayed requests, and serves incoming ones once the broker has set a handler.
#[derive(Clone, Default)]
pub(crate) struct RelayService(Arc<OnceLock<RelayHandler>>);

impl RelayService {
    /// Sets the handler, unless there is one already.
    pub(crate) fn set_handler(&self, handler: RelayHandler) {
        let _ = self.0.set(handler);
    }

    /// Sends a request to `node`, and returns as soon as its response starts.
    ///
    /// # Errors
    /// [`RelayError`] if the request could not be delivered. If the handler rejects it, that shows in the response's
    /// status.
    pub(crate) async fn request(
        peers: &PeerConnections,
        node: NodeId,
        address: &str,
        path_and_query: &str,
    ) -> Result<RelayResponse, RelayError> {
        let unreachable = |reason: &dyn ToString| RelayError::Unreachable(reason.to_string());
        // Use a dedicated connection, so that a slow reader cannot block other traffic between the nodes.
        let mut client = peers.dedicated_client(node, address).map_err(|error| unreachable(&error))?;
        let request = RelayRequest { node: node.0, path_and_query: path_and_query.to_owned() };
        let call = async {
            let mut chunks = client.relay(request).await?.into_inner();
            let first = chunks.message().await?.ok_or_else(|| Status::data_loss("the response is empty"))?;
            Ok::<_, Status>((first, chunks))
        };
        let (first, chunks) = match timeout(RESPONSE_TIMEOUT, call).await {
            Ok(Ok(response)) => response,
            Ok(Err(status)) => return Err(unreachable(&status.message())),
            Err(_) => return Err(unreachable(&"it does not answer")),
        };
        let status = u16::try_from(first.status).map_err(|_| unreachable(&"its response has an invalid status"))?;
        let body = chunks.map(|chunk| chunk.map(|chunk| chunk.data).map_err(io::Error::other));
        Ok(RelayResponse { status, content_type: first.content_type, body: Box::pin(body) })
    }

    /// Serves a relayed request. The first chunk has the status and content type, and the others have the body.
    pub(crate) async fn handle(
        &self,
        path_and_query: String,
    ) -> Result<impl Stream<Item = Result<RelayChunk, Status>> + Send + use<>, Status> {
        let handler = self.0.get().ok_or_else(|| Status::unavailable("the node is still starting"))?;
        let RelayResponse { status, content_type, body } = handler(path_and_query).await;
        let head = RelayChunk { status: status.into(), content_type, data: Bytes::new() };
        let body = body.map(|data| Ok(RelayChunk { data: data?, ..RelayChunk::default() }));
        Ok(futures_util::stream::iter([Ok(head)]).chain(body))
    }
}
