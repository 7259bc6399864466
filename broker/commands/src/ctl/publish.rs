//! The `publish` command.

use std::path::Path;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use clap::Args;
use serde_json::json;

use super::client::AdminClient;
use super::error::CtlError;
use super::input::read_bytes;

#[derive(Debug, Args)]
pub(super) struct PublishArgs {
    topic: String,
    /// The payload. By default it is read from standard input
    payload: Option<String>,
    /// Deliver the message only to this client, regardless of its subscriptions
    #[arg(long)]
    client_id: Option<String>,
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u8).range(0..=2))]
    qos: u8,
    /// Retain the message for later subscribers
    #[arg(long)]
    retain: bool,
}

impl AdminClient<'_> {
    pub(super) fn publish(&self, args: &PublishArgs) -> Result<(), CtlError> {
        let PublishArgs { topic, payload, client_id, qos, retain } = args;
        let payload = match payload {
            Some(payload) => payload.clone().into_bytes(),
            None => read_bytes(Path::new("-"))?,
        };
        let (payload, encoding) = match String::from_utf8(payload) {
            Ok(text) => (text, "plain"),
            Err(bytes) => (BASE64_STANDARD.encode(bytes.as_bytes()), "base64"),
        };
        let mut body =
            json!({ "topic": topic, "payload": payload, "encoding": encoding, "qos": qos, "retain": retain });
        if let Some(client_id) = client_id {
            body["client_id"] = json!(client_id);
        }
        let response = self.read_json("publish", self.send_json("POST", "publish", &body)?)?;
        self.print(&response, |response| {
            println!(
                "{}",
                if response["matched"] == true { "published" } else { "published, but no subscriber matched" }
            );
        });
        Ok(())
    }
}
