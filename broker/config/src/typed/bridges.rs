//! The settings of a bridge to another broker.

use std::path::PathBuf;

use rollcall_outbound::SecretUrl;
use serde::Deserialize;

use super::secret::SecretString;

#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct BridgeSection {
    pub url: Option<SecretUrl>,
    pub topics: Vec<String>,
    pub version: String,
    pub client_id: Option<String>,
    pub username: Option<String>,
    pub password: Option<SecretString>,
    pub remote_name: Option<String>,
    pub outgoing_retain: bool,
    pub notifications: bool,
    pub notification_topic: Option<String>,
    pub notifications_local_only: bool,
    pub tls: BridgeTlsSection,
}

#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct BridgeTlsSection {
    pub ca: Option<PathBuf>,
    pub cert: Option<PathBuf>,
    pub key: Option<PathBuf>,
    pub legacy_certificates: bool,
    pub verify_hostname: bool,
    pub alpn: Option<String>,
}
