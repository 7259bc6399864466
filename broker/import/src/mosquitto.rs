//! From Mosquitto. Each part takes the lines of the configuration that it understands, and those that remain are reported.

mod bridges;
mod conf;
mod database;
mod dynamic;
mod listeners;
mod security;

use std::path::Path;

use rollcall_config::format_size;

use super::error::Error;
use super::plan::Plan;
use super::report::Verdict::{Differs, LeftOut, Same, Wider};
use super::source::Root;
use conf::{Conf, Line, Lines};

pub fn read(file: &Path, root: &Root) -> Result<Plan, Error> {
    let (mut plan, mut conf) = (Plan::default(), Conf::read(file, root)?);
    let is_local = conf.listeners.is_empty();
    conf.listeners.retain_mut(|(first, lines)| listeners::is_possible(first, lines, &mut plan));
    let mut security = security::choose(&mut conf, &mut plan)?;
    let is_anonymous = security::translate(&mut security, is_local, root, &mut plan)?;
    if is_local {
        let name = plan.listener("tcp");
        let older = "as in Mosquitto 2; version 1.6 listened on all addresses";
        plan.set_but("no listener", &format!("listeners.{name}.bind"), "127.0.0.1:1883", older);
    }
    for (first, lines) in &mut conf.listeners {
        listeners::translate(first, lines, is_anonymous, root, &mut plan)?;
    }
    limits(&mut conf.general, &mut plan)?;
    let expiry = conf.general.take("persistent_client_expiration").map(|line| expiry(&line, &mut plan)).transpose()?;
    let mut database = database::read(&mut conf.general, root, &mut plan)?;
    for (first, lines) in &mut conf.bridges {
        bridges::remove_session(first, lines, &mut database.sessions, &mut plan);
        bridges::translate(first, lines, root, &mut plan)?;
    }
    database.add_to(&mut plan, expiry);
    let blocks = conf.listeners.into_iter().chain(conf.bridges).map(|(_, lines)| lines);
    for lines in [conf.general, security].into_iter().chain(blocks) {
        lines.replaced.iter().for_each(|line| plan.note(LeftOut, line, "a later line replaces it"));
        lines.open.iter().for_each(|line| remaining(line, &mut plan));
    }
    Ok(plan)
}

fn limits(lines: &mut Lines, plan: &mut Plan) -> Result<(), Error> {
    for (theirs, ours, unit, difference) in [
        ("max_queued_messages", "inbox.max_messages", "", "messages in flight count too"),
        ("max_queued_bytes", "inbox.max_bytes", "B", "messages in flight count too"),
        ("max_inflight_messages", "session.receive_maximum", "", ""),
        ("global_max_connections", "limits.max_connections", "", ""),
        ("max_packet_size", "listeners.*.max_packet", "B", ""),
        ("message_size_limit", "listeners.*.max_packet", "B", "for the whole packet, unless max_packet_size is set"),
        ("max_keepalive", "listeners.*.keep_alive_max", "s", "3.x clients keep their own"),
        ("sys_interval", "system_topics.interval", "s", ""),
    ] {
        let Some(line) = lines.take(theirs) else { continue };
        let value: toml::Value = match (line.number()?, unit) {
            (0, _) if theirs == "sys_interval" => {
                plan.set(&line, "system_topics.mosquitto", false);
                continue;
            }
            (..=0, _) => {
                plan.note(Differs, &line, format!("instead of no limit, the default of {ours} applies"));
                continue;
            }
            (number, "") => number.into(),
            (number, "B") => format_size(number.unsigned_abs()).into(),
            (number, _) => format!("{number}{unit}").into(),
        };
        if theirs == "max_inflight_messages" {
            // It counts in both directions.
            plan.set(&line, "session.max_inflight", value.clone());
        }
        plan.set_but(&line, ours, value, difference);
    }
    if !plan.settings.keys().any(|key| key.ends_with(".max_packet")) {
        plan.note(Differs, "no max_packet_size", "packets may have 2 MiB: for more, set listeners.NAME.max_packet");
    }
    if let Some(line) = lines.take("retain_available") {
        plan.set(&line, "listeners.*.retain", line.flag()?);
    }
    if let Some(line) = lines.take("allow_zero_length_clientid") {
        plan.set(&line, "listeners.*.client_id_required", !line.flag()?);
    }
    plan.set("a full queue", "inbox.overflow", "drop_newest");
    plan.set("long client ids", "listeners.*.client_id_max_length", i64::from(u16::MAX));
    Ok(())
}

