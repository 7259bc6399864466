//! The `receipts` commands.

use clap::Subcommand;
use serde_json::{Value, json};

use super::client::AdminClient;
use super::error::CtlError;

const RECEIPTS_PATH: &str = "receipts";

#[derive(Debug, Subcommand)]
pub(super) enum ReceiptCommand {
    /// Show the topics. This is the default
    Show,
    /// Replace the topics. Receipts are published on $receipts/TOPIC
    Set {
        /// Topic filters, such as 'cmd/#'
        #[arg(long, required = true, num_args = 1.., value_delimiter = ',', value_name = "FILTER")]
        topics: Vec<String>,
    },
    /// Turn receipts off for new messages
    Off,
}

impl AdminClient<'_> {
    pub(super) fn run_receipts(&self, command: Option<&ReceiptCommand>) -> Result<(), CtlError> {
        let topics: &[String] = match command {
            None | Some(ReceiptCommand::Show) => return self.show(RECEIPTS_PATH, print_settings),
            Some(ReceiptCommand::Set { topics }) => topics,
            Some(ReceiptCommand::Off) => &[],
        };
        let response = self.send_json("PUT", RECEIPTS_PATH, &json!({ "topics": topics }))?;
        self.print(&self.read_json(RECEIPTS_PATH, response)?, print_settings);
        Ok(())
    }
}

fn print_settings(settings: &Value) {
    let topics: Vec<_> = settings["topics"].as_array().into_iter().flatten().filter_map(Value::as_str).collect();
    if topics.is_empty() {
        println!("receipts are off")
    } else {
        println!("receipts are on for {}", topics.join(", ").escape_debug())
    }
}
