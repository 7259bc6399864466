//! The `[events]`, `[presence]` and `[system_topics]` sections: what the broker reports about itself and its clients.

use std::path::PathBuf;
use std::time::Duration;

use serde::Deserialize;

use crate::key::config_section;
use crate::units::{DAY, HOUR, MIB, SECOND, TIB};
use crate::value_type::{ValueType, choice, duration, integer, size};

config_section! {
    /// The `[events]` section: how lifecycle events are stored and formatted, and the rate limit on refusal events.
    pub struct EventsSection {
        /// Maximum events that each node keeps on disk. It keeps fewer if they take more than 4KiB on average, or a
        /// quarter of the disk.
        #[config(integer(1_000, 1_000_000_000), default = "1000000")]
        pub max_stored: u64,
        /// The number of recent events also kept in memory, so that event streams need no disk access. They may take
        /// 2KiB on average.
        #[config(integer(1, 100_000_000), default = "2000")]
        pub cache_size: usize,
        /// Whether an event's `node` is the node's advertised MQTT address or its name.
        #[config(choice(&["address", "name"]), default = "address")]
        pub node_format: EventNodeFormat,
        /// The `source` of CloudEvents, whose last segment is also their `namespaceName`. Unset: `/namespaces/`
        /// followed by the cluster's name.
        #[config(ValueType::OptionalText)]
        pub source: Option<String>,
        /// Maximum burst of events about connections refused before they claim a session (for bad credentials, for
        /// example), per source address and in total.
        #[config(integer(1, 1_000_000), default = "1000", change = Reload)]
        pub refusal_burst: u64,
        /// Further such events allowed per second.
        #[config(integer(1, 1_000_000), default = "100", change = Reload)]
        pub refusal_rate: u64,
    }
}

config_section! {
    /// The `[presence]` section: how long the history is kept, and when a client counts as offline or flapping.
    pub struct PresenceSection {
        /// How long ended connections and departed clients are remembered. The longest of all nodes applies.
        #[config(duration(SECOND, 3_650 * DAY), default = "30d")]
        pub retention: Duration,
        /// Maximum disk space of the history on each node. Near it, one-time clients and then the oldest history are
        /// dropped before their retention. The largest of all nodes applies.
        #[config(size(MIB, TIB), default = "1GiB")]
        pub max_bytes: u64,
        /// How long a client must stay away before `$events/client_offline`. `0s` turns the settled events off, except
        /// for groups that have their own `grace`.
        #[config(duration(0, 30 * DAY), default = "0s")]
        pub grace: Duration,
        /// A client that connects this often within `flapping_window` is marked as flapping.
        #[config(integer(2, 1_000), default = "10")]
        pub flapping_connects: u32,
        /// The time over which connects and takeovers are counted, to find flapping clients and shared client ids.
        #[config(duration(SECOND, DAY), default = "5m")]
        pub flapping_window: Duration,
        /// How much too early the history may end the connections of a node that dies. An otherwise idle node writes to
        /// its log this often.
        #[config(duration(SECOND, HOUR), default = "5s")]
        pub precision: Duration,
        /// A file of simulated events with which the history of a new cluster begins. `rollcall dev --demo` sets it.
        #[config(ValueType::OptionalPath)]
        pub simulated_history: Option<PathBuf>,
    }
}

/// How the `node` field of an event identifies a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum EventNodeFormat {
    Address,
    Name,
}

config_section! {
    /// The `[system_topics]` section: which `$SYS` topics are published.
    #[derive(Copy)]
    pub struct SystemTopicsSection {
        /// Publishes Mosquitto's counters on `$SYS/broker/…`.
        #[config(ValueType::Bool, default = "true")]
        pub mosquitto: bool,
        /// Publishes node names on `$SYS/brokers` and their counters on `$SYS/brokers/NODE/…`, as EMQX does.
        #[config(ValueType::Bool, default = "false")]
        pub emqx: bool,
        /// Publishes each connect, with username and address, on `$SYS/brokers/NODE/clients/ID/connected`.
        #[config(ValueType::Bool, default = "false")]
        pub emqx_connected: bool,
        /// Publishes each disconnect on `$SYS/brokers/NODE/clients/ID/disconnected`.
        #[config(ValueType::Bool, default = "false")]
        pub emqx_disconnected: bool,
        /// How often the counters are published.
        #[config(duration(SECOND, HOUR), default = "10s")]
        pub interval: Duration,
    }
}
