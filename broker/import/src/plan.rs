//! Everything that an import is going to do, whichever broker it comes from.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::rc::Rc;

use rollcall_access::{Account, Block, LONGEST_NAME, Policy};
use rollcall_config::{Config, Effective, Problem, Sources, collide, format_size, parse_size};
use rollcall_proto::topic;
use rollcall_util::glob;
use serde_json::{Value, json};

use super::report::{Report, Verdict};
use super::stored::{Message, Session};

/// The priority of imported rules, which their names keep in order. Those of an ACL file come after them.
const RULES: u32 = 500;
/// The priority of what applies if no rule fits.
pub const LAST: u32 = 2_000;

#[derive(Default)]
pub struct Plan {
    pub report: Report,
    /// Our configuration, by the full names of its keys.
    pub settings: BTreeMap<String, toml::Value>,
    /// By the key that names it: the name of a file, and its text.
    pub files: BTreeMap<String, (String, String)>,
    /// Users and policies that are in `files`. They only go into a cluster that does not read such files.
    pub file_users: Vec<(String, Account)>,
    pub file_policies: Vec<(String, Policy)>,
    pub users: BTreeMap<String, Account>,
    pub policies: Vec<(String, Policy)>,
    pub blocks: Vec<(String, Block)>,
    pub retained: Vec<Rc<Message>>,
    pub sessions: BTreeMap<String, Session>,
    /// The configuration lets nobody connect: the import's last policy does, when all rules are there.
    pub opens_last: bool,
    /// The names of the listeners.
    pub listeners: Vec<String>,
    /// The listeners that new policies apply to. Empty: all.
    pub scope: Vec<String>,
    /// `--copy-tls-files`.
    pub copies_tls_files: bool,
    /// Files of the old broker that the configuration names.
    pub referenced_files: BTreeSet<PathBuf>,
}

impl Plan {
    pub fn note(&mut self, verdict: Verdict, what: impl Display, result: impl Display) {
        self.report.add(verdict, &what.to_string(), &result.to_string());
    }

    /// Sets a key without a row in the table. `listeners.*.…` sets it for all listeners that do not have it yet.
    pub fn put(&mut self, key: &str, value: impl Into<toml::Value>) {
        let value = value.into();
        if !key.contains('*') {
            self.settings.insert(key.to_owned(), value);
            return;
        }
        for name in &self.listeners {
            self.settings.entry(key.replace('*', name)).or_insert_with(|| value.clone());
        }
    }

    /// Sets a key that means the same as `what`.
    pub fn set(&mut self, what: impl Display, key: &str, value: impl Into<toml::Value>) {
        self.set_but(what, key, value, "");
    }

    /// Sets a key, unless the value is not allowed here. Returns whether it is.
    pub fn set_but(&mut self, what: impl Display, key: &str, value: impl Into<toml::Value>, difference: &str) -> bool {
        let value = value.into();
        if let Some(allowed) = refusal(key, &value) {
            self.note(Verdict::LeftOut, what, format!("{key} must be {allowed}"));
            return false;
        }
        let may_be_secret = ["secret", "url", "jwks"].iter().any(|end| key.ends_with(end));
        let shown = if may_be_secret { key.to_owned() } else { format!("{key} = {value}") };
        match difference {
            "" => self.note(Verdict::Same, what, shown),
            _ => self.note(Verdict::Differs, what, format!("{shown}: {difference}")),
        }
        self.put(key, value);
        true
    }

    /// Sets a key that restricts clients. If the value is not allowed here, they are no longer restricted.
    pub fn set_limit(&mut self, what: impl Display, key: &str, value: impl Into<toml::Value>, difference: &str) {
        let value = value.into();
        match refusal(key, &value) {
            Some(allowed) => {
                self.note(Verdict::Wider, what, format!("the default applies, as {key} must be {allowed}"))
            }
            None => _ = self.set_but(what, key, value, difference),
        }
    }

    pub fn file(&mut self, what: impl Display, key: &str, name: &str, text: String) {
        self.note(Verdict::Same, what, format!("{key}, as the file {name}"));
        self.files.insert(key.to_owned(), (name.to_owned(), text));
    }

    /// Adds a listener, and returns its name: the first one of each type is called like the type.
    pub fn listener(&mut self, kind: &str) -> String {
        let same = self.listeners.iter().filter(|name| name.split('-').next() == Some(kind)).count();
        let name = if same == 0 { kind.to_owned() } else { format!("{kind}-{}", same + 1) };
        self.put(&format!("listeners.{name}.type"), kind);
        self.listeners.push(name.clone());
        name
    }

