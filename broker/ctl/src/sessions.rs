//! The `sessions`, `session`, `kick` and `packets` commands.

use std::io::{BufRead as _, BufReader};
use std::time::Duration;

use clap::Args;
use rollcall_terminal::{TextTable, print_json, print_json_table, print_scalar_fields};
use rollcall_util::percent;
use serde_json::json;

use super::client::{AdminClient, query_suffix};
use super::error::CtlError;
use super::events::{EVENT_TABLE_HEADER, format_event_row};

/// How many events are shown with a session.
const RECENT_EVENT_COUNT: usize = 10;

/// Where to look for a client that has no session.
const PRESENCE_HINT: &str = "`rollcall ctl presence --search TEXT` also finds clients that have left or were refused";

#[derive(Debug, Args)]
pub(super) struct SessionsArgs {
    /// Only client ids that begin with this
    #[arg(long)]
    prefix: Option<String>,
    /// Only client ids that contain this
    #[arg(long)]
    search: Option<String>,
    /// Only clients whose username contains this
    #[arg(long)]
    username: Option<String>,
    /// Only clients whose address contains this
    #[arg(long)]
    address: Option<String>,
    /// Only clients connected to this node
    #[arg(long)]
    node: Option<String>,
    /// Only connected clients, or with `false`, only disconnected ones
    #[arg(long)]
    online: Option<bool>,
}

impl AdminClient<'_> {
    pub(super) fn list_sessions(&self, args: &SessionsArgs) -> Result<(), CtlError> {
        let online = args.online.map(|online| online.to_string());
        let query = query_suffix(&[
            ("prefix", args.prefix.as_deref()),
            ("search", args.search.as_deref()),
            ("username", args.username.as_deref()),
            ("address", args.address.as_deref()),
            ("node", args.node.as_deref()),
            ("online", online.as_deref()),
        ]);
        let mut table = TextTable::new(&["clientid", "online", "node", "epoch", "username", "peername"]);
        let mut is_empty = true;
        self.for_each_item("sessions", &query, |session| {
            table.push_json(session);
            is_empty = false;
        })?;
        self.print_table(&table);
        if is_empty && !self.json {
            eprintln!("no sessions found; {PRESENCE_HINT}");
        }
        Ok(())
    }

    pub(super) fn show_session(&self, client_id: &str) -> Result<(), CtlError> {
        let session = match self.get(&format!("sessions/{}", percent::encode(client_id))) {
            Ok(session) => Some(session),
            Err(CtlError::Refused { status: 404, detail }) if !self.json => {
                println!("{detail}\n{PRESENCE_HINT}");
                None
            }
            Err(error) => return Err(add_presence_hint(error)),
        };
        if let Some(mut session) = session {
            let path = format!("sessions/{}/connection", percent::encode(client_id));
            if session["online"] == true
                && let Ok(connection) = self.get(&path)
            {
                session["received"] = connection["received"].clone();
                session["sent"] = connection["sent"].clone();
                session["certificate"] = connection["certificate"]["sn"].clone();
            }
            self.print(&session, |session| {
                print_scalar_fields(session);
                print_json_table(&session["subscriptions"], &["filter", "qos"]);
            });
        }
        if !self.json {
            let (latest, _) =
                self.newest_events(RECENT_EVENT_COUNT, &format!("&clientid={}", percent::encode(client_id)))?;
            println!("\n{}", EVENT_TABLE_HEADER.join("  "));
            latest.iter().for_each(|event| println!("{}", format_event_row(event)));
        }
        Ok(())
    }

    pub(super) fn kick_clients(&self, client_ids: &[String], purge: bool, block: bool) -> Result<(), CtlError> {
        if block {
            self.send_json("POST", "sessions", &json!({ "action": "block", "clientids": client_ids }))?;
        }
        if let [client_id] = client_ids {
            let purge = if purge { "?purge=true" } else { "" };
            let path = format!("sessions/{}{purge}", percent::encode(client_id));
            self.send("DELETE", &path, "application/json").map_err(add_presence_hint)?;
            self.print_confirmation(client_id, "is disconnected");
            return Ok(());
        }
        let action = if purge { "forget" } else { "disconnect" };
        let response = self.send_json("POST", "sessions", &json!({ "action": action, "clientids": client_ids }))?;
        let result = self.read_json("sessions", response)?;
        self.print(&result, |result| println!("{} clients are disconnected", result["clients"]));
        Ok(())
    }

    /// Prints a client's packets for the given time.
    pub(super) fn record_packets(&self, client_id: &str, time: Duration) -> Result<(), CtlError> {
        let path = format!("sessions/{}/packets?seconds={}", percent::encode(client_id), time.as_secs().max(1));
        // Request server-sent events, whose keep-alive comments prevent a read timeout while the client is idle.
        let response = self.send("GET", &path, "text/event-stream").map_err(add_presence_hint)?;
        for line in BufReader::new(response.into_body().into_reader()).lines() {
            let line = line.map_err(CtlError::StreamEnded)?;
            line.strip_prefix("data: ").into_iter().for_each(print_json);
        }
        Ok(())
    }
}

/// Adds [`PRESENCE_HINT`] to the error for a session that does not exist.
fn add_presence_hint(error: CtlError) -> CtlError {
    let CtlError::Refused { status: 404, detail } = error else { return error };
    CtlError::Refused { status: 404, detail: format!("{detail}\n{PRESENCE_HINT}") }
}
