//! Translates EMQX's listeners: their addresses, certificates and logins. `settings` translates their other options.

use std::net::SocketAddr;

use super::identity::IDENTITY_KEYS;
use super::section::HoconSection;
use crate::import::error::ImportError;
use crate::import::mount_point;
use crate::import::plan::ImportPlan;
use crate::import::report::ImportOutcome::{Different, MorePermissive, Skipped};
use crate::import::source::PathResolver;

/// A listener that was added to the plan.
pub struct ImportedListener {
    pub name: String,
    /// The name of its zone in EMQX.
    pub zone: String,
    /// The settings that replace usernames and client ids, if they stand in the listener as in EMQX 4, each with its path
    /// and its value.
    pub own_settings: Vec<(&'static str, String, String)>,
    /// Whether it asks clients for certificates.
    pub verifies_peer: bool,
    /// Whether it expects a PROXY header.
    pub is_proxied: bool,
    pub is_websocket: bool,
    /// Its settings that this module does not read.
    pub options: HoconSection,
}

impl ImportedListener {
    /// Returns whether it can learn a client's certificate, from the handshake or from a proxy.
    pub fn has_certificates(&self) -> bool {
        self.verifies_peer || self.is_proxied
    }
}

/// Adds every supported listener to the plan, and reports the others as skipped.
pub fn translate(
    listeners: HoconSection,
    root: &PathResolver,
    plan: &mut ImportPlan,
) -> Result<Vec<ImportedListener>, ImportError> {
    let mut imported = Vec::new();
    for (kind, group) in listeners.into_children() {
        if group.as_text().is_some() {
            plan.note(Skipped, &group, "its value cannot be read: it must be a section with listeners");
        }
        for (_, mut listener) in group.into_children() {
            match skip_reason(&kind, &mut listener, plan) {
                Some(reason) => plan.note(Skipped, listener, reason),
                None => imported.extend(add_listener(if kind == "ssl" { "tls" } else { &kind }, listener, root, plan)?),
            }
        }
    }
    Ok(imported)
}

/// Returns why the listener cannot be imported, or would be less secure if it were.
fn skip_reason(kind: &str, listener: &mut HoconSection, plan: &mut ImportPlan) -> Option<&'static str> {
    let is_deleted = listener.is_empty() || listener.as_text().is_some();
    let switches = ["enable", "enabled"].map(|key| listener.take_flag(key, plan));
    let rules = listener.take_section("access_rules");
    // A single rule may stand without a list.
    let rules = if rules.as_text().is_some() { vec![(String::new(), rules)] } else { rules.into_children() };
    let skip_reasons = [
        (is_deleted, "it was deleted"),
        (switches.contains(&Some(false)), "it is switched off"),
        (!["tcp", "ssl", "ws", "wss"].contains(&kind), "listeners speak TCP, TLS and WebSocket"),
        (
            listener.peek("mountpoint").is_some_and(|text| !text.is_empty() && tenant_for(text).is_none()),
            mount_point::UNSUPPORTED_REASON,
        ),
        (!listener.take_section("authentication").is_empty(), "it has its own authentication, and a cluster has one"),
        (
            rules.iter().any(|(_, rule)| rule.as_text() != Some("allow all")),
            "it has access_rules: add it yourself, with block rules or policies for these addresses",
        ),
    ];
    skip_reasons.into_iter().find_map(|(applies, reason)| applies.then_some(reason))
}

/// EMQX checks permissions before it adds the mount point, so its rules have the same meaning in a tenant.
fn tenant_for(mount_point: &str) -> Option<&str> {
    if mount_point == "${username}/" { Some("${Username}") } else { mount_point::fixed_tenant(mount_point) }
}