/// In seconds.
fn expiry(line: &Line, plan: &mut Plan) -> Result<u32, Error> {
    const DAY: u32 = 86_400;
    let units = [('s', 1), ('h', 3_600), ('d', DAY), ('w', 7 * DAY), ('m', 30 * DAY), ('y', 365 * DAY)];
    let seconds =
        |(unit, seconds): (char, u32)| line.word().strip_suffix(unit)?.parse::<u32>().ok()?.checked_mul(seconds);
    let seconds = units.into_iter().find_map(seconds).filter(|seconds| *seconds > 0);
    let seconds = seconds.ok_or_else(|| line.wrong("a number and one of h, d, w, m and y"))?;
    plan.set(line, "session.expiry_max", format!("{seconds}s"));
    Ok(seconds)
}

/// Reports a line that has no counterpart.
fn remaining(line: &Line, plan: &mut Plan) {
    let (verdict, result) = match (line.key.as_str(), line.word()) {
        ("include_dir", _) => (Same, "its .conf files are read"),
        ("use_username_as_clientid" | "use_identity_as_username" | "use_subject_as_username", "false")
        | ("queue_qos0_messages" | "upgrade_outgoing_qos" | "allow_duplicate_messages", "false")
        | ("check_retain_source" | "require_certificate", "false")
        | ("set_tcp_nodelay", "true")
        | ("tls_version", "tlsv1.2") => (Same, "it is always so"),
        ("pid_file" | "user", _) => (LeftOut, "the service manager takes care of this"),
        ("autosave_interval" | "autosave_on_changes", _) => (LeftOut, "everything is saved before it is acknowledged"),
        ("connection_messages", _) => (LeftOut, "connects and disconnects are events: rollcall ctl events"),
        (key, _) if key.contains("log_") => (LeftOut, "a node has no log file: the service manager keeps its output"),
        ("queue_qos0_messages", _) => (LeftOut, "only QoS 1 and 2 messages wait for a client that is away"),
        ("upgrade_outgoing_qos", _) => (LeftOut, "a message never gets a higher QoS than it was published with"),
        ("memory_limit", _) => (LeftOut, "each queue has its own limit; see inbox.memory"),
        ("tls_version", "tlsv1.3") => (Wider, "TLS 1.2 is accepted too"),
        ("tls_version" | "ciphers" | "ciphers_tls1.3" | "dhparamfile", _) => {
            (LeftOut, "listeners speak TLS 1.2 and 1.3 with a fixed set of modern ciphers")
        }
        ("cafile" | "capath", _) => {
            (LeftOut, "clients show no certificates here; issuers of the listener's own belong in tls.cert")
        }
        ("crlfile", _) => (Wider, "the list is not read: use rollcall ctl authorities instead of tls.client_ca"),
        ("clientid_prefixes", _) => (Wider, "any client id may connect: add policies for the action connect"),
        ("use_username_as_clientid", _) => (Wider, "clients choose their own ids: write %u instead of %c in patterns"),
        ("check_retain_source", _) => {
            (Wider, "a retained message stays when its publisher loses the right to publish it")
        }
        (
            "accept_protocol_versions" | "websockets_origin" | "proxy_protocol_v2_require_tls" | "global_max_clients",
            _,
        ) => (Wider, "there is no such restriction"),
        _ => (LeftOut, "there is no such setting"),
    };
    plan.note(verdict, line, result);
}
