//! The broker-independent result of a translation: the configuration to write, the data to upload, and the report.

use std::collections::{BTreeMap, BTreeSet};
use std::error::Error;
use std::fmt::Display;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::rc::Rc;

use rollcall_access::{Account, BlockRule, MAX_NAME_CHARS, Policy};
use rollcall_config::{
    Config, ConfigError, ConfigSources, EffectiveConfig, addresses_conflict, format_size, parse_size,
};
use rollcall_proto::topic;
use rollcall_util::glob;
use serde_json::{Value, json};

use super::report::{ImportOutcome, ImportReport};
use super::stored::{ImportedMessage, ImportedSession};

/// The priority of imported rules, whose names keep them in order. The rules of an ACL file come after them.
const RULE_PRIORITY: u32 = 500;
/// The priority of the catch-all policies that apply if no rule matches.
pub const FALLBACK_PRIORITY: u32 = 2_000;

/// Everything that an import will write and upload.
///
/// Methods that take a `subject` also add a report row, in which `subject` names the source broker's setting.
#[derive(Default)]
pub struct ImportPlan {
    pub report: ImportReport,
    /// The configuration to write, by full key name.
    pub settings: BTreeMap<String, toml::Value>,
    /// The keys in `settings` that later translations must not change.
    pub fixed_keys: BTreeSet<String>,
    /// The name and contents of each file to write, by the key that references it.
    pub files: BTreeMap<String, (String, String)>,
    /// The users in `files`. Like `file_policies`, they are only uploaded to a cluster that does not read such a file.
    pub file_users: Vec<(String, Account)>,
    /// The policies of the ACL file in `files`.
    pub file_policies: Vec<(String, Policy)>,
    /// The users to upload to the registry, by name.
    pub users: BTreeMap<String, Account>,
    /// The policies to upload to the registry, with their names.
    pub policies: Vec<(String, Policy)>,
    pub block_rules: Vec<(String, BlockRule)>,
    pub retained: Vec<Rc<ImportedMessage>>,
    pub sessions: BTreeMap<String, ImportedSession>,
    /// Whether the written configuration denies all connections, and the upload ends with a policy that allows them. No
    /// client can then connect before all rules are in place.
    pub defers_connect_policy: bool,
    /// Whether a policy must protect `$events/…` even if no other one is imported.
    pub needs_event_policy: bool,
    /// The names of the listeners added so far.
    pub listeners: Vec<String>,
    /// The listeners to which `add_policy` currently restricts new policies. Empty means all.
    pub policy_scope: Vec<String>,
    /// Whether `--copy-tls-files` was given.
    pub copies_tls_files: bool,
    /// The source broker's files that the configuration references in place.
    pub referenced_files: BTreeSet<PathBuf>,
}

impl ImportPlan {
    /// Adds a row to the report.
    pub fn note(&mut self, outcome: ImportOutcome, subject: impl Display, result: impl Display) {
        self.report.add(outcome, &subject.to_string(), &result.to_string());
    }

    /// Sets a key without validating or reporting it. `listeners.*.…` sets it on all listeners that do not have it yet.
    pub fn set_unreported(&mut self, key: &str, value: impl Into<toml::Value>) {
        let value = value.into();
        if self.fixed_keys.contains(key) {
            return;
        }
        if !key.contains('*') {
            self.settings.insert(key.to_owned(), value);
            return;
        }
        for name in &self.listeners {
            self.settings.entry(key.replace('*', name)).or_insert_with(|| value.clone());
        }
    }

    /// Sets a key that means the same as `subject`, and reports it as unchanged.
    pub fn set(&mut self, subject: impl Display, key: &str, value: impl Into<toml::Value>) {
        self.set_with_difference(subject, key, value, "");
    }

    /// Sets a key, and reports how it differs from `subject`, if `difference` is not empty. If the value is invalid for
    /// the key, reports it as skipped and returns false.
    pub fn set_with_difference(
        &mut self,
        subject: impl Display,
        key: &str,
        value: impl Into<toml::Value>,
        difference: &str,
    ) -> bool {
        let outcome = if difference.is_empty() { ImportOutcome::Unchanged } else { ImportOutcome::Different };
        self.set_with_outcome(subject, key, value.into(), outcome, difference)
    }

    /// Like [`Self::set_with_difference`], but reports a valid value under `outcome`.
    pub fn set_with_outcome(
        &mut self,
        subject: impl Display,
        key: &str,
        value: toml::Value,
        outcome: ImportOutcome,
        difference: &str,
    ) -> bool {
        if let Some(allowed) = allowed_values_if_invalid(key, &value) {
            self.note(ImportOutcome::Skipped, subject, format!("{key} must be {allowed}"));
            return false;
        }
        let may_be_secret = ["secret", "url", "jwks"].iter().any(|end| key.ends_with(end));
        let shown = if may_be_secret { key.to_owned() } else { format!("{key} = {value}") };
        match difference {
            "" => self.note(outcome, subject, shown),
            _ => self.note(outcome, subject, format!("{shown}: {difference}")),
        }
        self.set_unreported(key, value);
        true
    }