    /// Other brokers believe a PROXY header from anybody.
    pub fn proxy_protocol(&mut self, what: impl Display, listener: &str, version: &str) {
        let advice = "add your load balancer to trusted_proxies";
        self.set_but(what, &format!("listeners.{listener}.proxy_protocol"), version, advice);
        self.put(&format!("listeners.{listener}.trusted_proxies"), vec!["127.0.0.1"]);
    }

    pub fn user(&mut self, name: &str, hash: Result<String, String>, superuser: bool) {
        let is_name = (1..=LONGEST_NAME).contains(&name.chars().count()) && !name.contains(char::is_control);
        let why = match hash.and_then(|hash| Account::with_hash(&hash)) {
            Ok(mut account) if is_name => {
                account.superuser = superuser;
                self.users.insert(name.to_owned(), account);
                return;
            }
            Ok(_) => format!("a name has 1 to {LONGEST_NAME} characters, and no control characters"),
            Err(why) => why,
        };
        self.note(Verdict::LeftOut, format!("the user {name}"), why);
    }

    /// Adds a policy after the earlier ones. One that denies is never left out: then it denies more.
    pub fn policy(&mut self, what: &str, mut policy: Value) {
        let is_deny = policy["effect"] == "deny";
        if policy.get("priority").is_none() {
            policy["priority"] = RULES.into();
        }
        let mut resources = policy["resources"].as_array().into_iter().flatten().filter_map(Value::as_str);
        if resources.any(|resource| resource.starts_with(topic::SHARE_PREFIX)) {
            let verdict = if is_deny { Verdict::Wider } else { Verdict::Differs };
            self.note(verdict, what, "a rule for $share/… has no effect: the filter after the group's name counts");
        }
        let read = serde_json::from_value::<Policy>(policy.clone()).map_err(|error| error.to_string());
        match read.and_then(|read| read.check().map(|()| read)) {
            Ok(read) => self.policies.push((self.next_policy(), read.on_listeners(self.scope.clone()))),
            Err(why) if is_deny => {
                self.note(Verdict::Differs, what, format!("{why}; the policy {} denies more", self.next_policy()));
                let narrowing = policy.as_object_mut().and_then(|fields| {
                    fields.remove("match");
                    ["ip", "qos", "resources"].into_iter().find_map(|field| fields.remove(field))
                });
                if narrowing.is_some() {
                    self.policy(what, policy);
                }
            }
            Err(why) => self.note(Verdict::LeftOut, what, why),
        }
    }

    /// The name that the next policy gets.
    pub fn next_policy(&self) -> String {
        format!("imported-{:07}", self.policies.len() + 1)
    }

    pub fn block(&mut self, what: &str, block: Value) {
        let read = serde_json::from_value::<Block>(block).map_err(|error| error.to_string());
        match read.and_then(|read| read.check().map(|()| read)) {
            Ok(read) => self.blocks.push((format!("imported-{:07}", self.blocks.len() + 1), read)),
            Err(why) => self.note(Verdict::Wider, what, format!("it is no longer blocked: {why}")),
        }
    }

    pub fn retain(&mut self, message: Rc<Message>) {
        match message.flaw() {
            Some(why) => self.note(Verdict::LeftOut, format!("the retained message {}", message.topic), why),
            None => self.retained.push(message),
        }
    }

    /// Adds what follows from the plan as a whole.
    pub fn finish(&mut self) {
        if self.listeners.is_empty() {
            self.note(Verdict::Wider, "listeners", "none is taken over, so a node listens on 127.0.0.1:1883");
        }
        if !self.policies.is_empty() {
            let resources = topic::EVENTS.map(|events| format!("{events}/#"));
            let events = json!({
                "priority": RULES - 1, "effect": "deny", "actions": ["sub"], "resources": resources, "match": "within",
            });
            let result = format!("the policy {} keeps clients from reading who connects", self.next_policy());
            self.note(Verdict::Differs, "$events/…", result);
            self.policy("$events/…", events);
        } else if !self.listeners.iter().all(|name| self.has_acl_file(name)) || self.listeners.is_empty() {
            self.note(Verdict::Wider, "$events/…", "no policy keeps clients from reading there who connects");
        }
        let has_rules = !self.policies.is_empty() || !self.blocks.is_empty();
        if self.opens_last {
            self.set_but(
                "connecting",
                "access.default",
                "deny",
                "nobody can connect until the import with --url is done",
            );
        } else if has_rules {
            self.note(Verdict::Wider, "policies and block rules", "they only apply after the import with --url");
        }
        if self
            .settings
            .keys()
            .chain(self.files.keys())
            .any(|key| key.starts_with("listeners.") && key.ends_with(".tls.cert"))
        {
            let result = "clients need TLS 1.2 or 1.3 with ECDHE and GCM or ChaCha20, and a valid server name or none";
            self.note(Verdict::Differs, "TLS", result);
        }
        let Ok(Effective { config: defaults, .. }) = Effective::load(&Sources::default()) else { return };
        self.avoid_used_port("the HTTP interface", "http.bind", defaults.http.bind);
        self.avoid_used_port("the links between nodes", "cluster.rpc_bind", defaults.cluster.rpc_bind);
        self.make_room(&defaults);
    }