/// Adds one listener with its TLS files and options, or reports it as skipped if its address or files are unusable.
fn add_listener(
    kind: &str,
    mut listener: HoconSection,
    root: &PathResolver,
    plan: &mut ImportPlan,
) -> Result<Option<ImportedListener>, ImportError> {
    let bind = listener.take_text("bind").unwrap_or_default();
    let only_port = format!("0.0.0.0:{}", bind.trim_start_matches(':'));
    let Ok(bind) = bind.parse::<SocketAddr>().or_else(|_| only_port.parse()) else {
        plan.note(Skipped, listener, "its bind is not an IP address with a port");
        return Ok(None);
    };
    let is_tls = ["tls", "wss"].contains(&kind);
    let verifies_peer = is_tls
        && listener.take_choice("ssl_options.verify", &["verify_peer", "verify_none"], plan) == Some("verify_peer");
    let mut files = Vec::new();
    for (is_needed, emqx_key, leaf, file_suffix) in [
        (is_tls, "ssl_options.certfile", "tls.cert", ".crt"),
        (is_tls, "ssl_options.keyfile", "tls.key", ".key"),
        (verifies_peer, "ssl_options.cacertfile", "tls.client_ca", "-authorities.crt"),
    ] {
        let reason = match is_needed.then(|| listener.take_pem(emqx_key, root)).transpose()? {
            None => continue,
            Some(None) => "is neither in the export nor on this machine (see --root)",
            Some(Some(pem)) if pem.is_encrypted() => "is encrypted",
            Some(Some(pem)) => {
                files.push((emqx_key, leaf, file_suffix, pem));
                continue;
            }
        };
        plan.note(Skipped, listener, format!("its {emqx_key} {reason}"));
        return Ok(None);
    }
    let name = plan.add_listener(kind);
    let key = |leaf: &str| format!("listeners.{name}.{leaf}");
    plan.set(listener.path("bind"), &key("bind"), bind.to_string());
    if let Some(tenant) = listener.take_text("mountpoint").as_deref().and_then(tenant_for) {
        mount_point::set_tenant(listener.path("mountpoint"), &name, tenant, plan);
    }
    for (emqx_key, leaf, file_suffix, pem) in &files {
        plan.set_pem(listener.path(emqx_key), &key(leaf), &format!("{name}{file_suffix}"), pem);
    }
    let authorities = match files.get(2) {
        Some((.., authorities)) => Some(authorities.clone()),
        None if is_tls => listener.take_pem("ssl_options.cacertfile", root).ok().flatten(),
        None => None,
    };
    // Erlang completes the chain from the authorities if `certfile` has none.
    let lacks_chain = files.first().is_some_and(|(.., certificate)| certificate.certificate_count() == 1);
    if let Some(authorities) = authorities.as_ref().filter(|pem| lacks_chain && pem.certificate_count() > 0) {
        let subject = listener.path("ssl_options.cacertfile");
        plan.set_pem(subject, &key("tls.chain"), &format!("{name}-authorities.crt"), authorities);
    }
    if let Some(authorities) = authorities.filter(|_| verifies_peer) {
        let subject = listener.path("ssl_options.verify");
        let is_required = listener.take_flag("ssl_options.fail_if_no_peer_cert", plan) == Some(true);
        let client_auth = if is_required { "required" } else { "optional" };
        plan.set(&subject, &key("tls.client_auth"), client_auth);
        plan.set(&subject, &key("tls.client_cert_authenticates"), false);
        plan.accept_legacy_certificates(&subject, &key("tls"));
        plan.report_expired_authorities(&subject, &authorities);
    }
    let is_proxied = translate_proxy(kind, &name, &mut listener, plan);
    translate_authentication_switch(&name, &mut listener, plan);
    report_tls_versions(&mut listener, plan);
    let own_settings =
        IDENTITY_KEYS.into_iter().filter_map(|key| Some((key, listener.path(key), listener.take_text(key)?)));
    let own_settings = own_settings.collect();
    let zone = listener.take_text("zone").unwrap_or_else(|| "default".to_owned());
    let is_websocket = kind.starts_with("ws");
    Ok(Some(ImportedListener { name, zone, own_settings, verifies_peer, is_proxied, is_websocket, options: listener }))
}

/// Translates how a listener learns the addresses of clients behind a proxy. Returns whether it uses the PROXY protocol.
fn translate_proxy(kind: &str, name: &str, listener: &mut HoconSection, plan: &mut ImportPlan) -> bool {
    let is_proxied = listener.take_flag("proxy_protocol", plan) == Some(true);
    if is_proxied {
        plan.set_proxy_protocol(listener.path("proxy_protocol"), name, "any");
    } else if kind.starts_with("ws") {
        // EMQX believes `X-Forwarded-For` from anyone.
        let advice = "only X-Forwarded-For and Forwarded are read, and only from these: add your reverse proxy";
        let subject = listener.take_section("websocket.proxy_address_header");
        plan.set_with_difference(subject, &format!("listeners.{name}.trusted_proxies"), vec!["127.0.0.1"], advice);
    }
    is_proxied
}

/// Translates `enable_authn`, with which a listener skips the authenticators, or refuses anonymous clients.
fn translate_authentication_switch(name: &str, listener: &mut HoconSection, plan: &mut ImportPlan) {
    let subject = listener.path("enable_authn");
    match listener.take_choice("enable_authn", &["true", "false", "quick_deny_anonymous"], plan) {
        Some("false") => {
            plan.set(&subject, &format!("listeners.{name}.anonymous"), true);
            plan.set(&subject, &format!("listeners.{name}.unknown_username"), "trust");
            plan.set_unreported(&format!("listeners.{name}.authentication"), Vec::<String>::new());
        }
        Some("quick_deny_anonymous") => {
            plan.set_with_difference(
                subject,
                &format!("listeners.{name}.anonymous"),
                false,
                "a username alone is not enough",
            );
        }
        _ => {}
    }
}

fn report_tls_versions(listener: &mut HoconSection, plan: &mut ImportPlan) {
    let versions = listener.take_section("ssl_options.versions");
    if !versions.is_empty() {
        let allowed_both = versions.contains_value("tlsv1.2") && versions.contains_value("tlsv1.3");
        plan.note(
            if allowed_both { Different } else { MorePermissive },
            listener.path("ssl_options.versions"),
            "always TLS 1.2 and 1.3",
        );
    }
}
