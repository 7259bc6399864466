//! Translates the mosquitto-go-auth plugin with its backends for files, HTTP and databases.
//!
//! The plugin allows what any of its backends allows, so skipping a backend never grants more access.

mod database;
mod files;

use super::conf::{ConfLine, ConfLines};
use super::security::ListenerAccess;
use crate::import::database::DATABASE_URL_KEY;
use crate::import::error::ImportError;
use crate::import::plan::ImportPlan;
use crate::import::report::ImportOutcome::{Different, MorePermissive, Skipped, Unchanged};
use crate::import::source::PathResolver;
use database::DATABASE_BACKENDS;

/// The plugin's `auth_cache_seconds` and `acl_cache_seconds` if they are not set.
const DEFAULT_CACHE_SECONDS: u64 = 30;
/// The maximum of `access.http.cache_ttl` and `acl_cache_ttl`.
const MAX_CACHE_SECONDS: u64 = 3_600;

/// The options of the plugin, by their names without `auth_opt_`.
struct PluginOptions<'a>(&'a mut ConfLines);

/// The checks for which a backend is registered.
#[derive(Clone, Copy, Default)]
struct BackendChecks {
    user: bool,
    acl: bool,
    superuser: bool,
}

impl PluginOptions<'_> {
    fn take_line(&mut self, name: &str) -> Option<ConfLine> {
        self.0.take(&format!("plugin_opt_{name}"))
    }

    /// Removes an option, reports it as imported unchanged, and returns its value.
    fn take_value(&mut self, name: &str, plan: &mut ImportPlan) -> Option<String> {
        let line = self.take_line(name)?;
        plan.note(Unchanged, &line, "with the plugin's other options");
        Some(line.value)
    }

    fn take_flag(&mut self, name: &str, plan: &mut ImportPlan) -> bool {
        self.take_value(name, plan).as_deref() == Some("true")
    }

    /// Removes the option `BACKEND_register`, and returns the checks that `backend` performs: all by default, and none
    /// if it is not among `backends`.
    fn take_checks(&mut self, backend: &str, backends: &[String], plan: &mut ImportPlan) -> BackendChecks {
        if !backends.iter().any(|name| name == backend) {
            return BackendChecks::default();
        }
        let registered = self.take_value(&format!("{backend}_register"), plan).map(|value| split_list(&value));
        let has = |check: &str| registered.as_ref().is_none_or(|checks| checks.iter().any(|name| name == check));
        BackendChecks { user: has("user"), acl: has("acl"), superuser: has("superuser") }
    }
}

fn split_list(value: &str) -> Vec<String> {
    value.split(',').map(|name| name.trim().to_owned()).collect()
}

/// Returns whether the plugin can be imported: it uses files, HTTP or a database, without prefixes, and needs no
/// second HTTP server.
pub fn is_supported(lines: &ConfLines, plan: &ImportPlan) -> bool {
    let backends = lines.get("plugin_opt_backends").map(|line| split_list(&line.value)).unwrap_or_default();
    let has = |backend: &str| backends.iter().any(|name| name == backend);
    let is_server_taken = has("http") && plan.settings.contains_key("access.http.format");
    // With prefixes, a username chooses its backend.
    let has_prefixes = lines.get("plugin_opt_check_prefix").is_some_and(|line| line.first_word() == "true");
    (has("files") || has("http") || DATABASE_BACKENDS.into_iter().any(has)) && !is_server_taken && !has_prefixes
}

/// Translates the plugin's options, and applies them to the `listeners` that use it.
pub fn translate(
    plugin: &ConfLine,
    lines: &mut ConfLines,
    listeners: &mut [&mut ListenerAccess],
    root: &PathResolver,
    plan: &mut ImportPlan,
) -> Result<(), ImportError> {
    let mut options = PluginOptions(lines);
    let line = options.take_line("backends").ok_or_else(|| plugin.error_expecting("auth_opt_backends"))?;
    let backends = split_list(&line.value);
    plan.note(Unchanged, plugin, "it is built in");
    let from_database = translate_backend_list(&line, &backends, &mut options, plan);
    let from_files = options.take_checks("files", &backends, plan);
    let from_server = options.take_checks("http", &backends, plan);
    if from_server.user || from_server.acl {
        translate_http_backend(plugin, from_server, &mut options, plan)?;
    }
    let users = if from_files.user { files::translate_users(&mut options, root, plan)? } else { None };
    let acl_line =
        options.take_line("files_acl_path").or_else(|| options.take_line("acl_path")).filter(|_| from_files.acl);
    // Without an ACL file, the backend `files` allows everything if it is the only one.
    let needs_acl = acl_line.is_some() || !(from_server.acl || backends == ["files"]);
    let denies_wildcard_names = options.take_value("deny_special_chars", plan).as_deref() != Some("false");
    let fallback = files::AclFallback {
        denies_wildcard_names,
        uses_http_backend: from_server.acl,
        uses_database: from_database.acl,
    };
    let acl =
        needs_acl.then(|| files::translate_acl(acl_line.as_ref(), users.as_ref(), fallback, root, plan)).transpose()?;
    if acl.is_none() && denies_wildcard_names {
        plan.note(MorePermissive, plugin, "clients with + or # in their id or username are not denied every topic");
    }
    if let Some(users) = users.as_ref().filter(|_| from_server.user) {
        plan.note(
            Different,
            &users.subject,
            "the server is not asked about their passwords, or whether they are superusers",
        );
    }
    for listener in listeners {
        if let (true, Some(line)) = &listener.anonymous {
            plan.note(Unchanged, line, "go-auth refuses anonymous clients all the same");
        }
        listener.anonymous = (false, Some(plugin.clone()));
        listener.uses_database = from_database.user;
        listener.uses_http_authentication = from_server.user;
        listener.uses_http_authorization = from_server.acl;
        users.iter().for_each(|file| listener.add_users(file, plan));
        acl.iter().for_each(|file| listener.add_acl(file, plan));
    }
    Ok(())
}

