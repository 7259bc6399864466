//! The `[access]` section and its subsections: authentication and authorization of MQTT clients.

use std::path::PathBuf;
use std::time::Duration;

use rollcall_outbound::SecretUrl;
use serde::{Deserialize, Serialize};

use super::SecretString;
use super::database::DatabaseAuthSection;
use crate::key::config_section;
use crate::units::{HOUR, MINUTE, SECOND};
use crate::value_type::{ValueType, choice, duration, integer};

config_section! {
    /// The `[access]` section: authentication and authorization of MQTT clients.
    pub struct AccessSection {
        /// Allows clients without credentials. The username of a registered user always needs that user's password.
        #[config(ValueType::Bool, default = "true", change = Reload)]
        pub anonymous: bool,
        /// The decision if no policy matches. With `deny`, even connecting needs a policy.
        #[config(choice(&["allow", "deny"]), default = "allow", change = Reload)]
        pub default: AccessDefault,
        /// The reaction to a denied publish that MQTT cannot report (3.x, or QoS 0). With `drop`, as in Mosquitto and
        /// EMQX, the client stays connected, and a client with a denied will connects without it.
        #[config(choice(&["disconnect", "drop"]), default = "disconnect", change = Reload)]
        pub deny_action: DenyAction,
        /// A file of users and password hashes, in Mosquitto's format or TOML. A change on one node applies on all
        /// within a second.
        #[config(ValueType::OptionalPath)]
        pub users_file: Option<PathBuf>,
        /// Mosquitto's ACL file, or policies in TOML. It is watched like `users_file`.
        #[config(ValueType::OptionalPath)]
        pub acl_file: Option<PathBuf>,
        /// Replaces another broker's password hash with argon2id when its user logs in, except in `users_file`.
        #[config(ValueType::Bool, default = "false")]
        pub rehash_passwords: bool,
        /// Different wrong passwords in a row for one username from one address before further ones are refused unchecked,
        /// unless they last succeeded from there. After as many for any usernames, the address's logins are checked slowly.
        #[config(integer(1, 1_000_000), default = "20")]
        pub failed_login_burst: u64,
        /// Further wrong passwords allowed per second.
        #[config(integer(1, 1_000_000), default = "2")]
        pub failed_login_rate: u64,
        /// Maximum passwords waiting for verification on one node.
        #[config(integer(1, 1_000_000), default = "10000")]
        pub max_pending_password_checks: usize,
        /// Maximum online and offline sessions of a registered client (`/api/v1/clients`). 0: unlimited.
        #[config(integer(0, 1_000_000), default = "1", change = Reload)]
        pub max_sessions_per_client: u32,
        /// Checks client certificates with the OCSP responder that they name. Without a response, `asked` accepts the
        /// client and `required` refuses it.
        #[config(choice(&["off", "asked", "required"]), default = "asked")]
        pub ocsp: OcspMode,
        /// Timeout of an OCSP request.
        #[config(duration(100, MINUTE), default = "3s")]
        pub ocsp_timeout: Duration,
        /// PEM file with the CAs of OCSP responders that use HTTPS. Unset: the system's CAs.
        #[config(ValueType::OptionalPath)]
        pub ocsp_ca: Option<PathBuf>,
        /// Authentication with JSON Web Tokens, enabled by `secret`, `public_key` or `jwks`.
        #[config(section)]
        pub jwt: JwtSection,
        /// Authentication with `SharedAccessSignature sr=…/CLIENT&sig=…&se=…` as the password. As in the enrollment
        /// groups of Azure's device provisioning service, a client's key is the HMAC-SHA256 of its client id with the
        /// group key, so client keys are not stored.
        #[config(section)]
        pub sas: SasSection,
        /// Authentication by your own server. It receives a `POST` with JSON fields `client_id`, `username`, `password`
        /// and `address`. It responds with `result` (`allow`, `deny` or `ignore`), and optionally `username`,
        /// `attributes`, `policies` and `expires_at`.
        #[config(section)]
        pub http: HttpAuthSection,
        /// Authentication against your own PostgreSQL, MySQL or Redis database, enabled by `url`.
        #[config(section)]
        pub database: DatabaseAuthSection,
    }
}

config_section! {
    /// The `[access.jwt]` section: authentication with JSON Web Tokens.
    pub struct JwtSection {
        /// The secret for HMAC-signed tokens (HS256, HS384, HS512).
        #[config(ValueType::Secret)]
        pub secret: Option<SecretString>,
        /// PEM file with the public key (RSA, EC P-256 or P-384, Ed25519).
        #[config(ValueType::OptionalPath)]
        pub public_key: Option<PathBuf>,
        /// A JSON Web Key Set: a file, or an HTTP or HTTPS URL.
        #[config(ValueType::OptionalText)]
        pub jwks: Option<SecretUrl>,
        /// PEM file with the CAs of the server at `jwks`. Unset: the system's CAs.
        #[config(ValueType::OptionalPath)]
        pub ca: Option<PathBuf>,
        /// How often the keys are reloaded. After a failure, the previous keys stay in use.
        #[config(duration(SECOND, 1_000 * SECOND), default = "5m")]
        pub refresh_interval: Duration,
        /// The clock skew tolerated for `nbf` and `exp`, in whole seconds.
        #[config(duration(0, 10 * MINUTE), default = "60s")]
        pub leeway: Duration,
        /// The CONNECT field that holds the token. 5.0 clients can also use the authentication method `OAUTH2-JWT`,
        /// which lets them renew it while connected.
        #[config(choice(&["username", "password"]), default = "password")]
        pub from: JwtLocation,
        /// The claim that holds the username. The username in the CONNECT is ignored.
        #[config(ValueType::OptionalText, default = "sub")]
        pub username_claim: Option<String>,
        /// A claim that must contain the client id. Unset: tokens are valid for any client id.
        #[config(ValueType::OptionalText)]
        pub client_id_claim: Option<String>,
        /// The required value of `iss`.
        #[config(ValueType::OptionalText)]
        pub issuer: Option<String>,
        /// A value that `aud` must contain.
        #[config(ValueType::OptionalText)]
        pub audience: Option<String>,
    }
}

