//! One session with its latest events, and what can be done with clients.

use std::io::{BufRead as _, BufReader};
use std::time::Duration;

use rollcall_terminal::{print_fields, print_items, print_json};
use serde_json::json;

use super::error::Error;
use super::events::{HEADER, line};
use super::node::{Node, encoded};

/// How many events are shown with a session.
const LATEST: usize = 10;

impl Node<'_> {
    pub(super) fn session(&self, client_id: &str) -> Result<(), Error> {
        let session = match self.get(&format!("sessions/{}", encoded(client_id))) {
            Ok(session) => Some(session),
            Err(Error::Refused { status: 404, detail }) if !self.json => {
                println!("{detail}");
                None
            }
            Err(error) => return Err(error),
        };
        if let Some(mut session) = session {
            let path = format!("sessions/{}/connection", encoded(client_id));
            if session["online"] == true
                && let Ok(connection) = self.get(&path)
            {
                session["received"] = connection["received"].clone();
                session["sent"] = connection["sent"].clone();
                session["certificate"] = connection["certificate"]["sn"].clone();
            }
            self.print(&session, |session| {
                print_fields(session);
                print_items(&session["subscriptions"], &["filter", "qos"]);
            });
        }
        if !self.json {
            let (latest, _) = self.newest(LATEST, &format!("&clientid={}", encoded(client_id)))?;
            println!("\n{}", HEADER.join("  "));
            latest.iter().for_each(|event| println!("{}", line(event)));
        }
        Ok(())
    }

    pub(super) fn kick(&self, client_ids: &[String], purge: bool, block: bool) -> Result<(), Error> {
        if block {
            self.send_json("POST", "sessions", &json!({ "action": "block", "clientids": client_ids }))?;
        }
        if let [client_id] = client_ids {
            let purge = if purge { "?purge=true" } else { "" };
            self.send("DELETE", &format!("sessions/{}{purge}", encoded(client_id)), "application/json")?;
            self.tell(client_id, "is disconnected");
            return Ok(());
        }
        let action = if purge { "forget" } else { "disconnect" };
        let answer = self.send_json("POST", "sessions", &json!({ "action": action, "clientids": client_ids }))?;
        let concerned = self.read("sessions", answer)?;
        self.print(&concerned, |concerned| println!("{} clients are disconnected", concerned["clients"]));
        Ok(())
    }

    /// Until the time is over.
    pub(super) fn packets(&self, client_id: &str, time: Duration) -> Result<(), Error> {
        let path = format!("sessions/{}/packets?seconds={}", encoded(client_id), time.as_secs().max(1));
        // As events, which a silent client does not make too quiet.
        let answer = self.send("GET", &path, "text/event-stream")?;
        for line in BufReader::new(answer.into_body().into_reader()).lines() {
            let line = line.map_err(Error::BrokenOff)?;
            line.strip_prefix("data: ").into_iter().for_each(print_json);
        }
        Ok(())
    }
}
