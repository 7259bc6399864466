//! Finds Mosquitto's plugins and the listeners that use them, and dispatches each to its translator.

use std::path::Path;

use serde_json::json;

use super::conf::{ConfLine, ConfLines};
use super::security::{AccessFile, ListenerAccess, ListenerLines};
use super::{dynamic_security, go_auth, remaining};
use crate::import::error::ImportError;
use crate::import::plan::{FALLBACK_PRIORITY, ImportPlan};
use crate::import::report::ImportOutcome::{Different, Skipped, Unchanged};
use crate::import::source::{self, PathResolver};

/// A plugin that the configuration loads, with its options.
pub struct LoadedPlugin {
    line: ConfLine,
    options: ConfLines,
    /// The names of the listeners that use it.
    listeners: Vec<String>,
}

impl LoadedPlugin {
    /// Returns the file name of the plugin's library. The path is the last word, because `plugin_load` has a name
    /// before it.
    fn library_name(&self) -> String {
        let path = self.line.value.split_whitespace().last().unwrap_or_default();
        source::file_name(Path::new(path)).replace('-', "_")
    }

    fn is_same_as(&self, other: &LoadedPlugin) -> bool {
        let options = |plugin: &LoadedPlugin| {
            let mut options: Vec<_> =
                plugin.options.unprocessed.iter().map(|line| (line.key.clone(), line.value.clone())).collect();
            options.sort();
            options
        };
        self.library_name() == other.library_name() && options(self) == options(other)
    }
}

/// Removes and returns the lines of all plugins. Listeners that load a plugin with the same options share one entry.
pub fn take_plugins(
    shared: &mut ConfLines,
    listeners: &mut [ListenerLines],
    plan: &mut ImportPlan,
) -> Vec<LoadedPlugin> {
    let mut plugins = split_plugins(shared);
    for plugin in &mut plugins {
        for listener in listeners.iter_mut() {
            let uses = listener
                .lines
                .take_all(|line| line.key == "plugin_use" && line.first_word() == plugin.line.first_word());
            uses.iter().for_each(|line| plan.note(Unchanged, line, format!("see {}", plugin.line)));
            if plugin.line.key != "plugin_load" || !uses.is_empty() {
                plugin.listeners.push(listener.name.clone());
            }
        }
    }
    for listener in listeners {
        for own in split_plugins(&mut listener.lines) {
            match plugins.iter_mut().find(|known| known.is_same_as(&own)) {
                Some(known) => {
                    let lines = own.options.unprocessed.iter().chain([&own.line]);
                    lines.for_each(|line| plan.note(Different, line, format!("see {}, which is the same", known.line)));
                    known.listeners.push(listener.name.clone());
                }
                None => plugins.push(LoadedPlugin { listeners: vec![listener.name.clone()], ..own }),
            }
        }
    }
    plugins
}

/// Removes the plugin lines from `lines`, and groups each option with the preceding plugin.
fn split_plugins(lines: &mut ConfLines) -> Vec<LoadedPlugin> {
    let mut plugins = Vec::<LoadedPlugin>::new();
    for line in std::mem::take(&mut lines.unprocessed) {
        if ["plugin", "global_plugin", "plugin_load"].contains(&line.key.as_str()) {
            plugins.push(LoadedPlugin { line, options: ConfLines::default(), listeners: Vec::new() });
        } else if let Some(plugin) = plugins.last_mut().filter(|_| line.key.starts_with("plugin_opt_")) {
            plugin.options.unprocessed.push(line);
        } else {
            lines.unprocessed.push(line);
        }
    }
    plugins
}