config_section! {
    /// The `[access.sas]` section: authentication with shared access signatures.
    #[derive(Default)]
    pub struct SasSection {
        /// The group key: base64 as in Azure, or any other text. Text that could be base64 is tried both ways.
        #[config(ValueType::Secret)]
        pub key: Option<SecretString>,
        /// A second valid group key, for key rotation.
        #[config(ValueType::Secret)]
        pub secondary_key: Option<SecretString>,
    }
}

config_section! {
    /// The `[access.http]` section: authentication and authorization by the operator's HTTP server.
    pub struct HttpAuthSection {
        /// The authentication URL. Unset: disabled.
        #[config(ValueType::OptionalUrl)]
        pub url: Option<SecretUrl>,
        /// A token, sent to the server as `Authorization: Bearer`.
        #[config(ValueType::Secret)]
        pub token: Option<SecretString>,
        /// PEM file with the CAs of the servers at `url`, `acl_url` and `superuser_url`. Unset: the system's CAs.
        #[config(ValueType::OptionalPath)]
        pub ca: Option<PathBuf>,
        /// The request timeout, after which the client is refused as "server unavailable".
        #[config(duration(10, MINUTE), default = "2s")]
        pub timeout: Duration,
        /// Maximum concurrent requests. Further ones wait.
        #[config(integer(1, 10_000), default = "64")]
        pub max_concurrent_requests: usize,
        /// How long a response is cached for the same credentials. `0s`: no caching.
        #[config(duration(0, HOUR), default = "10s")]
        pub cache_ttl: Duration,
        /// How long requests are suspended after five failures in a row. Meanwhile, clients that depend on the server
        /// are refused.
        #[config(duration(0, 10 * MINUTE), default = "5s")]
        pub circuit_breaker_timeout: Duration,
        /// The format of requests and responses: Rollcall's, EMQX 5's, or mosquitto-go-auth's.
        #[config(choice(&["rollcall", "emqx", "go-auth"]), default = "rollcall")]
        pub format: HttpFormat,
        /// For `emqx` and `go-auth`: the HTTP method for `url`. `get` sends the body as the query.
        #[config(choice(&["post", "get"]), default = "post")]
        pub method: HttpMethod,
        /// For `emqx` and `go-auth`: request headers as `name: value`, with placeholders such as `${clientid}`. Put a
        /// secret into `token`, and write `${token}` here.
        #[config(ValueType::Texts)]
        pub headers: Vec<String>,
        /// For `emqx` and `go-auth`: request fields as `name=value`, with placeholders. Empty: `username`, `password`
        /// and `clientid`.
        #[config(ValueType::Texts)]
        pub body: Vec<String>,
        /// The URL that authorizes publishes and subscriptions if no policy matches.
        #[config(ValueType::OptionalUrl)]
        pub acl_url: Option<SecretUrl>,
        /// Like `method`, for `acl_url`.
        #[config(choice(&["post", "get"]), default = "post")]
        pub acl_method: HttpMethod,
        /// Like `headers`, for `acl_url`.
        #[config(ValueType::Texts)]
        pub acl_headers: Vec<String>,
        /// Like `body`, for `acl_url`. Empty: `username`, `clientid`, `topic`, and `action` or go-auth's `acc`.
        #[config(ValueType::Texts)]
        pub acl_body: Vec<String>,
        /// How long a connection caches a response from `acl_url`. `0s`: no caching.
        #[config(duration(0, HOUR), default = "1m")]
        pub acl_cache_ttl: Duration,
        /// For `go-auth`: the URL that decides whether a user is a superuser.
        #[config(ValueType::OptionalUrl)]
        pub superuser_url: Option<SecretUrl>,
        /// For `go-auth`: whether the server allows by status 2xx alone, by the JSON field `ok`, or by the text `ok`.
        #[config(choice(&["status", "json", "text"]), default = "status")]
        pub response_mode: GoAuthResponseMode,
    }
}

/// The authorization decision if no policy matches.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum AccessDefault {
    Allow,
    Deny,
}

/// What happens after a denied publish if MQTT cannot report the denial to the client.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "lowercase")]
pub enum DenyAction {
    Disconnect,
    Drop,
}

/// Whether client certificates are checked for revocation with OCSP.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum OcspMode {
    Off,
    /// Checked, but the client is accepted if the responder does not respond.
    Asked,
    /// Checked, and the client is refused if the responder does not respond.
    Required,
}

/// The field of the CONNECT packet that holds a JSON Web Token.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum JwtLocation {
    Username,
    Password,
}

/// The format of the requests to an HTTP authentication server, and of its responses.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum HttpFormat {
    Rollcall,
    Emqx,
    GoAuth,
}

/// The method of the requests to an HTTP authentication server.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum HttpMethod {
    Post,
    Get,
}

/// The part of its response by which a mosquitto-go-auth server allows a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum GoAuthResponseMode {
    Status,
    Json,
    Text,
}
