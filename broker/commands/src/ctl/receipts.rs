//! The `receipts` commands.

use clap::Subcommand;
use rollcall_api::messages::ReceiptSettings;

use super::client::AdminClient;
use super::error::CtlError;

pub(super) const RECEIPTS_PATH: &str = "receipts";

#[derive(Debug, Subcommand)]
pub(super) enum ReceiptCommand {
    /// Show the topics. This is the default
    Show,
    /// Replace the topics. Receipts are published on $receipts/TOPIC
    Set {
        /// Topic filters, such as 'cmd/#'
        #[arg(long, required = true, num_args = 1.., value_delimiter = ',', value_name = "FILTER")]
        topics: Vec<String>,
        /// Also make receipts for clean sessions and QoS 0 subscriptions. Those can be lost with their node
        #[arg(long)]
        clean_sessions: bool,
    },
    /// Turn receipts off for new messages
    Off,
}

impl AdminClient<'_> {
    pub(super) fn run_receipts(&self, command: Option<&ReceiptCommand>) -> Result<(), CtlError> {
        let settings = match command {
            None | Some(ReceiptCommand::Show) => return self.show(RECEIPTS_PATH, print_settings),
            Some(ReceiptCommand::Set { topics, clean_sessions }) => {
                ReceiptSettings { topics: topics.clone(), clean_sessions: *clean_sessions }
            }
            Some(ReceiptCommand::Off) => ReceiptSettings { topics: Vec::new(), clean_sessions: false },
        };
        let response = self.exchange_json("PUT", RECEIPTS_PATH, &settings)?;
        self.print(&response, print_settings)
    }
}

fn print_settings(ReceiptSettings { topics, clean_sessions }: ReceiptSettings) {
    if topics.is_empty() {
        println!("receipts are off")
    } else {
        let scope = if clean_sessions { ", also for clean sessions" } else { "" };
        println!("receipts are on for {}{scope}", topics.join(", ").escape_debug())
    }
}
