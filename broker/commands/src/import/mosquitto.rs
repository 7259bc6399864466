//! Translates a Mosquitto installation into an import plan.
//!
//! Each submodule removes the configuration lines that it understands. Whatever remains is reported.

mod bridges;
mod conf;
mod database;
mod dynamic_security;
mod go_auth;
mod limits;
mod listeners;
mod plugins;
mod remaining;
mod security;
mod tls;

use std::path::Path;

use super::error::ImportError;
use super::plan::ImportPlan;
use super::report::ImportOutcome::{Skipped, Unchanged};
use super::source::PathResolver;
use conf::{ConfLine, ConfLines, MosquittoConf};
use security::ListenerLines;

/// Reads `mosquitto.conf` and the files that it references, and adds their translation to `plan`.
pub fn read(file: &Path, root: &PathResolver, plan: &mut ImportPlan) -> Result<(), ImportError> {
    let mut conf = MosquittoConf::read(file, root)?;
    let has_no_listener = conf.listeners.is_empty();
    let mut imported = Vec::new();
    if has_no_listener {
        let name = plan.add_listener("tcp");
        let difference = "as in Mosquitto 2; version 1.6 listened on all addresses";
        plan.set_with_difference("no listener", &format!("listeners.{name}.bind"), "127.0.0.1:1883", difference);
        imported.push(ListenerLines { name, lines: ConfLines::default() });
    }
    conf.listeners.retain_mut(|(first, lines)| listeners::check_supported(first, lines, plan));
    for (first, lines) in &mut conf.listeners {
        let name = listeners::translate(first, lines, root, plan)?;
        imported.push(ListenerLines { name, lines: lines.split_off(ConfLine::is_security_setting) });
    }
    if let Some(line) = conf.general.take("per_listener_settings") {
        plan.note(Unchanged, line, "each listener keeps its users and rules");
    }
    let shared = conf.general.split_off(ConfLine::is_security_setting);
    let names: Vec<String> = imported.iter().map(|listener| listener.name.clone()).collect();
    security::translate(shared, imported, has_no_listener, root, plan)?;
    for (name, (_, lines)) in names.iter().zip(&mut conf.listeners) {
        listeners::translate_mount_point(name, lines, plan);
    }
    limits::translate(&mut conf.general, plan)?;
    let expiry = conf.general.take("persistent_client_expiration");
    let expiry = expiry.map(|line| limits::translate_session_expiry(&line, plan)).transpose()?;
    let mut database = database::read(&mut conf.general, root, plan)?;
    for (first, lines) in &mut conf.bridges {
        bridges::remove_session(first, lines, &mut database.sessions, plan);
        bridges::translate(first, lines, root, plan)?;
    }
    database.add_to_plan(plan, expiry);
    for line in &conf.ineffective_lines {
        plan.note(Skipped, line, "it comes before the first listener, where it has no effect");
    }
    remaining::report(&conf.general, plan);
    conf.listeners.iter().chain(&conf.bridges).for_each(|(_, lines)| remaining::report(lines, plan));
    Ok(())
}
