//! Mosquitto's listeners.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use super::conf::{Line, Lines};
use super::tls;
use crate::error::Error;
use crate::plan::Plan;
use crate::report::Verdict::{Differs, LeftOut, Same, Wider};
use crate::source::Root;

/// Returns the name of the new listener. The lines about security stay in `lines`.
pub fn translate(first: &Line, lines: &mut Lines, root: &Root, plan: &mut Plan) -> Result<String, Error> {
    let port: u16 = first.word().parse().map_err(|_| first.wrong("a port"))?;
    let protocol = lines.take("protocol");
    let is_websocket = protocol.as_ref().is_some_and(|line| line.word() == "websockets");
    let is_tls = lines.get("certfile").is_some();
    let name = plan.listener([["tcp", "tls"], ["ws", "wss"]][usize::from(is_websocket)][usize::from(is_tls)]);
    let key = |leaf: &str| format!("listeners.{name}.{leaf}");
    let (address, difference) = address(first, lines);
    let bind = SocketAddr::new(address, port).to_string();
    for line in [first.clone()]
        .into_iter()
        .chain(["bind_address", "bind_interface", "socket_domain"].map(|key| lines.take(key)).into_iter().flatten())
    {
        plan.set_but(line, &key("bind"), &*bind, difference);
    }
    if address == Ipv6Addr::UNSPECIFIED {
        plan.note(Wider, first, "it accepts IPv4 too, unless another listener has this port for IPv4");
    }
    match protocol {
        Some(line) if is_websocket => plan.set(line, &key("path"), "*"),
        Some(line) => plan.note(Same, line, key("type")),
        None => {}
    }
    for (theirs, ours, difference) in [
        ("max_connections", key("max_connections"), "on each node"),
        ("max_qos", key("max_qos"), ""),
        ("max_topic_alias", "session.topic_alias_maximum".into(), "for all listeners"),
        ("max_topic_alias_broker", "session.topic_aliases_sent".into(), "for all listeners"),
    ] {
        match lines.take(theirs) {
            Some(line) if line.number()? < 0 => plan.note(Differs, line, format!("the default of {ours} applies")),
            Some(line) => plan.set_limit(&line, &ours, line.number()?, difference),
            None => {}
        }
    }
    if let Some(line) = lines.take("enable_proxy_protocol") {
        plan.proxy_protocol(&line, &name, &format!("v{}", line.number()?));
    }
    if let Some(line) = lines.take("use_username_as_clientid") {
        plan.set(&line, &key("client_id_from_username"), line.flag()?);
    }
    if is_tls {
        tls::listener(&name, first, lines, root, plan)?;
    }
    Ok(name)
}

/// Reports a listener that cannot be taken over, or would be less safe if it were.
pub fn is_possible(first: &Line, lines: &mut Lines, plan: &mut Plan) -> bool {
    let is_on = |key| lines.is_on(key).unwrap_or(false);
    let needs_name = is_on("use_identity_as_username") || is_on("use_subject_as_username");
    let has = |key| lines.get(key).is_some();
    let is_mqtt = lines.get("protocol").is_none_or(|line| ["mqtt", "websockets"].contains(&line.word()));
    let obstacles = [
        (first.word() == "0", "there are no Unix sockets: use a listener on 127.0.0.1"),
        (!is_mqtt, "listeners only speak MQTT; the HTTP interface is at http.bind"),
        (has("mount_point"), "there are no mount points, so its clients would reach the topics of all others"),
        (has("psk_hint") && !has("certfile"), "there is no TLS with pre-shared keys: use certificates"),
        (has("tls_engine"), "the private key must be in a file"),
        (
            has("certfile") && needs_name && !is_on("require_certificate"),
            "it takes usernames from certificates that it does not ask for, so no client can connect to it",
        ),
    ];
    let Some((_, why)) = obstacles.into_iter().find(|(is_so, _)| *is_so) else { return true };
    plan.note(LeftOut, first, why);
    lines.open.drain(..).for_each(|line| plan.note(LeftOut, line, "with its listener"));
    false
}

/// The address to listen on, and how it differs.
fn address(first: &Line, lines: &Lines) -> (IpAddr, &'static str) {
    let own = first.value.split_whitespace().nth(1).filter(|word| !word.starts_with('#'));
    let unknown = (Ipv4Addr::LOCALHOST.into(), "names of hosts and interfaces are not looked up, so enter the address");
    match (own.or(lines.get("bind_address").map(Line::word)), lines.get("socket_domain").map(Line::word)) {
        _ if lines.get("bind_interface").is_some() => unknown,
        (Some("localhost"), _) => (Ipv4Addr::LOCALHOST.into(), "without ::1"),
        (Some(host), _) => host.parse().map_or(unknown, |address| (address, "")),
        (None, Some("ipv6")) => (Ipv6Addr::UNSPECIFIED.into(), ""),
        (None, Some(_)) => (Ipv4Addr::UNSPECIFIED.into(), ""),
        (None, None) => (Ipv4Addr::UNSPECIFIED.into(), "for IPv6 as well, write [::]"),
    }
}
