//! Translates Mosquitto's bridges: the lines from each `connection` on become a `[bridges.NAME]` section.

use std::collections::BTreeMap;

use rollcall_sinks::bridge::mapping::{TopicMapping, split_words};

use super::conf::{ConfLine, ConfLines};
use super::tls;
use crate::import::error::ImportError;
use crate::import::plan::ImportPlan;
use crate::import::report::ImportOutcome::{Different, Skipped, Unchanged};
use crate::import::source::PathResolver;
use crate::import::stored::ImportedSession;

/// How many characters of Mosquitto's bridge name are kept, which leaves room for a numeric suffix.
const MAX_NAME_CHARS: usize = 60;

/// Translates one bridge. `first` is its `connection` line.
pub fn translate(
    first: &ConfLine,
    lines: &mut ConfLines,
    root: &PathResolver,
    plan: &mut ImportPlan,
) -> Result<(), ImportError> {
    let subject = format!("{first} {}", first.first_word());
    let address = lines.take("address").ok_or_else(|| first.error_expecting("an address"))?;
    let topic_lines = lines.take_all(|line| line.key == "topic");
    let topics: Vec<_> = topic_lines.iter().map(normalize_topic).collect::<Result<_, _>>()?;
    if topics.is_empty() {
        return Err(first.error_expecting("a topic"));
    }
    if lines.get("bridge_psk").is_some() {
        plan.note(Skipped, subject, "bridges have no pre-shared keys");
        lines
            .unprocessed
            .drain(..)
            .chain([address])
            .chain(topic_lines)
            .for_each(|line| plan.note(Skipped, line, "with its bridge"));
        return Ok(());
    }
    let name = unique_name(first.first_word(), plan);
    let key = |leaf: &str| format!("bridges.{name}.{leaf}");
    let differences = "it connects when the cluster starts, and keeps its session";
    plan.note(Different, &subject, format!("[bridges.{name}]: {differences}"));
    let is_tls = tls::translate_bridge(&name, lines, root, plan)?;
    let with_port = |address: &str| if address.contains(':') { address.into() } else { format!("{address}:1883") };
    let addresses: Vec<_> =
        address.value.split_whitespace().take_while(|word| !word.starts_with('#')).map(with_port).collect();
    plan.set(&address, &key("url"), format!("mqtt{}://{}", if is_tls { "s" } else { "" }, addresses.join(",")));
    for (line, topic) in topic_lines.iter().zip(&topics) {
        plan.note(Unchanged, line, format!("{}: {topic}", key("topics")));
    }
    plan.set_unreported(&key("topics"), topics);
    match lines.take("bridge_protocol_version") {
        Some(line) if line.first_word() == "mqttv50" => plan.set(line, &key("version"), "5.0"),
        Some(line) if line.first_word() == "mqttv31" => {
            plan.set_with_difference(line, &key("version"), "3.1.1", "bridges do not speak 3.1");
        }
        Some(line) => plan.set(line, &key("version"), "3.1.1"),
        None => plan.set_unreported(&key("version"), "3.1.1"),
    }
    if lines.get("remote_clientid").is_none() {
        let result = format!(
            "its client id is no longer HOST.{}: if that matters, set {}",
            first.first_word(),
            key("client_id")
        );
        plan.note(Different, &subject, result);
    }
    if lines.get("remote_username").is_none()
        && let Some(line) = lines.take("remote_password")
    {
        plan.note(Skipped, line, "Mosquitto does not send it without remote_username either");
    }
    for (mosquitto_name, leaf) in
        [("remote_clientid", "client_id"), ("remote_username", "username"), ("remote_password", "password")]
    {
        if let Some(line) = lines.take(mosquitto_name) {
            plan.note(Unchanged, &line, key(leaf));
            plan.set_unreported(&key(leaf), line.value);
        }
    }
    if let Some(line) = lines.take("bridge_outgoing_retain") {
        let keeps_retain = line.parse_bool()?;
        plan.set(line, &key("outgoing_retain"), keeps_retain);
    }
    translate_notifications(lines, &key, plan)
}

