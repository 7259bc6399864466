//! Authentication against the operator's database (`access.database`), with the tables of EMQX 5 or mosquitto-go-auth.
//!
//! - `query`: turns the placeholders of a query into parameters
//! - `pool`: runs queries on a limited number of connections, behind the circuit breaker
//! - `driver`: the interface to PostgreSQL, MySQL and Redis; `password_file`: follows changes of their password
//! - `rules`: converts rows to policies
//! - `names`: the names that a row proves; `spelling`: detects those that are not spelled as their key

mod driver;
mod names;
mod password_file;
mod pool;
mod query;
mod rules;
mod spelling;

use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Once};

use parking_lot::Mutex;
use rollcall_config::database::{DatabaseAuthSection, DatabaseFormat, SaltEncoding};
use rollcall_outbound::trust::CaFileError;

use super::cache::LoginCache;
use super::password::PasswordVerifier;
use crate::hash::{self, EmqxHashAlgorithm};
use crate::{Account, AuthenticationOutage, ClaimedIdentity, LoginError, Policy, PolicyAction, Proof, ProvedIdentity};
use driver::{DatabaseKind, DatabaseRow};
pub use names::DatabaseWeaknesses;
use names::key_columns;
use password_file::PasswordFileConnector;
use pool::DatabasePool;
use query::{QueryPurpose, QueryTemplate, QueryTemplateError, QueryValues};

