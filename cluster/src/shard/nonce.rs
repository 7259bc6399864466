//! The random number by which a sink recognizes a stored message.

use rollcall_schema::shard::InboxTarget;
use rollcall_state::roster::INTERNAL_USERNAME;

/// Returns the deduplication nonce to store with a message for these inboxes. Only sinks need one, so it is 0 for other
/// targets and takes no space.
pub(crate) fn nonce_for<'a>(targets: impl IntoIterator<Item = &'a InboxTarget>) -> u64 {
    let is_for_sink = targets.into_iter().any(|target| target.client_id.starts_with(INTERNAL_USERNAME));
    if is_for_sink { rand::random::<u64>() | 1 } else { 0 }
}
