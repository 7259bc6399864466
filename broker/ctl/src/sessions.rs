//! The `session`, `kick` and `packets` commands.

use std::io::{BufRead as _, BufReader};
use std::time::Duration;

use rollcall_terminal::{print_json, print_json_table, print_scalar_fields};
use rollcall_util::percent;
use serde_json::json;

use super::client::AdminClient;
use super::error::CtlError;
use super::events::{EVENT_TABLE_HEADER, format_event_row};

/// How many events are shown with a session.
const RECENT_EVENT_COUNT: usize = 10;

impl AdminClient<'_> {
    pub(super) fn show_session(&self, client_id: &str) -> Result<(), CtlError> {
        let session = match self.get(&format!("sessions/{}", percent::encode(client_id))) {
            Ok(session) => Some(session),
            Err(CtlError::Refused { status: 404, detail }) if !self.json => {
                println!("{detail}");
                None
            }
            Err(error) => return Err(error),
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
            self.send("DELETE", &format!("sessions/{}{purge}", percent::encode(client_id)), "application/json")?;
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
        let response = self.send("GET", &path, "text/event-stream")?;
        for line in BufReader::new(response.into_body().into_reader()).lines() {
            let line = line.map_err(CtlError::StreamEnded)?;
            line.strip_prefix("data: ").into_iter().for_each(print_json);
        }
        Ok(())
    }
}