    /// Sets a key that restricts clients. An invalid value is reported as more permissive, because the restriction is
    /// lost.
    pub fn set_limit(&mut self, subject: impl Display, key: &str, value: impl Into<toml::Value>, difference: &str) {
        let value = value.into();
        match allowed_values_if_invalid(key, &value) {
            Some(allowed) => self.note(
                ImportOutcome::MorePermissive,
                subject,
                format!("the default applies, as {key} must be {allowed}"),
            ),
            None => _ = self.set_with_difference(subject, key, value, difference),
        }
    }

    /// Adds a file called `name` to the output directory, and points `key` to it.
    pub fn add_file(&mut self, subject: impl Display, key: &str, name: &str, text: String) {
        self.note(ImportOutcome::Unchanged, subject, format!("{key}, as the file {name}"));
        self.files.insert(key.to_owned(), (name.to_owned(), text));
    }

    /// Adds a listener, and returns its name: the type, followed by a number from the second listener of that type on.
    pub fn add_listener(&mut self, kind: &str) -> String {
        let same = self.listeners.iter().filter(|name| name.split('-').next() == Some(kind)).count();
        let name = if same == 0 { kind.to_owned() } else { format!("{kind}-{}", same + 1) };
        self.set_unreported(&format!("listeners.{name}.type"), kind);
        self.listeners.push(name.clone());
        name
    }

    /// Enables the PROXY protocol on a listener. Other brokers trust any sender, so this trusts loopback and reports
    /// that the load balancer must be added.
    pub fn set_proxy_protocol(&mut self, subject: impl Display, listener: &str, version: &str) {
        let advice = "add your load balancer to trusted_proxies";
        self.set_with_difference(subject, &format!("listeners.{listener}.proxy_protocol"), version, advice);
        self.set_unreported(&format!("listeners.{listener}.trusted_proxies"), vec!["127.0.0.1"]);
    }

    /// Returns whether a policy names a topic other than `#`.
    pub fn has_topic_rules(&self) -> bool {
        let mut policies = self.policies.iter().chain(&self.file_policies);
        policies
            .any(|(_, policy)| json!(policy)["resources"].as_array().into_iter().flatten().any(|filter| filter != "#"))
    }

    /// Makes a listener refuse all clients, because `subject` decides who they are and has no equivalent.
    pub fn close_listener(&mut self, subject: impl Display, listener: &str, reason: &str) {
        let result = format!(
            "{reason}, so the listener {listener} refuses all clients until you change its anonymous, authentication \
             or tls.client_cert_authenticates"
        );
        self.note(ImportOutcome::Different, subject, result);
        self.set_fixed(&format!("listeners.{listener}.anonymous"), false);
        self.set_fixed(&format!("listeners.{listener}.authentication"), Vec::<String>::new());
        self.set_fixed(&format!("listeners.{listener}.tls.client_cert_authenticates"), false);
    }

    /// Sets a key without reporting it, and keeps later translations from changing it.
    pub fn set_fixed(&mut self, key: &str, value: impl Into<toml::Value>) {
        self.settings.insert(key.to_owned(), value.into());
        self.fixed_keys.insert(key.to_owned());
    }

    /// Adds a user, or reports it as skipped if its name or password hash is invalid.
    pub fn add_user(&mut self, name: &str, password_hash: &str, superuser: bool) {
        let is_valid_name = (1..=MAX_NAME_CHARS).contains(&name.chars().count()) && !name.contains(char::is_control);
        match Account::with_hash(password_hash) {
            Ok(mut account) if is_valid_name => {
                account.superuser = superuser;
                self.users.insert(name.to_owned(), account);
            }
            Ok(_) => {
                self.skip_user(name, format!("a name has 1 to {MAX_NAME_CHARS} characters, and no control characters"));
            }
            Err(error) => self.skip_user(name, error),
        }
    }

    /// Reports that a user is not imported.
    pub fn skip_user(&mut self, name: &str, reason: impl Display) {
        self.note(ImportOutcome::Skipped, format!("the user {name}"), reason);
    }

