//! Subscribe and unsubscribe requests that the client has not been answered.

mod answer;

use crate::packet::PacketId;
use crate::reason::ReasonCode;

/// The requests that the client has not been answered, in their order, in which it is: there are clients that count on it. There
/// are few: `max_requests` bounds them.
#[derive(Debug, Default)]
pub(super) struct Requests(Vec<Request>);

#[derive(Debug)]
struct Request {
    packet_id: PacketId,
    kind: Kind,
    /// One per filter of the packet; `None` is for the shell to decide.
    decided: Vec<Option<ReasonCode>>,
}

impl Request {
    fn is_open(&self) -> bool {
        self.decided.contains(&None)
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Kind {
    Subscribe,
    Unsubscribe,
}

const TOO_MANY_FILTERS: &str = "more subscriptions than the listener's max_filters or max_filter_bytes allows";
const NO_FILTER: &str = "a malformed topic filter [MQTT-4.13.1-1]";

impl Requests {
    pub(super) fn len(&self) -> usize {
        self.0.len()
    }

    pub(super) fn holds(&self, packet_id: PacketId) -> bool {
        self.0.iter().any(|request| request.packet_id == packet_id)
    }

    pub(super) fn trim(&mut self) {
        if self.0.is_empty() {
            self.0 = Vec::new();
        }
    }

    /// One that the shell has not answered.
    fn find(&mut self, packet_id: PacketId, kind: Kind) -> Option<&mut Request> {
        self.0.iter_mut().find(|request| request.packet_id == packet_id && request.kind == kind && request.is_open())
    }
}
