//! Translates the authentication and authorization of each Mosquitto listener. Settings that all listeners share go
//! into `[access]`.

use rollcall_access::{Account, Policy, mosquitto};

use super::conf::{ConfLine, ConfLines};
use super::{plugins, remaining};
use crate::import::error::ImportError;
use crate::import::plan::ImportPlan;
use crate::import::report::ImportOutcome::{Different, MorePermissive, Skipped};
use crate::import::source::{self, PathResolver};

/// An imported listener's name, and its own security settings.
pub struct ListenerLines {
    pub name: String,
    pub lines: ConfLines,
}

/// A users file or ACL file, in a format that a node reads.
#[derive(Clone, Default)]
pub struct AccessFile {
    /// How the report refers to the file.
    pub subject: String,
    pub text: String,
    pub users: Vec<(String, Account)>,
    pub policies: Vec<(String, Policy)>,
}

/// The authentication and authorization of one listener, collected from its settings and plugins.
#[derive(Default)]
pub struct ListenerAccess {
    pub name: String,
    /// Whether anonymous clients may connect, and the line that sets this.
    pub anonymous: (bool, Option<ConfLine>),
    users: Option<AccessFile>,
    acl: Option<AccessFile>,
    pub has_dynamic_security: bool,
    /// Whether an HTTP server checks passwords.
    pub uses_http_authentication: bool,
    /// Whether an HTTP server authorizes publishes and subscriptions.
    pub uses_http_authorization: bool,
    /// Whether a database has passwords.
    pub uses_database: bool,
}

impl AccessFile {
    pub fn read_users(line: &ConfLine, root: &PathResolver) -> Result<Self, ImportError> {
        let path = root.resolve(&line.value);
        let text = placeholder_if_empty(source::read(&path)?);
        let users = mosquitto::parse_password_file(&text).map_err(|error| ImportError::input(path.display(), error))?;
        Ok(AccessFile { subject: format!("{line} (users: {})", users.len()), text, users, ..AccessFile::default() })
    }

    pub fn read_acl(line: &ConfLine, root: &PathResolver, plan: &mut ImportPlan) -> Result<Self, ImportError> {
        let path = root.resolve(&line.value);
        let text = placeholder_if_empty(source::read(&path)?);
        let policies = mosquitto::parse_acl_file(&text).map_err(|error| ImportError::input(path.display(), error))?;
        if mosquitto::content_lines(&text).any(|(_, rule)| rule.starts_with("pattern") && rule.contains('%')) {
            plan.note(Different, line, "a pattern allows nothing to a client whose %c or %u contains a /");
        }
        plan.note(Different, line, "a retained message stays when its publisher loses the right to publish it");
        Ok(AccessFile { subject: line.to_string(), text, policies, ..AccessFile::default() })
    }
}

/// Replaces empty text with a comment, because a node treats an empty file as one that is still being written.
pub fn placeholder_if_empty(text: String) -> String {
    if text.is_empty() { "# There are no entries.\n".into() } else { text }
}

impl ListenerAccess {
    /// Sets the listener's users file, or reports `file` as skipped if it already has one.
    pub fn add_users(&mut self, file: &AccessFile, plan: &mut ImportPlan) {
        match &self.users {
            Some(first) => {
                plan.note(Skipped, &file.subject, format!("a listener has one file of users: {}", first.subject))
            }
            None => self.users = Some(file.clone()),
        }
    }

    /// Sets the listener's ACL file, or reports `file` as skipped if it already has one.
    pub fn add_acl(&mut self, file: &AccessFile, plan: &mut ImportPlan) {
        match &self.acl {
            Some(first) => plan.note(Skipped, &file.subject, format!("a listener has one ACL file: {}", first.subject)),
            None => self.acl = Some(file.clone()),
        }
    }

    fn config_key(&self, leaf: &str) -> String {
        format!("listeners.{}.{leaf}", self.name)
    }

