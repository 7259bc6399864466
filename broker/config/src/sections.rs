//! The declarations of all configuration keys, as the typed structs that the rest of the program reads.
//!
//! The doc comment of each field is also its description in `docs/reference/configuration.md`, the JSON Schema and the
//! admin API. After a change, run `UPDATE=1 cargo test -p rollcall-config` and `helm/generate`.

pub mod access;
mod bridges;
mod cluster;
pub mod database;
mod devices;
mod events;
mod http;
mod listeners;
mod node;
mod secret;
mod session;
mod shared;
mod sinks;
mod storage;

use std::collections::BTreeMap;

pub use access::{AccessDefault, AccessSection, HttpAuthSection, JwtLocation, JwtSection, OcspMode, SasSection};
pub use bridges::BridgeSection;
pub use cluster::{ClusterSection, ClusterTlsSection, LimitsSection, MAX_SHARDS};
pub use devices::{DeviceHttpSection, DevicesSection};
pub use events::{EventNodeFormat, EventsSection, PresenceSection, SystemTopicsSection};
pub use http::{HttpSection, HttpTlsSection, OidcSection};
pub use listeners::{
    AuthenticationMethod, ClientAuth, ClientIdPolicy, ListenerDialect, ListenerSection, ListenerTlsSection,
    ListenerType, OversizeAction, ProxyProtocol, RateLimitAction, UnknownUsernameAction, UsernameSource,
};
pub use node::{DrainSection, NodeSection, RateLimits};
pub use secret::SecretString;
pub use session::SessionSection;
pub use shared::{SharedOverflowAction, SharedSection, SharedStrategy};
pub use sinks::SinksSection;
pub use storage::{DelayedSection, DiskSection, InboxOverflowAction, InboxSection, LowSpaceAction, RetainedSection};

use super::key::config_section;

config_section! {
    /// The validated configuration of a node. All sizes in it are in bytes.
    pub struct Config {
        /// This node's identity, data directory and rate limits.
        #[config(section)]
        pub node: NodeSection,
        /// The HTTP interface for operators: health checks, metrics, REST API and live page.
        #[config(section)]
        pub http: HttpSection,
        /// One section per MQTT listener, named with the characters `a-z 0-9 _ -`. If you configure none, there is one
        /// named `tcp`.
        #[config(section)]
        pub listeners: BTreeMap<String, ListenerSection>,
        /// Membership, replication, timeouts and queues between nodes.
        #[config(section)]
        pub cluster: ClusterSection,
        /// Limits of each MQTT session.
        #[config(section)]
        pub session: SessionSection,
        /// Exact cluster-wide limits. These values are only used when the cluster is formed; afterwards, change the
        /// replicated limits with `PUT /api/v1/limits`.
        #[config(section)]
        pub limits: LimitsSection,
        /// Authentication and authorization. Users, policies, block rules and certificates are in the registry
        /// (`/api/v1`).
        #[config(section)]
        pub access: AccessSection,
        /// Messages queued for a session.
        #[config(section)]
        pub inbox: InboxSection,
        /// Shared subscriptions. Use the same values on all nodes. Declared groups (`/api/v1/shared-groups`) can have
        /// their own.
        #[config(section)]
        pub shared: SharedSection,
        /// Retained messages: at most one per topic.
        #[config(section)]
        pub retained: RetainedSection,
        /// Messages that wait for their delay. `listeners.NAME.delayed_publishing` turns them on.
        #[config(section)]
        pub delayed: DelayedSection,
        /// Protection against full, stalled and corrupt disks.
        #[config(section)]
        pub disk: DiskSection,
        /// The log of lifecycle events.
        #[config(section)]
        pub events: EventsSection,
        /// The history of which clients were online, and settled events. Use the same values on all nodes: those of the
        /// roster leader apply to the cluster. Groups are in the registry (`/api/v1/presence-groups`).
        #[config(section)]
        pub presence: PresenceSection,
        /// Delivery of events and messages to other systems. The sinks themselves are in the registry
        /// (`/api/v1/sinks`).
        #[config(section)]
        pub sinks: SinksSection,
        /// The `$SYS` topics of Mosquitto and EMQX. They cost nothing without subscribers.
        #[config(section)]
        pub system_topics: SystemTopicsSection,
        /// One section per bridge to another MQTT broker, identical on every node. It is registered as a sink of that
        /// name. To remove it, delete the section and run `rollcall ctl sinks remove NAME`.
        #[config(section)]
        pub bridges: BTreeMap<String, BridgeSection>,
        /// The separate HTTPS interface for devices of Alibaba Cloud's IoT platform: `POST /auth/devicename`,
        /// `POST /auth/register/device` and firmware downloads.
        #[config(section)]
        pub device_http: DeviceHttpSection,
        /// Services for those devices. Products, devices, firmware and campaigns are in the registry
        /// (`/api/v1/products`, `/api/v1/campaigns`).
        #[config(section)]
        pub devices: DevicesSection,
        /// How a node disconnects its clients before it stops.
        #[config(section)]
        pub drain: DrainSection,
    }
}
