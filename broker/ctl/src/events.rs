//! Lifecycle events, listed or followed.

use std::io::{BufRead, BufReader, ErrorKind, IsTerminal as _};

use clap::Args;
use rollcall_terminal::{cell, field, print_json};
use serde_json::Value;

use super::error::Error;
use super::node::{Node, PAGE, parameters};

#[derive(Debug, Args)]
pub(super) struct Selection {
    /// Only events after this seq. By default from the oldest event that is kept
    #[arg(long)]
    after: Option<u64>,
    /// Only this many events, the newest ones
    #[arg(long, value_name = "NUMBER", conflicts_with = "after")]
    last: Option<usize>,
    /// Wait for new events, and print them as they happen
    #[arg(long)]
    follow: bool,
    /// Only events about this client
    #[arg(long)]
    client_id: Option<String>,
    /// Only events with this name, such as client.disconnected
    #[arg(long)]
    event: Option<String>,
    /// Only disconnects with this reason
    #[arg(long)]
    reason: Option<String>,
}

impl Selection {
    fn query(&self) -> String {
        let Selection { client_id, event, reason, .. } = self;
        parameters(&[("clientid", client_id.as_deref()), ("event", event.as_deref()), ("reason", reason.as_deref())])
    }
}

impl Node<'_> {
    pub(super) fn events(&self, selection: &Selection) -> Result<(), Error> {
        let print = self.event_printer();
        let query = selection.query();
        let mut after = selection.after;
        if let Some(last) = selection.last {
            let (items, seq) = self.newest(last, &query)?;
            items.iter().for_each(&print);
            after = Some(seq);
        }
        if selection.follow {
            return self.follow(after, &query, &print);
        }
        if selection.last.is_some() {
            return Ok(());
        }
        loop {
            let place = after.map(|seq| format!("&after={seq}")).unwrap_or_default();
            let page = self.get(&format!("events?limit={PAGE}{place}{query}"))?;
            page["items"].as_array().into_iter().flatten().for_each(&print);
            let next = page["next"].as_str().and_then(|next| next.parse().ok());
            let Some(next) = next else { return Ok(()) };
            after = Some(next);
        }
    }

    /// The newest events, the oldest of them first; and the `seq` of the last event there is.
    pub(super) fn newest(&self, wanted: usize, query: &str) -> Result<(Vec<Value>, u64), Error> {
        let mut items = Vec::new();
        let mut place = String::new();
        let mut seq = None;
        while items.len() < wanted {
            let limit = (wanted - items.len()).min(PAGE);
            let page = self.get(&format!("events?newest_first=true&limit={limit}{place}{query}"))?;
            items.extend(page["items"].as_array().cloned().unwrap_or_default());
            seq = seq.or(page["seq"].as_u64());
            let Some(next) = page["next"].as_str() else { break };
            place = format!("&before={next}");
        }
        items.reverse();
        Ok((items, seq.unwrap_or_default()))
    }

    fn follow(&self, after: Option<u64>, query: &str, print: &dyn Fn(&Value)) -> Result<(), Error> {
        let place = after.map(|seq| format!("&after={seq}")).unwrap_or_default();
        let answer = self.send("GET", &format!("events?limit={PAGE}{place}{query}"), "text/event-stream")?;
        for line in BufReader::new(answer.into_body().into_reader()).lines() {
            let line = line.map_err(Error::BrokenOff)?;
            let event = line.strip_prefix("data:").and_then(|data| serde_json::from_str(data).ok());
            event.iter().for_each(print);
        }
        Err(Error::BrokenOff(ErrorKind::UnexpectedEof.into()))
    }

    /// Prints events as lines of a table at a terminal, otherwise as JSON.
    fn event_printer(&self) -> impl Fn(&Value) + use<> {
        let for_people = !self.json && std::io::stdout().is_terminal();
        if for_people {
            println!("{}", HEADER.join("  "));
        }
        move |event| if for_people { println!("{}", line(event)) } else { print_json(event) }
    }
}

/// Events come one by one, so the columns have fixed widths that most events fit in.
pub(super) const HEADER: [&str; 6] = [
    "SEQ       ",
    "TIME               ",
    "EVENT              ",
    "NODE                ",
    "ABOUT               ",
    "WHAT",
];

/// An event as a line of the table.
pub(crate) fn line(event: &Value) -> String {
    let first = |names: &[&str]| {
        let found = names.iter().find(|name| !event[**name].is_null());
        found.map_or_else(|| "-".to_owned(), |name| field(name, &event[*name]))
    };
    let mut what = first(&["reason", "topic", "status", "state", "peername"]);
    if let Some(detail) = event["detail"].as_str() {
        what = format!("{what}: {}", cell(&detail.into()));
    }
    let cells = [
        first(&["seq"]),
        first(&["timestamp", "disconnected_at"]),
        first(&["event"]),
        first(&["node"]),
        first(&["clientid", "name", "sn"]),
        what,
    ];
    let padded = cells.iter().zip(HEADER).map(|(cell, head)| format!("{cell:<width$}", width = head.len()));
    padded.collect::<Vec<_>>().join("  ").trim_end().to_owned()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn an_event_is_one_line_that_says_what_it_is_about() {
        let event = json!({
            "clientid": "pump\n7", "event": "client.disconnected", "node": "10.0.0.1:1883", "reason": "tcp_closed", "detail": "QoS 3",
            "seq": 7,
        });
        let expected = "7           -                    client.disconnected  10.0.0.1:1883         pump\\n7               tcp_closed: QoS 3";
        assert_eq!(line(&event), expected);
    }
}
