//! The `[listeners.NAME]` sections and their TLS settings.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::{AccessSection, RateLimits};
use crate::keep_alive::KeepAliveGrace;
use crate::key::config_section;
use crate::units::{DAY, GIB, HOUR, KIB, MIB, SECOND};
use crate::value_type::{BYTE_RATE, COUNT_RATE, ValueType, choice, duration, integer, size};

/// The highest allowed `max_packet_size`. It is about MQTT's own limit: a remaining length of 268,435,455 bytes, plus
/// the fixed header.
const MAX_PACKET_BYTES: u64 = 256 * MIB;
const MAX_KEEP_ALIVE_MS: u64 = 65_535 * SECOND;
const AUTHENTICATION_METHODS: &[&str] = &["password", "jwt", "sas", "database", "http"];

config_section! {
    /// A `[listeners.NAME]` section: one MQTT listener, and the limits of its clients.
    pub struct ListenerSection {
        /// The transport: TCP, TLS, WebSocket, or WebSocket over TLS.
        #[config(choice(&["tcp", "tls", "ws", "wss"]), default = "tcp")]
        pub r#type: ListenerType,
        /// The address to listen on. Each listener needs its own.
        #[config(ValueType::Bind, default = "127.0.0.1:1883")]
        pub bind: SocketAddr,
        /// `alibaba` serves devices of Alibaba Cloud's IoT platform (MQTT 3.1 and 3.1.1), which sign their CONNECT
        /// (`/api/v1/products`). They may use their platform topics and what policies allow; other publishes are
        /// accepted and dropped, RETAIN is ignored, and an out-of-range keep alive is refused. Its defaults are
        /// `client_id_max_length=64` (counted up to the vertical bar), `keep_alive_min=30s`, `keep_alive_max=1200s`,
        /// `keep_alive_grace=+5s`, `max_packet_size=256KiB`, `oversize_action=drop`, `max_qos=1` and `retain=false`.
        /// `tencent` serves clients of Tencent Cloud's TDMQ for MQTT: `TOPIC/p2p/CLIENT` goes only to that client,
        /// without a subscription, and `ws` and `wss` listeners also accept `POST /topics/TOPIC`.
        #[config(choice(&["standard", "alibaba", "tencent"]), default = "standard", change = Reload)]
        pub dialect: ListenerDialect,
        /// The URL path for WebSocket clients, ignoring a trailing slash. `*` accepts any path.
        #[config(ValueType::UrlPath, default = "/mqtt", change = Reload)]
        pub path: String,
        /// The PROXY protocol version of a load balancer. Every connection must then begin with that header, and events
        /// show the client's own address.
        #[config(choice(&["off", "v1", "v2", "any"]), default = "off", change = Reload)]
        pub proxy_protocol: ProxyProtocol,
        /// The addresses that may send a PROXY header; connections from others are closed. Without `proxy_protocol`, those
        /// whose `X-Forwarded-For` or `Forwarded` header gives the address of a WebSocket client.
        #[config(ValueType::Networks, change = Reload)]
        pub trusted_proxies: Vec<String>,
        /// The authentication methods, in order: registry user, JSON Web Token, shared access signature, database,
        /// HTTP server. The first that the credentials are meant for decides.
        #[config(ValueType::Choices(AUTHENTICATION_METHODS), default = "password,jwt,sas,database,http", change = Reload)]
        pub authentication: Vec<AuthenticationMethod>,
        /// Overrides `access.anonymous`.
        #[config(ValueType::OptionalBool, change = Reload)]
        pub anonymous: Option<bool>,
        /// If anonymous clients are allowed, whether one with a username that no method knows is treated as anonymous,
        /// refused, or trusted as that user without proof.
        #[config(choice(&["anonymous", "refuse", "trust"]), default = "anonymous", change = Reload)]
        pub unknown_username: UnknownUsernameAction,
        /// The tenant of this listener's clients: a name, or a template with `${Username}`, `${Claim.NAME}`,
        /// `${Certificate.Subject.O}` (or `CN`, `OU` …) and `${client.attributes.NAME}`. A client is refused if it has not
        /// proved such a value, or if its user has another tenant.
        #[config(ValueType::OptionalText)]
        pub tenant: Option<String>,
        /// Overrides `access.users_file`. Users in the registry still apply.
        #[config(ValueType::OptionalPath)]
        pub users_file: Option<PathBuf>,
        /// Overrides `access.acl_file`. Policies in the registry still apply.
        #[config(ValueType::OptionalPath)]
        pub acl_file: Option<PathBuf>,
        /// Maximum open connections, including those that have not sent CONNECT yet.
        #[config(integer(1, 10_000_000), default = "1000000", change = Reload)]
        pub max_connections: usize,
        /// Maximum characters in a client id.
        #[config(integer(1, 65_535), default = "128", change = Reload)]
        pub client_id_max_length: usize,
        /// The characters allowed in a client id: all but control characters, or only `0-9 a-z A-Z`. Other ids are
        /// refused (`client_id_invalid`).
        #[config(choice(&["any", "alphanumeric"]), default = "any", change = Reload)]
        pub client_id_policy: ClientIdPolicy,
        /// Refuses clients without a client id (`client_id_required`). Otherwise, 5.0 clients and 3.1.1 clients with a
        /// clean session are assigned one.
        #[config(ValueType::Bool, default = "false", change = Reload)]
        pub client_id_required: bool,
        /// Uses the username as the client id, and refuses clients without a username.
        #[config(ValueType::Bool, default = "false", change = Reload)]
        pub client_id_from_username: bool,
        /// Minimum keep alive. Shorter ones are raised to it, and 5.0 clients are notified.
        #[config(duration(0, MAX_KEEP_ALIVE_MS), default = "0s", change = Reload)]
        pub keep_alive_min: Duration,
        /// Maximum keep alive, imposed on 5.0 clients that request a longer one or none. 3.x clients cannot be
        /// notified, and so keep theirs.
        #[config(duration(SECOND, MAX_KEEP_ALIVE_MS), default = "65535s", change = Reload)]
        pub keep_alive_max: Duration,
        /// How long a client may be idle before it is disconnected: its keep alive times a factor, or plus a duration.
        #[config(ValueType::Grace, default = "1.5x", change = Reload)]
        pub keep_alive_grace: KeepAliveGrace,
        /// After how much silence TCP probes a client that has no MQTT keep alive. If it does not answer, it is
        /// disconnected after about twice that. `0s` turns the probes off.
        #[config(duration(0, 9 * HOUR), default = "60s", change = Reload)]
        pub tcp_keepalive: Duration,
        /// Maximum packet size, including the fixed header. Of a larger packet, only the header is read. The default is
        /// 256KiB if `inbox.max_bytes` or `cluster.link_window_bytes` is below 2MiB.
        #[config(size(KIB, MAX_PACKET_BYTES), default = "2MiB", change = Reload)]
        pub max_packet_size: u64,
        /// Whether a larger PUBLISH disconnects the client, as MQTT requires, or is dropped. If it is dropped, 5.0
        /// clients get 0x97 at QoS 1 and 2, while to 3.x clients it appears accepted.
        #[config(choice(&["drop", "disconnect"]), default = "disconnect", change = Reload)]
        pub oversize_action: OversizeAction,
        /// Maximum QoS of publishes and subscriptions.
        #[config(integer(0, 2), default = "2", change = Reload)]
        pub max_qos: u8,
        /// Allows retained messages. If false, 5.0 clients are notified when they connect, and 3.x clients that publish
        /// one are disconnected.
        #[config(ValueType::Bool, default = "true", change = Reload)]
        pub retain: bool,
        /// Disconnects a client that publishes on a topic with a control character or a noncharacter such as U+FFFF, and
        /// refuses such a will, as Mosquitto does. Subscribers that use libmosquitto disconnect when they receive one.
        #[config(ValueType::Bool, default = "false", change = Reload)]
        pub strict_topics: bool,
        /// Whether MQTT 5 subscribers get the user properties `rollcall-clientid` and `rollcall-username`, which say who
        /// has published a message.
        // Not on a reload: a subscriber that is already connected would trust names that nothing has checked.
        #[config(ValueType::Bool, default = "false")]
        pub publisher_properties: bool,
        /// Publishes a message for `$delayed/SECONDS/TOPIC` to TOPIC when the delay has passed. If false, that is an
        /// ordinary topic.
        #[config(ValueType::Bool, default = "false", change = Reload)]
        pub delayed_publishing: bool,
        /// Treats `$queue/FILTER` as the shared subscription `$share/$queue/FILTER`, as EMQX does. If false, that is an
        /// ordinary filter.
        // Not on a reload: a connected client's UNSUBSCRIBE would no longer name the subscription that it has made.
        #[config(ValueType::Bool, default = "false")]
        pub queue_subscriptions: bool,
        /// Maximum subscriptions per session.
        #[config(integer(1, 100_000), default = "50000", change = Reload)]
        pub max_subscriptions: usize,
        /// Maximum memory of a session's subscriptions on each node. A filter counts as 768 bytes, plus 64 per level
        /// and 2 per byte.
        #[config(size(KIB, 16 * GIB), default = "64MiB", change = Reload)]
        pub max_subscription_bytes: u64,
        /// Maximum levels in a subscription's topic filter.
        #[config(integer(1, 65_535), default = "128", change = Reload)]
        pub max_topic_levels: usize,
        /// Like `node.connect_rate`, for this listener.
        #[config(COUNT_RATE, default = "unlimited", change = Reload)]
        pub connect_rate: Option<u64>,
        /// Like `node.publish_rate`, for all clients of this listener together.
        #[config(COUNT_RATE, default = "unlimited", change = Reload)]
        pub publish_rate: Option<u64>,
        /// Like `publish_rate`, in bytes per second.
        #[config(BYTE_RATE, default = "unlimited", change = Reload)]
        pub publish_byte_rate: Option<u64>,
        /// Like `node.publish_rate`, for each client.
        #[config(COUNT_RATE, default = "unlimited", change = Reload)]
        pub client_publish_rate: Option<u64>,
        /// Like `client_publish_rate`, in bytes per second.
        #[config(BYTE_RATE, default = "unlimited", change = Reload)]
        pub client_publish_byte_rate: Option<u64>,
        /// Whether a client above `client_publish_rate` or `client_publish_byte_rate` is throttled or disconnected.
        #[config(choice(&["wait", "disconnect"]), default = "wait", change = Reload)]
        pub rate_limit_action: RateLimitAction,
        /// TLS 1.2 and 1.3 for `tls` and `wss` listeners. All clients get the same certificate, regardless of SNI.
        #[config(section)]
        pub tls: ListenerTlsSection,
    }
}

