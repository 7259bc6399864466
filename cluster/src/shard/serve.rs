//! Serves inboxes and retained messages from a local replica to nodes that have none.

use std::io;
use std::sync::Arc;

use rollcall_schema::node as wire;
use rollcall_state::message;
use rollcall_util::clock::boottime;
use tokio::sync::mpsc;
use tonic::{Status, Streaming};

use super::read::ReadLimit;
use super::reader::{InboxLocator, InboxReader, encode_inbox_message};
use crate::replica::shard::ShardReplica;

/// The maximum number of inbox messages in one response.
const MAX_MESSAGES_PER_CHUNK: usize = 64;

/// Streams an inbox to a remote reader within the credit that it grants, until it disconnects.
pub(crate) async fn serve_inbox(
    replica: Arc<ShardReplica>,
    open: wire::InboxStreamOpen,
    mut requests: Streaming<wire::ReadInboxRequest>,
    mut credit: u32,
    chunks: mpsc::Sender<Result<wire::InboxChunk, Status>>,
) {
    if !replica.wait_until_readable(open.index()).await {
        let _ = chunks.send(Err(replica_unavailable())).await;
        return;
    }
    let locator = InboxLocator {
        shard: open.shard(),
        client_id: open.client_id.as_str().into(),
        incarnation: open.incarnation(),
        index: open.index(),
    };
    let Some(mut reader) = InboxReader::local(replica, locator, None) else {
        // Sending fails only if the reader has disconnected.
        let _ = chunks.send(Err(Status::not_found("there is no such inbox (any more)"))).await;
        return;
    };
    reader.skip_to(open.after_position);
    let state = reader.state();
    let state = wire::WireInboxState {
        sent_up_to: state.sent_up_to,
        inbound_qos2_ids: state.inbound_qos2_ids.iter().map(|id| u32::from(*id)).collect(),
        events_acked_up_to: state.events_acked_up_to,
        events_sent_up_to: state.events_sent_up_to,
        unclean: state.unclean,
    };
    if chunks.send(Ok(wire::InboxChunk { state: Some(state), messages: Vec::new() })).await.is_err() {
        return;
    }
    loop {
        let read = match reader.read(MAX_MESSAGES_PER_CHUNK.min(credit as usize)) {
            Ok(read) => read,
            Err(error) => {
                let _ = chunks.send(Err(data_loss(&error))).await;
                return;
            }
        };
        if !read.is_empty() {
            credit -= read.len() as u32;
            let now = boottime();
            let messages = read.into_iter().map(|message| encode_inbox_message(message, now)).collect();
            if chunks.send(Ok(wire::InboxChunk { state: None, messages })).await.is_err() {
                return;
            }
            continue;
        }
        tokio::select! {
            () = reader.changed(), if credit > 0 => {}
            request = requests.message() => match request {
                Ok(Some(request)) => credit += request.credit,
                Ok(None) | Err(_) => return,
            },
        }
    }
}

/// Returns the error that makes the reader try another replica.
pub(crate) fn replica_unavailable() -> Status {
    Status::unavailable("the shard has moved off this node, or its replica is catching up")
}

pub(crate) fn data_loss(error: &io::Error) -> Status {
    Status::data_loss(error.to_string())
}

/// Returns one page of retained messages, once the replica has applied the requested index.
///
/// # Errors
/// If the replica has moved away or is catching up, or a spilled message cannot be read back.
pub(crate) async fn serve_retained(
    replica: Arc<ShardReplica>,
    request: wire::ReadRetainedRequest,
) -> Result<wire::RetainedChunk, Status> {
    if !replica.wait_until_readable(request.index()).await {
        return Err(replica_unavailable());
    }
    let after = (!request.after_topic.is_empty()).then_some(request.after_topic.as_str());
    let before = (request.before_mark != 0).then_some(request.before_mark);
    let mark = replica.shard().retained_mark();
    let bytes = if request.max_bytes == 0 { usize::MAX } else { request.max_bytes as usize };
    let limit = ReadLimit { messages: request.limit as usize, bytes };
    let page = replica.read_retained(&request.filter, after, limit, before);
    let page = page.map_err(|error| data_loss(&error))?;
    let now = boottime();
    let messages = page.messages.iter().map(|message| wire::WireRetainedMessage {
        message: Some(message::to_wire(message)),
        expires_in_ms: message::expires_in_ms(message, now),
    });
    Ok(wire::RetainedChunk {
        messages: messages.collect(),
        next_cursor: page.next,
        mark,
        lost_topics: page.lost_topics,
    })
}
