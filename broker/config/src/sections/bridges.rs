//! The `[bridges.NAME]` sections and their TLS settings.

use std::path::PathBuf;

use rollcall_outbound::SecretUrl;

use super::SecretString;
use crate::key::config_section;
use crate::value_type::{ValueType, choice};

config_section! {
    /// A `[bridges.NAME]` section: a bridge to another MQTT broker.
    pub struct BridgeSection {
        /// The remote broker: `mqtt://HOST:PORT`, or `mqtts://HOST:PORT` for TLS. Comma-separated addresses of one
        /// cluster are tried in turn.
        #[config(ValueType::OptionalText)]
        pub url: Option<SecretUrl>,
        /// The bridged topics, each as a pattern, `in`, `out` or `both`, the QoS, the local prefix and the remote
        /// prefix: `sensors/# out 1 "" berlin/`.
        #[config(ValueType::Texts)]
        pub topics: Vec<String>,
        /// The MQTT version. Only 5.0 detects loops across several brokers.
        #[config(choice(&["5.0", "3.1.1"]), default = "5.0")]
        pub version: String,
        /// The client id at the remote broker. Unset: one that is unique to this cluster.
        #[config(ValueType::OptionalText)]
        pub client_id: Option<String>,
        /// The username at the remote broker.
        #[config(ValueType::OptionalText)]
        pub username: Option<String>,
        /// The password at the remote broker.
        #[config(ValueType::Password)]
        pub password: Option<SecretString>,
        /// The remote broker's name for loop detection. All bridges to one broker need the same name, unless it is
        /// Rollcall. Unset: its `HOST:PORT`.
        #[config(ValueType::OptionalText)]
        pub remote_name: Option<String>,
        /// Keeps the RETAIN flag on outgoing messages. Disable it for a broker that refuses retained messages.
        #[config(ValueType::Bool, default = "true")]
        pub outgoing_retain: bool,
        /// Publishes a retained `1` on connect and `0` on disconnect, at both brokers.
        #[config(ValueType::Bool, default = "false")]
        pub notifications: bool,
        /// Enables `notifications` on this topic. Unset: `$SYS/broker/connection/CLIENT_ID/state`.
        #[config(ValueType::OptionalText)]
        pub notification_topic: Option<String>,
        /// Publishes notifications in this cluster only.
        #[config(ValueType::Bool, default = "false")]
        pub notifications_local_only: bool,
        /// Settings for `mqtts://`. Changes to the PEM files apply without a restart.
        #[config(section)]
        pub tls: BridgeTlsSection,
    }
}

config_section! {
    /// A `[bridges.NAME.tls]` section: how a bridge verifies the remote broker, and its client certificate.
    pub struct BridgeTlsSection {
        /// PEM file with the CA of the remote broker's certificate. Unset: the system's CAs.
        #[config(ValueType::OptionalPath)]
        pub ca: Option<PathBuf>,
        /// PEM file with a client certificate.
        #[config(ValueType::OptionalPath)]
        pub cert: Option<PathBuf>,
        /// PEM file with the private key.
        #[config(ValueType::OptionalPath)]
        pub key: Option<PathBuf>,
        /// Accepts a remote certificate that is X.509 version 1, belongs to a CA, or names its host only in the common
        /// name. Signatures and validity are still verified.
        #[config(ValueType::Bool, default = "false")]
        pub legacy_certificates: bool,
        /// Requires the remote certificate to name the host in `url`. Otherwise, anyone with a certificate from `ca`
        /// can impersonate the broker.
        #[config(ValueType::Bool, default = "true")]
        pub verify_hostname: bool,
        /// The ALPN protocol to request, such as `x-amzn-mqtt-ca`.
        #[config(ValueType::OptionalText)]
        pub alpn: Option<String>,
    }
}
