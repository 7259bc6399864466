//! The `publish` command.

mod receipt;

use std::path::Path;
use std::time::Duration;

use clap::Args;
use rollcall_api::messages::{MessageProperties, PayloadEncoding, PublishRequest, PublishResponse};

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
    /// The correlation data of MQTT 5, which the receipts repeat
    #[arg(long, value_name = "TEXT")]
    correlation_data: Option<String>,
    /// Wait for the message's first receipt, and show it
    #[arg(long)]
    receipt: bool,
    /// How many seconds to wait for the receipt
    #[arg(long, value_name = "SECONDS", default_value_t = 10, requires = "receipt")]
    timeout: u32,
}

impl AdminClient<'_> {
    pub(super) fn publish(&self, args: &PublishArgs) -> Result<(), CtlError> {
        let PublishArgs { topic, payload, client_id, qos, retain, correlation_data, receipt, timeout } = args;
        let payload = match payload {
            Some(payload) => payload.clone().into_bytes(),
            None => read_bytes(Path::new("-"))?,
        };
        let (payload, encoding) = PayloadEncoding::encode(&payload);
        let request = PublishRequest {
            topic: self.full_name(topic),
            client_id: client_id.as_deref().map(|client_id| self.full_name(client_id)),
            payload,
            encoding,
            qos: *qos,
            retain: *retain,
            properties: MessageProperties {
                correlation_data: correlation_data.clone(),
                ..MessageProperties::default()
            },
        };
        if *receipt {
            return self.publish_and_show_receipt(request, Duration::from_secs((*timeout).into()));
        }
        self.send_publish(&request)
    }

    fn send_publish(&self, request: &PublishRequest) -> Result<(), CtlError> {
        self.print(&self.exchange_json("POST", "publish", request)?, |PublishResponse { matched }| {
            println!("{}", if matched { "published" } else { "published, but no subscriber matched" });
        })
    }
}
