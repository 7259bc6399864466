//! The `[device_http]` and `[devices]` sections: the services for devices of Alibaba Cloud's IoT platform.

use std::net::SocketAddr;
use std::time::Duration;

use super::HttpTlsSection;
use crate::key::config_section;
use crate::units::{DAY, GIB, KIB, MINUTE, SECOND};
use crate::value_type::{ValueType, duration, integer, size};

config_section! {
    /// The `[device_http]` section: the HTTPS interface at which devices authenticate and download firmware.
    pub struct DeviceHttpSection {
        /// The address to listen on. Unset: the interface is disabled.
        #[config(ValueType::OptionalBind)]
        pub bind: Option<SocketAddr>,
        /// Allows a non-loopback `device_http.bind` without TLS, for use behind a load balancer that terminates TLS.
        #[config(ValueType::Bool, default = "false")]
        pub plaintext: bool,
        /// The public URL of this interface, used in firmware URLs. Unset: derived from `bind`.
        #[config(ValueType::OptionalUrl)]
        pub url: Option<String>,
        /// The MQTT address given to devices, with a host of at most 64 characters. Unset: this node's `alibaba`
        /// listener.
        #[config(ValueType::OptionalAddress)]
        pub advertise_mqtt: Option<String>,
        /// Like `http.max_connections`, for this interface.
        #[config(integer(1, 1_000_000), default = "10000")]
        pub max_connections: usize,
        /// TLS 1.2 and 1.3. It is optional on loopback, or with `device_http.plaintext`.
        #[config(section)]
        pub tls: HttpTlsSection,
    }
}

config_section! {
    /// The `[devices]` section: remote calls, automatic replies and firmware upgrades.
    pub struct DevicesSection {
        /// Maximum calls to devices (`POST /api/v1/rrpc`) awaiting a response on one node. Further ones are refused.
        #[config(integer(1, 1_000_000), default = "10000")]
        pub max_pending_calls: usize,
        /// Maximum firmware reports from devices waiting to be stored on one node.
        #[config(integer(1, 1_000_000), default = "16384")]
        pub max_pending_reports: usize,
        /// Replies as the platform does to posts (`…/post_reply`), time requests (`/ext/ntp/…`) and gateways that log
        /// in other devices. Disable it if your own programs reply.
        #[config(ValueType::Bool, default = "true")]
        pub auto_reply: bool,
        /// Maximum size of an uploaded firmware image.
        #[config(size(KIB, 64 * GIB), default = "512MiB")]
        pub max_firmware_size: u64,
        /// How long a firmware download URL is valid.
        #[config(duration(MINUTE, 30 * DAY), default = "24h")]
        pub firmware_url_ttl: Duration,
        /// How long a device may be silent after a firmware notification before its upgrade counts as failed.
        #[config(duration(SECOND, 30 * DAY), default = "1h")]
        pub upgrade_timeout: Duration,
    }
}
