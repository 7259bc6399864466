//! Subscribe and unsubscribe requests that the client has not been answered.

mod subscribe;

use crate::packet::PacketId;
use crate::reason::ReasonCode;

/// The requests that the client has not been answered, in their order, in which it is: there are clients that count on it. There
/// are few: `max_requests` bounds them.
#[derive(Debug, Default)]
pub(super) struct SubscriptionRequests(Vec<SubscriptionRequest>);

#[derive(Debug)]
struct SubscriptionRequest {
    packet_id: PacketId,
    kind: RequestKind,
    /// One per filter of the packet; `None` is for the shell to decide.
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

const TOO_MANY_FILTERS_REASON: &str = "more subscriptions than the listener's max_filters or max_filter_bytes allows";
const MALFORMED_FILTER_REASON: &str = "a malformed topic filter [MQTT-4.13.1-1]";

impl SubscriptionRequests {
    pub(super) fn len(&self) -> usize {
        self.0.len()
    }

    pub(super) fn contains(&self, packet_id: PacketId) -> bool {
        self.0.iter().any(|request| request.packet_id == packet_id)
    }

    pub(super) fn trim(&mut self) {
        if self.0.is_empty() {
            self.0 = Vec::new();
        }
    }

    /// One that the shell has not answered.
    fn find_pending(&mut self, packet_id: PacketId, kind: RequestKind) -> Option<&mut SubscriptionRequest> {
        self.0.iter_mut().find(|request| request.packet_id == packet_id && request.kind == kind && request.is_pending())
    }
}