/// Translates each plugin for the listeners that use it. An unknown plugin blocks their connections, because it may
/// have denied clients.
pub fn translate(
    plugins: Vec<LoadedPlugin>,
    access: &mut [ListenerAccess],
    root: &PathResolver,
    plan: &mut ImportPlan,
) -> Result<(), ImportError> {
    for mut plugin in plugins {
        if plugin.listeners.is_empty() {
            let lines = plugin.options.unprocessed.iter().chain([&plugin.line]);
            lines.for_each(|line| plan.note(Skipped, line, "no listener uses this plugin"));
            continue;
        }
        plan.policy_scope = policy_scope(plugin.listeners.clone(), access);
        translate_plugin(&mut plugin, access, root, plan)?;
        remaining::report(&plugin.options, plan);
    }
    // `access.default` is now `deny`, which must not restrict the listeners that have no rules in the registry.
    let unrestricted =
        access.iter().filter(|listener| !listener.has_dynamic_security && !listener.uses_http_authorization);
    let unrestricted: Vec<_> = unrestricted.map(|listener| listener.name.clone()).collect();
    if plan.defers_connect_policy && !unrestricted.is_empty() {
        plan.policy_scope = policy_scope(unrestricted, access);
        plan.add_policy(
            "the other listeners",
            json!({ "priority": FALLBACK_PRIORITY + 1, "effect": "allow", "actions": ["pub", "sub"] }),
        );
    }
    plan.policy_scope.clear();
    Ok(())
}

/// Returns the value of [`ImportPlan::policy_scope`] for the listeners `names`: empty if they are all listeners.
fn policy_scope(names: Vec<String>, access: &[ListenerAccess]) -> Vec<String> {
    if access.iter().all(|listener| names.contains(&listener.name)) { Vec::new() } else { names }
}

fn translate_plugin(
    plugin: &mut LoadedPlugin,
    access: &mut [ListenerAccess],
    root: &PathResolver,
    plan: &mut ImportPlan,
) -> Result<(), ImportError> {
    let library = plugin.library_name();
    let LoadedPlugin { line, options, listeners } = plugin;
    // A cluster has one registry and one HTTP server, so only the first plugin of each kind is imported.
    let has_dynamic_security = access.iter().any(|listener| listener.has_dynamic_security);
    let mut plugin_listeners: Vec<_> =
        access.iter_mut().filter(|listener| listeners.contains(&listener.name)).collect();
    let mut file_option = |name: &str| {
        options.take(&format!("plugin_opt_{name}")).ok_or_else(|| line.error_expecting(&format!("plugin_opt_{name}")))
    };
    if library.contains("dynamic_security") && !has_dynamic_security {
        let file = file_option("config_file")?;
        plan.note(Different, &line, "users and policies are changed with rollcall ctl, not over $CONTROL");
        dynamic_security::translate(&file.to_string(), &root.resolve(&file.value), plan)?;
        plugin_listeners.iter_mut().for_each(|listener| listener.has_dynamic_security = true);
    } else if library.contains("password_file") {
        let file = AccessFile::read_users(&file_option("password_file")?, root)?;
        plan.note(Unchanged, &line, "it is built in");
        plugin_listeners.iter_mut().for_each(|listener| listener.add_users(&file, plan));
    } else if library.contains("acl_file") {
        let file = AccessFile::read_acl(&file_option("acl_file")?, root, plan)?;
        plan.note(Unchanged, &line, "it is built in");
        plugin_listeners.iter_mut().for_each(|listener| listener.add_acl(&file, plan));
    } else if library.contains("persist_sqlite") {
        plan.note(Skipped, &line, "its sessions and retained messages are not read, only those in mosquitto.db");
    } else if library.contains("go_auth") && go_auth::is_supported(options, plan) {
        go_auth::translate(line, options, &mut plugin_listeners, root, plan)?;
    } else {
        let policy = plan.next_policy_name();
        let result = format!("it may have refused clients, so nobody can connect until you remove the policy {policy}");
        plan.note(Skipped, &line, result);
        plan.add_policy(&line.to_string(), json!({ "priority": 0, "effect": "deny", "actions": ["connect"] }));
        plan.defers_connect_policy = true;
    }
    Ok(())
}
