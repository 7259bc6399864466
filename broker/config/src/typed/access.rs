//! The settings for who may connect, and what they may do.

use std::{path::PathBuf, time::Duration};

use rollcall_outbound::SecretUrl;
use serde::Deserialize;

use super::super::units::duration;
use super::Secret;

#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Access {
    pub anonymous: bool,
    pub default: AccessDefault,
    pub forbidden: Forbidden,
    pub users_file: Option<PathBuf>,
    pub acl_file: Option<PathBuf>,
    pub rehash: bool,
    pub wrong_burst: u64,
    /// Per second.
    pub wrong_rate: u64,
    pub passwords_waiting: usize,
    pub sessions_per_client: u32,
    pub ocsp: Ocsp,
    #[serde(deserialize_with = "duration")]
    pub ocsp_timeout: Duration,
    pub jwt: Jwt,
    pub sas: Sas,
    pub http: Authenticator,
}

/// What follows a publish that is not allowed, where the client cannot be told so.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Forbidden {
    Disconnect,
    Drop,
}

/// Whether the node asks OCSP responders about the certificates of clients.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Ocsp {
    Off,
    Asked,
    Required,
}

#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Jwt {
    pub secret: Option<Secret>,
    pub public_key: Option<PathBuf>,
    /// A path or a URL.
    pub jwks: Option<SecretUrl>,
    #[serde(deserialize_with = "duration")]
    pub refresh: Duration,
    #[serde(deserialize_with = "duration")]
    pub leeway: Duration,
    pub from: JwtFrom,
    pub username: Option<String>,
    pub client_id: Option<String>,
    pub issuer: Option<String>,
    pub audience: Option<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum JwtFrom {
    Username,
    Password,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Sas {
    pub key: Option<Secret>,
    pub second_key: Option<Secret>,
}

#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Authenticator {
    pub url: Option<SecretUrl>,
    pub token: Option<Secret>,
    #[serde(deserialize_with = "duration")]
    pub timeout: Duration,
    pub at_once: usize,
    #[serde(deserialize_with = "duration")]
    pub cache: Duration,
    #[serde(deserialize_with = "duration")]
    pub pause: Duration,
    pub format: HttpFormat,
    pub method: HttpMethod,
    pub headers: Vec<String>,
    pub body: Vec<String>,
    pub acl_url: Option<SecretUrl>,
    pub acl_method: HttpMethod,
    pub acl_headers: Vec<String>,
    pub acl_body: Vec<String>,
    #[serde(deserialize_with = "duration")]
    pub acl_cache: Duration,
    pub superuser_url: Option<SecretUrl>,
    pub response: GoAuthResponse,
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
pub enum GoAuthResponse {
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