    /// Appends a policy. An invalid allow policy is skipped, while an invalid deny policy is broadened until it is
    /// valid.
    pub fn add_policy(&mut self, subject: &str, mut policy: Value) {
        let is_deny = policy["effect"] == "deny";
        if policy.get("priority").is_none() {
            policy["priority"] = RULE_PRIORITY.into();
        }
        let mut resources = policy["resources"].as_array().into_iter().flatten().filter_map(Value::as_str);
        if resources.any(|resource| resource.starts_with(topic::SHARE_PREFIX)) {
            let result = "a rule for $share/… decides who may join, and the rules for the group's topics apply too";
            self.note(ImportOutcome::Different, subject, result);
        }
        match parse_policy(policy.clone()) {
            Ok(parsed) => self.policies.push((self.next_policy_name(), parsed.on_listeners(self.policy_scope.clone()))),
            Err(reason) if is_deny => {
                self.note(
                    ImportOutcome::Different,
                    subject,
                    format!("{reason}; the policy {} denies more", self.next_policy_name()),
                );
                let removed_condition = policy.as_object_mut().and_then(|fields| {
                    fields.remove("match");
                    ["ip", "qos", "resources"].into_iter().find_map(|field| fields.remove(field))
                });
                if removed_condition.is_some() {
                    self.add_policy(subject, policy);
                }
            }
            Err(reason) => self.note(ImportOutcome::Skipped, subject, reason),
        }
    }

    /// Returns the name that the next added policy will get.
    pub fn next_policy_name(&self) -> String {
        format!("imported-{:07}", self.policies.len() + 1)
    }

    /// Adds a block rule, or reports that it is invalid and no longer blocks anyone.
    pub fn add_block_rule(&mut self, subject: &str, block: Value) {
        match parse_block_rule(block) {
            Ok(rule) => self.block_rules.push((format!("imported-{:07}", self.block_rules.len() + 1), rule)),
            Err(reason) => {
                self.note(ImportOutcome::MorePermissive, subject, format!("it is no longer blocked: {reason}"))
            }
        }
    }

    /// Adds a retained message, or reports it as skipped if the cluster would reject it.
    pub fn add_retained(&mut self, message: Rc<ImportedMessage>) {
        match message.rejection_reason() {
            Some(reason) => {
                self.note(ImportOutcome::Skipped, format!("the retained message {}", message.topic), reason)
            }
            None => self.retained.push(message),
        }
    }

    /// Adds the policies, settings and warnings that depend on the whole plan. Call it once, after the translation.
    pub fn finish(&mut self) {
        if self.listeners.is_empty() {
            self.note(
                ImportOutcome::MorePermissive,
                "listeners",
                "none is taken over, so a node listens on 127.0.0.1:1883",
            );
        }
        if !self.policies.is_empty() || self.needs_event_policy {
            let resources = topic::EVENT_TOPIC_ROOTS.map(|events| format!("{events}/#"));
            let events = json!({
                "priority": RULE_PRIORITY - 1, "effect": "deny", "actions": ["sub"], "resources": resources, "match": "within",
            });
            let result = format!("the policy {} keeps clients from reading who connects", self.next_policy_name());
            self.note(ImportOutcome::Different, "$events/…", result);
            self.add_policy("$events/…", events);
        } else if !self.listeners.iter().all(|name| self.has_acl_file(name)) || self.listeners.is_empty() {
            self.note(
                ImportOutcome::MorePermissive,
                "$events/…",
                "no policy keeps clients from reading there who connects",
            );
        }
        let has_rules = !self.policies.is_empty() || !self.block_rules.is_empty();
        // An HTTP login lets a client connect without any policy.
        let has_http_login = self.settings.contains_key("access.http.url");
        if self.defers_connect_policy {
            let difference = if has_http_login {
                "finish the import with --url before you move clients: until then, those whom the HTTP server admits can connect, but their messages are dropped"
            } else {
                "nobody can connect until the import with --url is done"
            };
            self.set_with_difference("connecting", "access.default", "deny", difference);
        }
        if has_rules && (has_http_login || !self.defers_connect_policy) {
            self.note(
                ImportOutcome::MorePermissive,
                "policies and block rules",
                "they only apply after the import with --url",
            );
        }
        if self
            .settings
            .keys()
            .chain(self.files.keys())
            .any(|key| key.starts_with("listeners.") && key.ends_with(".tls.cert"))
        {
            let result = "clients need TLS 1.2 or 1.3 with ECDHE and GCM or ChaCha20, and a valid server name or none";
            self.note(ImportOutcome::Different, "TLS", result);
        }
        let Ok(EffectiveConfig { config: defaults, .. }) = EffectiveConfig::load(&ConfigSources::default()) else {
            return;
        };
        self.avoid_used_port("the HTTP interface", "http.bind", defaults.http.bind);
        self.avoid_used_port("the links between nodes", "cluster.rpc_bind", defaults.cluster.rpc_bind);
        self.raise_limits(&defaults);
    }

