//! Decides which deliveries yield receipts. The [shards](crate::inbox) decide their outcomes.

use std::borrow::Cow;

use bytes::Bytes;
use rollcall_proto::message::Message;
use rollcall_proto::packet::QoS;
use rollcall_proto::tenant::{self, Tenant};
use rollcall_proto::topic::RECEIPT_PREFIX;
use rollcall_schema::shard::{InboxTarget, ShardTargets};

use crate::message::topic_of_body;
use crate::roster::{INTERNAL_USERNAME, Roster};
use crate::targets::add_target;

pub const RECEIPTS_SECTION: &str = "receipts";
/// The registry entry with the topic filters whose messages have receipts, as a JSON list.
pub const RECEIPT_TOPICS_ENTRY: &str = "topics";
/// The registry entry that is `true` if the subscribers without an inbox yield receipts too.
pub const CLEAN_SESSION_RECEIPTS_ENTRY: &str = "clean_sessions";
/// The user property that marks a receipt. Rules pass it on, so that their copies cause no receipts either.
pub const RECEIPT_PROPERTY: &str = "rollcall-receipt";
/// The user property that repeats the `clientid` of a receipt, so that sinks can order by it without reading the payload.
pub const RECEIPT_CLIENT_ID_PROPERTY: &str = "rollcall-receipt-clientid";
/// The client id of the target, and of the receipt, for a message that no session gets.
pub const NO_SESSION: &str = "";

/// Parses the value of [`RECEIPT_TOPICS_ENTRY`].
pub fn parse_receipt_filters(value: Option<&Bytes>) -> Vec<String> {
    value.and_then(|value| serde_json::from_slice(value).ok()).unwrap_or_default()
}

/// Returns the setting [`CLEAN_SESSION_RECEIPTS_ENTRY`].
pub fn has_clean_session_receipts(roster: &Roster) -> bool {
    roster.registry().get(RECEIPTS_SECTION, CLEAN_SESSION_RECEIPTS_ENTRY).is_some_and(|value| **value == *b"true")
}

/// Returns whether a message is a receipt.
#[inline]
pub fn is_receipt(message: &Message) -> bool {
    message.publisher.is_empty() && is_receipt_topic(&message.topic)
}

/// Returns the key within which receipts stay in order: the full client id of their device, or else their topic. Returns `None`
/// for other messages.
pub fn ordering_key(message: &Message) -> Option<Cow<'_, str>> {
    if !is_receipt(message) {
        return None;
    }
    let device = message.properties.as_ref().and_then(|properties| properties.user.get(RECEIPT_CLIENT_ID_PROPERTY));
    Some(match (device, Tenant::of(&message.topic)) {
        (Some(device), Some(tenant)) => tenant.full_name(device).into(),
        (Some(device), None) => device.into(),
        (None, _) => message.topic.as_str().into(),
    })
}

/// Like [`is_receipt`], for an encoded message.
pub(crate) fn is_receipt_body(body: &[u8]) -> bool {
    topic_of_body(body).is_some_and(|topic| is_receipt_topic(&topic))
}

fn is_receipt_topic(topic: &str) -> bool {
    tenant::split(topic).map_or(topic, |(_, own_name)| own_name).starts_with(RECEIPT_PREFIX)
}

/// Returns whether a message has receipts if its topic has them.
pub fn can_have_receipts(message: &Message) -> bool {
    // A client may copy the property into a new command, so it counts only for sinks.
    let is_republished_receipt = message.publisher.starts_with(INTERNAL_USERNAME)
        && message.properties.as_ref().is_some_and(|properties| properties.user.get(RECEIPT_PROPERTY).is_some());
    // The filter `$tenant/#` matches the tenants' receipts too, and each would cause the next.
    message.qos > QoS::AtMostOnce && !is_republished_receipt && !tenant::is_derived(&message.topic)
}

/// Asks for a receipt, unless the target is a sink or the queue of a group. Returns whether it did.
fn request_receipt(target: &mut InboxTarget) -> bool {
    target.wants_receipt = target.group_limits.is_none() && !target.client_id.starts_with(INTERNAL_USERNAME);
    target.wants_receipt
}

/// Asks for a receipt from each session among the targets of a message. Returns false if there is none. If the topic is a
/// `tenant`'s, only its own sessions count, because it does not see the receipts of the platform's.
pub fn request_receipts(targets: &mut [ShardTargets], tenant: Option<&str>) -> bool {
    let mut has_session = false;
    for target in targets.iter_mut().flat_map(|shard| &mut shard.targets) {
        has_session |= request_receipt(target) && (tenant.is_none() || tenant::name_in(&target.client_id) == tenant);
    }
    has_session
}

/// Asks for the receipt `not_queued`. As a target, the request is committed, handed off and deduplicated like a delivery.
pub fn request_not_queued_receipt(targets: &mut Vec<ShardTargets>, roster: &Roster, live_subscribers: u32) {
    let target = InboxTarget {
        client_id: NO_SESSION.into(),
        wants_receipt: true,
        live_subscribers: Some(live_subscribers),
        ..InboxTarget::default()
    };
    add_target(targets, roster.shards().shard_of(NO_SESSION), target);
}
