//! The settings for who may connect, and what they may do.

use std::{path::PathBuf, time::Duration};

use rollcall_outbound::SecretUrl;
use serde::Deserialize;

use super::super::units::duration;
use super::SecretString;

#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct AccessSection {
    pub anonymous: bool,
    pub default: AccessDefault,
    pub deny_action: DenyAction,
    pub users_file: Option<PathBuf>,
    pub acl_file: Option<PathBuf>,
    pub rehash_passwords: bool,
    pub failed_login_burst: u64,
    /// Per second.
    pub failed_login_rate: u64,
    pub max_pending_password_checks: usize,
    pub max_sessions_per_client: u32,
    pub ocsp: OcspMode,
    #[serde(deserialize_with = "duration")]
    pub ocsp_timeout: Duration,
    pub jwt: JwtSection,
    pub sas: SasSection,
    pub http: HttpAuthSection,
}

/// What follows a publish that is not allowed, where the client cannot be told so.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum DenyAction {
    Disconnect,
    Drop,
}

/// Whether the node asks OCSP responders about the certificates of clients.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum OcspMode {
    Off,
    Asked,
    Required,
}

#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct JwtSection {
    pub secret: Option<SecretString>,
    pub public_key: Option<PathBuf>,
    /// A path or a URL.
    pub jwks: Option<SecretUrl>,
    #[serde(deserialize_with = "duration")]
    pub refresh_interval: Duration,
    #[serde(deserialize_with = "duration")]
    pub leeway: Duration,
    pub from: JwtLocation,
    pub username_claim: Option<String>,
    pub client_id_claim: Option<String>,
    pub issuer: Option<String>,
    pub audience: Option<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum JwtLocation {
    Username,
    Password,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SasSection {
    pub key: Option<SecretString>,
    pub secondary_key: Option<SecretString>,
}

#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct HttpAuthSection {
    pub url: Option<SecretUrl>,
    pub token: Option<SecretString>,
    #[serde(deserialize_with = "duration")]
    pub timeout: Duration,
    pub max_concurrent_requests: usize,
    #[serde(deserialize_with = "duration")]
    pub cache_ttl: Duration,
    #[serde(deserialize_with = "duration")]
    pub circuit_breaker_timeout: Duration,
    pub format: HttpFormat,
    pub method: HttpMethod,
    pub headers: Vec<String>,
    pub body: Vec<String>,
    pub acl_url: Option<SecretUrl>,
    pub acl_method: HttpMethod,
    pub acl_headers: Vec<String>,
    pub acl_body: Vec<String>,
    #[serde(deserialize_with = "duration")]
    pub acl_cache_ttl: Duration,
    pub superuser_url: Option<SecretUrl>,
    pub response_mode: GoAuthResponseMode,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum HttpFormat {
    Rollcall,
    Emqx,
    GoAuth,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum HttpMethod {
    Post,
    Get,
}

/// How a server for mosquitto-go-auth says yes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum GoAuthResponseMode {
    Status,
    Json,
    Text,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum AccessDefault {
    Allow,
    Deny,
}
