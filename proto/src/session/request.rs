//! The state of a client's SUBSCRIBE and UNSUBSCRIBE requests that have not been acknowledged yet.

mod subscribe;

use crate::packet::PacketId;
use crate::reason::ReasonCode;

/// The unacknowledged requests in arrival order. They are also acknowledged in that order, because some clients rely on
/// it. `max_pending_requests` keeps the list short.
#[derive(Debug, Default)]
pub(super) struct SubscriptionRequests(Vec<SubscriptionRequest>);

/// One unacknowledged SUBSCRIBE or UNSUBSCRIBE.
#[derive(Debug)]
struct SubscriptionRequest {
    packet_id: PacketId,
    kind: RequestKind,
    /// The size of its filters and properties.
    size_bytes: u32,
    /// The reason code for each filter, or `None` until the caller has provided it.
    reasons: Vec<Option<ReasonCode>>,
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
/// What a filter or a user property takes besides its text.
const ITEM_OVERHEAD_BYTES: usize = 64;

const TOO_MANY_FILTERS_REASON: &str =
    "more subscriptions than the listener's max_subscriptions or max_subscription_bytes allows";
const MALFORMED_FILTER_REASON: &str = "a malformed topic filter [MQTT-4.13.1-1]";

impl SubscriptionRequests {
    /// Returns whether there are fewer than `max_requests`, and they take less than [`MAX_PENDING_REQUEST_BYTES`].
    pub(super) fn has_capacity(&self, max_requests: usize) -> bool {
        self.0.len() < max_requests
            && self.0.iter().map(|request| request.size_bytes as usize).sum::<usize>() < MAX_PENDING_REQUEST_BYTES
    }

    pub(super) fn contains(&self, packet_id: PacketId) -> bool {
        self.0.iter().any(|request| request.packet_id == packet_id)
    }

    pub(super) fn trim(&mut self) {
        if self.0.is_empty() {
            self.0 = Vec::new();
        }
    }

    /// Finds a request that still awaits reason codes from the caller.
    fn find_pending(&mut self, packet_id: PacketId, kind: RequestKind) -> Option<&mut SubscriptionRequest> {
        self.0.iter_mut().find(|request| request.packet_id == packet_id && request.kind == kind && request.is_pending())
    }
}
