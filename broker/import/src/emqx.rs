//! From EMQX 5's data export. Each part takes the settings and tables that it understands, and those that remain are reported.

mod authentication;
mod authorization;
mod bridges;
mod export;
mod hocon;
mod http;
mod includes;
mod listeners;
mod rule;
mod section;
mod tables;
mod term;

use std::borrow::Cow;
use std::path::{Path, PathBuf};

use super::error::Error;
use super::plan::Plan;
use super::report::Verdict::{Differs, LeftOut, Wider};
use super::source::Root;
use export::Export;
use section::{Section, Unit};

/// Their key, ours, and how ours differs.
const SETTINGS: [(&str, &str, Unit, &str); 16] = [
    ("mqtt.max_packet_size", "listeners.*.max_packet", Unit::Size, ""),
    ("mqtt.max_clientid_len", "listeners.*.client_id_max_length", Unit::Number, ""),
    ("mqtt.max_topic_levels", "listeners.*.max_topic_levels", Unit::Number, "only for subscriptions"),
    ("mqtt.max_qos_allowed", "listeners.*.max_qos", Unit::Number, ""),
    ("mqtt.max_subscriptions", "listeners.*.max_filters", Unit::Number, ""),
    ("mqtt.retain_available", "listeners.*.retain", Unit::Flag, ""),
    ("mqtt.max_topic_alias", "session.topic_alias_maximum", Unit::Number, ""),
    ("mqtt.idle_timeout", "session.connect_timeout", Unit::Duration, ""),
    ("mqtt.max_awaiting_rel", "session.receive_maximum", Unit::Number, "QoS 1 messages count too"),
    ("mqtt.max_inflight", "session.max_inflight", Unit::Number, ""),
    ("mqtt.max_mqueue_len", "inbox.max_messages", Unit::Number, "messages in flight count too"),
    ("retainer.backend.max_retained_messages", "retained.max_messages", Unit::Number, ""),
    ("sys_topics.sys_msg_interval", "system_topics.interval", Unit::Duration, ""),
    ("sys_topics.sys_event_messages.client_connected", "system_topics.emqx_connected", Unit::Flag, ""),
    ("sys_topics.sys_event_messages.client_disconnected", "system_topics.emqx_disconnected", Unit::Flag, ""),
    ("mqtt.use_username_as_clientid", "listeners.*.client_id_from_username", Unit::Flag, ""),
];

/// EMQX's defaults where ours are others. An export only has what somebody has changed.
const DEFAULTS: &str = r#"
    listeners { tcp.default.bind = 1883, ssl.default.bind = 8883, ws.default.bind = 8083, wss.default.bind = 8084 }
    mqtt { max_packet_size = 1MB, max_clientid_len = 65535, session_expiry_interval = 2h }
    sys_topics { sys_msg_interval = 1m, sys_event_messages { client_connected = true, client_disconnected = true } }
    authorization { deny_action = ignore, no_match = allow, sources = [{ type = file, path = "${EMQX_ETC_DIR}/acl.conf" }] }
"#;

/// Settings that restrict clients, each with the value with which it does not.
const RESTRICTIONS: [(&str, &str); 6] = [
    ("mqtt.wildcard_subscription", "true"),
    ("mqtt.shared_subscription", "true"),
    ("mqtt.peer_cert_as_username", "disabled"),
    ("mqtt.peer_cert_as_clientid", "disabled"),
    ("mqtt.clientid_override", "disabled"),
    ("flapping_detect.enable", "false"),
];

/// Whole parts of the configuration that are left out, with what there is instead.
const PARTS: [(&str, &str); 9] = [
    (
        "rule_engine actions sources connectors bridges",
        "send events and messages to your servers with rollcall ctl sinks",
    ),
    ("gateway", "listeners only speak MQTT"),
    ("node cluster rpc", "set node.name and [cluster] on each node"),
    ("dashboard", "the live page and /api/v5 are at http.bind"),
    ("prometheus", "metrics are always at /metrics"),
    ("log", "a node has no log file: the service manager keeps its output"),
    ("durable_sessions durable_storage", "persistent sessions are always stored"),
    ("delayed", "there are no delayed messages"),
    ("license", "none is needed"),
];

/// Why a part of the configuration is left out.
type Reason = Cow<'static, str>;

pub fn read(file: &Path, others: &[PathBuf], root: &Root, plan: &mut Plan) -> Result<(), Error> {
    let mut export = Export::read(file)?;
    let mut settings = hocon::parse(DEFAULTS).map_err(|why| Error::at("the defaults", why))?;
    hocon::merge(&mut settings, export.settings.take());
    for file in includes::read_all(others, root, plan)? {
        hocon::merge(&mut settings, file);
    }
    if others.is_empty() {
        plan.note(
            Wider,
            "emqx.conf, base.hocon",
            "their settings are not in an export: if you have any, add --with FILE",
        );
    }
    let mut all = Section::new(settings);
    bridges::translate(&mut all, plan);
    listeners::translate(all.section("listeners"), root, plan)?;
    listeners::usernames_from_certificates(&mut all, plan);
    for (theirs, ours, unit, difference) in SETTINGS {
        all.carry(theirs, ours, unit, difference, plan);
    }
    plan.set("$SYS/brokers", "system_topics.emqx", true);
    plan.put("system_topics.mosquitto", false);
    authentication::translate(&mut all, &mut export, root, plan)?;
    authorization::translate(all.section("authorization"), &mut export, root, plan)?;
    tables::translate(export, plan)?;
    remaining(all, plan);
    Ok(())
}

fn remaining(mut all: Section, plan: &mut Plan) {
    plan.note(LeftOut, "sessions", "they are not in an export: clients subscribe again");
    all.section("mqtt.session_expiry_interval");
    plan.note(
        Differs,
        "mqtt.session_expiry_interval",
        "sessions of 3.x clients stay, unless you set session.expiry_max",
    );
    for (key, harmless) in RESTRICTIONS {
        if all.peek(key).is_some_and(|value| value != harmless) {
            plan.note(Wider, all.section(key), "there is no such restriction");
        }
    }
    let checks = ("zones exhook plugins schema_validation rewrite", "whatever this has refused or changed now passes");
    for (verdict, (keys, result)) in PARTS.map(|part| (LeftOut, part)).into_iter().chain([(Wider, checks)]) {
        for part in keys.split(' ').map(|key| all.section(key)).filter(|part| !part.is_empty()) {
            plan.note(verdict, format!("{part}: {}", part.outline()), result);
        }
    }
    all.report(plan);
}