/// Translates the bridge's state notifications, which Mosquitto enables by default.
fn translate_notifications(
    lines: &mut ConfLines,
    key: &dyn Fn(&str) -> String,
    plan: &mut ImportPlan,
) -> Result<(), ImportError> {
    let is_on = lines.get("notifications").map_or(Ok(true), ConfLine::parse_bool)?;
    match lines.take("notifications") {
        Some(line) => plan.set(line, &key("notifications"), is_on),
        None => plan.set_unreported(&key("notifications"), is_on),
    }
    match lines.take("notification_topic") {
        Some(line) if is_on => plan.set(&line, &key("notification_topic"), line.value.clone()),
        Some(line) => plan.note(Unchanged, line, "notifications are off"),
        None => {}
    }
    if let Some(line) = lines.take("notifications_local_only") {
        let is_local_only = line.parse_bool()?;
        plan.set(line, &key("notifications_local_only"), is_local_only);
    }
    Ok(())
}

/// Removes the bridge's own local session from `sessions`, because no client would ever resume it.
pub fn remove_session(
    first: &ConfLine,
    lines: &ConfLines,
    sessions: &mut BTreeMap<String, ImportedSession>,
    plan: &mut ImportPlan,
) {
    let value = |key: &str| lines.get(key).map(|line| line.value.clone());
    let local = value("local_clientid").or(value("remote_clientid").map(|id| format!("local.{id}")));
    // The default id is `local.HOSTNAME.BRIDGE`.
    let is_default = |id: &str| id.starts_with("local.") && id.ends_with(&format!(".{}", first.first_word()));
    for (id, session) in
        sessions.extract_if(.., |id, _| local.as_ref().map_or_else(|| is_default(id), |local| local == id))
    {
        let result = format!("it belongs to a bridge; messages that it has not sent: {}", session.messages.len());
        plan.note(Skipped, format!("the session {id}"), result);
    }
}

/// Derives a valid section name that no other bridge has.
fn unique_name(mosquitto_name: &str, plan: &ImportPlan) -> String {
    let allowed = |c: char| if c.is_ascii_alphanumeric() || c == '_' { c.to_ascii_lowercase() } else { '-' };
    let name: String = mosquitto_name.chars().take(MAX_NAME_CHARS).map(allowed).collect();
    let mut names = (1..).map(|number| if number == 1 { name.clone() } else { format!("{name}-{number}") });
    names.find(|name| !plan.settings.contains_key(&format!("bridges.{name}.url"))).unwrap_or_default()
}

/// Returns the value of a `topic` line without its comment, and with Mosquitto's defaults written out.
fn normalize_topic(line: &ConfLine) -> Result<String, ImportError> {
    let numbered_words = split_words(&line.value).unwrap_or_default().into_iter().enumerate();
    let mut words: Vec<_> = numbered_words
        .take_while(|(index, word)| *index == 0 || !word.starts_with('#'))
        .map(|(_, word)| word)
        .collect();
    words.extend(["", "out", "0"].into_iter().skip(words.len()));
    words.truncate(5);
    // Mosquitto reads the third word with `atoi`, so in `topic # both "" ""` it is QoS 0 and not a prefix.
    let digits = words[2].find(|c: char| !c.is_ascii_digit()).unwrap_or(words[2].len());
    words[2] = if digits == 0 { "0" } else { &words[2][..digits] };
    let quoted = |word: &str| if word.is_empty() || word.contains(' ') { format!("\"{word}\"") } else { word.into() };
    let text = words.into_iter().map(quoted).collect::<Vec<_>>().join(" ");
    let mapping = TopicMapping::new(std::slice::from_ref(&text));
    mapping
        .map(|_| text)
        .map_err(|_| line.error_expecting("a filter, then in, out or both, then 0, 1 or 2, then two prefixes"))
}
