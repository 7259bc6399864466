//! What replicated state costs on each node. Nodes charge these estimates before they propose anything that adds to it.
//!
//! Text counts twice where a node has a second copy of it: in an index, or in an event while a connection begins or ends.

use rollcall_schema::roster::{Claim, SetRegistryEntry};

/// A session without its names, its subscriptions and its will.
pub const SESSION_BYTES: u64 = 448;
/// The entries of a subscription in its session and in its filter's route.
pub(crate) const SUBSCRIPTION_BYTES: u64 = 160;
/// The route of a filter, which all its subscriptions share.
const ROUTE_BYTES: u64 = 608;
/// One node in the topic trie.
const TOPIC_LEVEL_BYTES: u64 = 64;
/// The entries of a shared subscription's group in the roster and in its route.
const GROUP_BYTES: u64 = 1_536;
/// The inboxes, the dispatcher and the streams of a group's queue.
const GROUP_QUEUE_BYTES: u64 = 16 << 10;
const RETAINED_TOPIC_BYTES: u64 = 160;
const REGISTRY_ENTRY_BYTES: u64 = 128;
/// An event without the text that its client has chosen.
const EVENT_BYTES: u64 = 256;
/// The memory that a node needs for a moment to add or remove one subscription, without the event.
const ROUTE_CHANGE_BYTES: u64 = 768;

/// Returns the size of the names that a session keeps, and that each of its events repeats.
pub fn name_bytes(client_id: &str, username: Option<&str>) -> u64 {
    (client_id.len() + username.unwrap_or_default().len()) as u64
}

/// Returns the cost of sessions without their subscriptions, given the total size of their names and of their wills.
pub fn session_bytes(count: u64, name_bytes: u64, will_bytes: u64) -> u64 {
    count * SESSION_BYTES + 2 * name_bytes + will_bytes
}

/// Returns the cost of the session that a claim creates.
pub fn claim_bytes(claim: &Claim) -> u64 {
    let will_bytes = claim.will.as_ref().map_or(0, |will| will.message.len() as u64);
    session_bytes(1, name_bytes(&claim.client_id, claim.username.as_deref()), will_bytes)
}

/// Returns the cost of a subscription to a filter that nobody else has.
///
/// `apply` enforces limits with this number, so changing the formula needs a new feature level.
pub fn subscription_cost_bytes(filter: &str) -> u64 {
    SUBSCRIPTION_BYTES + filter.len() as u64 + route_bytes(filter)
}

/// Returns the part of [`subscription_cost_bytes`] that all subscriptions to a filter share.
pub(crate) fn route_bytes(filter: &str) -> u64 {
    ROUTE_BYTES + filter.split('/').count() as u64 * TOPIC_LEVEL_BYTES + filter.len() as u64
}

/// Returns the cost of the group of a shared subscription, on top of that of its members' subscriptions.
pub(crate) fn group_bytes(subscription: &str, has_queue: bool) -> u64 {
    let text_bytes = subscription.len() as u64;
    GROUP_BYTES + 2 * text_bytes + if has_queue { GROUP_QUEUE_BYTES + 12 * text_bytes } else { 0 }
}

/// Returns the cost of a retained message without its body, which can be moved to a file.
pub fn retained_topic_bytes(topic: &str) -> u64 {
    RETAINED_TOPIC_BYTES + 2 * topic.len() as u64
}

pub(crate) fn registry_entry_bytes(section: &str, name: &str, value: Option<&[u8]>) -> u64 {
    value.map_or(0, |value| REGISTRY_ENTRY_BYTES + 2 * (section.len() + name.len() + value.len()) as u64)
}

/// Returns by how much a command would increase the cost of an entry that has the value `before`.
pub fn registry_growth_bytes(command: &SetRegistryEntry, before: Option<&[u8]>) -> u64 {
    let cost = |value| registry_entry_bytes(&command.section, &command.name, value);
    cost(command.value.as_deref()).saturating_sub(cost(before))
}

/// Returns the size of an event of a session with these [`name_bytes`]. `filter` is empty unless it is about a subscription.
pub fn event_bytes(name_bytes: u64, filter: &str) -> u64 {
    EVENT_BYTES + name_bytes + filter.len() as u64
}

/// Returns the memory that each node needs while it adds or removes one subscription. The time grows with it.
pub fn subscription_work_bytes(name_bytes: u64, filter: &str) -> u64 {
    ROUTE_CHANGE_BYTES + event_bytes(name_bytes, filter)
}
