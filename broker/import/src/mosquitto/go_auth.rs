//! The plugin mosquitto-go-auth, with its backends `files` and `http`.
//!
//! It allows what any of its backends allows, so leaving a backend out never lets in more.

mod files;

use super::conf::{Line, Lines};
use super::security::ListenerAccess;
use crate::error::Error;
use crate::plan::Plan;
use crate::report::Verdict::{Differs, LeftOut, Same, Wider};
use crate::source::Root;

/// The plugin's `auth_cache_seconds` and `acl_cache_seconds` if they are not set.
const DEFAULT_CACHE_SECONDS: u64 = 30;
/// The highest value of `access.http.cache` and `acl_cache`.
const MAX_CACHE_SECONDS: u64 = 3_600;

/// The options of the plugin, by their names without `auth_opt_`.
struct Options<'a>(&'a mut Lines);

/// What a backend is asked about.
#[derive(Clone, Copy, Default)]
struct Checks {
    user: bool,
    acl: bool,
    superuser: bool,
}

impl Options<'_> {
    fn line(&mut self, name: &str) -> Option<Line> {
        self.0.take(&format!("plugin_opt_{name}"))
    }

    /// Takes an option that is carried over unchanged.
    fn value(&mut self, name: &str, plan: &mut Plan) -> Option<String> {
        let line = self.line(name)?;
        plan.note(Same, &line, "with the plugin's other options");
        Some(line.value)
    }

    fn is_on(&mut self, name: &str, plan: &mut Plan) -> bool {
        self.value(name, plan).as_deref() == Some("true")
    }

    fn checks(&mut self, backend: &str, backends: &[String], plan: &mut Plan) -> Checks {
        if !backends.iter().any(|name| name == backend) {
            return Checks::default();
        }
        let registered = self.value(&format!("{backend}_register"), plan).map(|value| list(&value));
        let has = |check: &str| registered.as_ref().is_none_or(|checks| checks.iter().any(|name| name == check));
        Checks { user: has("user"), acl: has("acl"), superuser: has("superuser") }
    }
}

fn list(value: &str) -> Vec<String> {
    value.split(',').map(|name| name.trim().to_owned()).collect()
}

pub fn is_possible(lines: &Lines, plan: &Plan) -> bool {
    let backends = lines.get("plugin_opt_backends").map(|line| list(&line.value)).unwrap_or_default();
    let has = |backend: &str| backends.iter().any(|name| name == backend);
    let is_server_taken = has("http") && plan.settings.contains_key("access.http.format");
    // With prefixes, a username chooses its backend.
    let has_prefixes = lines.get("plugin_opt_check_prefix").is_some_and(|line| line.word() == "true");
    (has("files") || has("http")) && !is_server_taken && !has_prefixes
}

pub fn translate(
    plugin: &Line,
    lines: &mut Lines,
    listeners: &mut [&mut ListenerAccess],
    root: &Root,
    plan: &mut Plan,
) -> Result<(), Error> {
    let mut options = Options(lines);
    let line = options.line("backends").ok_or_else(|| plugin.wrong("auth_opt_backends"))?;
    let backends = list(&line.value);
    plan.note(Same, plugin, "its backends files and http are built in");
    for backend in &backends {
        match backend.as_str() {
            "files" | "http" => plan.note(Same, &line, format!("{backend}: see its options")),
            other => {
                plan.note(LeftOut, &line, format!("{other}: its users cannot connect, and its rules allow nothing"))
            }
        }
    }
    let from_files = options.checks("files", &backends, plan);
    let from_server = options.checks("http", &backends, plan);
    if from_server.user || from_server.acl {
        server(plugin, from_server, &mut options, plan)?;
    }
    let users = if from_files.user { files::users(&mut options, root, plan)? } else { None };
    let acl_line = options.line("files_acl_path").or_else(|| options.line("acl_path")).filter(|_| from_files.acl);
    // Without an ACL file, the backend `files` allows everything if it is the only one.
    let needs_acl = acl_line.is_some() || !(from_server.acl || backends == ["files"]);
    let denies_wildcard_names = options.value("deny_special_chars", plan).as_deref() != Some("false");
    let fallback = files::Fallback { denies_wildcard_names, asks_server: from_server.acl };
    let acl = needs_acl.then(|| files::acl(acl_line.as_ref(), users.as_ref(), fallback, root, plan)).transpose()?;
    if acl.is_none() && denies_wildcard_names {
        plan.note(Wider, plugin, "clients with + or # in their id or username are not denied every topic");
    }
    if let Some(users) = users.as_ref().filter(|_| from_server.user) {
        plan.note(
            Differs,
            &users.what,
            "the server is not asked about their passwords, or whether they are superusers",
        );
    }
    for listener in listeners {
        if let (true, Some(line)) = &listener.anonymous {
            plan.note(Same, line, "go-auth refuses anonymous clients all the same");
        }
        listener.anonymous = (false, Some(plugin.clone()));
        listener.asks_for_passwords = from_server.user;
        listener.asks_for_permissions = from_server.acl;
        users.iter().for_each(|file| listener.add_users(file, plan));
        acl.iter().for_each(|file| listener.add_acl(file, plan));
    }
    Ok(())
}

