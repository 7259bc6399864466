//! Collects the settings of `access.database`, and adds them to a plan only if a node can start with them.

use std::fmt::Display;

use rollcall_access::{AuthenticationBackends, AuthenticationSetupError};
use rollcall_config::{ConfigErrors, ConfigSources, EffectiveConfig};
use rollcall_util::percent;

use super::plan::ImportPlan;
use super::report::ImportOutcome::Unchanged;

const KEY_PREFIX: &str = "access.database.";
pub const DATABASE_URL_KEY: &str = "access.database.url";
pub const TLS_DIFFERENCE: &str = "the database's certificate and name are verified: set access.database.ca \
    for a private CA. No client certificate is sent";

/// Why a database cannot be imported.
#[derive(Debug, thiserror::Error)]
pub enum DatabaseSkipReason {
    #[error("its server or its query is missing")]
    Incomplete,
    #[error("only a single server over TCP is supported, not Redis Cluster, Sentinel or a Unix socket")]
    UnsupportedTopology,
    #[error("rules are read from a database only for clients whose passwords are in one")]
    RulesWithoutPasswords,
    #[error(transparent)]
    Config(#[from] ConfigErrors),
    #[error(transparent)]
    Setup(#[from] AuthenticationSetupError),
}

/// Values for the keys below `access.database`.
#[derive(Default)]
pub struct DatabaseSettings(Vec<(String, toml::Value)>);

impl DatabaseSettings {
    /// Sets a key if there is a value.
    pub fn set(&mut self, leaf: &str, value: Option<impl Into<toml::Value>>) {
        self.0.extend(value.map(|value| (format!("{KEY_PREFIX}{leaf}"), value.into())));
    }

    /// Validates the settings together with those that the plan has, and adds them. The report shows no values.
    pub fn add_to(self, plan: &mut ImportPlan, subject: impl Display) -> Result<(), DatabaseSkipReason> {
        let assignment = |key: &str, value: &toml::Value| match value.as_str() {
            Some(text) => format!("{key}={text}"),
            None => format!("{key}={value}"),
        };
        let earlier = plan.settings.iter().filter(|(key, _)| key.starts_with(KEY_PREFIX));
        let mut set: Vec<_> = earlier.map(|(key, value)| assignment(key, value)).collect();
        set.extend(self.0.iter().map(|(key, value)| assignment(key, value)));
        let loaded = EffectiveConfig::load(&ConfigSources { set, ..ConfigSources::default() })?;
        AuthenticationBackends::check_database(&loaded.config.access.database)?;
        plan.note(Unchanged, subject, "access.database: each node must reach the server");
        for (key, value) in self.0 {
            plan.set_unreported(&key, value);
        }
        Ok(())
    }
}

/// Builds the URL of a database. `scheme` is `postgres`, `mysql` or `redis`.
pub fn database_url(scheme: &str, user: Option<&str>, server: &str, database: &str, requires_tls: bool) -> String {
    let (scheme, options) = match scheme {
        "postgres" if requires_tls => (scheme, "?sslmode=verify-full"),
        "mysql" if requires_tls => (scheme, "?ssl-mode=verify_identity"),
        "redis" if requires_tls => ("rediss", ""),
        _ => (scheme, ""),
    };
    let user = user.map(|user| format!("{}@", percent::encode(user))).unwrap_or_default();
    format!("{scheme}://{user}{server}/{}{options}", percent::encode(database))
}
