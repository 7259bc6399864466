//! The `messages` command, which streams messages as they are published.

use std::io::{BufRead as _, BufReader, ErrorKind};
use std::num::NonZeroUsize;

use clap::Args;
use rollcall_api::messages::{DroppedMessages, MessageView};
use rollcall_util::percent;
use serde::Deserialize as _;
use serde_json::Value;

use super::client::AdminClient;
use super::error::CtlError;
use super::retained::payload_preview;
use crate::terminal::{format_count_were, format_value};

#[derive(Debug, Args)]
pub(super) struct WatchMessagesArgs {
    /// Topics, or filters such as 'plant/7/#'
    #[arg(required = true, value_name = "FILTER")]
    filters: Vec<String>,
    /// Start with the messages that are already retained
    #[arg(long)]
    retained: bool,
    /// Stop after this many messages
    #[arg(long, value_name = "NUMBER")]
    count: Option<NonZeroUsize>,
}

impl AdminClient<'_> {
    pub(super) fn stream_messages(&self, args: &WatchMessagesArgs) -> Result<(), CtlError> {
        let filters: String =
            args.filters.iter().map(|filter| format!("&filter={}", percent::encode(&self.full_name(filter)))).collect();
        let path = format!("messages?retained={}{filters}", args.retained);
        let response = self.send("GET", &path, "text/event-stream")?;
        let mut remaining = args.count.map_or(usize::MAX, NonZeroUsize::get);
        for line in BufReader::new(response.into_body().into_reader()).lines() {
            let line = line.map_err(CtlError::StreamEnded)?;
            let Some(data) = line.strip_prefix("data:") else { continue };
            let Ok(message) = serde_json::from_str::<Value>(data) else { continue };
            // Parsed strictly, so that only the notice matches, and no message.
            if let Ok(DroppedMessages { dropped }) = DroppedMessages::deserialize(&message) {
                eprintln!("{} dropped: more arrived than could be read", format_count_were(dropped, "message"));
                continue;
            }
            self.print(&message, |message: MessageView| {
                println!("{}  {}", format_value(&message.topic), format_value(&payload_preview(&message)));
            })?;
            remaining -= 1;
            if remaining == 0 {
                return Ok(());
            }
        }
        Err(CtlError::StreamEnded(ErrorKind::UnexpectedEof.into()))
    }
}
