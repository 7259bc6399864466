//! Who may do what in Mosquitto: the password file, the ACL file and plugins.

use std::collections::BTreeSet;
use std::path::Path;

use rollcall_access::mosquitto;
use serde_json::json;

use super::conf::{Conf, Line, Lines};
use super::{dynamic, listeners};
use crate::error::Error;
use crate::plan::{LAST, Plan};
use crate::report::Verdict::{Differs, LeftOut, Same, Wider};
use crate::source::{self, Root};

/// Takes the lines that say who may do what. Each of Mosquitto's listeners may have its own, but a cluster has one set: that
/// of the strictest listener.
pub fn choose(conf: &mut Conf, plan: &mut Plan) -> Result<Lines, Error> {
    if let Some(line) = conf.general.take("per_listener_settings") {
        plan.note(if line.flag()? { Differs } else { Same }, line, "all listeners have the same users and rules");
    }
    let mut chosen = conf.general.take_all(Line::is_about_security);
    let is_anonymous = |line: &Line| line.key.ends_with("allow_anonymous");
    let allows = |own: &[Line]| {
        chosen.iter().chain(own).rfind(|line| is_anonymous(line)).is_some_and(|line| line.flag().unwrap_or(false))
    };
    let checks = |own: &[Line]| {
        let checks = own.iter().filter(|line| !is_anonymous(line));
        checks.map(|line| (line.key.clone(), line.value.clone())).collect::<BTreeSet<_>>()
    };
    let own: Vec<_> = conf.listeners.iter_mut().map(|(_, lines)| lines.take_all(Line::is_about_security)).collect();
    let strictest = (0..own.len()).rev().max_by_key(|&index| (checks(&own[index]).len(), !allows(&own[index])));
    if let Some(strictest) = strictest {
        let (model, all) = (&own[strictest], std::mem::take(&mut conf.listeners));
        let result = format!("the users and rules of {} apply", all[strictest].0);
        for (index, ((first, mut lines), own)) in all.into_iter().zip(&own).enumerate() {
            // A listener must not accept clients that it refused before.
            let has_other_users = !allows(own) && own.iter().all(|line| line.key == "acl_file" || is_anonymous(line));
            let is_same = checks(own) == checks(model);
            if !checks(own).is_subset(&checks(model)) || (allows(model) && !allows(own)) {
                lines.open.extend(own.iter().cloned());
                listeners::leave_out(
                    &first,
                    &mut lines,
                    "it has its own users or rules, and a cluster has one set",
                    plan,
                );
                continue;
            }
            if index != strictest {
                let verdict = if is_same && allows(own) == allows(model) { Same } else { Differs };
                let verdict = if has_other_users && !is_same { Wider } else { verdict };
                own.iter()
                    .chain((verdict != Same).then_some(&first))
                    .for_each(|line| plan.note(verdict, line, &result));
            }
            conf.listeners.push((first, lines));
        }
        chosen.extend(model.iter().cloned());
    }
    chosen.iter_mut().filter(|line| is_anonymous(line)).for_each(|line| line.key = "allow_anonymous".into());
    Ok(Lines { open: chosen, replaced: Vec::new() })
}

/// Returns whether clients may connect without credentials. `is_local`: no listener is configured.
pub fn translate(lines: &mut Lines, is_local: bool, root: &Root, plan: &mut Plan) -> Result<bool, Error> {
    let given = lines.take("allow_anonymous");
    let is_anonymous = given.as_ref().map_or(Ok(is_local && lines.open.is_empty()), Line::flag)?;
    match &given {
        Some(line) => plan.set(line, "access.anonymous", is_anonymous),
        None if is_anonymous => plan.set("no allow_anonymous", "access.anonymous", true),
        None => {
            _ = plan.set_but("no allow_anonymous", "access.anonymous", false, "change it if clients have no password")
        }
    }
    plan.set("a publish that is not allowed", "access.forbidden", "drop");
    plugins(lines, root, plan)?;
    if let Some(line) = lines.take("password_file").or_else(|| lines.take("plugin_opt_password_file")) {
        let path = root.find(&line.value);
        let text = copy(&path)?;
        plan.file_users = mosquitto::users(&text).map_err(|why| Error::at(path.display(), why))?;
        plan.file(format!("{line} (users: {})", plan.file_users.len()), "access.users_file", "users", text);
    }
    let has_users = plan.files.contains_key("access.users_file") || !plan.users.is_empty();
    if let Some(line) = lines.take("acl_file").or_else(|| lines.take("plugin_opt_acl_file")) {
        let path = root.find(&line.value);
        let text = copy(&path)?;
        plan.file_policies = mosquitto::policies(&text).map_err(|why| Error::at(path.display(), why))?;
        plan.file(&line, "access.acl_file", "acl", text);
        if !has_users {
            plan.note(Differs, line, "a username without a password only has the rights of anonymous clients");
        }
    }
    if let Some(line) = given.filter(|_| is_anonymous && has_users) {
        plan.note(Wider, line, "a client with an unknown username is not refused: it counts as anonymous");
    }
    let has_plugin = plan.opens_last || plan.settings.contains_key("access.http.url");
    if has_plugin && !plan.files.is_empty() {
        plan.note(Wider, "a plugin together with files", "the rules of each apply to the users of both: check them");
    }
    Ok(is_anonymous)
}

