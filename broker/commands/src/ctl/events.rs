//! The `events` command, which lists or follows lifecycle events.

use std::io::{self, BufRead, BufReader, ErrorKind, IsTerminal as _};

use clap::Args;
use rollcall_api::problem::ProblemBody;
use rollcall_api::projections::{EventPage, EventSummary};
use serde::de::DeserializeOwned;
use serde_json::Value;

use super::choices::disconnect_reasons;
use super::client::{AdminClient, PAGE_SIZE, query_suffix};
use super::error::CtlError;
use super::time_arg::{TIME_HELP, TimeArg};
use crate::terminal::{format_time, format_value, print_json};

/// The values of an event's field `event`, as in `docs/events.schema.json`.
const EVENT_NAMES: [&str; 12] = [
    "client.connected",
    "client.disconnected",
    "client.subscribed",
    "client.unsubscribed",
    "client.online",
    "client.offline",
    "client.updated",
    "client.deleted",
    "certificate.registered",
    "certificate.changed",
    "certificate.rejected",
    "presence.erased",
];

#[derive(Debug, Args)]
#[command(after_help = TIME_HELP)]
pub(super) struct EventsArgs {
    /// Only events after this seq. By default the list starts at the oldest stored event
    #[arg(long)]
    after: Option<u64>,
    /// Only events at or after this time
    #[arg(long, value_name = "TIME", value_parser = TimeArg::parse)]
    since: Option<TimeArg>,
    /// Only events at or before this time. With --follow, the command ends then
    #[arg(long, value_name = "TIME", value_parser = TimeArg::parse)]
    until: Option<TimeArg>,
    /// How many of the newest events to show
    #[arg(long, value_name = "NUMBER", conflicts_with = "after")]
    last: Option<usize>,
    /// Wait for new events, and print them as they happen
    #[arg(long, short)]
    follow: bool,
    /// Only events about this client
    #[arg(long)]
    client_id: Option<String>,
    /// Only events with this name
    #[arg(long, value_parser = EVENT_NAMES)]
    event: Option<String>,
    /// Only client.disconnected and client.offline events with this reason: see `rollcall ctl reasons`
    #[arg(long, value_parser = disconnect_reasons(), hide_possible_values = true)]
    reason: Option<String>,
}

impl EventsArgs {
    /// Returns the filters as a suffix for a query string.
    fn filter_query(&self, node: &AdminClient<'_>) -> String {
        let EventsArgs { client_id, event, reason, .. } = self;
        let client_id = client_id.as_deref().map(|client_id| node.full_name(client_id));
        query_suffix(&[("clientid", client_id.as_deref()), ("event", event.as_deref()), ("reason", reason.as_deref())])
    }
}

impl AdminClient<'_> {
    pub(super) fn run_events(&self, args: &EventsArgs) -> Result<(), CtlError> {
        let print = self.event_printer();
        let query_without_since = args.filter_query(self) + &TimeArg::query("until", args.until.as_ref());
        let mut query = query_without_since.clone() + &TimeArg::query("since", args.since.as_ref());
        let mut after = args.after;
        if let Some(last) = args.last {
            let (items, seq) = self.newest_events::<Value>(last, &query)?;
            items.iter().try_for_each(&print)?;
            after = Some(seq);
        }
        if args.follow {
            return self.follow_events(after, &query, &print);
        }
        if args.last.is_some() {
            return Ok(());
        }
        loop {
            let position = after.map(|seq| format!("&after={seq}")).unwrap_or_default();
            let page: EventPage<Value> = self.get_as(&format!("events?limit={PAGE_SIZE}{position}{query}"))?;
            page.items.iter().try_for_each(&print)?;
            let next = page.next.and_then(|next| next.parse().ok());
            let Some(next) = next else { return Ok(()) };
            after = Some(next);
            // A duration before now would mean a later time on each page, and skip events.
            query.clone_from(&query_without_since);
        }
    }

    /// Returns the newest `count` events, oldest first, and the `seq` of the node's last event.
    pub(super) fn newest_events<T: DeserializeOwned>(
        &self,
        count: usize,
        query: &str,
    ) -> Result<(Vec<T>, u64), CtlError> {
        let mut items = Vec::new();
        let mut position = String::new();
        let mut seq = None;
        while items.len() < count {
            let limit = (count - items.len()).min(PAGE_SIZE);
            let page: EventPage<T> =
                self.get_as(&format!("events?newest_first=true&limit={limit}{position}{query}"))?;
            items.extend(page.items);
            seq = seq.or(Some(page.seq));
            let Some(next) = page.next else { break };
            position = format!("&before={next}");
        }
        items.reverse();
        Ok((items, seq.unwrap_or_default()))
    }

    /// Prints events as they happen. It fails if the stream ends before the time of `--until`.
    fn follow_events(
        &self,
        after: Option<u64>,
        query: &str,
        print: &dyn Fn(&Value) -> Result<(), CtlError>,
    ) -> Result<(), CtlError> {
        let position = after.map(|seq| format!("&after={seq}")).unwrap_or_default();
        let response = self.send("GET", &format!("events?limit={PAGE_SIZE}{position}{query}"), "text/event-stream")?;
        let mut is_error = false;
        for line in BufReader::new(response.into_body().into_reader()).lines() {
            let line = line.map_err(CtlError::StreamEnded)?;
            if line == "event: end" {
                return Ok(());
            }
            is_error |= line == "event: error";
            let data = line.strip_prefix("data:").and_then(|data| serde_json::from_str::<Value>(data).ok());
            match data {
                Some(problem) if is_error => {
                    let problem: ProblemBody = self.parse(&problem)?;
                    return Err(CtlError::StreamEnded(io::Error::other(format_value(&problem.detail))));
                }
                Some(event) => print(&event)?,
                None => {}
            }
        }
        Err(CtlError::StreamEnded(ErrorKind::UnexpectedEof.into()))
    }

    /// Returns a function that prints an event as a table row on a terminal, and otherwise as JSON. For a table, it
    /// prints the header now.
    fn event_printer(&self) -> impl Fn(&Value) -> Result<(), CtlError> {
        let as_table = !self.json && io::stdout().is_terminal();
        if as_table {
            println!("{}", EVENT_TABLE_HEADER.join("  "));
        }
        move |event| {
            if as_table {
                println!("{}", format_event_row(&self.parse(event)?));
            } else {
                print_json(event);
            }
            Ok(())
        }
    }
}

