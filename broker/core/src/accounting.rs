//! Attributes this node's traffic, dropped messages, denials and takeovers to clients and topics, so that an operator can find
//! the client that causes a problem.
//!
//! The counts are in sketches of a fixed size, and outlive the connection.

pub mod denials;
pub mod drop_cause;
pub mod drops;
mod log_limiter;
pub mod publish_log;
pub mod unused_prefixes;

use rollcall_schema::roster::{LifecycleEvent, Reason, TakeoverKind, lifecycle_event};
use rollcall_state::roster::presence::PresenceGroupCandidate;
use rollcall_telemetry::sketch::{SLOT_DURATION, TopSketch};
use tokio::time::interval;

use denials::RecentDenials;
use drops::DropAccounting;
use log_limiter::ClientLogLimiter;
use publish_log::DepartedPublishers;
use unused_prefixes::UnusedPrefixes;

/// From this many takeovers in a minute, a client id counts as shared by several clients. A single client causes one
/// only when it reconnects before the broker has noticed that its previous connection is lost.
pub const SHARED_CLIENT_ID_TAKEOVERS: u64 = 3;

/// What clients and topics have caused on this node in the last minute.
#[derive(Default)]
pub struct TrafficAccounting {
    /// The messages and the bytes of all packets that were received, by client id.
    pub received: TopSketch,
    /// The messages and the bytes of all packets that were sent, by client id.
    pub sent: TopSketch,
    /// The messages that were routed from this node and their payload bytes, by topic.
    pub topics: TopSketch,
    /// The takeovers by connections to this node, by client id.
    pub takeovers: TopSketch,
    /// The messages that no subscription has matched, by the client id of their publisher.
    pub unmatched: TopSketch,
    pub departed_publishers: DepartedPublishers,
    pub drops: DropAccounting,
    pub denials: RecentDenials,
    pub unused_prefixes: UnusedPrefixes,
    /// Apart from the limit for failed logins, which a few misconfigured devices would otherwise use up.
    pub(crate) denied_publish_log: ClientLogLimiter,
    takeover_log: ClientLogLimiter,
}

impl TrafficAccounting {
    /// Slides the window of all counts as time passes. Never returns.
    pub(crate) async fn slide_windows(&self) {
        let mut ticks = interval(SLOT_DURATION);
        loop {
            ticks.tick().await;
            let DropAccounting { all, needing_attention, .. } = &self.drops;
            for sketch in
                [&self.received, &self.sent, &self.topics, &self.takeovers, &self.unmatched, all, needing_attention]
            {
                sketch.advance();
            }
        }
    }

    /// Counts the takeovers of connections in use among `events`, and logs client ids that seem to be shared.
    pub(crate) fn count_takeovers(&self, events: &[LifecycleEvent]) {
        for event in events {
            if let Some(lifecycle_event::Body::Disconnected(disconnected)) = &event.body
                && disconnected.reason() == Reason::Takeovered
                && disconnected.takeover() == TakeoverKind::Unspecified
                && let Some(PresenceGroupCandidate { client_id, .. }) = PresenceGroupCandidate::of_event(event)
            {
                self.takeovers.add(client_id, 1, 0);
                let takeovers = self.takeovers.events_of(client_id);
                if takeovers >= SHARED_CLIENT_ID_TAKEOVERS
                    && let Some(suppressed) = self.takeover_log.admit(client_id)
                {
                    let peername = &event.peername;
                    tracing::warn!(
                        %client_id,
                        %peername,
                        takeovers,
                        suppressed,
                        "repeated takeovers: several clients may share this client id"
                    );
                }
            }
        }
    }
}
