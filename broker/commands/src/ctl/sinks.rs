//! The `sinks` commands.

mod trial;

use std::path::PathBuf;
use std::str::FromStr;

use clap::{Args, Subcommand};
use rollcall_api::projections::{SinkCheckSummary, SinkDeadLetterSummary, SinkSelection, SinkSummary};
use rollcall_api::sinks::{AffectedDeadLetterCount, SinkReplayRequest, SinkTestMessage};
use rollcall_sinks::definition::SinkKind;
use rollcall_sinks::progress::LAGGING_AFTER_SECONDS;
use rollcall_util::percent;
use serde::Serialize;
use serde_json::{Value, json};

use super::client::AdminClient;
use super::error::{ArgumentError, CtlError};
use super::input::{read_entry, read_secret};
use crate::terminal::{Column, TextTable, columns, format_count, format_value};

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
#[derive(Debug, Default, Args, Serialize)]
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

/// The body that defines a sink. A `SinkDefinition` would add the defaults of this version to it.
#[derive(Serialize)]
struct SinkRequest<'a> {
    #[serde(flatten)]
    options: &'a SinkArgs,
    r#type: SinkKind,
    url: &'a Option<String>,
    columns: Value,
    secret: Option<String>,
}

impl SinkArgs {
    pub(super) fn bridge(url: String, topics: Vec<String>, username: Option<String>, password: bool) -> Self {
        Self { bridge: Some(url), topics, username, password, ..Self::default() }
    }