/// The column headings, padded to fixed widths that fit most events, because rows are printed as they arrive.
pub(super) const EVENT_TABLE_HEADER: [&str; 6] = [
    "SEQ       ",
    "TIME               ",
    "EVENT              ",
    "NODE                ",
    "SUBJECT             ",
    "DETAIL",
];

/// Formats an event as one row under [`EVENT_TABLE_HEADER`].
pub(crate) fn format_event_row(event: &EventSummary) -> String {
    let cells = event_cells(event);
    let padded = cells.iter().zip(EVENT_TABLE_HEADER).map(|(cell, head)| format!("{cell:<width$}", width = head.len()));
    padded.collect::<Vec<_>>().join("  ").trim_end().to_owned()
}

/// Returns an event's text for each column of [`EVENT_TABLE_HEADER`].
pub(crate) fn event_cells(event: &EventSummary) -> [String; 6] {
    let first = |fields: &[&Option<String>]| format_value(&fields.iter().find_map(|field| field.as_ref()));
    let mut details = first(&[&event.reason, &event.topic, &event.status, &event.state, &event.peername]);
    if let Some(detail) = &event.detail {
        details = format!("{details}: {}", format_value(detail));
    }
    // A settled event is about a change that may lie a whole grace period back.
    if event.event == "client.offline" {
        details = format!("{details}, since {}", format_value(&event.disconnected_at.map(format_time)));
    }
    [
        event.seq.to_string(),
        format_value(&event.timestamp.or(event.disconnected_at).map(format_time)),
        format_value(&event.event),
        format_value(&event.node),
        first(&[&event.clientid, &event.name, &event.sn]),
        details,
    ]
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use rollcall_api::lenient::from_value;
    use serde_json::json;

    use super::*;

    #[test]
    fn event_names_are_those_of_the_schema() {
        let schema: Value = serde_json::from_str(include_str!("../../../../docs/events.schema.json")).unwrap();
        let shapes = schema["$defs"].as_object().unwrap().values();
        let names = shapes.filter_map(|shape| shape["properties"]["event"]["enum"].as_array()).flatten();
        let names: BTreeSet<&str> = names.filter_map(Value::as_str).filter(|name| *name != "unknown").collect();
        assert_eq!(names, BTreeSet::from(EVENT_NAMES));
    }

    #[test]
    fn event_is_formatted_as_one_escaped_row() {
        let event = json!({
            "clientid": "pump\n7", "event": "client.disconnected", "node": "10.0.0.1:1883", "reason": "tcp_closed", "detail": "QoS 3",
            "seq": 7,
        });
        let expected = "7           -                    client.disconnected  10.0.0.1:1883         pump\\n7               tcp_closed: QoS 3";
        assert_eq!(format_event_row(&from_value(&event).unwrap()), expected);
    }
}
