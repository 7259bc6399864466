//! Reads pages of the delayed messages from a local replica.
//!
//! Their topics are only in their bodies, which may be in files. So a search by topic reads the bodies, a bounded number at a time.

use std::io;
use std::sync::Arc;

use rollcall_proto::tenant::{self, Tenant};
use rollcall_schema::node::delayed_messages_request::Selection;
use rollcall_schema::node::{DelayedBody, DelayedMessagesReply, DelayedMessagesRequest};
use rollcall_state::message::from_body;
use tonic::Status;

use crate::node::blocking::run_blocking;
use crate::shard::ShardReplica;
use crate::shard::serve::{data_loss, replica_unavailable};

/// A page ends after this many messages have been examined, or this much of them has been read.
const MAX_SCANNED_MESSAGES: usize = 10_000;
const MAX_SCANNED_BYTES: usize = 16 << 20;
/// It also ends once its own messages have this size.
const MAX_PAGE_BYTES: usize = 1 << 20;

/// Returns one page, once the replica has applied the requested index.
///
/// # Errors
/// If the replica has moved away or is catching up, or a message cannot be read from its file.
pub(crate) async fn serve_delayed_messages(
    replica: Arc<ShardReplica>,
    request: DelayedMessagesRequest,
) -> Result<DelayedMessagesReply, Status> {
    if !replica.wait_until_readable(request.index()).await {
        return Err(replica_unavailable());
    }
    run_blocking(move || read_page(&replica, &request)).await.flatten().map_err(|error| data_loss(&error))
}

fn read_page(replica: &ShardReplica, request: &DelayedMessagesRequest) -> io::Result<DelayedMessagesReply> {
    let (candidates, totals) = {
        let shard = replica.shard();
        (shard.delayed_after(request.after.map(Into::into), MAX_SCANNED_MESSAGES + 1), shard.delayed_totals())
    };
    let mut page =
        DelayedMessagesReply { total_messages: totals.count, total_bytes: totals.bytes, ..Default::default() };
    let mut scanned_bytes = 0;
    let mut page_bytes = 0;
    let mut previous = request.after;
    for (scanned, (id, tenant, body)) in candidates.into_iter().enumerate() {
        let is_full = page.messages.len() >= request.limit as usize || page_bytes >= MAX_PAGE_BYTES;
        if is_full || scanned >= MAX_SCANNED_MESSAGES || scanned_bytes >= MAX_SCANNED_BYTES {
            page.next = previous;
            break;
        }
        previous = Some(id.into());
        if matches!(&request.selection, Some(Selection::Tenant(name)) if tenant.as_ref().map(Tenant::name) != Some(name))
        {
            continue;
        }
        let message = match replica.load_body(body) {
            // The message has been published or cancelled meanwhile.
            Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
            loaded => loaded?,
        };
        scanned_bytes += message.len();
        if let Some(Selection::Filter(filter)) = &request.selection
            && !from_body(message.clone(), None).is_some_and(|decoded| tenant::matches(filter, &decoded.topic))
        {
            continue;
        }
        page_bytes += message.len();
        page.messages.push(DelayedBody { id: previous, message });
    }
    Ok(page)
}
