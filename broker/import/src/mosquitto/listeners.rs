//! Mosquitto's listeners, with their TLS files.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use super::conf::{Line, Lines, files_in};
use crate::error::Error;
use crate::plan::Plan;
use crate::report::Verdict::{Differs, LeftOut, Same, Wider};
use crate::source::{self, Root};

pub fn translate(
    first: &Line,
    lines: &mut Lines,
    is_anonymous: bool,
    root: &Root,
    plan: &mut Plan,
) -> Result<(), Error> {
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
    match protocol {
        Some(line) if is_websocket => plan.note(Differs, line, format!("only for the path /mqtt: see {}", key("path"))),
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
            Some(line) => _ = plan.set_but(&line, &ours, line.number()?, difference),
            None => {}
        }
    }
    if let Some(line) = lines.take("enable_proxy_protocol") {
        plan.proxy_protocol(&line, &name, &format!("v{}", line.number()?));
    }
    if is_tls {
        for (theirs, ours, extension) in [("certfile", "tls.cert", "crt"), ("keyfile", "tls.key", "key")] {
            let line = lines.take(theirs).ok_or_else(|| first.wrong("both certfile and keyfile"))?;
            plan.file(&line, &key(ours), &format!("{name}.{extension}"), source::read(&root.find(&line.value))?);
        }
        client_certificates(&name, lines, is_anonymous, root, plan)?;
    }
    Ok(())
}

/// Reports a listener that cannot be taken over, or would be less safe if it were.
pub fn is_possible(first: &Line, lines: &mut Lines, plan: &mut Plan) -> bool {
    let needs_certificates = lines.is_on("require_certificate").unwrap_or(true);
    let has = |key| lines.get(key).is_some();
    let is_mqtt = lines.get("protocol").is_none_or(|line| ["mqtt", "websockets"].contains(&line.word()));
    let obstacles = [
        (first.word() == "0", "there are no Unix sockets: use a listener on 127.0.0.1"),
        (!is_mqtt, "listeners only speak MQTT; the HTTP interface is at http.bind"),
        (has("mount_point"), "there are no mount points, so its clients would reach the topics of all others"),
        (has("psk_hint") && !has("certfile"), "there is no TLS with pre-shared keys: use certificates"),
        (has("tls_engine"), "the private key must be in a file"),
        (needs_certificates && !has("certfile"), "only a TLS listener can check certificates"),
    ];
    let Some((_, why)) = obstacles.into_iter().find(|(is_so, _)| *is_so) else { return true };
    leave_out(first, lines, why, plan);
    false
}

pub fn leave_out(first: &Line, lines: &mut Lines, why: &str, plan: &mut Plan) {
    plan.note(LeftOut, first, why);
    lines.open.drain(..).for_each(|line| plan.note(LeftOut, line, "with its listener"));
}

/// The address to listen on, and how it differs.
fn address(first: &Line, lines: &Lines) -> (IpAddr, &'static str) {
    let own = first.value.split_whitespace().nth(1).filter(|word| !word.starts_with('#'));
    let unknown = (Ipv4Addr::LOCALHOST.into(), "names of hosts and interfaces are not looked up, so enter the address");
    match (own.or(lines.get("bind_address").map(Line::word)), lines.get("socket_domain").map(Line::word)) {
        _ if lines.get("bind_interface").is_some() => unknown,
        (Some("localhost"), _) => (Ipv4Addr::LOCALHOST.into(), ""),
        (Some(host), _) => host.parse().map_or(unknown, |address| (address, "")),
        (None, Some("ipv6")) => (Ipv6Addr::UNSPECIFIED.into(), "most systems accept IPv4 there too"),
        (None, Some(_)) => (Ipv4Addr::UNSPECIFIED.into(), ""),
        (None, None) => (Ipv4Addr::UNSPECIFIED.into(), "for IPv6 as well, write [::]"),
    }
}

fn client_certificates(
    name: &str,
    lines: &mut Lines,
    is_anonymous: bool,
    root: &Root,
    plan: &mut Plan,
) -> Result<(), Error> {
    let is_required = lines.is_on("require_certificate")?;
    let Some(required) = is_required.then(|| lines.take("require_certificate")).flatten() else { return Ok(()) };
    plan.set(&required, &format!("listeners.{name}.tls.client_auth"), "required");
    let mut authorities = String::new();
    for line in ["cafile", "capath"].map(|key| lines.take(key)).into_iter().flatten() {
        let path = root.find(&line.value);
        // OpenSSL only trusts the files of a folder that `openssl rehash` has named.
        for file in if line.key == "capath" { files_in(&path, &["0", "1", "2", "3"])? } else { vec![path] } {
            authorities += &source::read(&file)?;
        }
        plan.file(
            line,
            &format!("listeners.{name}.tls.client_ca"),
            &format!("{name}-clients.crt"),
            authorities.clone(),
        );
    }
    let identities = lines.take_all(|line| line.key.ends_with("_as_username") && line.flag().unwrap_or(false));
    if identities.is_empty() && !is_anonymous {
        plan.note(Wider, required, "a valid certificate is enough to connect, with the rights of anonymous clients");
    }
    for line in identities {
        let result =
            "a client has the rights of anonymous clients until you enter its name with rollcall ctl clients set";
        plan.note(Wider, line, result);
    }
    Ok(())
}
