//! Translates EMQX's authenticators and authorization sources for PostgreSQL, MySQL and Redis into `access.database`.

use super::section::{HoconSection, ValueFormat};
use crate::import::database::{DATABASE_URL_KEY, DatabaseSettings, DatabaseSkipReason, TLS_DIFFERENCE, database_url};
use crate::import::plan::ImportPlan;
use crate::import::report::ImportOutcome::{Different, MorePermissive};

/// Translates an authenticator. `backend` is `postgresql`, `mysql` or `redis`.
pub fn translate_authenticator(
    backend: &str,
    entry: &mut HoconSection,
    plan: &mut ImportPlan,
) -> Result<(), DatabaseSkipReason> {
    let uses_tls = entry.peek("ssl.enable") == Some("true");
    let mut settings = DatabaseSettings::default();
    settings.set("url", Some(take_url(backend, entry)?));
    settings.set("password_query", Some(take_query(entry)?));
    settings.set("max_connections", take_number(entry, "pool_size"));
    let password = entry.take_text("password");
    let password_file = password.as_deref().and_then(|password| password.strip_prefix("file://"));
    settings.set("password", password.as_deref().filter(|_| password_file.is_none()));
    let mut algorithm = entry.take_section("password_hash_algorithm");
    settings.set("password_hash", Some(algorithm.take_text("name").as_deref().unwrap_or("sha256")));
    settings.set("salt_position", algorithm.take_text("salt_position"));
    settings.set("pbkdf2_function", algorithm.take_text("mac_fun"));
    settings.set("pbkdf2_iterations", take_number(&mut algorithm, "iterations"));
    settings.add_to(plan, entry.path("server"))?;
    if let Some(path) = password_file {
        plan.set_with_difference(entry.path("password"), "access.database.password_file", path, "each node needs it");
    }
    entry.translate_setting("query_timeout", "access.database.timeout", ValueFormat::Duration, "for all queries", plan);
    if uses_tls {
        plan.note(Different, entry.path("ssl"), TLS_DIFFERENCE);
    }
    Ok(())
}

/// Translates an authorization source, which needs an authenticator with a database.
pub fn translate_source(
    backend: &str,
    source: &mut HoconSection,
    plan: &mut ImportPlan,
) -> Result<(), DatabaseSkipReason> {
    let url = take_url(backend, source)?;
    let login_url = plan.settings.get(DATABASE_URL_KEY).ok_or(DatabaseSkipReason::RulesWithoutPasswords)?;
    let password = source.take_text("password");
    let mut settings = DatabaseSettings::default();
    if login_url.as_str() != Some(url.as_str()) {
        settings.set("acl_url", Some(url));
        if password.as_ref().is_some_and(|password| password.starts_with("file://")) {
            plan.note(Different, source.path("password"), "set access.database.acl_password to the file's content");
        } else {
            settings.set("acl_password", password);
        }
    }
    settings.set("acl_query", Some(take_query(source)?));
    settings.add_to(plan, source.path("server"))?;
    let difference = "its rules are read once per login, and only for clients whose password is in the database";
    plan.note(MorePermissive, source, difference);
    Ok(())
}

fn take_url(backend: &str, section: &mut HoconSection) -> Result<String, DatabaseSkipReason> {
    if section.take_text("redis_type").is_some_and(|kind| kind != "single") {
        return Err(DatabaseSkipReason::UnsupportedTopology);
    }
    let server = section.take_text("server").ok_or(DatabaseSkipReason::Incomplete)?;
    let user = section.take_text("username");
    let database = section.take_text("database").unwrap_or_default();
    let requires_tls = section.take_section("ssl").take_equals("enable", "true");
    let scheme = if backend == "postgresql" { "postgres" } else { backend };
    Ok(database_url(scheme, user.as_deref(), &server, &database, requires_tls))
}

fn take_query(section: &mut HoconSection) -> Result<String, DatabaseSkipReason> {
    section.take_text("query").or_else(|| section.take_text("cmd")).ok_or(DatabaseSkipReason::Incomplete)
}

fn take_number(section: &mut HoconSection, key: &str) -> Option<i64> {
    section.take_text(key)?.parse().ok()
}
