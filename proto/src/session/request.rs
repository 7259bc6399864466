//! The state of a client's SUBSCRIBE and UNSUBSCRIBE requests that have not been acknowledged yet.

mod subscribe;

use std::collections::VecDeque;

use bytestring::ByteString;

use crate::message::OutgoingPublish;
use crate::packet::PacketId;
use crate::reason::ReasonCode;
use crate::topic::{self, TopicFilter};

/// The unacknowledged requests, which take no memory while there are none.
#[derive(Debug, Default)]
pub(super) struct SubscriptionRequests(Option<Box<PendingRequests>>);

#[derive(Debug, Default)]
struct PendingRequests {
    /// In arrival order, in which they are also acknowledged. `max_pending_requests` keeps the list short.
    requests: VecDeque<SubscriptionRequest>,
    size_bytes: usize,
    /// The filters of all SUBSCRIBEs in `requests`, in order.
    filters: VecDeque<ByteString>,
    /// The messages from the first one that must not precede a SUBACK.
    held_messages: VecDeque<OutgoingPublish>,
    held_bytes: usize,
}

impl PendingRequests {
    /// Returns whether the message may belong to a subscription that has no SUBACK yet.
    fn must_hold(&self, outgoing: &OutgoingPublish) -> bool {
        let name = &outgoing.delivery.message.topic;
        let matches =
            |filter: &ByteString| TopicFilter::parse(filter).is_ok_and(|new| topic::matches(new.filter, name));
        self.filters.len() > MAX_MATCHED_FILTERS || self.filters.iter().any(matches)
    }
}

/// One unacknowledged SUBSCRIBE or UNSUBSCRIBE.
#[derive(Debug)]
struct SubscriptionRequest {
    packet_id: PacketId,
    kind: RequestKind,
    /// The size of its filters and properties.
    size_bytes: usize,
    /// How many of [`PendingRequests::filters`] are its own.
    filter_count: usize,
    /// The reason code for each filter, or `None` until the caller has provided it.
    reasons: Vec<Option<ReasonCode>>,
    /// Which quota has refused it, if the caller has said so.
    quota_reason: Option<ByteString>,
}

impl SubscriptionRequest {
    fn is_pending(&self) -> bool {
        self.reasons.contains(&None)
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum RequestKind {
    Subscribe,
    Unsubscribe,
}

/// Reading from a client stops when its unacknowledged requests have this size.
const MAX_PENDING_REQUEST_BYTES: usize = 256 << 10;
/// With more pending filters than this, all messages are held back, because matching each would cost too much.
const MAX_MATCHED_FILTERS: usize = 32;
/// What a filter or a user property takes besides its text.
const ITEM_OVERHEAD_BYTES: usize = 64;
/// A filter is in memory this often until its request is answered.
const COPIES_PER_FILTER: usize = 3;

const TOO_MANY_FILTERS_REASON: &str =
    "more subscriptions than the listener's max_subscriptions or max_subscription_bytes allows";
const MALFORMED_FILTER_REASON: &str = "a malformed topic filter [MQTT-4.13.1-1]";

impl SubscriptionRequests {
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_none()
    }

    /// Returns whether there are fewer than `max_requests`, and they take less than [`MAX_PENDING_REQUEST_BYTES`].
    pub(super) fn has_capacity(&self, max_requests: usize) -> bool {
        let has_room = |pending: &PendingRequests| {
            pending.requests.len() < max_requests && pending.size_bytes < MAX_PENDING_REQUEST_BYTES
        };
        self.0.as_deref().is_none_or(has_room)
    }

    /// Returns the memory of the requests, with the copies that the caller makes of their filters.
    pub(super) fn memory_bytes(&self) -> usize {
        self.0.as_ref().map_or(0, |pending| COPIES_PER_FILTER * pending.size_bytes)
    }

    /// Returns the size of the messages that are held back for a SUBACK.
    pub(super) fn held_bytes(&self) -> usize {
        self.0.as_ref().map_or(0, |pending| pending.held_bytes)
    }

    /// Keeps a message that must wait for a SUBACK, or behind one that does. Returns any other.
    #[inline]
    pub(super) fn hold(&mut self, outgoing: OutgoingPublish) -> Option<OutgoingPublish> {
        let Some(pending) = &mut self.0 else { return Some(outgoing) };
        if pending.held_messages.is_empty() && !pending.must_hold(&outgoing) {
            return Some(outgoing);
        }
        pending.held_bytes += outgoing.delivery.message.memory_bytes();
        pending.held_messages.push_back(outgoing);
        None
    }

    /// Returns whether there are requests, all of this kind, and none with this packet id.
    fn is_run_of(&self, kind: RequestKind, new_id: PacketId) -> bool {
        let fits = |request: &SubscriptionRequest| request.kind == kind && request.packet_id != new_id;
        self.0.as_ref().is_some_and(|pending| pending.requests.iter().all(fits))
    }

    fn push(&mut self, request: SubscriptionRequest, filters: impl Iterator<Item = ByteString>) {
        let pending = self.0.get_or_insert_default();
        pending.size_bytes += request.size_bytes;
        pending.filters.extend(filters);
        pending.requests.push_back(request);
    }

    /// Finds a request that still awaits reason codes from the caller.
    fn find_pending(&mut self, packet_id: PacketId, kind: RequestKind) -> Option<&mut SubscriptionRequest> {
        let mut requests = self.0.as_mut()?.requests.iter_mut();
        requests.find(|request| request.packet_id == packet_id && request.kind == kind && request.is_pending())
    }

    /// Removes the first request if it has all its reason codes, together with the messages that may follow it.
    fn pop_decided(&mut self) -> Option<(SubscriptionRequest, Vec<OutgoingPublish>)> {
        let pending = self.0.as_mut()?;
        let request = pending.requests.pop_front_if(|request| !request.is_pending())?;
        pending.size_bytes -= request.size_bytes;
        pending.filters.drain(..request.filter_count);
        let free_count = pending.held_messages.iter().take_while(|held| !pending.must_hold(held)).count();
        let released: Vec<_> = pending.held_messages.drain(..free_count).collect();
        pending.held_bytes -= released.iter().map(|held| held.delivery.message.memory_bytes()).sum::<usize>();
        self.0.take_if(|pending| pending.requests.is_empty());
        Some((request, released))
    }
}
