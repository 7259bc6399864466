//! Authentication against the operator's database (`access.database`), with the tables of EMQX 5 or mosquitto-go-auth.
//!
//! - `query`: turns the placeholders of a query into parameters
//! - `pool`: runs queries on a limited number of connections, behind the circuit breaker
//! - `driver`: the interface to PostgreSQL, MySQL and Redis
//! - `rules`: converts rows to policies

mod driver;
mod pool;
mod query;
mod rules;

use std::net::IpAddr;
use std::sync::{Arc, Once};

use rollcall_config::database::{DatabaseAuthSection, DatabaseFormat, SaltEncoding};
use rollcall_outbound::trust::CaFileError;

use super::cache::LoginCache;
use super::password::PasswordVerifier;
use crate::hash::{self, EmqxHashAlgorithm};
use crate::{Account, AuthenticationOutage, LoginError, PeerCertificate, Policy, PolicyAction, Proof};
use driver::{DatabaseKind, DatabaseRow};
use pool::DatabasePool;
use query::{QueryPurpose, QueryTemplate, QueryTemplateError};

/// The settings under `access.database` are invalid.
#[derive(Debug, thiserror::Error)]
pub enum DatabaseConfigError {
    #[error("access.database.url: write it as postgres://, mysql://, redis:// or rediss://USER@HOST:PORT/DATABASE")]
    InvalidUrl,
    #[error("access.database.url: the option {0} is unknown. To require TLS, write ssl-mode=verify_identity")]
    UnknownMysqlOption(String),
    #[error("access.database.acl_url has the same rules as {0}")]
    AclUrl(Box<DatabaseConfigError>),
    #[error("access.database.url: this build lacks the Cargo feature {0}")]
    MissingFeature(&'static str),
    #[error("access.database.password_file: {0}")]
    PasswordFile(std::io::Error),
    #[error("access.database: set either password or password_file")]
    TwoPasswords,
    #[error("access.database.url needs access.database.password_query")]
    MissingPasswordQuery,
    #[error("{config_key}: {source}")]
    Query { config_key: &'static str, source: QueryTemplateError },
    #[error("access.database: other queries can only use ${{username}} if password_query does, or it is not proved")]
    UnprovenUsername,
    #[error(transparent)]
    Ca(#[from] CaFileError),
    #[error("access.database: {0}")]
    Tls(#[from] rustls::Error),
}

/// The credentials of a client, which are the values of the placeholders.
#[derive(Clone, Copy)]
pub struct DatabaseLogin<'a> {
    pub client_id: &'a str,
    pub username: Option<&'a str>,
    pub password: Option<&'a [u8]>,
    pub address: IpAddr,
    pub certificate: Option<&'a PeerCertificate>,
}

/// Authenticates clients by the password hashes in a database, and reads their rules from it.
pub struct DatabaseAuthenticator {
    pool: Arc<DatabasePool>,
    /// The same as `pool`, unless there is an `acl_url`.
    acl_pool: Arc<DatabasePool>,
    acl_kind: DatabaseKind,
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
        let password = driver::read_password(config)?;
        let (kind, pool) = create_pool(url.expose(), password.as_deref(), config)?;
        let (acl_kind, acl_pool) = match &config.acl_url {
            Some(url) => create_pool(url.expose(), config.acl_password.as_deref(), config)
                .map_err(|error| DatabaseConfigError::AclUrl(Box::new(error)))?,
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
        if relies_on_username && !password_query.uses("username") {
            return Err(DatabaseConfigError::UnprovenUsername);
        }
        let function = |name: &str| String::from(if name == "sha" { "sha1" } else { name });
        Ok(Some(DatabaseAuthenticator {
            pool,
            acl_pool,
            acl_kind,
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
        login: DatabaseLogin<'_>,
        passwords: &Arc<PasswordVerifier>,
    ) -> Result<Option<Proof>, LoginError> {
        let Some(name) = self.account_name(login) else { return Ok(None) };
        let key = self.cache_key(login);
        if let Some(proof) = self.cache.get(&key) {
            return Ok(Some(proof));
        }
        let row = self.read_row(login).await?;
        let password = login.password.ok_or(LoginError::HashMismatch)?;
        let account = self.parse_account(name, &row).and_then(|account| serde_json::to_vec(&account).ok());
        let cause = if account.is_some() { LoginError::HashMismatch } else { LoginError::HashInvalid };
        // A database may ignore case and trailing spaces, which must not multiply the allowed guesses.
        let counted_name = name.trim_end().to_lowercase();
        let checked = passwords.check(&counted_name, account.as_deref(), password, login.address).await;
        checked.map_err(|refusal| LoginError::of_password_check(refusal, cause))?;
        let proof = self.read_proof(login, &row).await?;
        self.cache.put(key, proof.clone());
        Ok(Some(proof))
    }

    /// Like [`Self::authenticate`], but assumes that the password is right. Returns `None` if a query needs a value that
    /// only a real login has.
    pub async fn look_up(&self, login: DatabaseLogin<'_>) -> Option<Result<Proof, LoginError>> {
        let name = self.account_name(login).filter(|_| !self.needs_credentials())?;
        Some(match self.read_row(login).await {
            Ok(row) if self.parse_account(name, &row).is_some() => self.read_proof(login, &row).await,
            Ok(_) => Err(LoginError::HashInvalid),
            Err(refusal) => Err(refusal),
        })
    }

    fn needs_credentials(&self) -> bool {
        let mut queries = self.superuser_query.iter().chain(&self.acl_query).chain([&self.password_query]);
        queries.any(|query| ["password", "cert_common_name", "cert_subject"].iter().any(|name| query.uses(name)))
    }

    /// Returns the name for which wrong passwords are counted.
    fn account_name<'a>(&self, login: DatabaseLogin<'a>) -> Option<&'a str> {
        if self.password_query.uses("username") { login.username } else { Some(login.client_id) }
    }

    fn cache_key(&self, login: DatabaseLogin<'_>) -> [u8; 32] {
        let address = login.address.to_string();
        self.cache.key(&[
            Some(login.client_id.as_bytes()),
            login.username.map(str::as_bytes),
            login.password,
            login.certificate.map(|peer| peer.subject().as_bytes()),
            login.certificate.map(|peer| peer.common_name.as_bytes()),
            Some(address.as_bytes()),
        ])
    }

    /// Returns the first row of the password query. Both EMQX and go-auth ignore further ones.
    async fn read_row(&self, login: DatabaseLogin<'_>) -> Result<DatabaseRow, LoginError> {
        let rows = self.pool.run_first(self.password_query.bind(login, "")).await?;
        let row = rows.into_iter().next().ok_or(LoginError::RowMissing)?;
        self.unknown_columns_warning.call_once(|| {
            let columns = row.columns_other_than(&["password_hash", "password", "salt", "is_superuser"]);
            if self.format == DatabaseFormat::Emqx && !columns.is_empty() {
                tracing::warn!(?columns, "ignoring unknown columns of access.database.password_query");
            }
        });
        Ok(row)
    }

    /// Returns `None` if the row has no usable hash.
    fn parse_account(&self, name: &str, row: &DatabaseRow) -> Option<Account> {
        let stored = match self.format {
            DatabaseFormat::Emqx => row.get("password_hash").or_else(|| row.get("password")),
            DatabaseFormat::GoAuth => row.first(),
        };
        let stored = stored.filter(|stored| !stored.is_empty())?;
        let text = hash::from_go_auth(&String::from_utf8_lossy(stored), self.salt_encoding == SaltEncoding::Utf8);
        // This comes first even for `plain`, so that a stored hash never works as the password.
        if hash::has_hash_prefix(&text) || self.algorithm.name == "auto" {
            return Account::with_hash(&text).ok();
        }
        Account::with_hash(&self.algorithm.encode(name, stored, row.get("salt").unwrap_or_default())?).ok()
    }

    async fn read_proof(&self, login: DatabaseLogin<'_>, row: &DatabaseRow) -> Result<Proof, LoginError> {
        let is_superuser = match &self.superuser_query {
            Some(query) => {
                let rows = self.pool.run(query.bind(login, "")).await?;
                rows.first().and_then(DatabaseRow::first).is_some_and(is_true)
            }
            None => row.get("is_superuser").is_some_and(is_true),
        };
        // EMQX and Mosquitto have no separate permission to connect, so `access.default` only applies to topics.
        let mut policies = vec![Policy::allowing(&[PolicyAction::Connect], Vec::new())];
        if !is_superuser && let Some(query) = &self.acl_query {
            let from_rows = match self.format {
                DatabaseFormat::Emqx => rules::read_emqx(&self.acl_pool, query, login).await?,
                DatabaseFormat::GoAuth => rules::read_go_auth(&self.acl_pool, query, login, self.acl_kind).await?,
            };
            policies.extend(from_rows);
        }
        let username = login.username.filter(|_| self.password_query.uses("username")).map(str::to_owned);
        Ok(Proof { username, is_superuser, policies: policies.into(), ..Proof::of_bearer() })
    }
}

fn create_pool(
    url: &str,
    password: Option<&str>,
    config: &DatabaseAuthSection,
) -> Result<(DatabaseKind, Arc<DatabasePool>), DatabaseConfigError> {
    let kind = DatabaseKind::from_url(url).ok_or(DatabaseConfigError::InvalidUrl)?;
    Ok((kind, DatabasePool::new(driver::connector(kind, url, password, config)?, config)))
}

fn is_true(value: &[u8]) -> bool {
    value == b"true" || String::from_utf8_lossy(value).parse::<u64>().is_ok_and(|number| number > 0)
}
