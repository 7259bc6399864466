//! The `[access.database]` section: authentication against the operator's database.

use std::path::PathBuf;
use std::time::Duration;

use rollcall_outbound::SecretUrl;
use serde::Deserialize;

use super::SecretString;
use crate::key::config_section;
use crate::units::{HOUR, MINUTE};
use crate::value_type::{ValueType, choice, duration, integer};

config_section! {
    /// The `[access.database]` section: authentication against the operator's database.
    pub struct DatabaseAuthSection {
        /// `postgres://USER@HOST/DATABASE`, `mysql://USER@HOST/DATABASE`, `redis://HOST/NUMBER` or `rediss://HOST/NUMBER`.
        /// Unset: disabled.
        #[config(ValueType::OptionalText)]
        pub url: Option<SecretUrl>,
        /// The password with which the node logs in to the database. It replaces one in `url`.
        #[config(ValueType::Password)]
        pub password: Option<SecretString>,
        /// A file with that password, instead of `password`. It is read for each new connection, and may have
        /// a second password in a second line.
        #[config(ValueType::OptionalPath)]
        pub password_file: Option<PathBuf>,
        /// PEM file with the CAs of the database, which makes TLS mandatory. Unset: the system's CAs.
        #[config(ValueType::OptionalPath)]
        pub ca: Option<PathBuf>,
        /// Whether the queries and their results follow EMQX 5 or mosquitto-go-auth.
        #[config(choice(&["emqx", "go-auth"]), default = "emqx")]
        pub format: DatabaseFormat,
        /// The SQL query or Redis command that returns `username`, `password_hash`, and optionally `salt` and
        /// `is_superuser`. Placeholders such as `${username}` are bound as parameters.
        #[config(ValueType::OptionalLines)]
        pub password_query: Option<String>,
        /// A query that returns true or a positive number for a superuser, instead of the column `is_superuser`.
        #[config(ValueType::OptionalLines)]
        pub superuser_query: Option<String>,
        /// The query for a client's rules, once per login: `permission`, `action`, `topic`, and optionally `qos` and
        /// `retain`.
        #[config(ValueType::OptionalLines)]
        pub acl_query: Option<String>,
        /// Another database or user for `acl_query`, written like `url`. Unset: `url`.
        #[config(ValueType::OptionalText)]
        pub acl_url: Option<SecretUrl>,
        /// The password for `acl_url`.
        #[config(ValueType::Password)]
        pub acl_password: Option<SecretString>,
        /// Like `password_file`, for `acl_url`.
        #[config(ValueType::OptionalPath)]
        pub acl_password_file: Option<PathBuf>,
        /// The algorithm of hashes that do not name their own. `auto` and `bcrypt` accept only those that do.
        #[config(choice(&["auto", "plain", "md5", "sha", "sha256", "sha512", "bcrypt", "pbkdf2"]), default = "auto")]
        pub password_hash: String,
        /// Whether the salt comes before or after the password, or is ignored.
        #[config(choice(&["prefix", "suffix", "disable"]), default = "prefix")]
        pub salt_position: String,
        /// How the salt is written in mosquitto-go-auth's PBKDF2 hashes.
        #[config(choice(&["base64", "utf-8"]), default = "base64")]
        pub salt_encoding: SaltEncoding,
        /// For `pbkdf2`: the hash function.
        #[config(choice(&["md5", "sha", "sha224", "sha256", "sha384", "sha512"]), default = "sha256")]
        pub pbkdf2_function: String,
        /// For `pbkdf2`: the number of iterations.
        #[config(integer(1, 1_000_000), default = "4096")]
        pub pbkdf2_iterations: u32,
        /// How long a query may take, including connecting. After that, the client is
        /// refused as "server unavailable".
        #[config(duration(10, MINUTE), default = "2s")]
        pub timeout: Duration,
        /// Maximum connections from each node to the database.
        #[config(integer(1, 1_000), default = "8")]
        pub max_connections: usize,
        /// How long a successful login is cached for the same credentials. `0s`: no caching.
        #[config(duration(0, HOUR), default = "0s")]
        pub cache_ttl: Duration,
        /// How long queries are suspended after five failures in a row. Meanwhile, clients that depend on the database
        /// are refused.
        #[config(duration(0, 10 * MINUTE), default = "5s")]
        pub circuit_breaker_timeout: Duration,
    }
}

/// The broker whose conventions the queries and their results follow.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum DatabaseFormat {
    Emqx,
    GoAuth,
}

/// How the salt is written in a PBKDF2 hash of mosquitto-go-auth.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
pub enum SaltEncoding {
    #[serde(rename = "base64")]
    Base64,
    #[serde(rename = "utf-8")]
    Utf8,
}
