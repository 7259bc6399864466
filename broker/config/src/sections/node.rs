//! The `[node]` and `[drain]` sections: a node's identity and rate limits, and how it disconnects clients before it
//! stops.

use std::path::PathBuf;
use std::time::Duration;

use super::SecretString;
use crate::key::config_section;
use crate::memory_defaults::DETECTED_MEMORY_BYTES;
use crate::units::{HOUR, MIB, SECOND, TIB};
use crate::value_type::{BYTE_RATE, COUNT_RATE, ValueType, duration, integer};

config_section! {
    /// The `[node]` section: this node's identity, data directory and rate limits.
    pub struct NodeSection {
        /// The node's name. It must be unique in the cluster and stable across restarts.
        #[config(ValueType::Name, default = "node-0")]
        pub name: String,
        /// The data directory. Each node needs its own.
        #[config(ValueType::Path, default = "./rollcall-data")]
        pub data_dir: PathBuf,
        /// The address at which clients reach this node, used in events and to redirect clients of a draining node.
        /// Unset: the first listener's address or, if that is a wildcard, the machine's first non-loopback address.
        #[config(ValueType::OptionalAddress)]
        pub advertise_mqtt: Option<String>,
        /// How often the configuration file, and the files of tokens and keys, are checked for changes and reloaded. `0s`: never.
        #[config(duration(0, HOUR), default = "0s")]
        pub reload_interval: Duration,
        /// Identifies the machine or pod. A removed node that starts with a different value empties its `data_dir`,
        /// exits, and joins as a new node at its next start. Unset: a removed node never rejoins.
        #[config(ValueType::OptionalName)]
        pub host_id: Option<String>,
        /// The node's failure domain. Voters and shard replicas are spread over zones, so with three or more the
        /// cluster survives the loss of any one.
        #[config(ValueType::OptionalName)]
        pub zone: Option<String>,
        /// How long a failed node (after a disk error, for example) keeps serving HTTP before it exits, so that
        /// Prometheus sees the cause. Meanwhile it serves no clients, and `/healthz` fails.
        #[config(duration(0, HOUR), default = "10s")]
        pub exit_delay: Duration,
        /// Encrypts sink secrets (signing secrets, headers, URLs with a query) in the registry and in backups. At least
        /// 32 characters, identical on all nodes. Unset: they are stored unencrypted, but still never displayed.
        #[config(ValueType::Secret, change = Reload)]
        pub secrets_key: Option<SecretString>,
        /// A file that contains `secrets_key`.
        #[config(ValueType::OptionalPath, change = Reload)]
        pub secrets_key_file: Option<PathBuf>,
        /// The key that `secrets_key` replaces. It stays in use until all nodes have the new one, and then only decrypts.
        #[config(ValueType::Secret, change = Reload)]
        pub previous_secrets_key: Option<SecretString>,
        /// A file that contains `previous_secrets_key`.
        #[config(ValueType::OptionalPath, change = Reload)]
        pub previous_secrets_key_file: Option<PathBuf>,
        /// The memory that the process must stay within. `auto`: the limit of its cgroup, or else the machine's memory.
        /// It is enforced only on Linux.
        #[config(ValueType::AutoSize { min: 16 * MIB, max: TIB }, default = "auto")]
        pub max_memory: Option<u64>,
        /// Maximum connects per second to this node, which is also the burst size.
        #[config(COUNT_RATE, default = "unlimited", change = Reload)]
        pub connect_rate: Option<u64>,
        /// Maximum publishes per second, at any QoS, by all clients of this node. Above it, the node pauses reading
        /// from publishers.
        #[config(COUNT_RATE, default = "unlimited", change = Reload)]
        pub publish_rate: Option<u64>,
        /// Like `publish_rate`, in bytes per second.
        #[config(BYTE_RATE, default = "unlimited", change = Reload)]
        pub publish_byte_rate: Option<u64>,
    }
}

impl NodeSection {
    /// Returns `max_memory`, with `auto` resolved.
    pub fn max_memory_bytes(&self) -> u64 {
        self.max_memory.unwrap_or(*DETECTED_MEMORY_BYTES)
    }

    /// Returns the rate limits for all clients of this node together.
    pub fn rate_limits(&self) -> RateLimits {
        let NodeSection { connect_rate, publish_rate, publish_byte_rate, .. } = *self;
        RateLimits { connect_rate, publish_rate, publish_byte_rate }
    }
}

/// The connect and publish rate limits of a node, a listener or a single client, per second. `None` means unlimited.
///
/// This is not a section: it collects the rate keys of `[node]` or `[listeners.NAME]`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RateLimits {
    pub connect_rate: Option<u64>,
    pub publish_rate: Option<u64>,
    pub publish_byte_rate: Option<u64>,
}

config_section! {
    /// The `[drain]` section: how a node disconnects its clients before it stops.
    pub struct DrainSection {
        /// Clients disconnected per second, or more if `timeout` requires it. 0: all immediately.
        #[config(integer(0, 1_000_000), default = "1000", change = Reload)]
        pub rate: u32,
        /// Maximum duration of a drain. All clients are asked to leave within its first four fifths, and any that
        /// remain at its end are disconnected. For up to half of it, the node first serves on while its stop would end a
        /// majority.
        #[config(duration(SECOND, HOUR), default = "30s", change = Reload)]
        pub timeout: Duration,
    }
}
