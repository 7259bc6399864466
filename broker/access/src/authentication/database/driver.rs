//! The interface to the clients of PostgreSQL, MySQL and Redis, each of which is behind a Cargo feature.

#![cfg_attr(
    not(all(feature = "mysql", feature = "postgres", feature = "redis")),
    allow(dead_code, unused_variables, reason = "each driver uses a part of the interface")
)]

#[cfg(feature = "mysql")]
mod mysql;
#[cfg(feature = "postgres")]
mod postgres;
#[cfg(feature = "redis")]
mod redis;

use std::fmt::Display;
use std::path::Path;
use std::sync::Arc;

use futures_util::future::BoxFuture;
use rollcall_config::database::DatabaseAuthSection;
use rollcall_outbound::trust;
use rollcall_x509::{CertificateProfile, ChainVerifier, ServerCheck, ServerVerifier};
use rustls::{ClientConfig, DEFAULT_VERSIONS};

use super::DatabaseConfigError;

/// The maximum number of rows in a result.
pub const MAX_ROWS: usize = 1_000;
const CA_CONFIG_KEY: &str = "access.database.ca";

pub type QueryResult = Result<Vec<DatabaseRow>, DatabaseError>;
pub type ConnectResult = Result<Box<dyn DatabaseConnection>, DatabaseError>;

/// Opens connections to one database. The caller limits the time.
pub trait DatabaseConnector: Send + Sync {
    fn connect(&self) -> BoxFuture<'_, ConnectResult>;
}

/// A connection that runs one query at a time. Dropping it closes the socket.
pub trait DatabaseConnection: Send {
    /// Returns the rows. It may stop once there are more than [`MAX_ROWS`].
    fn query<'a>(&'a mut self, query: &'a BoundQuery) -> BoxFuture<'a, QueryResult>;
}

/// The protocol of a database.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum DatabaseKind {
    Postgres,
    Mysql,
    Redis,
}

impl DatabaseKind {
    pub fn from_url(url: &str) -> Option<Self> {
        match url.split_once("://")?.0 {
            "postgres" | "postgresql" => Some(DatabaseKind::Postgres),
            "mysql" => Some(DatabaseKind::Mysql),
            "redis" | "rediss" => Some(DatabaseKind::Redis),
            _ => None,
        }
    }
}

/// A query with the values of one client.
#[derive(Clone)]
pub struct BoundQuery {
    pub config_key: &'static str,
    /// SQL with parameter markers, or the name of a Redis command. It has no text from a client.
    pub statement: Arc<str>,
    pub parameters: Vec<String>,
    /// The username or else the client id, which tells whether failures concern only one client.
    pub client_name: String,
    /// Whether it may be kept and run again, because it has no password and only reads.
    pub is_repeatable: bool,
    /// The columns that a row must have, each with its alternative names.
    pub required_columns: &'static [&'static [&'static str]],
}

/// The names and values of a row's columns. Numbers and booleans are text, and NULL is `None`.
pub struct DatabaseRow(Vec<(String, Option<Vec<u8>>)>);

impl DatabaseRow {
    pub fn get(&self, name: &str) -> Option<&[u8]> {
        self.0[self.position(name)?].1.as_deref()
    }

    pub fn has_column(&self, name: &str) -> bool {
        self.position(name).is_some()
    }

    pub fn first(&self) -> Option<&[u8]> {
        self.0.first()?.1.as_deref()
    }