impl ListenerSection {
    /// Returns whether clients may connect without credentials, according to this listener or else to `access`.
    pub fn allows_anonymous(&self, access: &AccessSection) -> bool {
        self.anonymous.unwrap_or(access.anonymous)
    }

    /// Returns whether usernames come from the certificates that a proxy has verified.
    pub fn takes_name_from_proxy(&self) -> bool {
        self.tls.username_from == UsernameSource::CommonName
            && self.tls.client_auth == ClientAuth::None
            && matches!(self.proxy_protocol, ProxyProtocol::V2 | ProxyProtocol::Any)
    }

    /// Returns the rate limits for all clients of this listener together.
    pub fn rate_limits(&self) -> RateLimits {
        let ListenerSection { connect_rate, publish_rate, publish_byte_rate, .. } = *self;
        RateLimits { connect_rate, publish_rate, publish_byte_rate }
    }

    /// Returns the rate limits for each single client of this listener.
    pub fn client_rate_limits(&self) -> RateLimits {
        RateLimits {
            connect_rate: None,
            publish_rate: self.client_publish_rate,
            publish_byte_rate: self.client_publish_byte_rate,
        }
    }
}

config_section! {
    /// A `[listeners.NAME.tls]` section: a listener's certificate, and the verification of client certificates.
    pub struct ListenerTlsSection {
        /// PEM file with the listener's certificate, followed by its chain.
        #[config(ValueType::OptionalPath)]
        pub cert: Option<PathBuf>,
        /// PEM file with the private key.
        #[config(ValueType::OptionalPath)]
        pub key: Option<PathBuf>,
        /// PEM file with further certificates, such as Let's Encrypt's `chain.pem`. The issuers of `cert` among them
        /// are sent with it.
        #[config(ValueType::OptionalPath)]
        pub chain: Option<PathBuf>,
        /// PEM file with the CAs of client certificates. Unset: the CAs in the registry, where each device's
        /// certificate is then registered too.
        #[config(ValueType::OptionalPath)]
        pub client_ca: Option<PathBuf>,
        /// Whether clients are asked for a certificate. Any certificate that is presented must be valid.
        #[config(choice(&["none", "optional", "required"]), default = "none")]
        pub client_auth: ClientAuth,
        /// PEM file with revocation lists, checked for new connections. One must be from an authority in `client_ca`. An
        /// outdated list still applies.
        #[config(ValueType::OptionalPath)]
        pub crl: Option<PathBuf>,
        /// Accepts X.509 version 1 and CA certificates, such as self-signed ones, from clients. Signatures, validity
        /// and revocation are still verified. Requires `client_ca`.
        #[config(ValueType::Bool, default = "false")]
        pub legacy_certificates: bool,
        /// Whether a valid certificate suffices to connect. If false, clients also need the usual credentials.
        #[config(ValueType::Bool, default = "true", change = Reload)]
        pub client_cert_authenticates: bool,
        /// The username of a client with a certificate: that in its CONNECT, the common name, or the whole subject
        /// (`CN=pump,O=Example`). Without `client_auth`, the common name comes from a PROXY v2 header.
        #[config(choice(&["connect", "common_name", "subject"]), default = "connect", change = Reload)]
        pub username_from: UsernameSource,
        /// How often the certificate and key are checked for changes, which apply to new connections.
        #[config(duration(SECOND, DAY), default = "10s")]
        pub reload_interval: Duration,
    }
}

