//! Mosquitto's plugins, and the listeners that use each of them.

use std::path::Path;

use serde_json::json;

use super::conf::{Line, Lines};
use super::security::{AccessFile, ListenerAccess, ListenerLines};
use super::{dynamic, go_auth, remaining};
use crate::error::Error;
use crate::plan::{LAST, Plan};
use crate::report::Verdict::{Differs, LeftOut, Same};
use crate::source::{self, Root};

pub struct Plugin {
    line: Line,
    options: Lines,
    /// The names of the listeners that use it.
    listeners: Vec<String>,
}

impl Plugin {
    /// The name of its library. `plugin_load` has a name before the path.
    fn library(&self) -> String {
        let path = self.line.value.split_whitespace().last().unwrap_or_default();
        source::name(Path::new(path)).replace('-', "_")
    }

    fn is_same_as(&self, other: &Plugin) -> bool {
        let options = |plugin: &Plugin| {
            let mut options: Vec<_> = plugin.options.open.iter().map(|it| (it.key.clone(), it.value.clone())).collect();
            options.sort();
            options
        };
        self.library() == other.library() && options(self) == options(other)
    }
}

/// Takes the lines of all plugins. Listeners that load a plugin with the same options share one entry.
pub fn collect(shared: &mut Lines, listeners: &mut [ListenerLines], plan: &mut Plan) -> Vec<Plugin> {
    let mut plugins = split(shared);
    for plugin in &mut plugins {
        for listener in listeners.iter_mut() {
            let uses = listener.lines.take_all(|line| line.key == "plugin_use" && line.word() == plugin.line.word());
            uses.iter().for_each(|line| plan.note(Same, line, format!("see {}", plugin.line)));
            if plugin.line.key != "plugin_load" || !uses.is_empty() {
                plugin.listeners.push(listener.name.clone());
            }
        }
    }
    for listener in listeners {
        for own in split(&mut listener.lines) {
            match plugins.iter_mut().find(|known| known.is_same_as(&own)) {
                Some(known) => {
                    let lines = own.options.open.iter().chain([&own.line]);
                    lines.for_each(|line| plan.note(Differs, line, format!("see {}, which is the same", known.line)));
                    known.listeners.push(listener.name.clone());
                }
                None => plugins.push(Plugin { listeners: vec![listener.name.clone()], ..own }),
            }
        }
    }
    plugins
}

/// Options belong to the last plugin before them.
fn split(lines: &mut Lines) -> Vec<Plugin> {
    let mut plugins = Vec::<Plugin>::new();
    for line in std::mem::take(&mut lines.open) {
        if ["plugin", "global_plugin", "plugin_load"].contains(&line.key.as_str()) {
            plugins.push(Plugin { line, options: Lines::default(), listeners: Vec::new() });
        } else if let Some(plugin) = plugins.last_mut().filter(|_| line.key.starts_with("plugin_opt_")) {
            plugin.options.open.push(line);
        } else {
            lines.open.push(line);
        }
    }
    plugins
}

pub fn translate(plugins: Vec<Plugin>, all: &mut [ListenerAccess], root: &Root, plan: &mut Plan) -> Result<(), Error> {
    for mut plugin in plugins {
        if plugin.listeners.is_empty() {
            let lines = plugin.options.open.iter().chain([&plugin.line]);
            lines.for_each(|line| plan.note(LeftOut, line, "no listener uses this plugin"));
            continue;
        }
        plan.scope = scope(plugin.listeners.clone(), all);
        translate_one(&mut plugin, all, root, plan)?;
        remaining::report(&plugin.options, plan);
    }
    // `access.default` is now `deny`, which must not restrict the listeners that have no rules in the registry.
    let unrestricted = all.iter().filter(|listener| !listener.has_dynamic_security && !listener.asks_for_permissions);
    let unrestricted: Vec<_> = unrestricted.map(|listener| listener.name.clone()).collect();
    if plan.opens_last && !unrestricted.is_empty() {
        plan.scope = scope(unrestricted, all);
        plan.policy(
            "the other listeners",
            json!({ "priority": LAST + 1, "effect": "allow", "actions": ["pub", "sub"] }),
        );
    }
    plan.scope.clear();
    Ok(())
}

/// The value of [`Plan::scope`] for these listeners.
fn scope(names: Vec<String>, all: &[ListenerAccess]) -> Vec<String> {
    if all.iter().all(|listener| names.contains(&listener.name)) { Vec::new() } else { names }
}

fn translate_one(plugin: &mut Plugin, all: &mut [ListenerAccess], root: &Root, plan: &mut Plan) -> Result<(), Error> {
    let library = plugin.library();
    let Plugin { line, options, listeners } = plugin;
    // A cluster has one registry and one HTTP server, so only the first plugin of each kind is taken over.
    let has_dynamic_security = all.iter().any(|listener| listener.has_dynamic_security);
    let mut users: Vec<_> = all.iter_mut().filter(|listener| listeners.contains(&listener.name)).collect();
    let mut file_option = |name: &str| {
        options.take(&format!("plugin_opt_{name}")).ok_or_else(|| line.wrong(&format!("plugin_opt_{name}")))
    };
    if library.contains("dynamic_security") && !has_dynamic_security {
        let file = file_option("config_file")?;
        plan.note(Differs, &line, "users and policies are changed with rollcall ctl, not over $CONTROL");
        dynamic::translate(&file.to_string(), &root.find(&file.value), plan)?;
        users.iter_mut().for_each(|listener| listener.has_dynamic_security = true);
    } else if library.contains("password_file") {
        let file = AccessFile::users(&file_option("password_file")?, root)?;
        plan.note(Same, &line, "it is built in");
        users.iter_mut().for_each(|listener| listener.add_users(&file, plan));
    } else if library.contains("acl_file") {
        let file = AccessFile::acl(&file_option("acl_file")?, root, plan)?;
        plan.note(Same, &line, "it is built in");
        users.iter_mut().for_each(|listener| listener.add_acl(&file, plan));
    } else if library.contains("persist_sqlite") {
        plan.note(LeftOut, &line, "its sessions and retained messages are not read, only those in mosquitto.db");
    } else if library.contains("go_auth") && go_auth::is_possible(options, plan) {
        go_auth::translate(line, options, &mut users, root, plan)?;
    } else {
        let policy = plan.next_policy();
        let result = format!("it may have refused clients, so nobody can connect until you remove the policy {policy}");
        plan.note(LeftOut, &line, result);
        plan.policy(&line.to_string(), json!({ "priority": 0, "effect": "deny", "actions": ["connect"] }));
        plan.opens_last = true;
    }
    Ok(())
}
