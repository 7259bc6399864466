//! The configuration as the program uses it. The table of keys says what each field means, with its unit and range.

pub mod access;
mod bridges;
mod secret;
mod stored;
mod system;
mod web;

use std::{collections::BTreeMap, net::SocketAddr, path::PathBuf, time::Duration};

use serde::Deserialize;

pub use access::{AccessDefault, AccessSection, HttpAuthSection, JwtLocation, JwtSection, OcspMode, SasSection};
pub use bridges::BridgeSection;
pub use secret::SecretString;
pub use stored::{DiskSection, InboxOverflowAction, InboxSection, LowSpaceAction, RetainedSection};
pub use system::SystemTopicsSection;
pub use web::{DeviceHttpSection, DevicesSection, HttpTlsSection, OidcSection};

use super::{
    keep_alive::KeepAliveGrace,
    units::{duration, duration_if_any, durations, size, size_if_any},
};

#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Config {
    pub node: NodeSection,
    pub http: HttpSection,
    pub listeners: BTreeMap<String, ListenerSection>,
    pub cluster: ClusterSection,
    pub session: SessionSection,
    pub limits: LimitsSection,
    pub access: AccessSection,
    pub inbox: InboxSection,
    pub retained: RetainedSection,
    pub disk: DiskSection,
    pub events: EventsSection,
    pub sinks: SinksSection,
    #[serde(default)]
    pub bridges: BTreeMap<String, BridgeSection>,
    pub system_topics: SystemTopicsSection,
    pub device_http: DeviceHttpSection,
    pub devices: DevicesSection,
    pub drain: DrainSection,
}

#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct NodeSection {
    pub name: String,
    pub data_dir: PathBuf,
    pub advertise_mqtt: Option<String>,
    #[serde(deserialize_with = "duration")]
    pub reload_interval: Duration,
    pub host_id: Option<String>,
    pub zone: Option<String>,
    #[serde(deserialize_with = "duration")]
    pub exit_delay: Duration,
    pub secrets_key: Option<SecretString>,
    pub secrets_key_file: Option<PathBuf>,
    pub connect_rate: Option<u64>,
    pub publish_rate: Option<u64>,
    #[serde(default, deserialize_with = "size_if_any")]
    pub publish_byte_rate: Option<u64>,
}

/// Limits for each second. `None`: no limit.
#[derive(Clone, Copy, Debug)]
pub struct RateLimits {
    pub connect_rate: Option<u64>,
    pub publish_rate: Option<u64>,
    /// In bytes.
    pub publish_byte_rate: Option<u64>,
}

impl NodeSection {
    pub fn rate_limits(&self) -> RateLimits {
        let NodeSection { connect_rate, publish_rate, publish_byte_rate, .. } = *self;
        RateLimits { connect_rate, publish_rate, publish_byte_rate }
    }
}

impl ListenerSection {
    /// Whether clients may connect without credentials.
    pub fn allows_anonymous(&self, access: &AccessSection) -> bool {
        self.anonymous.unwrap_or(access.anonymous)
    }

    /// For all its clients together.
    pub fn rate_limits(&self) -> RateLimits {
        let ListenerSection { connect_rate, publish_rate, publish_byte_rate, .. } = *self;
        RateLimits { connect_rate, publish_rate, publish_byte_rate }
    }

    /// For each of its clients.
    pub fn client_rate_limits(&self) -> RateLimits {
        let publish_rate = self.client_publish_rate;
        let publish_byte_rate = self.client_publish_byte_rate;
        RateLimits { connect_rate: None, publish_rate, publish_byte_rate }
    }
}

#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct HttpSection {
    pub bind: SocketAddr,
    pub url: Option<String>,
    pub token: Option<SecretString>,
    pub operator_token: Option<SecretString>,
    pub viewer_token: Option<SecretString>,
    pub metrics_token: Option<SecretString>,
    pub api_keys_file: Option<PathBuf>,
    pub allow_unauthenticated: bool,
    #[serde(deserialize_with = "duration")]
    pub session_ttl: Duration,
    pub tls: HttpTlsSection,
    pub oidc: OidcSection,
    pub max_connections: usize,
    pub max_event_streams: usize,
    #[serde(deserialize_with = "duration")]
    pub history_retention: Duration,
    pub grafana_url: Option<String>,
}

