//! `session`: shows one client's session, with its queue, dropped messages, subscriptions and latest events.

use rollcall_util::percent;
use serde_json::Value;

use crate::ctl::access::describe_denial;
use crate::ctl::client::AdminClient;
use crate::ctl::error::CtlError;
use crate::ctl::events::{EVENT_TABLE_HEADER, format_event_row};
use crate::terminal::{format_bytes, format_field, format_labeled, format_value, print_json_table};

/// How many events are shown with a session.
const RECENT_EVENT_COUNT: usize = 10;

impl AdminClient<'_> {
    /// Fetches a session. If the client is online, the counters of its connection are added.
    pub(super) fn get_session(&self, client_id: &str) -> Result<Value, CtlError> {
        let path = format!("sessions/{}", percent::encode(client_id));
        let mut session = self.get(&path).map_err(super::explain_missing_session)?;
        if session["online"] == true
            && let Some(connection) = self.get_or_warn(&format!("{path}/connection"), "the connection's counters")
        {
            session["received"] = connection["received"].clone();
            session["sent"] = connection["sent"].clone();
            session["certificate"] = connection["certificate"]["sn"].clone();
        }
        Ok(session)
    }

    pub(super) fn show_session(&self, client_id: &str) -> Result<(), CtlError> {
        let session = self.get_session(client_id);
        if let Ok(session) = &session {
            self.print(session, |session| {
                print!("{}{}", format_labeled(&session_fields(session)), describe_drops(session));
                print_json_table(&session["subscriptions"], &["filter", "qos"]);
            });
        }
        if !self.json
            && matches!(session, Err(CtlError::NoSession { .. }))
            && let Some(drops) = self.get_or_warn(&format!("sessions/{}/drops", percent::encode(client_id)), "drops")
        {
            print!("{}", describe_drops(&drops));
        }
        // Without a session, the events tell why the client has left or was refused.
        if !self.json && matches!(session, Ok(_) | Err(CtlError::NoSession { .. })) {
            self.print_latest_events(client_id);
        }
        session.map(drop)
    }

    /// Prints a client's latest events. A failure is only a warning, so that the exit code is that of `--json`.
    fn print_latest_events(&self, client_id: &str) {
        match self.newest_events(RECENT_EVENT_COUNT, &format!("&clientid={}", percent::encode(client_id))) {
            Ok((events, _)) if events.is_empty() => {}
            Ok((events, _)) => {
                println!("\n{}", EVENT_TABLE_HEADER.join("  "));
                events.iter().for_each(|event| println!("{}", format_event_row(event)));
            }
            Err(error) => eprintln!("warning: cannot read the client's events: {error}"),
        }
    }
}

/// Returns the label and the value of each field that the session has.
fn session_fields(session: &Value) -> Vec<(&'static str, String)> {
    let field = |name: &str| (!session[name].is_null()).then(|| format_field(name, &session[name]));
    let counter = |name: &str| {
        let bytes = format_bytes(session[name]["bytes"].as_u64()?);
        Some(format!("{} ({bytes})", session[name]["messages"]))
    };
    let protocol = match session["proto_ver"].as_u64() {
        Some(3) => Some("MQTT 3.1".to_owned()),
        Some(4) => Some("MQTT 3.1.1".to_owned()),
        Some(5) => Some("MQTT 5.0".to_owned()),
        _ => field("proto_ver"),
    };
    let expiry = field("session_expiry").map_or_else(|| "never".to_owned(), |seconds| format!("{seconds}s"));
    // Earlier versions lack `queued` and `dropped`, and have only the `queue` of a persistent session.
    let dropped = session["dropped"].as_u64().or(session["queue"]["dropped"].as_u64());
    let fields = [
        ("Client ID", field("clientid")),
        ("Status", Some(super::online_status(session).to_owned())),
        ("Node", field("node")),
        ("Username", field("username")),
        ("Address", field("peername")),
        ("Listener", field("sockname")),
        ("Certificate", field("certificate")),
        ("Protocol", protocol),
        ("Keep alive", field("keepalive").map(|seconds| format!("{seconds}s"))),
        ("Clean start", field("clean_start")),
        ("Session expiry", Some(expiry)),
        ("Epoch", field("epoch")),
        ("Connected", field("connected_at")),
        ("Disconnected", field("disconnected_at")),
        ("Reason", field("disconnect_reason")),
        ("Detail", field("disconnect_detail")),
        ("Subscriptions", field("subscription_count")),
        ("Messages in", counter("received")),
        ("Messages out", counter("sent")),
        ("Queued", field("queued").or_else(|| counter("queue"))),
        ("Dropped", dropped.map(|count| count.to_string())),
        ("Last denial", describe_denial(&session["last_denial"])),
    ];
    fields.into_iter().filter_map(|(label, value)| Some((label, value?))).collect()
}

/// Describes each reason for which messages were dropped, with its cause and the setting to change.
fn describe_drops(session: &Value) -> String {
    let mut lines = Vec::new();
    for drops in session["drops"].as_array().into_iter().flatten() {
        let last_at = &drops["last_at"];
        let time = last_at.as_u64().map(|_| format!(", last at {}", format_field("last_at", last_at)));
        lines.push(format!(
            "\n{} dropped: {}{}",
            drops["count"],
            format_value(&drops["reason"]),
            time.unwrap_or_default()
        ));
        lines.push(format!("  cause: {}", format_value(&drops["cause"]).replace('`', "")));
        if !drops["setting"].is_null() {
            lines.push(format!("  setting: {}", format_value(&drops["setting"])));
        }
    }
    if session["drops"].is_null() && !session["queue"]["raise"].is_null() {
        lines.push(format!("  setting: {}", format_value(&session["queue"]["raise"])));
    }
    lines.iter().map(|line| format!("{line}\n")).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn drops_are_shown_with_cause_and_setting() {
        let session = json!({ "drops": [
            { "reason": "inbox_full", "count": 7, "last_at": null, "cause": "It is full.", "setting": "inbox.max_bytes" },
        ] });
        assert_eq!(
            describe_drops(&session),
            "\n7 dropped: inbox_full\n  cause: It is full.\n  setting: inbox.max_bytes\n"
        );
    }

    #[test]
    fn older_node_reports_the_drops_of_the_queue() {
        let session = json!({ "queue": { "messages": 2, "bytes": 9, "dropped": 7, "raise": "inbox.max_messages" } });
        assert!(session_fields(&session).contains(&("Dropped", "7".to_owned())));
        assert_eq!(describe_drops(&session), "  setting: inbox.max_messages\n");
    }
}