    fn has_accounts(&self) -> bool {
        self.users.is_some() || self.has_dynamic_security
    }

    fn uses_server(&self) -> bool {
        self.uses_database || self.uses_http_authentication || self.uses_http_authorization
    }

    fn auth_methods(&self) -> Vec<&'static str> {
        let methods = [
            (self.has_accounts(), "password"),
            (self.uses_database, "database"),
            (self.uses_http_authentication || self.uses_http_authorization, "http"),
        ];
        methods.into_iter().filter_map(|(is_used, method)| is_used.then_some(method)).collect()
    }
}

/// Translates the security settings of all listeners. `shared` has the lines that apply to all of them, and `has_no_listener`
/// is true if the configuration declares no listener.
pub fn translate(
    mut shared: ConfLines,
    mut listeners: Vec<ListenerLines>,
    has_no_listener: bool,
    root: &PathResolver,
    plan: &mut ImportPlan,
) -> Result<(), ImportError> {
    if listeners.is_empty() {
        // A node then has its default listener, which must not be more open than the old ones.
        listeners.push(ListenerLines { name: "tcp".into(), lines: ConfLines::default() });
    }
    let is_open_by_default = has_no_listener && shared.unprocessed.iter().all(|line| line.key.starts_with("allow_"));
    let plugins = plugins::take_plugins(&mut shared, &mut listeners, plan);
    let keys = ["allow_anonymous", "allow_zero_length_clientid", "password_file", "acl_file"];
    let common = ConfLines {
        unprocessed: keys.into_iter().filter_map(|key| shared.take(key)).collect(),
        overridden: Vec::new(),
    };
    let mut listener_access = Vec::new();
    for listener in &mut listeners {
        listener_access.push(read_listener_access(listener, &common, is_open_by_default, root, plan)?);
    }
    let has_plain_files: Vec<_> =
        listener_access.iter().map(|access| access.users.is_some() || access.acl.is_some()).collect();
    plugins::translate(plugins, &mut listener_access, root, plan)?;
    for (listener, has_files) in listener_access.iter().zip(has_plain_files) {
        if has_files && (listener.has_dynamic_security || listener.uses_server()) {
            plan.note(
                MorePermissive,
                "a plugin together with files",
                "the rules of each apply to the users of both: check them",
            );
        }
    }
    plan.set("a publish that is not allowed", "access.deny_action", "drop");
    translate_anonymous(&listener_access, plan);
    translate_auth_methods(&listener_access, plan);
    if let Some(file) = add_access_files(&listener_access, "users", |listener| listener.users.as_ref(), plan) {
        plan.file_users.clone_from(&file.users);
    }
    if let Some(file) = add_access_files(&listener_access, "acl", |listener| listener.acl.as_ref(), plan) {
        plan.file_policies.clone_from(&file.policies);
    }
    listeners.iter().map(|listener| &listener.lines).chain([&shared]).for_each(|lines| remaining::report(lines, plan));
    Ok(())
}

/// Collects a listener's access settings from its own lines, or else from the `common` ones, and reads its files.
fn read_listener_access(
    listener: &mut ListenerLines,
    common: &ConfLines,
    is_open_by_default: bool,
    root: &PathResolver,
    plan: &mut ImportPlan,
) -> Result<ListenerAccess, ImportError> {
    let mut access = ListenerAccess { name: listener.name.clone(), ..ListenerAccess::default() };
    let mut take = |key: &str| listener.lines.take(key).or_else(|| common.get(key).cloned());
    let anonymous = match (take("listener_allow_anonymous"), take("allow_anonymous")) {
        (Some(own), Some(general)) => {
            plan.note(Different, general, format!("{own} replaces it on its listener"));
            Some(own)
        }
        (own, general) => own.or(general),
    };
    access.anonymous = (anonymous.as_ref().map_or(Ok(is_open_by_default), ConfLine::parse_bool)?, anonymous);
    if let Some(line) = take("allow_zero_length_clientid") {
        plan.set(&line, &access.config_key("client_id_required"), !line.parse_bool()?);
    }
    access.users = take("password_file").map(|line| AccessFile::read_users(&line, root)).transpose()?;
    access.acl = take("acl_file").map(|line| AccessFile::read_acl(&line, root, plan)).transpose()?;
    Ok(access)
}