/// Reports each backend, and translates the first database. Returns the checks that this one performs.
fn translate_backend_list(
    line: &ConfLine,
    backends: &[String],
    options: &mut PluginOptions<'_>,
    plan: &mut ImportPlan,
) -> BackendChecks {
    let has_server = backends.iter().any(|name| name == "http");
    let mut from_database = BackendChecks::default();
    for backend in backends {
        let reason = match backend.as_str() {
            "files" | "http" => {
                plan.note(Unchanged, line, format!("{backend}: see its options"));
                continue;
            }
            other if !DATABASE_BACKENDS.contains(&other) => "this backend is not supported".to_owned(),
            _ if has_server || plan.settings.contains_key(DATABASE_URL_KEY) => {
                "only one database or HTTP server is imported".to_owned()
            }
            _ => match database::translate(backend, line, options, plan) {
                Ok(checks) => {
                    from_database = checks;
                    continue;
                }
                Err(reason) => reason.to_string(),
            },
        };
        plan.note(Skipped, line, format!("{backend}: its users cannot connect, and its rules allow nothing: {reason}"));
    }
    from_database
}

/// Translates the `http` backend into `access.http`.
fn translate_http_backend(
    plugin: &ConfLine,
    checks: BackendChecks,
    options: &mut PluginOptions<'_>,
    plan: &mut ImportPlan,
) -> Result<(), ImportError> {
    let key = |leaf: &str| format!("access.http.{leaf}");
    plan.set(plugin, &key("format"), "go-auth");
    let scheme = if options.take_flag("http_with_tls", plan) { "https" } else { "http" };
    let address = options.take_value("http_host", plan).zip(options.take_value("http_port", plan));
    let (host, port) = address.ok_or_else(|| plugin.error_expecting("a host and a port"))?;
    if ["127.0.0.1", "localhost"].contains(&host.as_str()) {
        plan.note(Different, plugin, "its server is on Mosquitto's machine or container: each node must reach it");
    }
    let disabled = ["disable_superuser", "http_disable_superuser"].map(|name| options.take_flag(name, plan));
    let has_superusers = checks.superuser && checks.user && !disabled.contains(&true);
    for (option, leaf, is_used) in [
        ("getuser", "url", checks.user),
        ("aclcheck", "acl_url", checks.acl),
        ("superuser", "superuser_url", has_superusers),
    ] {
        match options.take_value(&format!("http_{option}_uri"), plan).filter(|_| is_used) {
            Some(path) => plan.set_unreported(&key(leaf), format!("{scheme}://{host}:{port}{path}")),
            None if is_used && option != "superuser" => {
                return Err(plugin.error_expecting(&format!("auth_opt_http_{option}_uri")));
            }
            None => {}
        }
    }
    if let Some(mode) = options.take_value("http_response_mode", plan) {
        plan.set_unreported(&key("response_mode"), mode);
    }
    if let Some(line) = options.take_line("http_timeout") {
        plan.set(&line, &key("timeout"), format!("{}s", line.first_word()));
    }
    if options.take_value("http_params_mode", plan).as_deref() == Some("form") {
        for leaf in ["headers", "acl_headers"] {
            plan.set_unreported(&key(leaf), vec!["content-type: application/x-www-form-urlencoded"]);
        }
    }
    if let Some(line) = options.take_line("http_method") {
        let is_get = line.first_word().eq_ignore_ascii_case("get");
        for leaf in ["method", "acl_method"] {
            plan.set_with_difference(
                &line,
                &key(leaf),
                if is_get { "get" } else { "post" },
                "check that the server accepts it",
            );
        }
    }
    let has_cache = options.take_flag("cache", plan);
    for (option, leaf) in [("auth_cache_seconds", "cache_ttl"), ("acl_cache_seconds", "acl_cache_ttl")] {
        let given = options.take_value(option, plan).and_then(|seconds| seconds.parse().ok());
        let seconds = if has_cache { given.unwrap_or(DEFAULT_CACHE_SECONDS).min(MAX_CACHE_SECONDS) } else { 0 };
        plan.set_unreported(&key(leaf), format!("{seconds}s"));
    }
    Ok(())
}
