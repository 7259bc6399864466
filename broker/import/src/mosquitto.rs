//! From Mosquitto. Each part takes the lines of the configuration that it understands, and those that remain are reported.

mod bridges;
mod conf;
mod database;
mod dynamic;
mod go_auth;
mod limits;
mod listeners;
mod plugins;
mod remaining;
mod security;
mod tls;

use std::path::Path;

use super::error::Error;
use super::plan::Plan;
use super::report::Verdict::{LeftOut, Same};
use super::source::Root;
use conf::{Conf, Line, Lines};
use security::ListenerLines;

pub fn read(file: &Path, root: &Root, plan: &mut Plan) -> Result<(), Error> {
    let mut conf = Conf::read(file, root)?;
    let is_local = conf.listeners.is_empty();
    let mut imported = Vec::new();
    if is_local {
        let name = plan.listener("tcp");
        let older = "as in Mosquitto 2; version 1.6 listened on all addresses";
        plan.set_but("no listener", &format!("listeners.{name}.bind"), "127.0.0.1:1883", older);
        imported.push(ListenerLines { name, lines: Lines::default() });
    }
    conf.listeners.retain_mut(|(first, lines)| listeners::is_possible(first, lines, plan));
    for (first, lines) in &mut conf.listeners {
        let name = listeners::translate(first, lines, root, plan)?;
        imported.push(ListenerLines { name, lines: lines.split_off(Line::is_about_security) });
    }
    if let Some(line) = conf.general.take("per_listener_settings") {
        plan.note(Same, line, "each listener keeps its users and rules");
    }
    let shared = conf.general.split_off(Line::is_about_security);
    security::translate(shared, imported, is_local, root, plan)?;
    limits::translate(&mut conf.general, plan)?;
    let expiry = conf.general.take("persistent_client_expiration");
    let expiry = expiry.map(|line| limits::expiry(&line, plan)).transpose()?;
    let mut database = database::read(&mut conf.general, root, plan)?;
    for (first, lines) in &mut conf.bridges {
        bridges::remove_session(first, lines, &mut database.sessions, plan);
        bridges::translate(first, lines, root, plan)?;
    }
    database.add_to(plan, expiry);
    for line in &conf.without_effect {
        plan.note(LeftOut, line, "it comes before the first listener, where it has no effect");
    }
    remaining::report(&conf.general, plan);
    conf.listeners.iter().chain(&conf.bridges).for_each(|(_, lines)| remaining::report(lines, plan));
    Ok(())
}
