//! The `sinks` commands.

mod trial;

use std::path::PathBuf;
use std::str::FromStr;

use clap::{Args, Subcommand};
use rollcall_sinks::progress::LAGGING_AFTER_SECONDS;
use rollcall_util::percent;
use serde::Serialize;
use serde_json::{Value, json};

use super::client::AdminClient;
use super::error::{ArgumentError, CtlError};
use super::input::{read_entry, read_secret};
use crate::terminal::{TextTable, format_count, format_value};

#[derive(Debug, Subcommand)]
pub(super) enum SinkCommand {
    /// List all sinks by name, with their progress
    List,
    /// Show a sink
    Show { name: String },
    /// Create or replace a sink: a webhook, Kafka, PostgreSQL, a bridge, a file or a topic
    ///
    /// It then tests the connection, as `check` does. A failed test is printed, and the command succeeds nevertheless.
    /// A replaced sink continues at its current position. With `--pull` or `--password`, this prompts for the secret on a terminal, and otherwise reads it from standard
    /// input. An empty input keeps the current secret.
    Set(Box<SinkDefinitionArgs>),
    /// Test the connection to a sink's destination, and save nothing. It takes the options of `set`
    Check(Box<SinkDefinitionArgs>),
    /// Show what a sink makes of a sample message or event, and save and send nothing
    ///
    /// It takes the options of `set`. Without them, it tries the saved sink. It fails if an expression cannot be evaluated.
    Try(Box<trial::SinkTrialArgs>),
    /// Remove a sink, with its dead letters
    Remove { name: String },
    /// Send one test message to a sink, and report whether it was delivered
    Test {
        name: String,
        /// The topic, by default rollcall/test
        #[arg(long)]
        topic: Option<String>,
        /// The payload, by default a small JSON object
        #[arg(long)]
        payload: Option<String>,
    },
    /// Pause a sink. Its events and messages are kept until it is resumed
    Pause { name: String },
    /// Resume a paused sink
    Resume { name: String },
    /// Redeliver what a sink has already received
    Replay {
        name: String,
        /// Replay after the event with this seq, or after the message at this position
        #[arg(long, required_unless_present = "offset", conflicts_with = "offset")]
        after: Option<u64>,
        /// For a Kafka source: the next offset of a partition
        #[arg(long, value_name = "TOPIC/PARTITION=OFFSET", value_parser = parse_pair::<u64>)]
        offset: Vec<(String, u64)>,
    },
    /// List dead letters: events whose delivery was abandoned because the sink did not accept them
    DeadLetters { name: String },
    /// Retry the delivery of dead letters
    Retry {
        name: String,
        /// Only the event with this seq
        #[arg(long)]
        seq: Option<u64>,
    },
    /// Delete dead letters
    Discard {
        name: String,
        /// Only the event with this seq
        #[arg(long)]
        seq: Option<u64>,
    },
}

/// The name of a sink, and its definition as a file or as options.
#[derive(Debug, Args)]
pub(super) struct SinkDefinitionArgs {
    name: String,
    /// Read the sink from a JSON file, as printed by `show --json`, instead of from the other options. Use `-` for
    /// standard input
    #[arg(long, value_name = "FILE", conflicts_with = "SinkArgs")]
    from: Option<PathBuf>,
    #[command(flatten)]
    sink: SinkArgs,
}

impl SinkDefinitionArgs {
    fn to_entry(&self) -> Result<Value, CtlError> {
        self.from.as_deref().map_or_else(|| self.sink.to_entry(&self.name), read_entry)
    }
}