    fn has_acl_file(&self, listener: &str) -> bool {
        self.files.contains_key("access.acl_file") || self.files.contains_key(&format!("listeners.{listener}.acl_file"))
    }

    /// Moves the bind address in `key` to the next free port, if a listener or a local server in the settings uses its
    /// default.
    fn avoid_used_port(&mut self, subject: &str, key: &str, default: SocketAddr) {
        let is_used = |address: SocketAddr| {
            let local = ["127.0.0.1", "localhost"].map(|host| format!("://{host}:{}", address.port()));
            self.settings.values().filter_map(toml::Value::as_str).any(|value| match value.parse() {
                Ok(bind) => addresses_conflict(bind, address),
                Err(_) => local.iter().any(|server| value.contains(server)),
            })
        };
        let mut candidates = (default.port()..u16::MAX).map(|port| SocketAddr::new(default.ip(), port));
        let Some(free) = candidates.find(|address| !is_used(*address)).filter(|free| *free != default) else { return };
        let advice = if key == "http.bind" { format!(", so write --url http://{free}") } else { String::new() };
        self.set_with_difference(
            subject,
            key,
            free.to_string(),
            &format!("the port {} is in use{advice}", default.port()),
        );
    }

    /// Raises the limits that are too low for the imported packets, queues and retained messages.
    fn raise_limits(&mut self, defaults: &Config) {
        let size = |value: &toml::Value| value.as_str().and_then(parse_size);
        let packets = self.settings.iter().filter(|(key, _)| key.ends_with(".max_packet_size"));
        let packet = packets.filter_map(|(_, value)| size(value)).max();
        let packet = packet.or(defaults.listeners.values().map(|listener| listener.max_packet_size).max()).unwrap_or(0);
        let stored = self
            .sessions
            .values()
            .map(ImportedSession::size_bytes)
            .chain(self.retained.iter().map(|message| message.size_bytes()));
        let stored = stored.max().unwrap_or(0) as u64;
        for (key, default, needed) in [
            ("inbox.max_bytes", defaults.inbox.max_bytes, packet.max(stored)),
            ("cluster.link_window_bytes", defaults.cluster.link_window_bytes, packet),
        ] {
            if needed > self.settings.get(key).and_then(size).unwrap_or(default) {
                self.set_with_difference(
                    "the largest packet or queue",
                    key,
                    format_size(needed.next_power_of_two()),
                    "raised to fit",
                );
            }
        }
        let max_queue_length = self.sessions.values().map(|session| session.messages.len()).max().unwrap_or(0) as i64;
        let configured_limit = self.settings.get("inbox.max_messages").and_then(toml::Value::as_integer);
        if max_queue_length > configured_limit.unwrap_or(defaults.inbox.max_messages as i64) {
            self.set_with_difference("the longest queue", "inbox.max_messages", max_queue_length, "raised to fit");
        }
    }
}

/// Deserializes and validates a policy. The error is only displayed.
pub fn parse_policy(json: Value) -> Result<Policy, Box<dyn Error>> {
    let policy: Policy = serde_json::from_value(json)?;
    policy.check()?;
    Ok(policy)
}

/// Deserializes and validates a block rule. The error is only displayed.
fn parse_block_rule(json: Value) -> Result<BlockRule, Box<dyn Error>> {
    let rule: BlockRule = serde_json::from_value(json)?;
    rule.check()?;
    Ok(rule)
}

/// Validates `value` for `key`, and returns the description of the allowed values if it is invalid.
fn allowed_values_if_invalid(key: &str, value: &toml::Value) -> Option<String> {
    let text = value.as_str().map_or_else(|| value.to_string(), str::to_owned);
    let sources =
        ConfigSources { set: vec![format!("{}={text}", key.replace('*', "tcp"))], ..ConfigSources::default() };
    let mut errors = EffectiveConfig::load(&sources).err()?.0.into_iter();
    errors.find_map(|error| if let ConfigError::InvalidValue { allowed, .. } = error { Some(allowed) } else { None })
}

/// Returns the policy or block rule fields that match exactly this `username` or `client_id`, even if it contains
/// wildcards.
pub fn exact_match(field: &str, name: &str) -> Value {
    if glob::has_wildcard(name) { json!({ field: name, "literal": true }) } else { json!({ field: name }) }
}

/// Merges two JSON objects. The fields of `overrides` take precedence.
pub fn merge_objects(base: &Value, overrides: &Value) -> Value {
    let fields = [base, overrides].into_iter().filter_map(Value::as_object).flatten();
    fields.map(|(name, value)| (name.clone(), value.clone())).collect()
}