#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ListenerSection {
    pub r#type: ListenerType,
    pub bind: SocketAddr,
    pub dialect: ListenerDialect,
    /// For WebSocket clients.
    pub path: String,
    pub proxy_protocol: ProxyProtocol,
    pub trusted_proxies: Vec<String>,
    pub tls: ListenerTlsSection,
    pub authentication: Vec<AuthenticationMethod>,
    /// `None`: `access.anonymous` decides.
    pub anonymous: Option<bool>,
    pub unknown_username: UnknownUsernameAction,
    pub users_file: Option<PathBuf>,
    pub acl_file: Option<PathBuf>,
    pub max_connections: usize,
    pub client_id_max_length: usize,
    pub client_id_policy: ClientIdPolicy,
    pub client_id_required: bool,
    pub client_id_from_username: bool,
    #[serde(deserialize_with = "duration")]
    pub keep_alive_min: Duration,
    #[serde(deserialize_with = "duration")]
    pub keep_alive_max: Duration,
    pub keep_alive_grace: KeepAliveGrace,
    /// In bytes.
    #[serde(deserialize_with = "size")]
    pub max_packet_size: u64,
    pub oversize_action: OversizeAction,
    pub max_qos: u8,
    pub retain: bool,
    pub max_subscriptions: usize,
    #[serde(deserialize_with = "size")]
    pub max_subscription_bytes: u64,
    pub max_topic_levels: usize,
    pub connect_rate: Option<u64>,
    pub publish_rate: Option<u64>,
    #[serde(default, deserialize_with = "size_if_any")]
    pub publish_byte_rate: Option<u64>,
    pub client_publish_rate: Option<u64>,
    #[serde(default, deserialize_with = "size_if_any")]
    pub client_publish_byte_rate: Option<u64>,
    pub rate_limit_action: RateLimitAction,
}

/// The kind of clients that a listener is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum ListenerDialect {
    Standard,
    Alibaba,
    Tencent,
}

/// What happens to a client that publishes faster than it may.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum RateLimitAction {
    Wait,
    Disconnect,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum ListenerType {
    Tcp,
    Tls,
    Ws,
    Wss,
}

impl ListenerType {
    pub fn is_encrypted(self) -> bool {
        matches!(self, ListenerType::Tls | ListenerType::Wss)
    }
}

/// A way in which clients prove who they are.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum AuthenticationMethod {
    Password,
    Jwt,
    Sas,
    Http,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum ProxyProtocol {
    Off,
    V1,
    V2,
    Any,
}

#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ListenerTlsSection {
    pub cert: Option<PathBuf>,
    pub key: Option<PathBuf>,
    pub chain: Option<PathBuf>,
    pub client_ca: Option<PathBuf>,
    pub client_auth: ClientAuth,
    pub crl: Option<PathBuf>,
    pub legacy_certificates: bool,
    pub client_cert_authenticates: bool,
    pub username_from: UsernameSource,
    #[serde(deserialize_with = "duration")]
    pub reload_interval: Duration,
}

/// Where the username of a client with a certificate comes from.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum UsernameSource {
    Connect,
    CommonName,
    Subject,
}

/// What happens to a client that needs no credentials, but gives a username that no method knows.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum UnknownUsernameAction {
    Anonymous,
    Refuse,
    Trust,
}

/// Whether clients have to show a certificate.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum ClientAuth {
    None,
    Optional,
    Required,
}

/// What happens when a packet is larger than `max_packet`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum OversizeAction {
    Drop,
    Disconnect,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum ClientIdPolicy {
    Any,
    Alphanumeric,
}