/// The transport of a listener.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "lowercase")]
pub enum ListenerType {
    Tcp,
    Tls,
    Ws,
    Wss,
}

impl ListenerType {
    /// Returns whether the transport uses TLS.
    pub fn is_encrypted(self) -> bool {
        matches!(self, ListenerType::Tls | ListenerType::Wss)
    }
}

/// The variant of MQTT that a listener speaks: the standard, or that of a cloud's IoT platform.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "lowercase")]
pub enum ListenerDialect {
    Standard,
    Alibaba,
    Tencent,
}

/// The version of the PROXY protocol that a listener requires.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum ProxyProtocol {
    Off,
    V1,
    V2,
    Any,
}

/// A way to authenticate clients that a listener can enable.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "lowercase")]
pub enum AuthenticationMethod {
    Password,
    Jwt,
    Sas,
    Http,
    Database,
}

/// How a listener that allows anonymous clients treats a username that no authentication method knows.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "lowercase")]
pub enum UnknownUsernameAction {
    Anonymous,
    Refuse,
    Trust,
}

/// The characters that a listener allows in client ids.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum ClientIdPolicy {
    Any,
    Alphanumeric,
}

/// What happens when a PUBLISH exceeds `max_packet_size`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum OversizeAction {
    Drop,
    Disconnect,
}

/// What happens to a client that exceeds its own publish rate limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum RateLimitAction {
    Wait,
    Disconnect,
}

/// Whether a TLS listener requests or requires client certificates.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "lowercase")]
pub enum ClientAuth {
    None,
    Optional,
    Required,
}

/// Where the username of a client with a certificate comes from.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum UsernameSource {
    Connect,
    CommonName,
    Subject,
}