    /// Builds the request body, and prompts for the secret if one is needed.
    pub(super) fn to_entry(&self, name: &str) -> Result<Value, CtlError> {
        let urls = [
            (SinkKind::Webhook, &self.webhook),
            (SinkKind::Kafka, &self.kafka),
            (SinkKind::KafkaSource, &self.kafka_source),
            (SinkKind::Postgres, &self.postgres),
            (SinkKind::Bridge, &self.bridge),
        ];
        let without_url = if self.pull {
            SinkKind::Pull
        } else if self.file {
            SinkKind::File
        } else {
            SinkKind::Topic
        };
        let (kind, url) = urls.into_iter().find(|(_, url)| url.is_some()).unwrap_or((without_url, &None));
        let secret_name = if self.pull { "access key" } else { "password" };
        let secret = (self.pull || self.password).then(|| prompt_secret(secret_name, name)).transpose()?;
        let columns = self.column.iter().cloned().collect();
        let mut entry = json!(SinkRequest { options: self, r#type: kind, url, columns, secret });
        if let Some(fields) = entry.as_object_mut() {
            // Leave out empty fields, so that the node's defaults apply.
            fields.retain(|_, value| ![json!(null), json!(false), json!([]), json!({})].contains(value));
        }
        Ok(entry)
    }
}

/// The placeholder that a node returns instead of a secret. Sending it back keeps the secret unchanged.
const REDACTED_SECRET: &str = "…";

/// Reads the secret of the sink `name`. An empty input keeps the current one.
fn prompt_secret(secret_name: &str, name: &str) -> Result<String, CtlError> {
    let secret = read_secret(&format!("{secret_name} of {name} (leave empty to keep it)"))?;
    Ok(if secret.is_empty() { REDACTED_SECRET.to_owned() } else { secret })
}

/// Returns the columns with a sink's progress, computed as on the live page.
pub(super) fn progress_columns() -> [Column<SinkSummary>; 7] {
    columns!(SinkSummary:
        node,
        delivered = |sink| sink.position.delivered + sink.position.received,
        queued = |sink| sink.lag + sink.waiting,
        lag_seconds,
        dead_letters,
        failing_since = |sink| sink.position.failing_since,
        last_error = |sink| last_error(sink),
    )
}

/// Returns the last error of a delivery, or else that of the condition.
fn last_error(sink: &SinkSummary) -> Option<String> {
    sink.last_error.clone().or_else(|| Some(format!("condition: {}", sink.matches.as_ref()?.last_error.as_ref()?)))
}

/// Returns a sink's status, as on the live page.
pub(super) fn sink_status(sink: &SinkSummary) -> &'static str {
    if sink.enabled == Some(false) {
        "disabled"
    } else if sink.paused {
        "paused"
    } else if sink.position.failing_since.is_some() {
        "failing"
    } else if sink.lag_seconds >= LAGGING_AFTER_SECONDS {
        "lagging"
    } else if sink.dead_letters > 0 {
        "dead letters"
    } else {
        "running"
    }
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
                let message = SinkTestMessage { topic: topic.clone(), payload: payload.clone() };
                self.control_sink(name, "test", &message, "passed the test")
            }
            SinkCommand::Pause { name } => self.control_sink(name, "pause", &json!({}), "is paused"),
            SinkCommand::Resume { name } => self.control_sink(name, "resume", &json!({}), "is resumed"),
            SinkCommand::Replay { name, after, offset } => {
                let request = SinkReplayRequest { after: *after, offsets: offset.iter().cloned().collect() };
                self.control_sink(name, "replay", &request, "is replaying")
            }
            SinkCommand::Remove { name } => self.remove_entry("sinks", name),
            SinkCommand::DeadLetters { name } => {
                let columns = columns!(SinkDeadLetterSummary: seq, event, attempts, outcome, given_up_at);
                self.print_list(&format!("sinks/{}/dead-letters", percent::encode(name)), "", &columns)
            }
            SinkCommand::Retry { name, seq } => {
                self.change_dead_letters("POST", name, "/retry", *seq, "will be sent again")
            }
            SinkCommand::Discard { name, seq } => self.change_dead_letters("DELETE", name, "", *seq, "deleted"),
        }
    }

    fn list_sinks(&self) -> Result<(), CtlError> {
        let sinks: Vec<SinkSummary> = self.collect_items("sinks", "")?;
        let mut columns = Vec::from(columns!(SinkSummary: name, r#type, status = |sink| sink_status(sink), url, topic));
        if sinks.iter().any(|sink| sink.matches.is_some()) {
            columns.extend(columns!(SinkSummary:
                matched = |sink| sink.matches.as_ref().map(|counts| counts.matched),
                errors = |sink| sink.matches.as_ref().map(|counts| counts.errors),
            ));
        }
        columns.extend(progress_columns());
        let table = TextTable::from_items(&sinks, &columns);
        self.print_table_or_hint(&table, "no sinks yet; `rollcall ctl sinks set --help` shows how to add one");
        Ok(())
    }

    /// Saves a sink, and prints the result of its connection test. The test cannot fail the command, because a sink may
    /// be defined before its destination runs.
    pub(super) fn set_sink(&self, name: &str, entry: &Value) -> Result<(), CtlError> {
        self.set_entry("sinks", name, entry)?;
        if self.dry_run || self.parse::<SinkSelection>(entry)?.enabled == Some(false) {
            return Ok(());
        }
        let (has_failed, report) =
            match self.request_sink_check(name, entry).and_then(|json| self.parse::<SinkCheckSummary>(&json)) {
                Ok(result) => {
                    let detail = format_value(&result.detail);
                    match (result.ok, result.verified != Some(false)) {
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
        let response = self.request_sink_check(&definition.name, &definition.to_entry()?)?;
        let result: SinkCheckSummary = self.parse(&response)?;
        let detail = format_value(&result.detail);
        self.print_json_or(&response, || {
            if result.ok {
                let verdict = if result.verified == Some(false) { "not verified: " } else { "" };
                println!("{verdict}{detail}; nothing was saved");
            }
        });
        if result.ok { Ok(()) } else { Err(CtlError::SinkCheckFailed(detail)) }
    }

    fn control_sink(
        &self,
        name: &str,
        action: &str,
        body: &impl Serialize,
        confirmation: &str,
    ) -> Result<(), CtlError> {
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
        self.print(&response, |AffectedDeadLetterCount { events }| {
            println!("{} {confirmation}", format_count(events as u64, "event"))
        })
    }
}