/// A node takes an empty file for one that is being written.
fn copy(path: &Path) -> Result<String, Error> {
    source::read(path).map(|text| if text.is_empty() { "# There are no entries.\n".into() } else { text })
}

fn plugins(lines: &mut Lines, root: &Root, plan: &mut Plan) -> Result<(), Error> {
    lines
        .take_all(|line| line.key == "plugin_use")
        .iter()
        .for_each(|line| plan.note(Differs, line, "for all listeners"));
    for plugin in lines.take_all(|line| ["plugin", "global_plugin", "plugin_load"].contains(&line.key.as_str())) {
        let name = source::name(Path::new(&plugin.value)).replace('-', "_");
        if name.contains("dynamic_security") {
            let file = lines.take("plugin_opt_config_file").ok_or_else(|| plugin.wrong("plugin_opt_config_file"))?;
            plan.note(Differs, plugin, "users and policies are changed with rollcall ctl, not over $CONTROL");
            dynamic::translate(&file.to_string(), &root.find(&file.value), plan)?;
        } else if name.contains("password_file") || name.contains("acl_file") {
            plan.note(Same, plugin, "it is built in");
        } else if name.contains("persist_sqlite") {
            plan.note(LeftOut, plugin, "its sessions and retained messages are not read, only those in mosquitto.db");
        } else if name.contains("go_auth") && lines.get("plugin_opt_backends").is_some_and(|line| line.value == "http")
        {
            go_auth(&plugin, lines, plan)?;
        } else {
            let policy = plan.next_policy();
            let result =
                format!("it may have refused clients, so nobody can connect until you remove the policy {policy}");
            plan.note(LeftOut, &plugin, result);
            plan.policy(&plugin.to_string(), json!({ "priority": 0, "effect": "deny", "actions": ["connect"] }));
            let rest = json!({ "priority": LAST + 1, "effect": "allow", "actions": ["pub", "sub"] });
            plan.policy(&plugin.to_string(), rest);
            plan.opens_last = true;
        }
    }
    Ok(())
}

/// The plugin go-auth with its HTTP backend.
fn go_auth(plugin: &Line, lines: &mut Lines, plan: &mut Plan) -> Result<(), Error> {
    plan.set(plugin, "access.http.format", "go-auth");
    let mut option = |name: &str| {
        let line = lines.take(&format!("plugin_opt_{name}"))?;
        plan.note(Same, &line, "in access.http");
        Some(line.value)
    };
    option("backends");
    let scheme = if option("http_with_tls").as_deref() == Some("true") { "https" } else { "http" };
    let (host, port) = option("http_host").zip(option("http_port")).ok_or_else(|| plugin.wrong("a host and a port"))?;
    let mut settings = Vec::<(&str, toml::Value)>::new();
    for (theirs, ours) in [("getuser", "url"), ("aclcheck", "acl_url"), ("superuser", "superuser_url")] {
        let path = option(&format!("http_{theirs}_uri"));
        settings.extend(path.map(|path| (ours, format!("{scheme}://{host}:{port}{path}").into())));
    }
    if [option("disable_superuser"), option("http_disable_superuser")].contains(&Some("true".into())) {
        settings.retain(|(key, _)| *key != "superuser_url");
    }
    settings.extend(option("http_response_mode").map(|mode| ("response", mode.into())));
    settings.extend(option("http_timeout").map(|seconds| ("timeout", format!("{seconds}s").into())));
    if option("http_params_mode").as_deref() == Some("form") {
        let form = vec!["content-type: application/x-www-form-urlencoded"];
        settings.extend(["headers", "acl_headers"].map(|key| (key, form.clone().into())));
    }
    settings.into_iter().for_each(|(key, value)| plan.put(&format!("access.http.{key}"), value));
    Ok(())
}
