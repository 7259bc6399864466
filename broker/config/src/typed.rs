//! The configuration as the program uses it. The table of keys says what each field means, with its unit and range.

pub mod access;
mod bridges;
mod secret;
mod stored;
mod system;
mod web;

use std::{collections::BTreeMap, net::SocketAddr, path::PathBuf, time::Duration};

use serde::Deserialize;

pub use access::{Access, AccessDefault, Authenticator, Jwt, JwtFrom, Ocsp, Sas};
pub use bridges::Bridge;
pub use secret::Secret;
pub use stored::{Disk, Inbox, Overflow, Retained, WhenLow};
pub use system::SystemTopics;
pub use web::{DeviceHttp, Devices, Oidc, ServerTls};

use super::{
    grace::KeepAliveGrace,
    units::{duration, duration_if_any, durations, size, size_if_any},
};

#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Config {
    pub node: Node,
    pub http: Http,
    pub listeners: BTreeMap<String, Listener>,
    pub cluster: Cluster,
    pub session: Session,
    pub limits: Limits,
    pub access: Access,
    pub inbox: Inbox,
    pub retained: Retained,
    pub disk: Disk,
    pub events: Events,
    pub sinks: Sinks,
    #[serde(default)]
    pub bridges: BTreeMap<String, Bridge>,
    pub system_topics: SystemTopics,
    pub device_http: DeviceHttp,
    pub devices: Devices,
    pub drain: Drain,
}

#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Node {
    pub name: String,
    pub data_dir: PathBuf,
    pub advertise_mqtt: Option<String>,
    #[serde(deserialize_with = "duration")]
    pub reload: Duration,
    pub place: Option<String>,
    pub zone: Option<String>,
    #[serde(deserialize_with = "duration")]
    pub exit_delay: Duration,
    pub secrets_key: Option<Secret>,
    pub secrets_key_file: Option<PathBuf>,
    pub connect_rate: Option<u64>,
    pub publish_rate: Option<u64>,
    #[serde(default, deserialize_with = "size_if_any")]
    pub publish_bytes: Option<u64>,
}

/// Limits for each second. `None`: no limit.
#[derive(Clone, Copy, Debug)]
pub struct Rates {
    pub connect_rate: Option<u64>,
    pub publish_rate: Option<u64>,
    /// In bytes.
    pub publish_bytes: Option<u64>,
}

impl Node {
    pub fn rates(&self) -> Rates {
        let Node { connect_rate, publish_rate, publish_bytes, .. } = *self;
        Rates { connect_rate, publish_rate, publish_bytes }
    }
}

impl Listener {
    /// Whether clients may connect without credentials.
    pub fn allows_anonymous(&self, access: &Access) -> bool {
        self.anonymous.unwrap_or(access.anonymous)
    }

    /// For all its clients together.
    pub fn rates(&self) -> Rates {
        let Listener { connect_rate, publish_rate, publish_bytes, .. } = *self;
        Rates { connect_rate, publish_rate, publish_bytes }
    }

    /// For each of its clients.
    pub fn client_rates(&self) -> Rates {
        let publish_rate = self.client_publish_rate;
        let publish_bytes = self.client_publish_bytes;
        Rates { connect_rate: None, publish_rate, publish_bytes }
    }
}

#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Http {
    pub bind: SocketAddr,
    pub url: Option<String>,
    pub token: Option<Secret>,
    pub operator_token: Option<Secret>,
    pub viewer_token: Option<Secret>,
    pub metrics_token: Option<Secret>,
    pub api_keys_file: Option<PathBuf>,
    pub open: bool,
    #[serde(deserialize_with = "duration")]
    pub session: Duration,
    pub tls: ServerTls,
    pub oidc: Oidc,
    pub max_connections: usize,
    pub max_followers: usize,
    #[serde(deserialize_with = "duration")]
    pub history: Duration,
    pub grafana_url: Option<String>,
}

#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Listener {
    pub r#type: ListenerType,
    pub bind: SocketAddr,
    pub dialect: Dialect,
    /// For WebSocket clients.
    pub path: String,
    pub proxy_protocol: ProxyProtocol,
    pub trusted_proxies: Vec<String>,
    pub tls: ListenerTls,
    pub authentication: Vec<Method>,
    /// `None`: `access.anonymous` decides.
    pub anonymous: Option<bool>,
    pub unknown_username: UnknownUsername,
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
    pub max_packet: u64,
    pub oversize: Oversize,
    pub max_qos: u8,
    pub retain: bool,
    pub max_filters: usize,
    #[serde(deserialize_with = "size")]
    pub max_filter_bytes: u64,
    pub max_topic_levels: usize,
    pub connect_rate: Option<u64>,
    pub publish_rate: Option<u64>,
    #[serde(default, deserialize_with = "size_if_any")]
    pub publish_bytes: Option<u64>,
    pub client_publish_rate: Option<u64>,
    #[serde(default, deserialize_with = "size_if_any")]
    pub client_publish_bytes: Option<u64>,
    pub publish_excess: Excess,
}

