//! Reads the backlogs, messages and dead letters of queues from the local shard replica, for operators.

use std::io;

use rollcall_schema::node::{
    GroupDepth, GroupDepthsReply, GroupDepthsRequest, GroupMessagesReply, GroupMessagesRequest, InboxProgressSummary,
    StoredGroupMessage,
};
use rollcall_schema::shard::entry_note;
use rollcall_state::shared_group::dead_letter_inbox_id;
use tonic::Status;

use crate::shard::ShardReplica;
use crate::shard::read::retry_if_body_removed;
use crate::shard::serve::{data_loss, replica_unavailable};

/// A page ends before the message that would take it beyond this size, unless that is its first.
const MAX_PAGE_BYTES: usize = 2 << 20;

/// Returns the backlogs of queues, once the replica has applied the requested index.
///
/// # Errors
/// If the shard has moved away, or a spilled message cannot be read back.
pub(crate) async fn serve_group_depths(
    replica: &ShardReplica,
    request: &GroupDepthsRequest,
) -> Result<GroupDepthsReply, Status> {
    if !replica.wait_until_readable(request.index()).await {
        return Err(replica_unavailable());
    }
    let depths =
        request.inbox_ids.iter().map(|inbox_id| read_depth(replica, inbox_id, &request.tenant)).collect::<Option<_>>();
    if request.inbox_ids.iter().any(|inbox_id| replica.shard().has_split_off(inbox_id)) {
        return Err(replica_unavailable());
    }
    Ok(GroupDepthsReply { depths: depths.ok_or_else(|| Status::data_loss("failed to read the oldest message"))? })
}

fn read_depth(replica: &ShardReplica, inbox_id: &str, tenant: &str) -> Option<GroupDepth> {
    let mut depth = GroupDepth::default();
    {
        // One lock for all figures, so that a message that moves is counted exactly once.
        let shard = replica.shard();
        // Neither inbox exists before its first message.
        let queue = shard.inbox(inbox_id);
        let dead_letters = shard.inbox(&dead_letter_inbox_id(inbox_id));
        depth.messages = queue.map_or(0, |inbox| inbox.len() as u64);
        depth.bytes = queue.map_or(0, |inbox| inbox.bytes());
        let held = queue.map(|inbox| inbox.held_by(tenant)).unwrap_or_default();
        depth.tenant_messages = held.messages;
        depth.tenant_bytes = held.bytes;
        depth.next_position = queue.map_or(0, |inbox| inbox.next_position());
        depth.dead_letters = dead_letters.map_or(0, |inbox| inbox.len() as u64);
        for inbox in queue.into_iter().chain(dead_letters) {
            let counts = inbox.removal_counts().unwrap_or_default();
            depth.dropped += inbox.dropped_count();
            depth.expired += counts.expired;
            depth.purged += counts.purged;
        }
    }
    if depth.messages > 0 {
        depth.oldest_queued_at_ms = replica.inbox_depth(inbox_id, 0)?.oldest_queued_at_ms;
    }
    Some(depth)
}

/// Returns a page of a queue or of its dead letters, once the replica has applied the requested index.
///
/// # Errors
/// If the shard has moved away, or a spilled message cannot be read back.
pub(crate) async fn serve_group_messages(
    replica: &ShardReplica,
    request: &GroupMessagesRequest,
) -> Result<GroupMessagesReply, Status> {
    if !replica.wait_until_readable(request.index()).await {
        return Err(replica_unavailable());
    }
    let mut page = GroupMessagesReply::default();
    let mut after = request.after;
    let mut bytes = 0;
    let read_after = |after| retry_if_body_removed(|| read_next(replica, &request.inbox_id, after));
    while let Some(stored) = read_after(after).map_err(|error| data_loss(&error))? {
        bytes += stored.message.len();
        page.has_more =
            page.messages.len() >= request.limit as usize || bytes > MAX_PAGE_BYTES && after > request.after;
        if page.has_more {
            break;
        }
        after = stored.position;
        page.messages.push(stored);
    }
    // It is read last, so that the caller notices if the session was replaced meanwhile.
    page.inbox = replica.shard().inbox(&request.inbox_id).map(|inbox| InboxProgressSummary {
        incarnation: inbox.incarnation().0,
        epoch: inbox.epoch().0,
        sent_up_to: inbox.sent_up_to(),
        in_use: inbox.is_in_use(),
    });
    if replica.shard().has_split_off(&request.inbox_id) { Err(replica_unavailable()) } else { Ok(page) }
}

fn read_next(replica: &ShardReplica, inbox_id: &str, after: u64) -> io::Result<Option<StoredGroupMessage>> {
    let next = replica.shard().first_message_in(inbox_id, &(after.saturating_add(1)..=u64::MAX));
    let Some((queued, note)) = next else { return Ok(None) };
    let message = replica.load_body(queued.body.ok_or(io::ErrorKind::InvalidData)?)?;
    let dead_letter = if let Some(entry_note::Kind::DeadLetter(note)) = note { Some(note) } else { None };
    Ok(Some(StoredGroupMessage {
        position: queued.position,
        message,
        dead_letter,
        expires_at_ms: queued.expires_at.0,
        qos: queued.entry.qos as u32,
    }))
}
