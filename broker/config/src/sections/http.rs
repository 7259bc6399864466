//! The `[http]` section and its subsections.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use super::SecretString;
use crate::key::config_section;
use crate::units::{DAY, MINUTE, SECOND};
use crate::value_type::{ValueType, duration, integer};

config_section! {
    /// The `[http]` section: the HTTP interface for operators.
    pub struct HttpSection {
        /// The address to listen on.
        #[config(ValueType::Bind, default = "127.0.0.1:8080")]
        pub bind: SocketAddr,
        /// The public URL of this interface, used in the validation links sent to webhooks. Unset: derived from `bind`.
        #[config(ValueType::OptionalUrl)]
        pub url: Option<String>,
        /// The administrator's token. If any token or `http.oidc.issuer` is set, requests need
        /// `Authorization: Bearer TOKEN` or a session cookie, except for `/healthz`, `/readyz`, sign-in and webhook
        /// validation links.
        #[config(ValueType::Secret, change = Reload)]
        pub token: Option<SecretString>,
        /// A token that may read everything except backups, disconnect clients, publish and clear messages, and drain
        /// nodes, but not change permissions.
        #[config(ValueType::Secret, change = Reload)]
        pub operator_token: Option<SecretString>,
        /// A read-only token without access to backups, messages and logs.
        #[config(ValueType::Secret, change = Reload)]
        pub viewer_token: Option<SecretString>,
        /// A token that is only valid for `/metrics`.
        #[config(ValueType::Secret, change = Reload)]
        pub metrics_token: Option<SecretString>,
        /// A file with further tokens like `token`, one per line, so that an old and a new one can be valid together.
        #[config(ValueType::OptionalPath, change = Reload)]
        pub token_file: Option<PathBuf>,
        /// Like `token_file`, for `operator_token`.
        #[config(ValueType::OptionalPath, change = Reload)]
        pub operator_token_file: Option<PathBuf>,
        /// Like `token_file`, for `viewer_token`.
        #[config(ValueType::OptionalPath, change = Reload)]
        pub viewer_token_file: Option<PathBuf>,
        /// Like `token_file`, for `metrics_token`.
        #[config(ValueType::OptionalPath, change = Reload)]
        pub metrics_token_file: Option<PathBuf>,
        /// A file with one `NAME:SECRET:ROLE` per line for EMQX's API (`/api/v5`), read at startup and at each reload.
        /// Requires `token` or `token_file`.
        #[config(ValueType::OptionalPath, change = Reload)]
        pub api_keys_file: Option<PathBuf>,
        /// Allows a non-loopback `bind` without any token, which gives everyone who reaches it full access.
        #[config(ValueType::Bool, default = "false", change = Reload)]
        pub allow_unauthenticated: bool,
        /// Lifetime of a sign-in to the live page, and of a token from `/api/v5/login`.
        #[config(duration(5 * MINUTE, 7 * DAY), default = "8h", change = Reload)]
        pub session_ttl: Duration,
        /// Maximum concurrent connections. A further one replaces the connection that has waited longest for a request
        /// or its body, or waits if all are busy.
        #[config(integer(1, 1_000_000), default = "10000")]
        pub max_connections: usize,
        /// Maximum clients that follow the event stream concurrently.
        #[config(integer(1, 100_000), default = "256")]
        pub max_event_streams: usize,
        /// How long the live page's charts keep 5 s samples, of 64 bytes each. Beyond that, a node keeps one sample per
        /// minute for a day and one per 10 minutes for 30 days, in 400 KiB of disk and memory.
        #[config(duration(MINUTE, DAY), default = "1h")]
        pub history_retention: Duration,
        /// The URL of a Grafana with the dashboards in `helm/rollcall/files/dashboards`, which the live page links to.
        #[config(ValueType::OptionalUrl)]
        pub grafana_url: Option<String>,
        /// If both files are set, the interface is served only over TLS 1.2 and 1.3.
        #[config(section)]
        pub tls: HttpTlsSection,
        /// Sign-in to the live page with OpenID Connect (such as Keycloak, Entra ID, Google, Dex or Authentik), enabled
        /// by `issuer`. Register `http.url` followed by `/api/v1/signin/callback` as the redirect URI.
        #[config(section)]
        pub oidc: OidcSection,
    }
}

impl HttpSection {
    /// Returns the key and the path of each role's token file, from the highest role to the lowest.
    pub fn token_files(&self) -> [(&'static str, Option<&PathBuf>); 4] {
        [
            ("http.token_file", self.token_file.as_ref()),
            ("http.operator_token_file", self.operator_token_file.as_ref()),
            ("http.viewer_token_file", self.viewer_token_file.as_ref()),
            ("http.metrics_token_file", self.metrics_token_file.as_ref()),
        ]
    }
}

config_section! {
    /// The `[http.tls]` or `[device_http.tls]` section: the certificate of an HTTP interface. Validation ensures that
    /// both files are set, or neither.
    pub struct HttpTlsSection {
        /// PEM file with the certificate, followed by its chain.
        #[config(ValueType::OptionalPath)]
        pub cert: Option<PathBuf>,
        /// PEM file with the private key.
        #[config(ValueType::OptionalPath)]
        pub key: Option<PathBuf>,
        /// How often these files are checked for changes, which apply to new connections.
        #[config(duration(SECOND, DAY), default = "10s")]
        pub reload_interval: Duration,
    }
}

config_section! {
    /// The `[http.oidc]` section: sign-in to the web UI with OpenID Connect.
    ///
    /// If `issuer` is set, validation ensures that `client_id`, `session_key` and at least one role are set too.
    pub struct OidcSection {
        /// The provider's exact issuer URL. `http://` is only allowed on this machine. Unset: sign-in by token only.
        #[config(ValueType::OptionalUrl, change = Reload)]
        pub issuer: Option<String>,
        /// Rollcall's client id at the provider.
        #[config(ValueType::OptionalText, change = Reload)]
        pub client_id: Option<String>,
        /// The client secret. Unset: Rollcall is a public client, protected by PKCE alone.
        #[config(ValueType::Secret, change = Reload)]
        pub client_secret: Option<SecretString>,
        /// Signs session cookies. At least 32 characters (`openssl rand -hex 32`), identical on all nodes. Changing it
        /// signs everyone out.
        #[config(ValueType::Secret, change = Reload)]
        pub session_key: Option<SecretString>,
        /// The requested scopes, separated by spaces. Unset: `openid profile email`, plus `groups` if the provider has
        /// it.
        #[config(ValueType::OptionalText, change = Reload)]
        pub scopes: Option<String>,
        /// The ID token claim, a string or a list, that determines the role. Dots select nested claims
        /// (`realm_access.roles`). `email` only counts if the provider has verified it.
        #[config(ValueType::OptionalText, default = "groups", change = Reload)]
        pub role_claim: Option<String>,
        /// Claim values that grant the rights of `http.token`.
        #[config(ValueType::Texts, change = Reload)]
        pub admins: Vec<String>,
        /// Claim values that grant the rights of `http.operator_token`.
        #[config(ValueType::Texts, change = Reload)]
        pub operators: Vec<String>,
        /// Claim values that grant the rights of `http.viewer_token`. Users without a role are rejected.
        #[config(ValueType::Texts, change = Reload)]
        pub viewers: Vec<String>,
        /// PEM file with the CAs of the provider's certificate. Unset: the system's CAs.
        #[config(ValueType::OptionalPath, change = Reload)]
        pub ca: Option<PathBuf>,
    }
}