/// The backend `http`.
fn server(plugin: &Line, checks: Checks, options: &mut Options<'_>, plan: &mut Plan) -> Result<(), Error> {
    let key = |leaf: &str| format!("access.http.{leaf}");
    plan.set(plugin, &key("format"), "go-auth");
    let scheme = if options.is_on("http_with_tls", plan) { "https" } else { "http" };
    let address = options.value("http_host", plan).zip(options.value("http_port", plan));
    let (host, port) = address.ok_or_else(|| plugin.wrong("a host and a port"))?;
    if ["127.0.0.1", "localhost"].contains(&host.as_str()) {
        plan.note(Differs, plugin, "its server is on Mosquitto's machine or container: each node must reach it");
    }
    let disabled = ["disable_superuser", "http_disable_superuser"].map(|name| options.is_on(name, plan));
    let has_superusers = checks.superuser && checks.user && !disabled.contains(&true);
    for (theirs, ours, is_used) in [
        ("getuser", "url", checks.user),
        ("aclcheck", "acl_url", checks.acl),
        ("superuser", "superuser_url", has_superusers),
    ] {
        match options.value(&format!("http_{theirs}_uri"), plan).filter(|_| is_used) {
            Some(path) => plan.put(&key(ours), format!("{scheme}://{host}:{port}{path}")),
            None if is_used && theirs != "superuser" => {
                return Err(plugin.wrong(&format!("auth_opt_http_{theirs}_uri")));
            }
            None => {}
        }
    }
    if let Some(mode) = options.value("http_response_mode", plan) {
        plan.put(&key("response"), mode);
    }
    if let Some(line) = options.line("http_timeout") {
        plan.set(&line, &key("timeout"), format!("{}s", line.word()));
    }
    if options.value("http_params_mode", plan).as_deref() == Some("form") {
        for leaf in ["headers", "acl_headers"] {
            plan.put(&key(leaf), vec!["content-type: application/x-www-form-urlencoded"]);
        }
    }
    if let Some(line) = options.line("http_method") {
        let is_get = line.word().eq_ignore_ascii_case("get");
        for leaf in ["method", "acl_method"] {
            plan.set_but(&line, &key(leaf), if is_get { "get" } else { "post" }, "check that the server accepts it");
        }
    }
    let has_cache = options.is_on("cache", plan);
    for (theirs, ours) in [("auth_cache_seconds", "cache"), ("acl_cache_seconds", "acl_cache")] {
        let given = options.value(theirs, plan).and_then(|seconds| seconds.parse().ok());
        let seconds = if has_cache { given.unwrap_or(DEFAULT_CACHE_SECONDS).min(MAX_CACHE_SECONDS) } else { 0 };
        plan.put(&key(ours), format!("{seconds}s"));
    }
    Ok(())
}
