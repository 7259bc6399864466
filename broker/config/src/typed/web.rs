//! The settings of the HTTP interfaces.

use std::{net::SocketAddr, path::PathBuf, time::Duration};

use serde::Deserialize;

use super::super::units::{duration, size};
use super::SecretString;

/// TLS for an HTTP interface. `rules` checks that both files are set, or none.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct HttpTlsSection {
    pub cert: Option<PathBuf>,
    pub key: Option<PathBuf>,
    #[serde(deserialize_with = "duration")]
    pub reload_interval: Duration,
}

/// How people sign in with OpenID Connect. `rules` checks that what it needs is there if `issuer` is.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct OidcSection {
    pub issuer: Option<String>,
    pub client_id: Option<String>,
    pub client_secret: Option<SecretString>,
    pub session_key: Option<SecretString>,
    pub scopes: Option<String>,
    pub role_claim: Option<String>,
    pub admins: Vec<String>,
    pub operators: Vec<String>,
    pub viewers: Vec<String>,
    pub ca: Option<PathBuf>,
}

#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct DeviceHttpSection {
    pub bind: Option<SocketAddr>,
    pub tls: HttpTlsSection,
    pub plaintext: bool,
    pub url: Option<String>,
    pub advertise_mqtt: Option<String>,
    pub max_connections: usize,
}

#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct DevicesSection {
    pub max_pending_calls: usize,
    pub max_pending_reports: usize,
    pub auto_reply: bool,
    /// In bytes.
    #[serde(deserialize_with = "size")]
    pub max_firmware_size: u64,
    #[serde(deserialize_with = "duration")]
    pub firmware_url_ttl: Duration,
    #[serde(deserialize_with = "duration")]
    pub upgrade_timeout: Duration,
}