/// The options that define a sink. One option of the group `kind`, or `--topic` alone, selects the sink's type.
#[derive(Debug, Args, Serialize)]
pub(super) struct SinkArgs {
    /// Send events to this URL by HTTP POST
    #[arg(long, value_name = "URL", group = "kind", conflicts_with = "topic", required_unless_present_any = ["from", "topic", "kind"])]
    #[serde(skip)]
    webhook: Option<String>,
    /// Publish on this MQTT topic, a template such as 'alarms/${ClientId}'. With --kafka: the Kafka topic
    #[arg(long, value_name = "TOPIC", conflicts_with_all = ["file", "pull"])]
    topic: Option<String>,
    /// Write events to a file on the node that serves the sink (`sinks.directory`)
    #[arg(long, group = "kind")]
    #[serde(skip)]
    file: bool,
    /// Let consumers pull the events, as from an Azure Event Grid namespace
    #[arg(long, group = "kind")]
    #[serde(skip)]
    pull: bool,
    /// Send to Kafka: kafka://HOST:PORT, or kafkas:// for TLS
    #[arg(long, value_name = "URL", group = "kind", requires = "topic")]
    #[serde(skip)]
    kafka: Option<String>,
    /// Read --topics from this Kafka, and publish their records to --topic
    #[arg(long, value_name = "URL", group = "kind", requires_all = ["topic", "topics"])]
    #[serde(skip)]
    kafka_source: Option<String>,
    /// Insert into PostgreSQL: postgres://USER@HOST/DATABASE
    #[arg(long, value_name = "URL", group = "kind", requires = "table")]
    #[serde(skip)]
    postgres: Option<String>,
    /// Bridge --topics to another broker: mqtt://HOST:PORT, or mqtts:// for TLS
    #[arg(long, value_name = "URL", group = "kind", requires = "topics")]
    #[serde(skip)]
    bridge: Option<String>,
    /// Send the messages on this topic filter instead of events. May be repeated
    #[arg(long, value_name = "FILTER")]
    messages: Vec<String>,
    /// Send only what matches this CEL expression, such as 'payload.celsius > 80'
    #[arg(long, value_name = "EXPRESSION", allow_hyphen_values = true)]
    condition: Option<String>,
    /// Send each `item` of the list that this CEL expression gives, such as 'payload.readings'
    #[arg(long, value_name = "EXPRESSION")]
    for_each: Option<String>,
    /// Send the result of this CEL expression instead of the payload
    #[arg(long, value_name = "EXPRESSION", allow_hyphen_values = true)]
    transform: Option<String>,
    /// Publish with the RETAIN flag
    #[arg(long, requires = "topic", conflicts_with = "kafka")]
    retain: bool,
    /// A Kafka topic to read, or what to bridge, such as 'sensors/# out 1'. May be repeated
    #[arg(long)]
    topics: Vec<String>,
    /// The table in PostgreSQL
    #[arg(long)]
    table: Option<String>,
    /// The template for a column's value, such as 'celsius=${Payload.t}'. May be repeated
    #[arg(long, value_name = "NAME=TEMPLATE", value_parser = parse_pair::<String>)]
    #[serde(skip)]
    column: Vec<(String, String)>,
    /// The SASL mechanism for Kafka
    #[arg(long, value_parser = ["plain", "scram-sha-256", "scram-sha-512", "oauthbearer", "aws-msk-iam"])]
    sasl: Option<String>,
    /// The username for Kafka, PostgreSQL or the other broker
    #[arg(long)]
    username: Option<String>,
    /// Prompt for the password of --username
    #[arg(long)]
    #[serde(skip)]
    password: bool,
    /// The format of the events or messages
    #[arg(long, value_parser = ["structured", "binary", "batch", "native", "status", "eventgrid", "raw", "json"])]
    mode: Option<String>,
    /// Only events with these CloudEvents types
    #[arg(long = "only", visible_alias = "types", value_name = "TYPE", value_delimiter = ',')]
    types: Vec<String>,
    /// Start with the events after this seq. By default only new events are sent
    #[arg(long)]
    after: Option<u64>,
    /// Keep this many delivered messages for a replay
    #[arg(long)]
    keep: Option<usize>,
}

/// Parses a `NAME=VALUE` argument.
fn parse_pair<T: FromStr>(text: &str) -> Result<(String, T), ArgumentError> {
    let pair = text.split_once('=').and_then(|(name, value)| Some((name.to_owned(), value.parse().ok()?)));
    pair.ok_or(ArgumentError::InvalidPair)
}

