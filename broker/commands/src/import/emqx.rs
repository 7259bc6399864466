//! Translates a data export of EMQX 5 into an import plan.
//!
//! Each submodule removes the settings and tables that it understands. Whatever remains is reported as skipped.

mod authentication;
mod authorization;
mod bridges;
mod database;
mod export;
mod hocon;
mod http;
mod identity;
mod includes;
mod listeners;
mod rule;
mod section;
mod skip;
mod tables;
mod term;

use std::path::{Path, PathBuf};

use super::error::ImportError;
use super::plan::ImportPlan;
use super::report::ImportOutcome::{Different, MorePermissive, Skipped};
use super::source::PathResolver;
use export::EmqxExport;
use section::{HoconSection, ValueFormat};

/// Settings that map directly: EMQX's key, our key, the value's format, and how our key differs, if it does.
const SETTING_MAPPINGS: [(&str, &str, ValueFormat, &str); 15] = [
    ("mqtt.max_packet_size", "listeners.*.max_packet_size", ValueFormat::Size, ""),
    ("mqtt.max_clientid_len", "listeners.*.client_id_max_length", ValueFormat::Number, ""),
    ("mqtt.max_topic_levels", "listeners.*.max_topic_levels", ValueFormat::Number, "only for subscriptions"),
    ("mqtt.max_qos_allowed", "listeners.*.max_qos", ValueFormat::Number, ""),
    ("mqtt.max_subscriptions", "listeners.*.max_subscriptions", ValueFormat::Number, ""),
    ("mqtt.retain_available", "listeners.*.retain", ValueFormat::Flag, ""),
    ("mqtt.max_topic_alias", "session.topic_alias_maximum", ValueFormat::Number, ""),
    ("mqtt.idle_timeout", "session.connect_timeout", ValueFormat::Duration, ""),
    ("mqtt.max_awaiting_rel", "session.receive_maximum", ValueFormat::Number, "QoS 1 messages count too"),
    ("mqtt.max_inflight", "session.max_inflight", ValueFormat::Number, ""),
    ("mqtt.max_mqueue_len", "inbox.max_messages", ValueFormat::Number, "messages in flight count too"),
    ("retainer.backend.max_retained_messages", "retained.max_messages", ValueFormat::Number, ""),
    ("sys_topics.sys_msg_interval", "system_topics.interval", ValueFormat::Duration, ""),
    ("sys_topics.sys_event_messages.client_connected", "system_topics.emqx_connected", ValueFormat::Flag, ""),
    ("sys_topics.sys_event_messages.client_disconnected", "system_topics.emqx_disconnected", ValueFormat::Flag, ""),
];

/// EMQX's defaults where they differ from ours. An export only contains the settings that were changed.
const EMQX_DEFAULTS: &str = r#"
    listeners { tcp.default.bind = 1883, ssl.default.bind = 8883, ws.default.bind = 8083, wss.default.bind = 8084 }
    mqtt { max_packet_size = 1MB, max_clientid_len = 65535, session_expiry_interval = 2h }
    sys_topics { sys_msg_interval = 1m, sys_event_messages { client_connected = true, client_disconnected = true } }
    authorization { deny_action = ignore, no_match = allow, sources = [{ type = file, path = "${EMQX_ETC_DIR}/acl.conf" }] }
"#;

/// Client restrictions that Rollcall lacks, each with the value that disables it.
const UNSUPPORTED_RESTRICTIONS: [(&str, &str); 3] =
    [("mqtt.wildcard_subscription", "true"), ("mqtt.shared_subscription", "true"), ("flapping_detect.enable", "false")];

/// Sections that are skipped entirely, as space-separated names with the advice to report.
const UNSUPPORTED_SECTIONS: [(&str, &str); 9] = [
    (
        "rule_engine actions sources connectors bridges",
        "write rules and forwarding with rollcall ctl sinks: docs/guides/rules.md shows them beside EMQX's SQL",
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

/// Reads the export in `file` and the configuration files of `--with`, and adds their translation to `plan`.
pub fn read(
    file: &Path,
    extra_files: &[PathBuf],
    root: &PathResolver,
    plan: &mut ImportPlan,
) -> Result<(), ImportError> {
    let mut export = EmqxExport::read(file)?;
    let mut settings = hocon::parse(EMQX_DEFAULTS).map_err(|error| ImportError::input("the defaults", error))?;
    hocon::merge(&mut settings, export.settings.take());
    for file in includes::read_config_files(extra_files, root, plan)? {
        hocon::merge(&mut settings, file);
    }
    if extra_files.is_empty() {
        plan.note(
            MorePermissive,
            "emqx.conf, base.hocon",
            "their settings are not in an export: if you have any, add --with FILE",
        );
    }
    let mut config = HoconSection::new(settings);
    bridges::translate(&mut config, plan);
    let listeners = listeners::translate(config.take_section("listeners"), root, plan)?;
    identity::translate(&mut config, &listeners, plan);
    for (emqx_key, key, format, difference) in SETTING_MAPPINGS {
        config.translate_setting(emqx_key, key, format, difference, plan);
    }
    plan.set("$SYS/brokers", "system_topics.emqx", true);
    plan.set_unreported("system_topics.mosquitto", false);
    authentication::translate(&mut config, &mut export, root, plan)?;
    authorization::translate(config.take_section("authorization"), &mut export, root, plan)?;
    tables::translate(export, plan)?;
    report_remaining(config, plan);
    Ok(())
}

/// Reports the settings that no submodule has consumed.
fn report_remaining(mut config: HoconSection, plan: &mut ImportPlan) {
    plan.note(Skipped, "sessions", "they are not in an export: clients subscribe again");
    config.take_section("mqtt.session_expiry_interval");
    plan.note(
        Different,
        "mqtt.session_expiry_interval",
        "sessions of 3.x clients stay, unless you set session.expiry_max",
    );
    for (key, disabled_value) in UNSUPPORTED_RESTRICTIONS {
        if config.peek(key).is_some_and(|value| value != disabled_value) {
            plan.note(MorePermissive, config.take_section(key), "there is no such restriction");
        }
    }
    let restricting_sections =
        ("zones exhook plugins schema_validation rewrite", "whatever this has refused or changed now passes");
    for (outcome, (keys, result)) in
        UNSUPPORTED_SECTIONS.map(|part| (Skipped, part)).into_iter().chain([(MorePermissive, restricting_sections)])
    {
        for part in keys.split(' ').map(|key| config.take_section(key)).filter(|part| !part.is_empty()) {
            plan.note(outcome, format!("{part}: {}", part.summarize_names()), result);
        }
    }
    config.report_remaining(plan);
}
