//! The two ways in which a reader receives an inbox from another node.

use std::time::Duration;

use rollcall_schema::node::{InboxChunk, ReadInboxRequest};
use tokio::sync::mpsc;
use tokio::time::timeout;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Status, Streaming};

use super::inbox_lanes::{InboxLane, stream_ended};
use crate::transport::peers::PeerClient;

/// A reader's connection to one replica.
pub(super) enum InboxStream {
    /// For small messages as they arrive.
    Lane(InboxLane),
    /// For a fetch, and for everything until an upgrade is finalized.
    Dedicated(Box<DedicatedStream>),
}

/// A gRPC stream for one inbox.
pub(super) struct DedicatedStream {
    requests: mpsc::Sender<ReadInboxRequest>,
    chunks: Streaming<InboxChunk>,
}

impl InboxStream {
    /// Opens a dedicated stream with the `first` request.
    pub(super) async fn dedicated(
        mut client: PeerClient,
        first: ReadInboxRequest,
        max_wait: Duration,
    ) -> Result<Self, Status> {
        let (requests, receiver) = mpsc::channel(4);
        requests.send(first).await.map_err(|_| stream_ended())?;
        let opening = timeout(max_wait, client.inbox(ReceiverStream::new(receiver))).await;
        let chunks = opening.map_err(|_| Status::deadline_exceeded("no response"))??.into_inner();
        Ok(InboxStream::Dedicated(Box::new(DedicatedStream { requests, chunks })))
    }

    /// Waits for the next chunk. Cancel safe.
    pub(super) async fn receive(&mut self) -> Result<InboxChunk, Status> {
        match self {
            InboxStream::Lane(lane) => lane.receive().await,
            InboxStream::Dedicated(stream) => stream.chunks.message().await?.ok_or_else(stream_ended),
        }
    }

    /// Allows the replica to send this many more messages.
    pub(super) async fn grant(&mut self, credit: u32) -> Result<(), Status> {
        let request = ReadInboxRequest { open: None, credit };
        match self {
            InboxStream::Lane(lane) => lane.send(request).await,
            InboxStream::Dedicated(stream) => stream.requests.send(request).await.map_err(|_| stream_ended()),
        }
    }

    /// Ends the stream, and discards the chunks that are still on their way.
    pub(super) async fn close(self, max_wait: Duration) {
        let InboxStream::Dedicated(stream) = self else { return };
        let DedicatedStream { requests, mut chunks } = *stream;
        // Wait for the replica's end of the stream: HTTP/2 closes a connection on which many are reset.
        drop(requests);
        while let Ok(Ok(Some(_))) = timeout(max_wait, chunks.message()).await {}
    }
}