impl SinkArgs {
    /// Builds the request body, and prompts for the secret if one is needed.
    fn to_entry(&self, name: &str) -> Result<Value, CtlError> {
        let urls = [
            ("webhook", &self.webhook),
            ("kafka", &self.kafka),
            ("kafka_source", &self.kafka_source),
            ("postgres", &self.postgres),
            ("bridge", &self.bridge),
        ];
        let without_url = if self.pull {
            "pull"
        } else if self.file {
            "file"
        } else {
            "topic"
        };
        let (kind, url) = urls.into_iter().find(|(_, url)| url.is_some()).unwrap_or((without_url, &None));
        let mut entry = json!(self);
        entry["type"] = json!(kind);
        entry["url"] = json!(url);
        entry["columns"] = self.column.iter().cloned().collect();
        if self.pull || self.password {
            let secret_name = if self.pull { "access key" } else { "password" };
            entry["secret"] = json!(prompt_secret(secret_name, name)?);
        }
        if let Some(fields) = entry.as_object_mut() {
            // Leave out empty fields, because an older node rejects unknown fields even if they are empty.
            fields.retain(|_, value| ![json!(null), json!(false), json!([]), json!({})].contains(value));
        }
        Ok(entry)
    }
}

/// The placeholder that a node returns instead of a secret. Sending it back keeps the secret unchanged.
const REDACTED_SECRET: &str = "…";

/// Reads the secret of the sink `name`. An empty input keeps the current one.
pub(crate) fn prompt_secret(secret_name: &str, name: &str) -> Result<String, CtlError> {
    let secret = read_secret(&format!("{secret_name} of {name} (leave empty to keep it)"))?;
    Ok(if secret.is_empty() { REDACTED_SECRET.to_owned() } else { secret })
}

/// The columns with the progress in a [`sink_row`].
pub(crate) const PROGRESS_COLUMNS: [&str; 7] =
    ["node", "delivered", "queued", "lag_seconds", "dead_letters", "position.failing_since", "last_error"];

/// Returns a sink with the fields `status`, `delivered` and `queued`, computed as on the live page.
pub(crate) fn sink_row(sink: &Value) -> Value {
    let count = |value: &Value| value.as_u64().unwrap_or_default();
    let status = if sink["enabled"] == false {
        "disabled"
    } else if sink["paused"] == true {
        "paused"
    } else if !sink["position"]["failing_since"].is_null() {
        "failing"
    } else if count(&sink["lag_seconds"]) >= LAGGING_AFTER_SECONDS {
        "lagging"
    } else if count(&sink["dead_letters"]) > 0 {
        "dead letters"
    } else {
        "running"
    };
    let mut row = sink.clone();
    row["status"] = status.into();
    row["delivered"] = (count(&sink["position"]["delivered"]) + count(&sink["position"]["received"])).into();
    row["queued"] = (count(&sink["lag"]) + count(&sink["waiting"])).into();
    if sink["last_error"].is_null()
        && let Some(error) = sink["matches"]["last_error"].as_str()
    {
        row["last_error"] = format!("condition: {error}").into();
    }
    row
}

