//! The protocol rules and limits that a listener applies to its sessions.

use std::num::NonZeroU16;
use std::time::Duration;

use bytestring::ByteString;

use crate::packet::QoS;

/// The protocol rules and limits for the sessions of one listener.
#[derive(Debug, Clone)]
pub struct SessionConfig {
    /// How long after accepting a connection its CONNECT must arrive.
    pub connect_timeout: Duration,
    pub keep_alive_min_secs: u16,
    pub keep_alive_max_secs: u16,
    pub keep_alive_out_of_range: KeepAliveOutOfRange,
    pub keep_alive_grace: KeepAliveGrace,
    /// The maximum length of a client id, in characters.
    pub client_id_max_length: usize,
    pub client_id_policy: ClientIdPolicy,
    /// Whether client ids have the form `ID|NAME=VALUE,…|`. The parameters are passed to the authenticator.
    pub client_id_parameters: bool,
    /// Whether an empty client id is refused even if the protocol lets the server assign one.
    pub client_id_required: bool,
    /// Generates an id for a client that sent none. It must be unique in the cluster. An empty result refuses the
    /// client.
    pub assign_client_id: fn() -> ByteString,
    /// Longer session expiry intervals are capped at this. 0xFFFF_FFFF means never.
    pub session_expiry_max_secs: u32,
    /// The maximum size of an inbound packet, which is advertised to MQTT 5 clients.
    pub max_packet_bytes: u32,
    pub max_qos: QoS,
    pub retain_available: bool,
    /// Whether the RETAIN flag is silently cleared. Otherwise it is an error if `retain_available` is not set.
    pub retain_ignored: bool,
    /// Whether topic names with control characters or noncharacters are refused.
    pub strict_topics: bool,
    /// Whether MQTT 5 clients get user properties that name the publisher of each message.
    pub publisher_properties: bool,
    /// Whether MQTT 5 is accepted in addition to 3.1 and 3.1.1.
    pub accepts_v5: bool,
    /// Whether an unauthorized publish is just dropped, and acknowledged as successful in MQTT 3. Otherwise a client
    /// that cannot be sent an error code is disconnected.
    pub drops_forbidden: bool,
    /// Whether clients may make shared subscriptions.
    pub shared_subscriptions_available: bool,
    /// Whether `$queue/FILTER` stands for `$share/$queue/FILTER`.
    pub queue_subscriptions: bool,
    /// Whether the caller delays the messages for `$delayed/SECONDS/TOPIC`. A will cannot have such a topic then.
    pub delayed_publishing: bool,
    /// The maximum number of levels in a filter. Each level costs time and memory on every node.
    pub max_topic_levels: usize,
    /// The maximum number of QoS 1 and 2 publishes that a client may have in flight.
    pub receive_maximum: NonZeroU16,
    /// The number of topic aliases that a client may set, or 0 to disable them.
    pub topic_alias_maximum: u16,
    /// The maximum number of topic aliases used towards a client, within the client's own limit.
    pub max_outbound_topic_aliases: u16,
    /// Reading from a client stops when this many of its SUBSCRIBE and UNSUBSCRIBE packets are unacknowledged, or
    /// when they take 256 KiB.
    pub max_pending_requests: usize,
    /// The maximum number of QoS 1 and 2 messages in flight to a client, within its Receive Maximum. Without either,
    /// it adapts to the client.
    pub max_outbound_in_flight: Option<NonZeroU16>,
    /// The maximum number of QoS 1 and 2 messages that wait for space in the send window.
    pub max_queued_messages: usize,
    /// The maximum total size of the messages that wait for space in the send window.
    pub max_queued_bytes: usize,
    /// What to do with a message that would exceed `max_queued_messages` or `max_queued_bytes`.
    pub overflow: OverflowPolicy,
}

impl SessionConfig {
    /// Returns whether `strict_topics` forbids publishing on this topic.
    pub fn refuses_topic(&self, topic: &str) -> bool {
        self.strict_topics && topic.contains(crate::topic::is_disallowed_character)
    }
}

impl Default for SessionConfig {
    fn default() -> Self {
        SessionConfig {
            connect_timeout: Duration::from_secs(60),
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
            strict_topics: false,
            publisher_properties: false,
            accepts_v5: true,
            drops_forbidden: false,
            shared_subscriptions_available: true,
            queue_subscriptions: false,
            delayed_publishing: false,
            max_topic_levels: 128,
            receive_maximum: NonZeroU16::MIN.saturating_add(99),
            topic_alias_maximum: 16,
            max_outbound_topic_aliases: 16,
            max_pending_requests: 256,
            max_outbound_in_flight: None,
            max_queued_messages: 1000,
            max_queued_bytes: 16 * 1024 * 1024,
            overflow: OverflowPolicy::DropOldest,
        }
    }
}

/// What to do when a client requests a keep alive outside the listener's range.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum KeepAliveOutOfRange {
    /// Send an MQTT 5 client the nearest allowed value. MQTT 3 cannot do that, so only a value below the minimum is
    /// raised, and a larger one is kept.
    Adjust,
    /// Refuse the connection.
    Refuse,
}

/// How the idle timeout of a connection is derived from its keep alive.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum KeepAliveGrace {
    /// A percentage of the keep alive. The specification requires 150 [MQTT-3.1.2-22].
    Percent(u32),
    /// The keep alive plus a fixed duration.
    Plus(Duration),
}

impl KeepAliveGrace {
    /// Returns how long a client with this keep alive, in seconds, may be idle.
    pub fn idle_timeout(self, keep_alive: u16) -> Duration {
        let keep_alive = Duration::from_secs(keep_alive.into());
        match self {
            KeepAliveGrace::Percent(percent) => keep_alive * percent / 100,
            KeepAliveGrace::Plus(extra) => keep_alive.saturating_add(extra),
        }
    }
}

/// The characters that are allowed in a client id.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ClientIdPolicy {
    /// All that MQTT allows, except control characters, which it advises against [MQTT 5.0 §1.5.4].
    Any,
    /// `[0-9a-zA-Z]` only.
    Alphanumeric,
}

/// What to do when the outbound queue of a client is full.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OverflowPolicy {
    DropOldest,
    DropNewest,
    EndSession,
}