    fn has_acl_file(&self, listener: &str) -> bool {
        self.files.contains_key("access.acl_file") || self.files.contains_key(&format!("listeners.{listener}.acl_file"))
    }

    /// Moves one of the node's own servers to the next free port, if a listener or a server on this machine has its default.
    fn avoid_used_port(&mut self, what: &str, key: &str, default: SocketAddr) {
        let is_used = |address: SocketAddr| {
            let local = ["127.0.0.1", "localhost"].map(|host| format!("://{host}:{}", address.port()));
            self.settings.values().filter_map(toml::Value::as_str).any(|value| match value.parse() {
                Ok(bind) => collide(bind, address),
                Err(_) => local.iter().any(|server| value.contains(server)),
            })
        };
        let mut candidates = (default.port()..u16::MAX).map(|port| SocketAddr::new(default.ip(), port));
        let Some(free) = candidates.find(|address| !is_used(*address)).filter(|free| *free != default) else { return };
        let advice = if key == "http.bind" { format!(", so write --url http://{free}") } else { String::new() };
        self.set_but(what, key, free.to_string(), &format!("the port {} is in use{advice}", default.port()));
    }

    /// Raises limits that are too low for what is imported, or for each other.
    fn make_room(&mut self, defaults: &Config) {
        let size = |value: &toml::Value| value.as_str().and_then(parse_size);
        let packets = self.settings.iter().filter(|(key, _)| key.ends_with(".max_packet"));
        let packet = packets.filter_map(|(_, value)| size(value)).max();
        let packet = packet.or(defaults.listeners.values().map(|listener| listener.max_packet).max()).unwrap_or(0);
        let stored = self.sessions.values().map(Session::size).chain(self.retained.iter().map(|one| one.size()));
        let stored = stored.max().unwrap_or(0) as u64;
        for (key, default, needed) in [
            ("inbox.max_bytes", defaults.inbox.max_bytes, packet.max(stored)),
            ("cluster.link_window_bytes", defaults.cluster.link_window_bytes, packet),
        ] {
            if needed > self.settings.get(key).and_then(size).unwrap_or(default) {
                self.set_but(
                    "the largest packet or queue",
                    key,
                    format_size(needed.next_power_of_two()),
                    "raised to fit",
                );
            }
        }
        let longest = self.sessions.values().map(|session| session.messages.len()).max().unwrap_or(0) as i64;
        let most = self.settings.get("inbox.max_messages").and_then(toml::Value::as_integer);
        if longest > most.unwrap_or(defaults.inbox.max_messages as i64) {
            self.set_but("the longest queue", "inbox.max_messages", longest, "raised to fit");
        }
    }
}

/// What is allowed for a key, if this value is not.
fn refusal(key: &str, value: &toml::Value) -> Option<String> {
    let text = value.as_str().map_or_else(|| value.to_string(), str::to_owned);
    let sources = Sources { set: vec![format!("{}={text}", key.replace('*', "tcp"))], ..Sources::default() };
    let mut problems = Effective::load(&sources).err()?.0.into_iter();
    problems.find_map(|problem| if let Problem::Value { allowed, .. } = problem { Some(allowed) } else { None })
}

/// The fields of a policy or a block rule for exactly this `username` or `client_id`.
pub fn exactly(field: &str, name: &str) -> Value {
    if glob::has_wildcard(name) { json!({ field: name, "literal": true }) } else { json!({ field: name }) }
}

/// An object with the fields of both.
pub fn joined(one: &Value, other: &Value) -> Value {
    let fields = [one, other].into_iter().filter_map(Value::as_object).flatten();
    fields.map(|(name, value)| (name.clone(), value.clone())).collect()
}
