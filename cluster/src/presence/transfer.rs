//! Copies the presence history between nodes.
//!
//! A node asks for a history with a lower [`HistoryOrigin`] than its own. That brings the history to new and repaired
//! nodes, and makes nodes agree that have each started from their own events after an upgrade.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::{Stream, stream};
use rollcall_presence::{HistoryOrigin, PresenceError, PresenceExport, PresenceImport, PresenceStore};
use rollcall_schema::ids::{NodeId, Seq};
use rollcall_schema::node::{PresenceChunk, PresenceRequest};
use rollcall_util::watch::WatchExt as _;
use tokio::time::error::Elapsed;
use tokio::time::timeout;
use tonic::Status;

use crate::node::blocking::run_blocking;
use crate::replica::presence_history::{HistoryError, PresenceHistory};
use crate::transport::peers::PeerConnections;

/// How long another node may take for each chunk.
const CHUNK_TIMEOUT: Duration = Duration::from_secs(10);

/// Why a copy of another node's history has failed.
#[derive(Debug, thiserror::Error)]
enum FetchError {
    #[error(transparent)]
    Address(#[from] tonic::transport::Error),
    #[error("{}", .0.message())]
    Rpc(#[from] Status),
    #[error("the node does not answer")]
    Timeout(#[from] Elapsed),
    #[error(transparent)]
    Store(#[from] PresenceError),
    #[error(transparent)]
    Task(#[from] std::io::Error),
    #[error("the events that follow it were deleted meanwhile")]
    Outdated,
}

/// Asks the running nodes in turn for a history that begins before `origin`, and returns the first copy that this
/// node's events can continue. It leaves all events pinned.
pub(super) async fn fetch_older_history(
    history: &PresenceHistory,
    peers: &PeerConnections,
    origin: HistoryOrigin,
) -> Option<PresenceStore> {
    let replica = &history.replica;
    replica.feed().pin_after(Seq(0));
    let roster = replica.roster().clone();
    let request = PresenceRequest {
        cluster_id: roster.cluster_id(),
        min_seq: history.min_continuable_seq().0,
        origin_first_seq: origin.first_seq.0,
        origin_baseline_seq: origin.baseline_seq.0,
    };
    let others = roster
        .nodes()
        .iter()
        .filter(|node| node.id() != replica.node_id() && roster.nodes().is_current(node.id(), node.epoch()));
    let others: Vec<_> = others.map(|node| (node.id(), node.name.clone(), node.rpc_address.clone())).collect();
    drop(roster);
    for (id, node, address) in others {
        match fetch_from(history, peers, id, &address, request).await {
            Ok(Some(store)) => {
                tracing::info!(node, "copied the presence history from another node");
                return Some(store);
            }
            Ok(None) => {}
            Err(error @ FetchError::Store(_)) => {
                tracing::warn!(node, %error, "failed to store a copy of the presence history")
            }
            // This is normal for a node that is stopping.
            Err(error) => tracing::debug!(node, %error, "failed to fetch the presence history"),
        }
    }
    None
}

async fn fetch_from(
    history: &PresenceHistory,
    peers: &PeerConnections,
    node: NodeId,
    address: &str,
    request: PresenceRequest,
) -> Result<Option<PresenceStore>, FetchError> {
    let mut client = peers.dedicated_client(node, address)?;
    let mut chunks = timeout(CHUNK_TIMEOUT, client.presence(request)).await??.into_inner();
    let mut next = timeout(CHUNK_TIMEOUT, chunks.message()).await??;
    if next.is_none() {
        return Ok(None);
    }
    let dir = history.dir.clone();
    let mut import = run_blocking(move || PresenceImport::begin(&dir)).await??;
    while let Some(chunk) = next {
        import = run_blocking(move || import.write(&chunk.rows).map(|()| import)).await??;
        next = timeout(CHUNK_TIMEOUT, chunks.message()).await??;
    }
    let store = import.finish()?;
    if store.position()?.seq < history.min_continuable_seq() {
        return Err(FetchError::Outdated);
    }
    Ok(Some(store))
}

/// Answers another node's request. The stream is empty if this node's history is no better than the caller's.
pub(crate) async fn serve_history(
    history: &Arc<PresenceHistory>,
    request: PresenceRequest,
) -> Result<impl Stream<Item = Result<PresenceChunk, Status>> + Send + use<>, Status> {
    let unavailable = |error: HistoryError| Status::unavailable(error.to_string());
    // Do not wait for the store, because two nodes that are both loading would wait for each other.
    if history.store.with(Option::is_none) {
        return Err(unavailable(HistoryError::Loading));
    }
    let export = history.export().await.map_err(unavailable)?;
    let position = export.position();
    let callers =
        HistoryOrigin { first_seq: Seq(request.origin_first_seq), baseline_seq: Seq(request.origin_baseline_seq) };
    let is_better =
        position.cluster_id == request.cluster_id && position.origin < callers && position.seq.0 >= request.min_seq;
    Ok(stream::try_unfold(is_better.then_some(export), move |export| async move {
        let Some(export) = export else { return Ok(None) };
        let (rows, export) = read_chunk(export).await.map_err(unavailable)?;
        Ok(rows.map(|rows| (PresenceChunk { rows }, Some(export))))
    }))
}

/// Reads the next chunk of an export on a blocking thread, and hands the export back.
pub(crate) async fn read_chunk(mut export: PresenceExport) -> Result<(Option<Bytes>, PresenceExport), HistoryError> {
    Ok(run_blocking(move || export.next_chunk().map(|chunk| (chunk.map(Bytes::from), export))).await??)
}
