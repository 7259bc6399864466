//! The settings of the HTTP interfaces.

use std::{net::SocketAddr, path::PathBuf, time::Duration};

use serde::Deserialize;

use super::super::units::{duration, size};
use super::Secret;

/// TLS for an HTTP interface. `rules` checks that both files are set, or none.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ServerTls {
    pub cert: Option<PathBuf>,
    pub key: Option<PathBuf>,
    #[serde(deserialize_with = "duration")]
    pub reload: Duration,
}

/// How people sign in with OpenID Connect. `rules` checks that what it needs is there if `issuer` is.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Oidc {
    pub issuer: Option<String>,
    pub client_id: Option<String>,
    pub client_secret: Option<Secret>,
    pub session_key: Option<Secret>,
    pub scopes: Option<String>,
    pub claim: Option<String>,
    pub admins: Vec<String>,
    pub operators: Vec<String>,
    pub viewers: Vec<String>,
    pub ca: Option<PathBuf>,
}

#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct DeviceHttp {
    pub bind: Option<SocketAddr>,
    pub tls: ServerTls,
    pub plaintext: bool,
    pub url: Option<String>,
    pub mqtt: Option<String>,
    pub max_connections: usize,
}

#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Devices {
    pub calls: usize,
    pub reports: usize,
    pub replies: bool,
    /// In bytes.
    #[serde(deserialize_with = "size")]
    pub firmware_size: u64,
    #[serde(deserialize_with = "duration")]
    pub firmware_url: Duration,
    #[serde(deserialize_with = "duration")]
    pub upgrade_timeout: Duration,
}
