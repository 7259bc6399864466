//! Simulates two days of connects and disconnects before the demo starts, for its presence history.

use std::ops::Range;

use prost::Message as _;
use rand::random_range;
use rand::seq::IndexedRandom as _;
use rollcall_schema::roster::{ConnectedEvent, DisconnectedEvent, LifecycleEvent, Reason, lifecycle_event};

use super::catalog::client_profiles;
use super::client::{ClientProfile, Connectivity};

const MINUTE_MS: u64 = 60_000;
const HOUR_MS: u64 = 60 * MINUTE_MS;
const HISTORY_MS: u64 = 48 * HOUR_MS;
/// The name of the node in all of these events, which marks them as simulated.
const NODE_NAME: &str = "simulated";
/// The device of the presence guide. It left this long ago, and has since been refused.
const BROKEN_CLIENT_ID: &str = "north-7";
const BROKEN_FOR_MS: u64 = 3 * HOUR_MS;
const DROP_REASONS: [Reason; 2] = [Reason::TcpClosed, Reason::KeepaliveTimeout];

/// Returns the events up to `now_ms` in the order of their times, as protobuf messages with length prefixes.
pub fn simulate_history(now_ms: u64) -> Vec<u8> {
    let mut events = Vec::new();
    let start_ms = now_ms - HISTORY_MS;
    for (number, profile) in client_profiles().iter().enumerate() {
        let client = SimulatedClient::new(profile, number);
        let mut connected_at_ms = start_ms + random_range(0..MINUTE_MS);
        while connected_at_ms < now_ms {
            let (online_ms, offline_ms) = cycle_ranges_ms(profile.connectivity);
            let ended_at_ms = now_ms.min(connected_at_ms + random_range(online_ms));
            let reason = DROP_REASONS.choose(&mut rand::rng()).filter(|_| ended_at_ms < now_ms);
            events.extend(client.connection(connected_at_ms..ended_at_ms, *reason.unwrap_or(&Reason::Normal)));
            connected_at_ms = ended_at_ms + random_range(offline_ms);
        }
    }
    let broken = ClientProfile { client_id: BROKEN_CLIENT_ID.into(), username: "pump".into(), ..Default::default() };
    let broken = SimulatedClient::new(&broken, 700);
    events.extend(broken.connection(start_ms..now_ms - BROKEN_FOR_MS, Reason::TcpClosed));
    let refusal = DisconnectedEvent { reason: Reason::NotAuthenticated.into(), ..DisconnectedEvent::default() };
    events.push(LifecycleEvent {
        epoch: 0,
        ..broken.event(now_ms - HOUR_MS, lifecycle_event::Body::Disconnected(refusal))
    });
    events.sort_by_key(|event| event.time_ms);
    events.iter().flat_map(LifecycleEvent::encode_length_delimited_to_vec).collect()
}

/// Returns the ranges for the length of a connection, and for the pause after it.
fn cycle_ranges_ms(connectivity: Connectivity) -> (Range<u64>, Range<u64>) {
    match connectivity {
        Connectivity::Stable => (6 * HOUR_MS..120 * HOUR_MS, MINUTE_MS / 6..10 * MINUTE_MS),
        Connectivity::Flapping => (MINUTE_MS..40 * MINUTE_MS, MINUTE_MS / 6..5 * MINUTE_MS),
        Connectivity::MostlyOffline => (10 * MINUTE_MS..2 * HOUR_MS, HOUR_MS..8 * HOUR_MS),
    }
}

struct SimulatedClient<'a> {
    profile: &'a ClientProfile,
    /// From the range for documentation, 2001:db8::/32.
    peername: String,
}

impl<'a> SimulatedClient<'a> {
    fn new(profile: &'a ClientProfile, number: usize) -> Self {
        SimulatedClient { profile, peername: format!("[2001:db8::{:x}]:{}", number + 1, random_range(32_768..61_000)) }
    }

    fn connection(&self, times_ms: Range<u64>, reason: Reason) -> [LifecycleEvent; 2] {
        let last_seen_ms = Some(times_ms.end.saturating_sub(random_range(0..MINUTE_MS)).max(times_ms.start));
        let end = DisconnectedEvent { reason: reason.into(), last_seen_ms, ..DisconnectedEvent::default() };
        [
            self.event(times_ms.start, lifecycle_event::Body::Connected(ConnectedEvent::default())),
            self.event(times_ms.end, lifecycle_event::Body::Disconnected(end)),
        ]
    }

    fn event(&self, time_ms: u64, body: lifecycle_event::Body) -> LifecycleEvent {
        LifecycleEvent {
            time_ms,
            client_id: self.profile.client_id.clone(),
            epoch: 1,
            node_name: NODE_NAME.into(),
            username: Some(self.profile.username.clone()),
            peername: self.peername.clone(),
            body: Some(body),
            ..LifecycleEvent::default()
        }
    }
}