    /// # Errors
    /// Names the first of the `required` columns that the row lacks.
    pub fn check_columns(&self, required: &[&[&'static str]]) -> Result<(), DatabaseError> {
        match required.iter().find(|names| names.iter().all(|name| self.position(name).is_none())) {
            Some(names) => Err(DatabaseError::MissingColumn(names[0])),
            None => Ok(()),
        }
    }

    pub fn columns_other_than(&self, known: &[&str]) -> Vec<&str> {
        let names = self.0.iter().map(|(name, _)| name.as_str());
        names.filter(|name| !known.iter().any(|known| known.eq_ignore_ascii_case(name))).collect()
    }

    fn position(&self, name: &str) -> Option<usize> {
        self.0.iter().position(|(column, _)| column.eq_ignore_ascii_case(name))
    }
}

/// Why a query has failed. No message quotes a parameter or a value.
#[derive(Debug, thiserror::Error)]
pub enum DatabaseError {
    /// The connection cannot be opened, or must not be used again.
    #[error("{0}")]
    Unavailable(String),
    #[error("no answer in time (access.database.timeout)")]
    TimedOut,
    #[error("the query is invalid: {0}")]
    InvalidQuery(String),
    #[error("the result has no column {0}")]
    MissingColumn(&'static str),
    #[error("the query failed with the error {0}")]
    Failed(String),
    /// A value does not fit its column or function.
    #[error("a value was rejected with the error {0}")]
    RejectedValue(String),
    /// A stored function has raised an exception, as some do for an unknown name.
    #[error("a function raised the error {0}")]
    Raised(String),
}

impl DatabaseError {
    /// Returns whether the server is unreachable or overloaded.
    pub fn is_outage(&self) -> bool {
        matches!(self, DatabaseError::Unavailable(_) | DatabaseError::TimedOut)
    }

    fn unavailable(error: impl Display) -> Self {
        DatabaseError::Unavailable(error.to_string())
    }

    /// Classifies the error of a running statement. Its message is left out, because it can quote a client's password.
    fn from_sqlstate(code: &str) -> Self {
        match code.get(..2) {
            // Bad data, or a violated domain.
            Some("22" | "23") => DatabaseError::RejectedValue(code.to_owned()),
            Some("45" | "P0") => DatabaseError::Raised(code.to_owned()),
            // The connection, a prepared statement that is outdated or gone, resources, a cancellation, or I/O.
            Some("08" | "0A" | "26" | "53" | "57" | "58" | "70") => {
                DatabaseError::Unavailable(format!("the query failed with SQLSTATE {code}"))
            }
            _ => DatabaseError::Failed(code.to_owned()),
        }
    }
}

/// Creates the connector for a URL.
///
/// # Errors
/// Fails if the URL or the CA file is invalid, or this build lacks the client.
pub fn connector(
    kind: DatabaseKind,
    url: &str,
    password: Option<&str>,
    config: &DatabaseAuthSection,
) -> Result<Box<dyn DatabaseConnector>, DatabaseConfigError> {
    // These clients would take a part of such a password for the host or the database, which errors quote.
    let credentials = url.split_once("://").and_then(|(_, rest)| rest.rsplit_once('@')).unwrap_or_default().0;
    if kind != DatabaseKind::Postgres && credentials.contains(['/', '?', '#']) {
        return Err(DatabaseConfigError::UnescapedPassword);
    }
    match kind {
        #[cfg(feature = "postgres")]
        DatabaseKind::Postgres => Ok(Box::new(self::postgres::PostgresDriver::new(url, password, config)?)),
        #[cfg(not(feature = "postgres"))]
        DatabaseKind::Postgres => Err(DatabaseConfigError::MissingFeature("postgres")),
        #[cfg(feature = "mysql")]
        DatabaseKind::Mysql => Ok(Box::new(self::mysql::MysqlDriver::new(url, password, config)?)),
        #[cfg(not(feature = "mysql"))]
        DatabaseKind::Mysql => Err(DatabaseConfigError::MissingFeature("mysql")),
        #[cfg(feature = "redis")]
        DatabaseKind::Redis => Ok(Box::new(self::redis::RedisDriver::new(url, password, config)?)),
        #[cfg(not(feature = "redis"))]
        DatabaseKind::Redis => Err(DatabaseConfigError::MissingFeature("redis")),
    }
}

/// Returns the file of the private CA and the name of its setting. `in_url` is the value of the URL's `parameter`.
fn ca_file<'a>(
    config: &'a DatabaseAuthSection,
    parameter: &'static str,
    in_url: Option<&'a Path>,
) -> (&'static str, Option<&'a Path>) {
    if in_url.is_some() { (parameter, in_url) } else { (CA_CONFIG_KEY, config.ca.as_deref()) }
}

fn tls_config(
    setting: &'static str,
    ca: Option<&Path>,
    skips_host_check: bool,
) -> Result<ClientConfig, DatabaseConfigError> {
    // The manuals of the databases create certificates of version 1, self-signed, or with only a common name.
    let profile = CertificateProfile::from_setting(ca.is_some());
    let chain = ChainVerifier { profile, ..ChainVerifier::new(trust::from_file(setting, ca)?) };
    let check = if skips_host_check && ca.is_some() { ServerCheck::Chain } else { ServerCheck::ChainAndHost };
    Ok(ServerVerifier { chain, check }.into_client_config(DEFAULT_VERSIONS)?.with_no_client_auth())
}
