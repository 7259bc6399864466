//! `publish --receipt`: publishes a message, and waits for what becomes of it.

use std::io::{BufRead as _, BufReader};
use std::sync::mpsc::{self, Receiver};
use std::thread;
use std::time::{Duration, Instant};

use rollcall_api::messages::{MessageView, PublishRequest, ReceiptSettings};
use rollcall_proto::tenant::{self, Tenant};
use rollcall_proto::topic::RECEIPT_PREFIX;
use rollcall_util::percent;
use serde::Deserialize;
use serde_json::Value;

use crate::ctl::client::AdminClient;
use crate::ctl::error::CtlError;
use crate::ctl::receipts::RECEIPTS_PATH;
use crate::terminal::{format_labeled, format_value};

/// The fields of a receipt that the command shows.
#[derive(Deserialize)]
struct ReceiptFields {
    outcome: String,
    cause: Option<String>,
    reason_code: Option<u8>,
    may_have_been_sent: Option<bool>,
    live_subscribers: Option<u32>,
    clientid: Option<String>,
    correlation_data: Option<String>,
}

impl AdminClient<'_> {
    pub(super) fn publish_and_show_receipt(
        &self,
        mut request: PublishRequest,
        timeout: Duration,
    ) -> Result<(), CtlError> {
        let settings: ReceiptSettings = self.parse(&self.get(RECEIPTS_PATH)?)?;
        if request.qos == 0 || !settings.topics.iter().any(|filter| tenant::matches(filter, &request.topic)) {
            return Err(CtlError::ReceiptsOff);
        }
        let correlation_data = request
            .properties
            .correlation_data
            .get_or_insert_with(|| format!("{:016x}", rand::random::<u64>()))
            .clone();
        // The stream is subscribed when its response begins, so it cannot miss a fast receipt.
        let receipts = self.stream_receipts(&request.topic)?;
        self.send_publish(&request)?;
        let deadline = Instant::now() + timeout;
        loop {
            let json = receipts
                .recv_timeout(deadline.saturating_duration_since(Instant::now()))
                .map_err(|_| CtlError::NoReceipt)?;
            let receipt = ReceiptFields::deserialize(&json).ok();
            let Some(receipt) = receipt.filter(|receipt| receipt.correlation_data.as_ref() == Some(&correlation_data))
            else {
                continue;
            };
            // The receipt of a clean session says more, and follows.
            if !(settings.clean_sessions && receipt.live_subscribers.is_some_and(|count| count > 0)) {
                self.print_json_or(&json, || print_receipt(receipt));
                return Ok(());
            }
        }
    }

    /// Returns the payloads of the receipts for a topic. The thread that reads them ends with the process.
    fn stream_receipts(&self, topic: &str) -> Result<Receiver<Value>, CtlError> {
        let in_tenant = Tenant::of(topic)
            .and_then(|tenant| Some(tenant.full_name(&format!("{RECEIPT_PREFIX}{}", tenant.own_name(topic)?))));
        let topics = in_tenant.into_iter().chain([format!("{RECEIPT_PREFIX}{topic}")]);
        let filters: String = topics.map(|topic| format!("&filter={}", percent::encode(&topic))).collect();
        let response = self.send("GET", &format!("messages?retained=false{filters}"), "text/event-stream")?;
        let (sender, receipts) = mpsc::sync_channel(0);
        thread::spawn(move || {
            let lines = BufReader::new(response.into_body().into_reader()).lines().map_while(Result::ok);
            let messages = lines.filter_map(|line| serde_json::from_str::<Value>(line.strip_prefix("data:")?).ok());
            let views = messages.filter_map(|message| rollcall_api::lenient::from_value::<MessageView>(&message).ok());
            views
                .filter_map(|view| serde_json::from_str(&view.payload).ok())
                .try_for_each(|receipt| sender.send(receipt))
        });
        Ok(receipts)
    }
}

fn print_receipt(receipt: ReceiptFields) {
    let fields = [
        ("Outcome", Some(format_value(&receipt.outcome))),
        ("Client ID", receipt.clientid.as_ref().map(format_value)),
        ("Cause", receipt.cause.as_ref().map(format_value)),
        ("Reason code", receipt.reason_code.map(|code| format!("{code:#04x}"))),
        ("May have been sent", receipt.may_have_been_sent.map(|is_sent| is_sent.to_string())),
        ("Live subscribers", receipt.live_subscribers.map(|count| count.to_string())),
    ];
    let present: Vec<_> = fields.into_iter().filter_map(|(label, value)| Some((label, value?))).collect();
    print!("{}", format_labeled(&present));
}
