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
        (verifies, "ssl_options.cacertfile", "tls.client_ca", "-authorities.crt"),
    ] {
        let why = match is_needed.then(|| listener.file(theirs, root)).transpose()? {
            None => continue,
            Some(None) => "is neither in the export nor on this machine (see --root)",
            Some(Some(pem)) if pem.is_encrypted() => "is encrypted",
            Some(Some(pem)) => {
                files.push((theirs, ours, ending, pem));
                continue;
            }
        };
        plan.note(LeftOut, listener, format!("its {theirs} {why}"));
        return Ok(());
    }
    let name = plan.listener(kind);
    let key = |leaf: &str| format!("listeners.{name}.{leaf}");
    plan.set(listener.path("bind"), &key("bind"), bind.to_string());
    for (theirs, ours, ending, pem) in &files {
        plan.pem(listener.path(theirs), &key(ours), &format!("{name}{ending}"), pem);
    }
    let authorities = match files.get(2) {
        Some((.., authorities)) => Some(authorities.clone()),
        None if is_tls => listener.file("ssl_options.cacertfile", root).ok().flatten(),
        None => None,
    };
    // Erlang completes the chain from the authorities if `certfile` has none.
    let lacks_chain = files.first().is_some_and(|(.., certificate)| certificate.certificate_count() == 1);
    if let Some(authorities) = authorities.as_ref().filter(|pem| lacks_chain && pem.certificate_count() > 0) {
        let what = listener.path("ssl_options.cacertfile");
        plan.pem(what, &key("tls.chain"), &format!("{name}-authorities.crt"), authorities);
    }
    if let Some(authorities) = authorities.filter(|_| verifies) {
        let what = listener.path("ssl_options.verify");
        let how = if listener.is("ssl_options.fail_if_no_peer_cert", "true") { "required" } else { "optional" };
        plan.set(&what, &key("tls.client_auth"), how);
        plan.set(&what, &key("tls.client_cert_authenticates"), false);
        plan.accept_legacy_certificates(&what, &key("tls"));
        plan.report_expired_authorities(&what, &authorities);
    }
    options(&name, &mut listener, plan);
    listener.report(plan);
    Ok(())
}

/// `mqtt.peer_cert_as_username`, for the listeners that ask for certificates. Other values than these stay, to be reported.
pub fn usernames_from_certificates(all: &mut Section, plan: &mut Plan) {
    const THEIRS: &str = "mqtt.peer_cert_as_username";
    let (source, difference) = match all.peek(THEIRS) {
        Some("cn") => ("common_name", ""),
        Some("dn") => ("subject", "it is written as openssl -nameopt RFC2253 writes it: compare the two"),
        _ => return,
    };
    let what = all.section(THEIRS);
    let sections = plan.settings.keys().filter_map(|key| key.strip_suffix(".client_auth"));
    let keys: Vec<_> = sections.map(|section| format!("{section}.username_from")).collect();
    if keys.is_empty() {
        plan.note(LeftOut, &what, "no listener asks for certificates");
    }
    for key in keys {
        plan.set_but(&what, &key, source, difference);
    }
}

fn options(name: &str, listener: &mut Section, plan: &mut Plan) {
    // In EMQX's paths, `[...]` stands for any rest.
    if listener.peek("websocket.mqtt_path").is_some_and(|path| path.contains("[...]")) {
        plan.set_but(listener.section("websocket.mqtt_path"), &format!("listeners.{name}.path"), "*", "any path");
    }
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
    let what = listener.path("enable_authn");
    match listener.text("enable_authn").as_deref() {
        Some("false") => {
            plan.set(&what, &format!("listeners.{name}.anonymous"), true);
            plan.set(&what, &format!("listeners.{name}.unknown_username"), "trust");
            plan.put(&format!("listeners.{name}.authentication"), Vec::<String>::new());
        }
        Some("quick_deny_anonymous") => {
            plan.set_but(what, &format!("listeners.{name}.anonymous"), false, "a username alone is not enough");
        }
        _ => {}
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
