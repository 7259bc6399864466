//! Translates the backends `postgres`, `mysql` and `redis` of mosquitto-go-auth into `access.database`.

use super::{BackendChecks, PluginOptions};
use crate::import::database::{DatabaseSettings, DatabaseSkipReason, TLS_DIFFERENCE, database_url};
use crate::import::mosquitto::conf::ConfLine;
use crate::import::plan::ImportPlan;
use crate::import::report::ImportOutcome::{Different, MorePermissive};

pub(super) const DATABASE_BACKENDS: [&str; 3] = ["postgres", "mysql", "redis"];
/// The commands for the plugin's fixed keys: the password, the superuser flag and the rules.
const REDIS_QUERIES: [&str; 3] = ["GET ${username}", "GET ${username}:su", "SUNION ${username}:${acc} common:${acc}"];

/// Translates one backend, and returns the checks that it performs.
pub(super) fn translate(
    backend: &str,
    plugin: &ConfLine,
    options: &mut PluginOptions<'_>,
    plan: &mut ImportPlan,
) -> Result<BackendChecks, DatabaseSkipReason> {
    let prefix = if backend == "postgres" { "pg" } else { backend };
    let checks = options.take_checks(prefix, &[prefix.to_owned()], plan);
    if !checks.user {
        return Err(DatabaseSkipReason::RulesWithoutPasswords);
    }
    let disabled =
        ["disable_superuser", &format!("{prefix}_disable_superuser")].map(|name| options.take_flag(name, plan));
    // The backend `files` needs this option too.
    let common_encoding = options.0.get("plugin_opt_hasher_salt_encoding").map(|line| line.value.clone());
    let mut take = |name: &str| options.take_line(&format!("{prefix}_{name}")).map(|line| line.value);
    if take("mode").is_some_and(|mode| mode == "true" || mode == "cluster")
        || take("protocol").as_deref() == Some("unix")
    {
        return Err(DatabaseSkipReason::UnsupportedTopology);
    }
    let host = take("host").unwrap_or_else(|| "localhost".to_owned());
    let port = take("port").map(|port| format!(":{port}")).unwrap_or_default();
    let database = if backend == "redis" { take("db").or_else(|| Some("1".to_owned())) } else { take("dbname") };
    let database = database.ok_or(DatabaseSkipReason::Incomplete)?;
    let is_optional = |mode: String| ["disable", "false", "preferred"].contains(&mode.as_str());
    // Current versions of the plugin require TLS for PostgreSQL by default.
    let requires_tls = !take("sslmode").map_or(backend != "postgres", is_optional);
    let url = database_url(backend, take("user").as_deref(), &format!("{host}{port}"), &database, requires_tls);
    let [password_query, superuser_query, acl_query] = match backend {
        "redis" => REDIS_QUERIES.map(|query| Some(query.to_owned())),
        _ => ["userquery", "superquery", "aclquery"].map(&mut take),
    };
    let mut settings = DatabaseSettings::default();
    settings.set("url", Some(url));
    settings.set("format", Some("go-auth"));
    settings.set("password", take("password"));
    settings.set("password_query", password_query);
    settings.set("superuser_query", superuser_query.filter(|_| checks.superuser && !disabled.contains(&true)));
    settings.set("acl_query", acl_query.filter(|_| checks.acl));
    settings
        .set("salt_encoding", if take("hasher").is_some() { take("hasher_salt_encoding") } else { common_encoding });
    settings.add_to(plan, format!("{plugin} ({backend})"))?;
    if requires_tls {
        plan.note(Different, plugin, TLS_DIFFERENCE);
    }
    if checks.acl {
        let difference = "rules are read once per login, and do not restrict clients that log in with a certificate";
        plan.note(MorePermissive, plugin, difference);
    }
    Ok(checks)
}
