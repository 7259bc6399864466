//! Translates Mosquitto's listeners.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use super::conf::{ConfLine, ConfLines};
use super::tls;
use crate::import::error::ImportError;
use crate::import::mount_point;
use crate::import::plan::ImportPlan;
use crate::import::report::ImportOutcome::{Different, MorePermissive, Skipped, Unchanged};
use crate::import::source::PathResolver;

/// Adds one listener to the plan, and returns its name. Its security settings are left in `lines`.
pub fn translate(
    first: &ConfLine,
    lines: &mut ConfLines,
    root: &PathResolver,
    plan: &mut ImportPlan,
) -> Result<String, ImportError> {
    let port: u16 = first.first_word().parse().map_err(|_| first.error_expecting("a port"))?;
    let protocol = lines.take("protocol");
    let is_websocket = protocol.as_ref().is_some_and(|line| line.first_word() == "websockets");
    let is_tls = lines.get("certfile").is_some();
    let name = plan.add_listener([["tcp", "tls"], ["ws", "wss"]][usize::from(is_websocket)][usize::from(is_tls)]);
    let key = |leaf: &str| format!("listeners.{name}.{leaf}");
    let (address, difference) = bind_address(first, lines);
    let bind = SocketAddr::new(address, port).to_string();
    for line in [first.clone()]
        .into_iter()
        .chain(["bind_address", "bind_interface", "socket_domain"].map(|key| lines.take(key)).into_iter().flatten())
    {
        plan.set_with_difference(line, &key("bind"), &*bind, difference);
    }
    if address == Ipv6Addr::UNSPECIFIED {
        plan.note(MorePermissive, first, "it accepts IPv4 too, unless another listener has this port for IPv4");
    }
    match protocol {
        Some(line) if is_websocket => plan.set(line, &key("path"), "*"),
        Some(line) => plan.note(Unchanged, line, key("type")),
        None => {}
    }
    for (mosquitto_key, target_key, difference) in [
        ("max_connections", key("max_connections"), "on each node"),
        ("max_qos", key("max_qos"), ""),
        ("max_topic_alias", "session.topic_alias_maximum".into(), "for all listeners"),
        ("max_topic_alias_broker", "session.max_outbound_topic_aliases".into(), "for all listeners"),
    ] {
        match lines.take(mosquitto_key) {
            Some(line) if line.parse_integer()? < 0 => {
                plan.note(Different, line, format!("the default of {target_key} applies"))
            }
            Some(line) => plan.set_limit(&line, &target_key, line.parse_integer()?, difference),
            None => {}
        }
    }
    if let Some(line) = lines.take("enable_proxy_protocol") {
        let version = line.parse_integer()?;
        plan.set_proxy_protocol(&line, &name, &format!("v{version}"));
        if !is_tls {
            translate_proxied_certificates(&name, version == 2, lines, plan)?;
        }
    }
    if let Some(line) = lines.take("use_username_as_clientid") {
        plan.set(&line, &key("client_id_from_username"), line.parse_bool()?);
    }
    if is_tls {
        tls::translate_listener(&name, first, lines, root, plan)?;
    }
    Ok(name)
}

/// Translates the settings about client certificates for a listener whose proxy terminates TLS.
fn translate_proxied_certificates(
    name: &str,
    has_tls_fields: bool,
    lines: &mut ConfLines,
    plan: &mut ImportPlan,
) -> Result<(), ImportError> {
    let identity = lines.take_if_on("use_identity_as_username")?;
    let others = [lines.take_if_on("use_subject_as_username")?, lines.take_if_on("require_certificate")?];
    let is_supported = identity.is_some() && has_tls_fields;
    for line in identity.into_iter().chain(others.into_iter().flatten()) {
        if is_supported {
            plan.set(line, &format!("listeners.{name}.tls.username_from"), "common_name");
            plan.set_fixed(&format!("listeners.{name}.authentication"), Vec::<String>::new());
        } else {
            plan.close_listener(
                line,
                name,
                "a proxy's certificate counts only as the common name in a PROXY v2 header",
            );
        }
    }
    Ok(())
}

/// Returns whether a listener can be imported without becoming less secure. If not, reports it and its lines as
/// skipped.
pub fn check_supported(first: &ConfLine, lines: &mut ConfLines, plan: &mut ImportPlan) -> bool {
    let is_on = |key| lines.is_on(key).unwrap_or(false);
    let needs_name = is_on("use_identity_as_username") || is_on("use_subject_as_username");
    let has = |key| lines.get(key).is_some();
    let is_mqtt = lines.get("protocol").is_none_or(|line| ["mqtt", "websockets"].contains(&line.first_word()));
    let skip_reasons = [
        (first.first_word() == "0", "there are no Unix sockets: use a listener on 127.0.0.1"),
        (!is_mqtt, "listeners only speak MQTT; the HTTP interface is at http.bind"),
        (
            lines.get("mount_point").is_some_and(|line| mount_point::fixed_tenant(line.value.trim()).is_none()),
            mount_point::UNSUPPORTED_REASON,
        ),
        (has("psk_hint") && !has("certfile"), "there is no TLS with pre-shared keys: use certificates"),
        (has("tls_engine"), "the private key must be in a file"),
        (
            has("certfile") && needs_name && !is_on("require_certificate"),
            "it takes usernames from certificates that it does not ask for, so no client can connect to it",
        ),
    ];
    let Some((_, reason)) = skip_reasons.into_iter().find(|(applies, _)| *applies) else { return true };
    plan.note(Skipped, first, reason);
    lines.unprocessed.drain(..).for_each(|line| plan.note(Skipped, line, "with its listener"));
    false
}

/// Returns the IP address to listen on, and how that differs from Mosquitto, if it does.
fn bind_address(first: &ConfLine, lines: &ConfLines) -> (IpAddr, &'static str) {
    let host_argument = first.value.split_whitespace().nth(1).filter(|word| !word.starts_with('#'));
    let unresolved =
        (Ipv4Addr::LOCALHOST.into(), "names of hosts and interfaces are not looked up, so enter the address");
    match (
        host_argument.or(lines.get("bind_address").map(ConfLine::first_word)),
        lines.get("socket_domain").map(ConfLine::first_word),
    ) {
        _ if lines.get("bind_interface").is_some() => unresolved,
        (Some("localhost"), _) => (Ipv4Addr::LOCALHOST.into(), "without ::1"),
        (Some(host), _) => host.parse().map_or(unresolved, |address| (address, "")),
        (None, Some("ipv6")) => (Ipv6Addr::UNSPECIFIED.into(), ""),
        (None, Some(_)) => (Ipv4Addr::UNSPECIFIED.into(), ""),
        (None, None) => (Ipv4Addr::UNSPECIFIED.into(), "for IPv6 as well, write [::]"),
    }
}

/// Gives a listener the tenant for its `mount_point`, if it has one. Call it once the access rules are in the plan.
pub fn translate_mount_point(name: &str, lines: &mut ConfLines, plan: &mut ImportPlan) {
    let Some(line) = lines.take("mount_point") else { return };
    let tenant = mount_point::fixed_tenant(line.value.trim()).unwrap_or_default();
    mount_point::set_tenant(&line, name, tenant, plan);
    if plan.has_topic_rules() {
        let reason = "Mosquitto's access rules have the mount point in their topics, and a tenant's rules must not: rewrite them";
        plan.close_listener(line, name, reason);
    }
}
