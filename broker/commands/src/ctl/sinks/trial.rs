//! The command `sinks try`.

use clap::Args;
use rollcall_util::percent;
use serde_json::{Value, json};

use super::{SinkDefinitionArgs, parse_pair};
use crate::ctl::client::AdminClient;
use crate::ctl::error::CtlError;
use crate::terminal::format_value;

/// A sink, and the sample to try it on.
#[derive(Debug, Args)]
#[command(mut_arg("webhook", |webhook| webhook.required_unless_present("name")))]
pub(in crate::ctl) struct SinkTrialArgs {
    #[command(flatten)]
    definition: SinkDefinitionArgs,
    /// The payload of the sample message
    #[arg(long, help_heading = "Sample", required_unless_present = "event", allow_hyphen_values = true)]
    payload: Option<String>,
    /// Its topic. By default, one that matches --messages
    #[arg(long, help_heading = "Sample", value_name = "TOPIC")]
    sample_topic: Option<String>,
    /// The client id of its publisher
    #[arg(long, help_heading = "Sample", value_name = "ID")]
    sample_client_id: Option<String>,
    /// The proved name of its publisher
    #[arg(long, help_heading = "Sample", value_name = "NAME")]
    sample_username: Option<String>,
    /// One of its user properties. May be repeated
    #[arg(long, help_heading = "Sample", value_name = "NAME=VALUE", value_parser = parse_pair::<String>)]
    sample_property: Vec<(String, String)>,
    /// A sample event instead, as `rollcall ctl events --json` prints it
    #[arg(long, help_heading = "Sample", value_name = "JSON", conflicts_with = "payload", value_parser = str::parse::<Value>)]
    event: Option<Value>,
}

impl SinkTrialArgs {
    fn to_request(&self) -> Result<Value, CtlError> {
        let sample = json!({
            "payload": self.payload,
            "topic": self.sample_topic,
            "client_id": self.sample_client_id,
            "username": self.sample_username,
            "properties": self.sample_property.iter().cloned().collect::<Value>(),
            "event": self.event,
        });
        let mut sink = self.definition.to_entry()?;
        let has_no_options = sink == json!({ "type": "topic" });
        if has_no_options {
            return Ok(json!({ "sample": sample }));
        }
        if self.payload.is_some() && self.definition.from.is_none() && sink["messages"].is_null() {
            sink["messages"] = json!([self.sample_topic.as_deref().unwrap_or("#")]);
        }
        Ok(json!({ "sink": sink, "sample": sample }))
    }
}

impl AdminClient<'_> {
    pub(super) fn try_sink(&self, args: &SinkTrialArgs) -> Result<(), CtlError> {
        let path = format!("sinks/{}/try", percent::encode(&args.definition.name));
        let trial = self.post(&path, &args.to_request()?.to_string())?;
        self.print(&trial, print_trial);
        if trial["error"].is_null() {
            return Ok(());
        }
        let verdict = if trial["matched"] == true { "it would become a dead letter" } else { "it does not match" };
        Err(CtlError::SinkTrialFailed { verdict, reason: format_value(&trial["error"]) })
    }
}

fn print_trial(trial: &Value) {
    if trial["error"].is_null() {
        println!("{}", if trial["matched"] == true { "it matches" } else { "it does not match" });
    }
    print_output(trial);
    if let Some(items) = trial["items"].as_array() {
        println!("items: {}", items.len());
        items.iter().for_each(print_output);
    }
}

fn print_output(trial: &Value) {
    for field in ["topic", "key", "payload", "payload_base64"].into_iter().filter(|field| !trial[field].is_null()) {
        println!("{field}: {}", format_value(&trial[field]));
    }
    for (name, value) in trial["columns"].as_object().into_iter().flatten() {
        println!("column {}: {}", format_value(&json!(name)), format_value(value));
    }
}