impl AdminClient<'_> {
    pub(super) fn run_sinks(&self, command: &SinkCommand) -> Result<(), CtlError> {
        match command {
            SinkCommand::List => self.list_sinks(),
            SinkCommand::Try(trial) => self.try_sink(trial),
            SinkCommand::Show { name } => self.show_entry("sinks", name),
            SinkCommand::Set(definition) => self.set_sink(&definition.name, &definition.to_entry()?),
            SinkCommand::Check(definition) => self.check_sink(definition),
            SinkCommand::Test { name, topic, payload } => {
                self.control_sink(name, "test", &json!({ "topic": topic, "payload": payload }), "passed the test")
            }
            SinkCommand::Pause { name } => self.control_sink(name, "pause", &json!({}), "is paused"),
            SinkCommand::Resume { name } => self.control_sink(name, "resume", &json!({}), "is resumed"),
            SinkCommand::Replay { name, after, offset } => {
                let offsets: Value = offset.iter().cloned().collect();
                self.control_sink(name, "replay", &json!({ "after": after, "offsets": offsets }), "is replaying")
            }
            SinkCommand::Remove { name } => self.remove_entry("sinks", name),
            SinkCommand::DeadLetters { name } => {
                let columns = ["seq", "event", "attempts", "outcome", "given_up_at"];
                self.print_list(&format!("sinks/{}/dead-letters", percent::encode(name)), "", &columns)
            }
            SinkCommand::Retry { name, seq } => {
                self.change_dead_letters("POST", name, "/retry", *seq, "will be sent again")
            }
            SinkCommand::Discard { name, seq } => self.change_dead_letters("DELETE", name, "", *seq, "deleted"),
        }
    }

    fn list_sinks(&self) -> Result<(), CtlError> {
        let mut rows = Vec::new();
        self.for_each_item("sinks", "", |sink| rows.push(sink_row(sink)))?;
        let mut columns = vec!["name", "type", "status", "url", "topic"];
        if rows.iter().any(|row| !row["matches"].is_null()) {
            columns.extend(["matches.matched", "matches.errors"]);
        }
        columns.extend(PROGRESS_COLUMNS);
        let mut table = TextTable::new(&columns);
        rows.iter().for_each(|row| table.push_json(row));
        self.print_table_or_hint(&table, "no sinks yet; `rollcall ctl sinks set --help` shows how to add one");
        Ok(())
    }

    /// Saves a sink, and prints the result of its connection test. The test cannot fail the command, because a sink may
    /// be defined before its destination runs.
    pub(super) fn set_sink(&self, name: &str, entry: &Value) -> Result<(), CtlError> {
        self.set_entry("sinks", name, entry)?;
        if self.dry_run || entry["enabled"] == false {
            return Ok(());
        }
        let (has_failed, report) = match self.request_sink_check(name, entry) {
            Ok(result) => {
                let detail = format_value(&result["detail"]);
                match (result["ok"] == true, result["verified"] != false) {
                    (true, true) => (false, format!("checked: {detail}")),
                    (true, false) => (false, format!("not verified: {detail}")),
                    (false, _) => (true, format!("warning: {}", CtlError::SinkCheckFailed(detail))),
                }
            }
            Err(error) => (true, format!("warning: the connection was not tested: {error}")),
        };
        if !self.json {
            println!("{report}");
        } else if has_failed {
            eprintln!("{report}");
        }
        Ok(())
    }

    fn request_sink_check(&self, name: &str, entry: &Value) -> Result<Value, CtlError> {
        self.post(&format!("sinks/{}/check", percent::encode(name)), &entry.to_string())
    }

    fn check_sink(&self, definition: &SinkDefinitionArgs) -> Result<(), CtlError> {
        let result = self.request_sink_check(&definition.name, &definition.to_entry()?)?;
        let detail = format_value(&result["detail"]);
        let is_ok = result["ok"] == true;
        self.print(&result, |_| {
            if is_ok {
                let verdict = if result["verified"] == false { "not verified: " } else { "" };
                println!("{verdict}{detail}; nothing was saved");
            }
        });
        if is_ok { Ok(()) } else { Err(CtlError::SinkCheckFailed(detail)) }
    }

    fn control_sink(&self, name: &str, action: &str, body: &Value, confirmation: &str) -> Result<(), CtlError> {
        self.send_json("POST", &format!("sinks/{}/{action}", percent::encode(name)), body)?;
        self.print_confirmation(name, confirmation);
        Ok(())
    }

    fn change_dead_letters(
        &self,
        method: &str,
        name: &str,
        path_suffix: &str,
        seq: Option<u64>,
        confirmation: &str,
    ) -> Result<(), CtlError> {
        let query = seq.map_or_else(String::new, |seq| format!("?seq={seq}"));
        let response =
            self.request_json(method, &format!("sinks/{}/dead-letters{path_suffix}{query}", percent::encode(name)))?;
        self.print(&response, |response| {
            println!("{} {confirmation}", format_count(response["events"].as_u64().unwrap_or_default(), "event"))
        });
        Ok(())
    }
}
