//! `session`: shows one client's session, with its queue, dropped messages, subscriptions and latest events.

use rollcall_api::projections::{EventSummary, RawConnectionCounters};
use rollcall_api::sessions::{
    ClientConnectionView, ClientDropList, ClientPublishes, PublishedTopic, SessionDetails, SessionDrop,
    SubscriptionView,
};
use rollcall_util::percent;
use serde_json::{Value, json};

use crate::ctl::access::describe_denial;
use crate::ctl::client::{AdminClient, append_fields};
use crate::ctl::error::CtlError;
use crate::ctl::events::{EVENT_TABLE_HEADER, format_event_row};
use crate::terminal::{columns, format_bytes, format_labeled, format_time, format_value, print_items};

/// How many events are shown with a session.
const RECENT_EVENT_COUNT: usize = 10;

impl AdminClient<'_> {
    pub(super) fn get_session(&self, client_id: &str) -> Result<Value, CtlError> {
        self.get(&format!("sessions/{}", percent::encode(client_id))).map_err(super::explain_missing_session)
    }

    pub(super) fn show_session(&self, client_id: &str) -> Result<(), CtlError> {
        let result = self.print_session(client_id);
        if !self.json
            && matches!(result, Err(CtlError::NoSession { .. }))
            && let Some(ClientDropList { drops, publishes, .. }) =
                self.get_or_warn(&format!("sessions/{}/drops", percent::encode(client_id)), "drops")
        {
            print!("{}", describe_drops(&drops));
            print_last_topics(&publishes);
        }
        // Without a session, the events tell why the client has left or was refused.
        if !self.json && matches!(result, Ok(()) | Err(CtlError::NoSession { .. })) {
            self.print_latest_events(client_id);
        }
        result
    }

    /// Prints a session. If the client is online, the counters of its connection are added.
    fn print_session(&self, client_id: &str) -> Result<(), CtlError> {
        let mut json = self.get_session(client_id)?;
        let details: SessionDetails = self.parse(&json)?;
        let mut connection = None;
        let path = format!("sessions/{}/connection", percent::encode(client_id));
        if details.session.online
            && let Some(response) = self.get_or_warn(&path, "the connection's counters")
        {
            let view: ClientConnectionView = self.parse(&response)?;
            let RawConnectionCounters { received, sent } = self.parse(&response)?;
            let certificate = view.certificate.as_ref().map(|certificate| &certificate.sn);
            append_fields(&mut json, json!({ "received": received, "sent": sent, "certificate": certificate }));
            connection = Some(view);
        }
        self.print_json_or(&json, || {
            let fields = session_fields(&details, connection.as_ref());
            print!("{}{}", format_labeled(&fields), describe_drops(&details.drops));
            print_items(&details.subscriptions, &columns!(SubscriptionView: filter, qos));
            print_last_topics(&details.publishes);
        });
        Ok(())
    }

    /// Prints a client's latest events. A failure is only a warning, so that the exit code is that of `--json`.
    fn print_latest_events(&self, client_id: &str) {
        match self
            .newest_events::<EventSummary>(RECENT_EVENT_COUNT, &format!("&clientid={}", percent::encode(client_id)))
        {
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
fn session_fields(details: &SessionDetails, connection: Option<&ClientConnectionView>) -> Vec<(&'static str, String)> {
    let session = &details.session;
    let counter = |messages: u64, bytes: u64| format!("{messages} ({})", format_bytes(bytes));
    let protocol = match session.proto_ver {
        3 => "MQTT 3.1".to_owned(),
        4 => "MQTT 3.1.1".to_owned(),
        5 => "MQTT 5.0".to_owned(),
        other => other.to_string(),
    };
    let expiry = session.session_expiry.map_or_else(|| "never".to_owned(), |seconds| format!("{seconds}s"));
    let certificate = connection.and_then(|connection| connection.certificate.as_ref());
    let fields = [
        ("Client ID", Some(format_value(&session.clientid))),
        ("Status", Some(super::online_status(session.online).to_owned())),
        ("Node", session.node.as_ref().map(format_value)),
        ("Username", session.username.as_ref().map(format_value)),
        ("Address", Some(format_value(&session.peername))),
        ("Listener", Some(format_value(&session.sockname))),
        ("Certificate", certificate.map(|certificate| format_value(&certificate.sn))),
        ("Protocol", Some(protocol)),
        ("Keep alive", Some(format!("{}s", session.keepalive))),
        ("Clean start", Some(session.clean_start.to_string())),
        ("Session expiry", Some(expiry)),
        ("Epoch", Some(session.epoch.to_string())),
        ("Connected", Some(format_time(session.connected_at))),
        ("Disconnected", session.disconnected_at.map(format_time)),
        ("Reason", session.disconnect_reason.as_ref().map(format_value)),
        ("Detail", session.disconnect_detail.as_ref().map(format_value)),
        ("Subscriptions", Some(session.subscription_count.to_string())),
        ("Messages in", connection.map(|connection| counter(connection.received.messages, connection.received.bytes))),
        ("Messages out", connection.map(|connection| counter(connection.sent.messages, connection.sent.bytes))),
        ("Queued", Some(details.queued.to_string())),
        ("Dropped", Some(details.dropped.to_string())),
        ("Unmatched", (details.publishes.unmatched > 0).then(|| details.publishes.unmatched.to_string())),
        ("Throttled by", details.publishes.throttled_by.as_ref().map(format_value)),
        ("Last denial", details.last_denial.as_ref().map(describe_denial)),
    ];
    fields.into_iter().filter_map(|(label, value)| Some((label, value?))).collect()
}

fn print_last_topics(publishes: &ClientPublishes) {
    if !publishes.last_topics.is_empty() {
        let columns =
            columns!(PublishedTopic: topic, outcome, published_at = |item| format_time(item.at), similar_filter);
        print_items(&publishes.last_topics, &columns);
    }
}

/// Describes each reason for which messages were dropped, with its cause and the setting to change.
fn describe_drops(drops: &[SessionDrop]) -> String {
    let mut lines = Vec::new();
    for SessionDrop { reason, count, last_at, cause, setting } in drops {
        let time = last_at.map(|time| format!(", last at {}", format_time(time))).unwrap_or_default();
        lines.push(format!("\n{count} dropped: {}{time}\n", format_value(reason)));
        lines.push(format!("  cause: {}\n", format_value(cause).replace('`', "")));
        lines.extend(setting.as_deref().map(|setting| format!("  setting: {}\n", format_value(setting))));
    }
    lines.concat()
}

#[cfg(test)]
mod tests {
    use rollcall_api::lenient::from_value;

    use super::*;

    #[test]
    fn drops_are_shown_with_cause_and_setting() {
        let drop = json!({ "reason": "inbox_full", "count": 7, "cause": "It is full.", "setting": "inbox.max_bytes" });
        assert_eq!(
            describe_drops(&[from_value(&drop).unwrap()]),
            "\n7 dropped: inbox_full\n  cause: It is full.\n  setting: inbox.max_bytes\n"
        );
    }
}
