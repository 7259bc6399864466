//! What one listener allows its sessions.

use std::num::NonZeroU16;
use std::time::Duration;

use bytestring::ByteString;

use crate::packet::QoS;

/// The rules and bounds of the sessions of one listener.
#[derive(Debug, Clone)]
pub struct SessionConfig {
    /// How long a connection may take to its CONNECT.
    pub connect_timeout: Duration,
    /// Seconds.
    pub keep_alive_min_secs: u16,
    /// Seconds.
    pub keep_alive_max_secs: u16,
    pub keep_alive_out_of_range: KeepAliveOutOfRange,
    pub keep_alive_grace: KeepAliveGrace,
    /// Characters.
    pub client_id_max_length: usize,
    pub client_id_policy: ClientIdPolicy,
    /// Client ids are written `ID|NAME=VALUE,…|`: what comes after the id goes to who lets clients in.
    pub client_id_parameters: bool,
    /// An empty client id is refused also where the protocol lets the server assign one.
    pub client_id_required: bool,
    /// Called for an id when the client leaves it to the server; must never return the same one twice in a cluster. An
    /// empty one refuses the client.
    pub assign_client_id: fn() -> ByteString,
    /// Seconds; 0xFFFF_FFFF never expires. Longer wishes are cut to it.
    pub session_expiry_max_secs: u32,
    /// Bytes of the largest packet the decoder accepts, told to 5.0 clients.
    pub max_packet_bytes: u32,
    pub max_qos: QoS,
    pub retain_available: bool,
    /// Where it is not available, RETAIN counts as not set; otherwise the client is told, or closed.
    pub retain_ignored: bool,
    /// 5.0 is taken besides 3.1 and 3.1.1.
    pub accepts_v5: bool,
    /// A publish that is not allowed is dropped, and to a 3.x client it counts as taken; otherwise that one is closed.
    pub drops_forbidden: bool,
    pub shared_subscriptions: bool,
    /// Levels that a filter may have: each takes its time and memory on every node.
    pub max_topic_levels: usize,
    /// QoS 1 and 2 publishes that one client may have in flight towards us.
    pub receive_maximum: NonZeroU16,
    /// Topic aliases a client may set; 0 turns them off.
    pub topic_alias_maximum: u16,
    /// Topic aliases used towards a client, if it allows as many and keeps up with them.
    pub topic_aliases_sent: u16,
    /// SUBSCRIBE and UNSUBSCRIBE packets of one client that may wait for their answer before no more is read.
    pub max_pending_requests: usize,
    /// QoS 1 and 2 messages in flight towards one client, if it allows as many.
    pub outbound_window: NonZeroU16,
    /// QoS 1 and 2 messages waiting for a place in the window.
    pub outbound_queue: usize,
    /// Bytes of the messages waiting.
    pub outbound_queue_bytes: usize,
    pub overflow: OverflowPolicy,
}

impl Default for SessionConfig {
    fn default() -> Self {
        SessionConfig {
            connect_timeout: Duration::from_secs(10),
            keep_alive_min_secs: 0,
            keep_alive_max_secs: u16::MAX,
            keep_alive_out_of_range: KeepAliveOutOfRange::Adjust,
            keep_alive_grace: KeepAliveGrace::Percent(150),
            client_id_max_length: usize::from(u16::MAX),
            client_id_policy: ClientIdPolicy::Any,
            client_id_parameters: false,
            client_id_required: false,
            assign_client_id: ByteString::new,
            session_expiry_max_secs: u32::MAX,
            max_packet_bytes: 256 * 1024,
            max_qos: QoS::ExactlyOnce,
            retain_available: true,
            retain_ignored: false,
            accepts_v5: true,
            drops_forbidden: false,
            shared_subscriptions: true,
            max_topic_levels: 128,
            receive_maximum: NonZeroU16::MIN.saturating_add(99),
            topic_alias_maximum: 16,
            topic_aliases_sent: 16,
            max_pending_requests: 16,
            outbound_window: NonZeroU16::MIN.saturating_add(999),
            outbound_queue: 1000,
            outbound_queue_bytes: 16 * 1024 * 1024,
            overflow: OverflowPolicy::DropOldest,
        }
    }
}

/// What happens to a keep alive outside the listener's range.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum KeepAliveOutOfRange {
    /// A 5.0 client is told the nearest one allowed. A 3.x client cannot be told: it is given the minimum where it
    /// asked for less, and what it asked for otherwise.
    Adjust,
    /// The connection is refused.
    Refuse,
}

/// How long a client may be silent, counted from its keep alive.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum KeepAliveGrace {
    /// Percent of the keep alive; 150 is what the specification says [MQTT-3.1.2-22].
    Percent(u32),
    /// The keep alive and so much more.
    Plus(Duration),
}

impl KeepAliveGrace {
    /// Silence allowed for a keep alive in seconds.
    pub fn idle_timeout(self, keep_alive: u16) -> Duration {
        let keep_alive = Duration::from_secs(keep_alive.into());
        match self {
            KeepAliveGrace::Percent(percent) => keep_alive * percent / 100,
            KeepAliveGrace::Plus(extra) => keep_alive.saturating_add(extra),
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ClientIdPolicy {
    /// Whatever MQTT allows, but for control characters, which it advises against [MQTT 5.0 §1.5.4].
    Any,
    /// `[0-9a-zA-Z]` only.
    Alphanumeric,
}

/// What gives way when the queue towards a client is full.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OverflowPolicy {
    DropOldest,
    DropNewest,
    EndSession,
}