/// The settings under `access.database` are invalid.
#[derive(Debug, thiserror::Error)]
pub enum DatabaseConfigError {
    #[error("access.database.url: write it as postgres://, mysql://, redis:// or rediss://USER@HOST:PORT/DATABASE")]
    InvalidUrl,
    #[error("access.database.url: the option {0} is unknown. To require TLS, write ssl-mode=verify_identity")]
    UnknownMysqlOption(String),
    #[error("access.database.url: the parameter {0} is not supported, or not with this value")]
    UnsupportedParameter(String),
    #[error(
        "access.database.url: write / ? # in a password as %2F %3F %23, and any later @ as %40, or use password_file"
    )]
    UnescapedPassword,
    #[cfg(feature = "postgres")]
    #[error("access.database.url: {0}")]
    PostgresUrl(#[from] rollcall_outbound::postgres::PostgresUrlError),
    #[error("access.database.acl_url has the same rules as {0}")]
    AclUrl(Box<DatabaseConfigError>),
    #[error("access.database.url: this build lacks the Cargo feature {0}")]
    MissingFeature(&'static str),
    #[error("access.database.password_file: {0}")]
    PasswordFile(std::io::Error),
    #[error("access.database.password_file: it may have two lines, each with one password")]
    TooManyPasswords,
    #[error("access.database: set either password or password_file")]
    TwoPasswords,
    #[error("access.database.url needs access.database.password_query")]
    MissingPasswordQuery,
    #[error("{config_key}: {source}")]
    Query { config_key: &'static str, source: QueryTemplateError },
    #[error(
        "access.database: other queries can only use ${{username}} if password_query uses or returns it, or it is not proved"
    )]
    UnprovenUsername,
    #[error(transparent)]
    Ca(#[from] CaFileError),
    #[error("access.database: {0}")]
    Tls(#[from] rustls::Error),
}

/// Authenticates clients by the password hashes in a database, and reads their rules from it.
pub struct DatabaseAuthenticator {
    pool: Arc<DatabasePool>,
    /// The same as `pool`, unless there is an `acl_url`.
    acl_pool: Arc<DatabasePool>,
    kind: DatabaseKind,
    acl_kind: DatabaseKind,
    /// The first of the [`key_columns`] that the last row lacked. Before any row, it is estimated from the query.
    missing_column: Mutex<Option<&'static str>>,
    /// Whether a rule has had the client id in its topic.
    has_client_id_in_topics: AtomicBool,
    unknown_columns_warning: Once,
    format: DatabaseFormat,
    password_query: QueryTemplate,
    superuser_query: Option<QueryTemplate>,
    acl_query: Option<QueryTemplate>,
    algorithm: EmqxHashAlgorithm,
    salt_encoding: SaltEncoding,
    cache: LoginCache<Proof>,
}

impl DatabaseAuthenticator {
    /// Creates the authenticator without connecting, or returns `None` if `access.database.url` is not set.
    ///
    /// # Errors
    /// Fails if the URL, a query or a file is invalid.
    pub fn new(config: &DatabaseAuthSection) -> Result<Option<Self>, DatabaseConfigError> {
        let Some(url) = &config.url else { return Ok(None) };
        let (kind, pool) =
            create_pool(url.expose(), config.password.as_deref(), config.password_file.as_deref(), config)?;
        let (acl_kind, acl_pool) = match &config.acl_url {
            Some(url) => {
                create_pool(url.expose(), config.acl_password.as_deref(), config.acl_password_file.as_deref(), config)
                    .map_err(|error| DatabaseConfigError::AclUrl(Box::new(error)))?
            }
            None => (kind, pool.clone()),
        };
        let parse = |text: Option<&str>, purpose: QueryPurpose, kind| {
            let parsed = text.map(|text| QueryTemplate::parse(text, purpose, kind, config.format)).transpose();
            parsed.map_err(|source| DatabaseConfigError::Query { config_key: purpose.config_key(), source })
        };
        let password_query = parse(config.password_query.as_deref(), QueryPurpose::Password, kind)?;
        let password_query = password_query.ok_or(DatabaseConfigError::MissingPasswordQuery)?;
        let superuser_query = parse(config.superuser_query.as_deref(), QueryPurpose::Superuser, kind)?;
        let acl_query = parse(config.acl_query.as_deref(), QueryPurpose::Acl, acl_kind)?;
        let relies_on_username = superuser_query.iter().chain(&acl_query).any(|query| query.uses("username"));
        if relies_on_username && !password_query.uses("username") && !password_query.may_return("username") {
            return Err(DatabaseConfigError::UnprovenUsername);
        }
        let missing_column = key_columns(&password_query).find(|column| !password_query.may_return(column));
        let function = |name: &str| String::from(if name == "sha" { "sha1" } else { name });
        Ok(Some(DatabaseAuthenticator {
            pool,
            acl_pool,
            kind,
            acl_kind,
            missing_column: Mutex::new(missing_column),
            has_client_id_in_topics: false.into(),
            unknown_columns_warning: Once::new(),
            format: config.format,
            password_query,
            superuser_query,
            acl_query,
            algorithm: EmqxHashAlgorithm {
                name: function(&config.password_hash),
                salt_position: config.salt_position.clone(),
                mac: function(&config.pbkdf2_function),
                iterations: config.pbkdf2_iterations.to_string(),
            },
            salt_encoding: config.salt_encoding,
            cache: LoginCache::new(config.cache_ttl),
        }))
    }

    /// Returns the outage, if the last query has failed.
    pub fn outage(&self) -> Option<AuthenticationOutage> {
        self.pool.outage().or_else(|| self.acl_pool.outage())
    }

    /// Verifies a client's password and reads its rules. Returns `Ok(None)` if it lacks the username that the query needs.
    ///
    /// # Errors
    /// [`LoginError::RowMissing`] leaves the decision to the next method. Any other refusal is final.
    pub async fn authenticate(
        &self,
        claimed: ClaimedIdentity<'_>,
        password: Option<&[u8]>,
        passwords: &Arc<PasswordVerifier>,
        revocations: u64,
    ) -> Result<Option<Proof>, LoginError> {
        let values = QueryValues::for_password_query(claimed, password);
        let Some(claimed_name) = self.key_value(values) else { return Ok(None) };
        let key = self.cache_key(claimed, password, revocations);
        if let Some(proof) = self.cache.get(&key) {
            return Ok(Some(proof));
        }
        let row = self.read_row(values).await?;
        let password = password.ok_or(LoginError::NoPassword)?;
        let names = self.names_in(&row, values).await;
        let is_by_username = self.password_query.uses("username");
        let stored_name = names
            .as_ref()
            .ok()
            .and_then(|names| if is_by_username { &names.username } else { &names.client_id }.as_deref());
        let name = stored_name.unwrap_or(claimed_name);
        // Without an account the check fails like a wrong password, so that the client cannot tell the causes apart.
        let (account, cause) = match (&names, self.parse_account(name, &row)) {
            (Err(error), _) => (None, error.clone()),
            (Ok(_), None) => (None, LoginError::HashInvalid),
            (Ok(_), Some(account)) => (serde_json::to_vec(&account).ok(), LoginError::HashMismatch),
        };
        // A database may ignore case, which must not multiply the allowed guesses.
        let checked = passwords.check(&name.to_lowercase(), account.as_deref(), password, claimed.address).await;
        checked.map_err(|refusal| cause.explaining(refusal))?;
        let proof = self.add_rights(claimed, names?, &row).await?;
        self.cache.put(key, proof.clone());
        Ok(Some(proof))
    }

    /// Like [`Self::authenticate`], but assumes that the password is right. Returns `None` if a query needs a value that
    /// only a real login has.
    pub async fn look_up(&self, claimed: ClaimedIdentity<'_>) -> Option<Result<Proof, LoginError>> {
        let values = QueryValues::for_password_query(claimed, None);
        let name = self.key_value(values).filter(|_| !self.needs_credentials())?;
        let reading = async {
            let row = self.read_row(values).await?;
            self.parse_account(name, &row).ok_or(LoginError::HashInvalid)?;
            self.add_rights(claimed, self.names_in(&row, values).await?, &row).await
        };
        Some(reading.await)
    }

    fn rights_queries(&self) -> impl Iterator<Item = &QueryTemplate> {
        self.superuser_query.iter().chain(&self.acl_query)
    }

    fn needs_credentials(&self) -> bool {
        let mut queries = self.rights_queries().chain([&self.password_query]);
        queries.any(|query| ["password", "cert_common_name", "cert_subject"].iter().any(|name| query.uses(name)))
    }

    /// Returns the name for which wrong passwords are counted.
    fn key_value<'a>(&self, values: QueryValues<'a>) -> Option<&'a str> {
        if self.password_query.uses("username") { values.username } else { Some(values.client_id) }
    }

    fn cache_key(&self, claimed: ClaimedIdentity<'_>, password: Option<&[u8]>, revocations: u64) -> [u8; 32] {
        let address = claimed.address.to_string();
        self.cache.key(
            revocations,
            &[
                Some(claimed.client_id().as_bytes()),
                Some(&[claimed.client_id_from_username.into()]),
                claimed.username.map(str::as_bytes),
                password,
                claimed.certificate.map(|peer| peer.subject().as_bytes()),
                claimed.certificate.map(|peer| peer.common_name.as_bytes()),
                Some(address.as_bytes()),
            ],
        )
    }

    /// Returns the first row of the password query. Both EMQX and go-auth ignore further ones.
    async fn read_row(&self, values: QueryValues<'_>) -> Result<DatabaseRow, LoginError> {
        let rows = self.pool.run_first(self.password_query.bind(values, "")).await?;
        let row = rows.into_iter().next().ok_or(LoginError::RowMissing)?;
        self.unknown_columns_warning.call_once(|| {
            let columns = row.columns_other_than(&[
                "password_hash",
                "password",
                "salt",
                "is_superuser",
                "username",
                "clientid",
                "tenant",
            ]);
            if self.format == DatabaseFormat::Emqx && !columns.is_empty() {
                tracing::warn!(?columns, "ignoring unknown columns of access.database.password_query");
            }
        });
        Ok(row)
    }

    fn stored_hash<'a>(&self, row: &'a DatabaseRow) -> Option<&'a [u8]> {
        match self.format {
            DatabaseFormat::Emqx => row.get("password_hash").or_else(|| row.get("password")),
            DatabaseFormat::GoAuth => row.first(),
        }
    }

    /// Returns `None` if the row has no usable hash.
    fn parse_account(&self, name: &str, row: &DatabaseRow) -> Option<Account> {
        let stored = self.stored_hash(row).filter(|stored| !stored.is_empty())?;
        let text = hash::from_go_auth(&String::from_utf8_lossy(stored), self.salt_encoding == SaltEncoding::Utf8);
        // This comes first even for `plain`, so that a stored hash never works as the password.
        if hash::has_hash_prefix(&text) || self.algorithm.name == "auto" {
            return Account::with_hash(&text).ok();
        }
        Account::with_hash(&self.algorithm.encode(name, stored, row.get("salt").unwrap_or_default())?).ok()
    }

    /// Settles the client's identity, and adds the rights of that identity to `names`.
    async fn add_rights(
        &self,
        claimed: ClaimedIdentity<'_>,
        names: Proof,
        row: &DatabaseRow,
    ) -> Result<Proof, LoginError> {
        let client = claimed.settle(&names, None)?;
        let is_superuser = self.is_superuser(client, row).await?;
        // EMQX and Mosquitto have no separate permission to connect, so `access.default` only applies to topics.
        let mut policies = vec![Policy::allowing(&[PolicyAction::Connect], Vec::new())];
        if !is_superuser && let Some(query) = &self.acl_query {
            let from_rows = match self.format {
                DatabaseFormat::Emqx => rules::read_emqx(&self.acl_pool, query, client).await?,
                DatabaseFormat::GoAuth => rules::read_go_auth(&self.acl_pool, query, client, self.acl_kind).await?,
            };
            self.has_client_id_in_topics.fetch_or(from_rows.iter().any(Policy::relies_on_client_id), Ordering::Relaxed);
            policies.extend(from_rows);
        }
        let proof = Proof { is_superuser, policies: policies.into(), ..names };
        if !row.has_column("tenant") {
            return Ok(proof);
        }
        // NULL becomes an invalid name. A row that lacks its tenant must not make the client one of the platform's.
        Ok(proof.with_tenant(String::from_utf8_lossy(row.get("tenant").unwrap_or_default())))
    }

    async fn is_superuser(&self, client: ProvedIdentity<'_>, row: &DatabaseRow) -> Result<bool, LoginError> {
        let Some(query) = &self.superuser_query else { return Ok(row.get("is_superuser").is_some_and(is_true)) };
        let rows = self.pool.read_rights(query.bind(client.into(), "")).await?;
        Ok(rows.first().and_then(DatabaseRow::first).is_some_and(is_true))
    }
}

fn create_pool(
    url: &str,
    password: Option<&str>,
    password_file: Option<&Path>,
    config: &DatabaseAuthSection,
) -> Result<(DatabaseKind, Arc<DatabasePool>), DatabaseConfigError> {
    let kind = DatabaseKind::from_url(url).ok_or(DatabaseConfigError::InvalidUrl)?;
    let connector = match (password, password_file) {
        (_, None) => driver::connector(kind, url, password, config)?,
        (None, Some(path)) => Box::new(PasswordFileConnector::new(kind, url, path, config)?),
        (Some(_), Some(_)) => return Err(DatabaseConfigError::TwoPasswords),
    };
    Ok((kind, DatabasePool::new(connector, config)))
}

fn is_true(value: &[u8]) -> bool {
    value == b"true" || String::from_utf8_lossy(value).parse::<u64>().is_ok_and(|number| number > 0)
}