/// Sets whether anonymous clients may connect, and how unknown usernames are treated.
fn translate_anonymous(listener_access: &[ListenerAccess], plan: &mut ImportPlan) {
    let is_uniform = listener_access.iter().all(|listener| listener.anonymous.0 == listener_access[0].anonymous.0);
    if !is_uniform {
        // For listeners that are added later.
        plan.set_unreported("access.anonymous", false);
    }
    for listener in listener_access {
        let key = if is_uniform { "access.anonymous".to_owned() } else { listener.config_key("anonymous") };
        let (is_anonymous, line) = &listener.anonymous;
        match line {
            Some(line) => plan.set(line, &key, *is_anonymous),
            None if *is_anonymous => plan.set("no allow_anonymous", &key, true),
            None => {
                _ = plan.set_with_difference(
                    "no allow_anonymous",
                    &key,
                    false,
                    "as in Mosquitto 2; version 1.6 allowed them",
                )
            }
        }
        if !is_anonymous {
            continue;
        }
        // Mosquitto trusts any username if nothing can verify it, and rejects unknown ones otherwise.
        if listener.has_accounts() || listener.uses_http_authentication {
            plan.set("an unknown username", &listener.config_key("unknown_username"), "refuse");
        } else if listener.acl.is_some() {
            plan.set("a username without a password", &listener.config_key("unknown_username"), "trust");
        }
    }
}

/// Sets each listener's `authentication` if they differ, because registry users and the HTTP server otherwise apply to
/// every listener.
fn translate_auth_methods(listener_access: &[ListenerAccess], plan: &mut ImportPlan) {
    let has_registry_users = listener_access.iter().any(|listener| listener.has_dynamic_security);
    let has_server = listener_access.iter().any(ListenerAccess::uses_server);
    if !has_registry_users && !has_server {
        return;
    }
    for listener in listener_access {
        if listener_access.iter().any(|other| other.auth_methods() != listener.auth_methods()) {
            plan.set_unreported(&listener.config_key("authentication"), listener.auth_methods());
        }
        if let Some(file) = listener.users.as_ref().filter(|_| has_registry_users && !listener.has_dynamic_security) {
            plan.note(MorePermissive, &file.subject, "the users of dynamic security can connect to this listener too");
        }
    }
}

/// Adds the listeners' users files or ACL files to the plan. Returns the file if all listeners share the same one.
fn add_access_files<'a>(
    listener_access: &'a [ListenerAccess],
    kind: &str,
    file_of: fn(&ListenerAccess) -> Option<&AccessFile>,
    plan: &mut ImportPlan,
) -> Option<&'a AccessFile> {
    let text_of = |listener: &'a ListenerAccess| file_of(listener).map(|file| file.text.as_str());
    let is_uniform = listener_access.iter().all(|listener| text_of(listener) == text_of(&listener_access[0]));
    let mut copies = Vec::new();
    for listener in listener_access {
        let Some(file) = file_of(listener) else { continue };
        let index = copies.iter().position(|text| *text == &file.text).unwrap_or(copies.len());
        if index == copies.len() {
            copies.push(&file.text);
        }
        let name = if index == 0 { kind.to_owned() } else { format!("{kind}-{}", index + 1) };
        let key = if is_uniform { format!("access.{kind}_file") } else { listener.config_key(&format!("{kind}_file")) };
        plan.add_file(&file.subject, &key, &name, file.text.clone());
    }
    file_of(&listener_access[0]).filter(|_| is_uniform)
}