#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ClusterTlsSection {
    pub ca: Option<PathBuf>,
    pub cert: Option<PathBuf>,
    pub key: Option<PathBuf>,
    #[serde(deserialize_with = "duration")]
    pub reload_interval: Duration,
}

#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ClusterSection {
    pub name: String,
    pub peers: Vec<String>,
    pub rpc_bind: SocketAddr,
    pub rpc_advertise: Option<String>,
    pub tls: ClusterTlsSection,
    pub plaintext: bool,
    pub shards: u32,
    pub replicas: u32,
    pub voters: usize,
    #[serde(deserialize_with = "duration")]
    pub heartbeat_interval: Duration,
    #[serde(deserialize_with = "duration")]
    pub election_timeout: Duration,
    #[serde(deserialize_with = "duration")]
    pub route_lease: Duration,
    #[serde(deserialize_with = "duration")]
    pub lease: Duration,
    #[serde(deserialize_with = "duration")]
    pub node_timeout: Duration,
    #[serde(deserialize_with = "duration")]
    pub batch_interval: Duration,
    pub max_batch_commands: usize,
    pub max_pending_commands: usize,
    pub max_pending_shard_commands: usize,
    /// In bytes.
    #[serde(deserialize_with = "size")]
    pub max_pending_shard_bytes: u64,
    #[serde(deserialize_with = "duration")]
    pub claim_timeout: Duration,
    pub link_window: usize,
    /// In bytes.
    #[serde(deserialize_with = "size")]
    pub link_window_bytes: u64,
    #[serde(deserialize_with = "duration")]
    pub rpc_timeout: Duration,
    pub reap_batch_size: u32,
    /// In bytes of log.
    #[serde(deserialize_with = "size")]
    pub snapshot_threshold: u64,
}

#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SessionSection {
    #[serde(deserialize_with = "duration")]
    pub connect_timeout: Duration,
    #[serde(default, deserialize_with = "duration_if_any")]
    pub expiry_max: Option<Duration>,
    pub receive_maximum: u16,
    pub max_inflight: u16,
    pub topic_alias_maximum: u16,
    pub max_outbound_topic_aliases: u16,
    /// In bytes.
    #[serde(deserialize_with = "size")]
    pub write_buffer: u64,
}

/// The limits with which a cluster is formed. `None`: no limit.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct LimitsSection {
    pub max_connections: Option<u64>,
    pub max_connections_per_node: Option<u64>,
}

#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct EventsSection {
    pub max_stored: u64,
    pub cache_size: usize,
    pub node_format: EventNodeFormat,
    pub source: Option<String>,
    pub refusal_burst: u64,
    /// Per second.
    pub refusal_rate: u64,
}

/// What the field `node` of an event contains.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum EventNodeFormat {
    Address,
    Name,
}

#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SinksSection {
    pub file: Option<PathBuf>,
    pub directory: Option<PathBuf>,
    #[serde(deserialize_with = "duration")]
    pub timeout: Duration,
    #[serde(deserialize_with = "durations")]
    pub retry_delays: Vec<Duration>,
    pub max_attempts: u32,
    #[serde(deserialize_with = "duration")]
    pub max_retry_duration: Duration,
    pub max_concurrent_requests: usize,
    pub max_batch_size: usize,
    pub max_inflight: usize,
    pub max_dead_letters: usize,
    pub max_messages: u64,
    /// In bytes.
    #[serde(deserialize_with = "size")]
    pub max_bytes: u64,
    /// In bytes.
    #[serde(deserialize_with = "size")]
    pub max_file_size: u64,
    pub max_files: u32,
    #[serde(deserialize_with = "duration")]
    pub visibility_timeout: Duration,
}

#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct DrainSection {
    /// Clients per second.
    pub rate: u32,
    #[serde(deserialize_with = "duration")]
    pub timeout: Duration,
}

impl ClusterSection {
    /// Where other nodes reach this one.
    pub fn advertised_rpc(&self) -> String {
        self.rpc_advertise.clone().unwrap_or_else(|| self.rpc_bind.to_string())
    }
}