/// The kind of clients that a listener is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Dialect {
    Standard,
    Alibaba,
    Tencent,
}

/// What happens to a client that publishes faster than it may.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Excess {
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
pub enum Method {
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
pub struct ListenerTls {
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
    pub reload: Duration,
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
pub enum UnknownUsername {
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
pub enum Oversize {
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
pub struct ClusterTls {
    pub ca: Option<PathBuf>,
    pub cert: Option<PathBuf>,
    pub key: Option<PathBuf>,
    #[serde(deserialize_with = "duration")]
    pub reload: Duration,
}

#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Cluster {
    pub name: String,
    pub peers: Vec<String>,
    pub rpc_bind: SocketAddr,
    pub rpc_advertise: Option<String>,
    pub tls: ClusterTls,
    pub plaintext: bool,
    pub shards: u32,
    pub replicas: u32,
    pub voters: usize,
    #[serde(deserialize_with = "duration")]
    pub heartbeat: Duration,
    #[serde(deserialize_with = "duration")]
    pub election: Duration,
    #[serde(deserialize_with = "duration")]
    pub route_lease: Duration,
    #[serde(deserialize_with = "duration")]
    pub lease: Duration,
    #[serde(deserialize_with = "duration")]
    pub node_timeout: Duration,
    #[serde(deserialize_with = "duration")]
    pub batch_interval: Duration,
    pub batch_commands: usize,
    pub queue: usize,
    pub shard_queue: usize,
    /// In bytes.
    #[serde(deserialize_with = "size")]
    pub shard_queue_bytes: u64,
    #[serde(deserialize_with = "duration")]
    pub claim_timeout: Duration,
    pub link_window: usize,
    /// In bytes.
    #[serde(deserialize_with = "size")]
    pub link_window_bytes: u64,
    #[serde(deserialize_with = "duration")]
    pub rpc_timeout: Duration,
    pub reap_batch: u32,
    /// In bytes of log.
    #[serde(deserialize_with = "size")]
    pub snapshot_after: u64,
}

#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Session {
    #[serde(deserialize_with = "duration")]
    pub connect_timeout: Duration,
    #[serde(default, deserialize_with = "duration_if_any")]
    pub expiry_max: Option<Duration>,
    pub receive_maximum: u16,
    pub max_inflight: u16,
    pub topic_alias_maximum: u16,
    pub topic_aliases_sent: u16,
    /// In bytes.
    #[serde(deserialize_with = "size")]
    pub write_buffer: u64,
}

/// The limits with which a cluster is formed. `None`: no limit.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Limits {
    pub max_connections: Option<u64>,
    pub max_connections_per_node: Option<u64>,
}

#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Events {
    pub retention: u64,
    pub memory: usize,
    pub node: EventNode,
    pub source: Option<String>,
    pub refusal_burst: u64,
    /// Per second.
    pub refusal_rate: u64,
}

/// What the field `node` of an event contains.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum EventNode {
    Address,
    Name,
}

#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Sinks {
    pub file: Option<PathBuf>,
    pub directory: Option<PathBuf>,
    #[serde(deserialize_with = "duration")]
    pub timeout: Duration,
    #[serde(deserialize_with = "durations")]
    pub retry: Vec<Duration>,
    pub attempts: u32,
    #[serde(deserialize_with = "duration")]
    pub expiry: Duration,
    pub at_once: usize,
    pub batch: usize,
    pub window: usize,
    pub dead_letters: usize,
    pub max_messages: u64,
    /// In bytes.
    #[serde(deserialize_with = "size")]
    pub max_bytes: u64,
    /// In bytes.
    #[serde(deserialize_with = "size")]
    pub file_size: u64,
    pub files: u32,
    #[serde(deserialize_with = "duration")]
    pub lock: Duration,
}

#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Drain {
    /// Clients per second.
    pub rate: u32,
    #[serde(deserialize_with = "duration")]
    pub timeout: Duration,
}

impl Cluster {
    /// Where other nodes reach this one.
    pub fn advertised_rpc(&self) -> String {
        self.rpc_advertise.clone().unwrap_or_else(|| self.rpc_bind.to_string())
    }
}
