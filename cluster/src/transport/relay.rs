//! Questions that nodes hand on to each other: about what only one of them knows. The program puts and answers them; they look
//! like GET requests.

use std::io;
use std::pin::Pin;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::{Stream, StreamExt as _};
use rollcall_proto::ids::NodeId;
use rollcall_proto::schema::node::{RelayChunk, RelayRequest};
use tokio::time::timeout;
use tonic::{Code, Status};

use crate::transport::peers::PeerConnections;

/// How long another node may take before it begins to answer.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);

/// An answer as it comes. It ends with an error if the connection between the nodes breaks.
pub struct RelayResponse {
    /// HTTP status.
    pub status: u16,
    pub content_type: String,
    pub body: Pin<Box<dyn Stream<Item = io::Result<Bytes>> + Send>>,
}

/// Answers the path and query of a GET request.
pub type RelayHandler = Box<dyn Fn(String) -> BoxFuture<'static, RelayResponse> + Send + Sync>;

/// Why another node has not answered.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum RelayError {
    #[error("there is no such node")]
    UnknownNode,
    #[error("it runs an older version, which cannot answer this: ask it directly, or upgrade it")]
    Unsupported,
    #[error("it cannot be reached: {0}")]
    Unreachable(String),
}

/// How this node answers; nothing until the program has said so.
#[derive(Clone, Default)]
pub(crate) struct RelayService(Arc<OnceLock<RelayHandler>>);

impl RelayService {
    /// Nothing happens if there is one already.
    pub(crate) fn set_handler(&self, handler: RelayHandler) {
        let _ = self.0.set(handler);
    }

    /// # Errors
    /// [`RelayError`]; what the node itself has to say against the question is in the answer.
    pub(crate) async fn request(
        peers: &PeerConnections,
        node: NodeId,
        address: &str,
        path_and_query: &str,
    ) -> Result<RelayResponse, RelayError> {
        let unreachable = |reason: &dyn ToString| RelayError::Unreachable(reason.to_string());
        // A connection of its own: who reads slowly must not hold up what the nodes have to say to each other.
        let mut client = peers.dedicated_client(address).map_err(|error| unreachable(&error))?;
        let request = RelayRequest { node: node.0, path_and_query: path_and_query.to_owned() };
        let call = async {
            let mut chunks = client.relay(request).await?.into_inner();
            let first = chunks.message().await?.ok_or_else(|| Status::data_loss("it has answered nothing"))?;
            Ok::<_, Status>((first, chunks))
        };
        let (first, chunks) = match timeout(RESPONSE_TIMEOUT, call).await {
            Ok(Ok(response)) => response,
            Ok(Err(status)) if status.code() == Code::Unimplemented => return Err(RelayError::Unsupported),
            Ok(Err(status)) => return Err(unreachable(&status.message())),
            Err(_) => return Err(unreachable(&"it does not answer")),
        };
        let status = u16::try_from(first.status).map_err(|_| unreachable(&"its answer has no proper status"))?;
        let body = chunks.map(|chunk| chunk.map(|chunk| chunk.data).map_err(io::Error::other));
        Ok(RelayResponse { status, content_type: first.content_type, body: Box::pin(body) })
    }

    /// This node's answer: how it goes comes first, and then the body.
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
