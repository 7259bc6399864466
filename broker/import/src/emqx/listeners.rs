//! EMQX's listeners, with their TLS files.

use std::net::SocketAddr;

use super::section::{Section, Unit};
use crate::error::Error;
use crate::plan::Plan;
use crate::report::Verdict::{Differs, LeftOut, Wider};
use crate::source::Root;

pub fn translate(listeners: Section, root: &Root, plan: &mut Plan) -> Result<(), Error> {
    for (kind, all) in listeners.children() {
        for (_, mut listener) in all.children() {
            match obstacle(&kind, &mut listener) {
                Some(why) => plan.note(LeftOut, listener, why),
                None => add(if kind == "ssl" { "tls" } else { &kind }, listener, root, plan)?,
            }
        }
    }
    Ok(())
}

/// Why the listener cannot be taken over, or would be less safe if it were.
fn obstacle(kind: &str, listener: &mut Section) -> Option<&'static str> {
    let rules = listener.section("access_rules").children();
    let obstacles = [
        (listener.is_empty() || listener.as_text().is_some(), "it was deleted"),
        (listener.is("enable", "false") || listener.is("enabled", "false"), "it is switched off"),
        (!["tcp", "ssl", "ws", "wss"].contains(&kind), "listeners speak TCP, TLS and WebSocket"),
        (listener.text("mountpoint").is_some(), "there are no mount points, so its clients would reach all topics"),
        (!listener.section("authentication").is_empty(), "it has its own authentication, and a cluster has one"),
        (
            rules.iter().any(|(_, rule)| rule.as_text() != Some("allow all")),
            "it has access_rules: add it yourself, with block rules or policies for these addresses",
        ),
    ];
    obstacles.into_iter().find_map(|(is_so, why)| is_so.then_some(why))
}

fn add(kind: &str, mut listener: Section, root: &Root, plan: &mut Plan) -> Result<(), Error> {
    let bind = listener.text("bind").unwrap_or_default();
    let only_port = format!("0.0.0.0:{}", bind.trim_start_matches(':'));
    let Ok(bind) = bind.parse::<SocketAddr>().or_else(|_| only_port.parse()) else {
        plan.note(LeftOut, listener, "its bind is not an IP address with a port");
        return Ok(());
    };
    let is_tls = ["tls", "wss"].contains(&kind);
    let verifies = is_tls && listener.is("ssl_options.verify", "verify_peer");
    let mut files = Vec::new();
    for (is_needed, theirs, ours, ending) in [
        (is_tls, "ssl_options.certfile", "tls.cert", ".crt"),
        (is_tls, "ssl_options.keyfile", "tls.key", ".key"),
        (verifies, "ssl_options.cacertfile", "tls.client_ca", "-clients.crt"),
    ] {
        let why = match is_needed.then(|| listener.file(theirs, root)).transpose()? {
            None => continue,
            Some(None) => "is neither in the export nor on this machine (see --root)",
            Some(Some(text)) if text.contains("ENCRYPTED") => "is encrypted",
            Some(Some(text)) => {
                files.push((theirs, ours, ending, text));
                continue;
            }
        };
        plan.note(LeftOut, listener, format!("its {theirs} {why}"));
        return Ok(());
    }
    let name = plan.listener(kind);
    let key = |leaf: &str| format!("listeners.{name}.{leaf}");
    plan.set(listener.path("bind"), &key("bind"), bind.to_string());
    for (theirs, ours, ending, text) in files {
        plan.file(listener.path(theirs), &key(ours), &format!("{name}{ending}"), text);
    }
    if verifies {
        let how = if listener.is("ssl_options.fail_if_no_peer_cert", "true") { "required" } else { "optional" };
        plan.set(listener.path("ssl_options.verify"), &key("tls.client_auth"), how);
        plan.note(Wider, &listener, "a valid certificate is enough to connect, with the rights of anonymous clients");
    }
    options(&name, &mut listener, plan);
    listener.report(plan);
    Ok(())
}

fn options(name: &str, listener: &mut Section, plan: &mut Plan) {
    for (theirs, ours, unit) in [
        ("max_connections", "max_connections", Unit::Number),
        ("max_conn_rate", "connect_rate", Unit::Number),
        ("messages_rate", "client_publish_rate", Unit::Number),
        ("bytes_rate", "client_publish_bytes", Unit::Size),
        ("websocket.mqtt_path", "path", Unit::Text),
    ] {
        listener.carry(theirs, &format!("listeners.{name}.{ours}"), unit, "", plan);
    }
    if listener.is("proxy_protocol", "true") {
        plan.proxy_protocol(listener.path("proxy_protocol"), name, "any");
    }
    if listener.is("enable_authn", "false") {
        plan.note(Differs, listener.path("enable_authn"), "clients need the same credentials on all listeners");
    }
    for key in
        ["ssl_options.enable_crl_check", "ssl_options.verify_peer_ext_key_usage", "websocket.check_origin_enable"]
    {
        if listener.peek(key).is_some_and(|value| value != "false") {
            plan.note(Wider, listener.section(key), "this is not checked");
        }
    }
    let versions = listener.section("ssl_options.versions").children();
    if !versions.is_empty() {
        let is_wider = versions.iter().all(|(_, version)| version.as_text() == Some("tlsv1.3"));
        plan.note(
            if is_wider { Wider } else { Differs },
            listener.path("ssl_options.versions"),
            "always TLS 1.2 and 1.3",
        );
    }
}
