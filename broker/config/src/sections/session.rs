//! The `[session]` section.

use std::time::Duration;

use crate::key::config_section;
use crate::units::{KIB, MIB, MINUTE, SECOND};
use crate::value_type::{ValueType, duration, integer, size};

/// The longest finite session expiry: one second more means "never" [MQTT 5.0 §3.1.2.11.2].
const MAX_EXPIRY_MS: u64 = (u32::MAX as u64 - 1) * SECOND;

config_section! {
    /// The `[session]` section: the limits of each MQTT session.
    pub struct SessionSection {
        /// How long a new connection may take for its handshakes and its CONNECT. On a full listener, an older one of these
        /// gives way to a new one.
        #[config(duration(100, 10 * MINUTE), default = "1m", change = Reload)]
        pub connect_timeout: Duration,
        /// Maximum lifetime of a session without a connection. It also applies to persistent 3.x sessions.
        /// Once all nodes have it, it ends sessions that are already offline too.
        #[config(ValueType::DurationLimit { min: SECOND, max: MAX_EXPIRY_MS }, default = "unlimited", change = Reload)]
        pub expiry_max: Option<Duration>,
        /// Maximum unacknowledged QoS 1 and 2 messages from a client.
        #[config(integer(1, 65_535), default = "256", change = Reload)]
        pub receive_maximum: u16,
        /// Maximum unacknowledged QoS 1 and 2 messages to a client, capped by its Receive Maximum. With `auto`, it is 1000,
        /// but a client that announces no Receive Maximum gets more than 100 only if it acknowledges that many per second.
        #[config(ValueType::AutoInteger { min: 1, max: 10_000 }, default = "auto", change = Reload)]
        pub max_inflight: Option<u16>,
        /// Maximum topic aliases that a 5.0 client may set per connection.
        #[config(integer(0, 65_535), default = "32", change = Reload)]
        pub topic_alias_maximum: u16,
        /// Maximum topic aliases that the broker assigns, to the first topics sent on a 5.0 connection, if the client
        /// allows as many.
        #[config(integer(0, 65_535), default = "32", change = Reload)]
        pub max_outbound_topic_aliases: u16,
        /// Maximum encoded bytes waiting for a client's socket. Above it, encoding pauses and QoS 0 messages are
        /// dropped. Up to 4MiB more may wait while few clients are slow, and 4MiB more after a payload of 64KiB or more.
        #[config(size(4 * KIB, 64 * MIB), default = "256KiB")]
        pub write_buffer: u64,
    }
}
