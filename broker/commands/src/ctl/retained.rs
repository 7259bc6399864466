//! The commands that list and clear retained messages.

use clap::Subcommand;
use rollcall_api::messages::{ClearRetainedResponse, MessageView, PayloadEncoding};
use rollcall_util::percent;
use serde_json::json;

use super::client::{AdminClient, query_suffix};
use super::error::CtlError;
use crate::terminal::columns;

/// How many characters of a payload are shown in a table.
const MAX_PREVIEW_CHARS: usize = 60;

#[derive(Debug, Subcommand)]
pub(super) enum RetainedCommand {
    /// List retained messages, sorted by topic
    List {
        /// Only topics that match this filter, such as 'plant/7/#'
        filter: Option<String>,
    },
    /// Clear retained messages. Subscribers get an empty message for each
    Clear {
        /// A topic, or a filter such as 'plant/7/#'
        filter: String,
    },
}

impl AdminClient<'_> {
    pub(super) fn run_retained(&self, command: &RetainedCommand) -> Result<(), CtlError> {
        match command {
            RetainedCommand::List { filter } => {
                let filter = filter.as_deref().or(self.tenant.and(Some("#"))).map(|filter| self.full_name(filter));
                let query = query_suffix(&[("filter", filter.as_deref())]);
                let columns = columns!(MessageView: topic, qos, size, clientid, payload = |item| payload_preview(item));
                self.print_list("retained", &query, &columns)
            }
            RetainedCommand::Clear { filter } => self.clear_retained(&self.full_name(filter)),
        }
    }

    fn clear_retained(&self, filter: &str) -> Result<(), CtlError> {
        let path = format!("retained?filter={}", percent::encode(filter));
        let mut cleared = 0;
        loop {
            let response: ClearRetainedResponse = self.parse(&self.request_json("DELETE", &path)?)?;
            cleared += response.cleared;
            if !response.more {
                break;
            }
        }
        self.print_json_or(&json!({ "cleared": cleared }), || match cleared {
            0 => println!("no retained message matched"),
            1 => println!("1 message was cleared"),
            _ => println!("{cleared} messages were cleared"),
        });
        Ok(())
    }
}

/// Returns a message's payload truncated for a table, or `(binary)`.
pub(super) fn payload_preview(message: &MessageView) -> String {
    match message.payload.char_indices().nth(MAX_PREVIEW_CHARS) {
        _ if message.encoding == PayloadEncoding::Base64 => "(binary)".to_owned(),
        Some((end, _)) => format!("{}…", &message.payload[..end]),
        None => message.payload.clone(),
    }
}

#[cfg(test)]
mod tests {
    use rollcall_api::lenient::from_value;

    use super::*;

    #[test]
    fn preview_truncates_long_payloads_and_hides_binary_ones() {
        let preview = |payload: &str, encoding| {
            payload_preview(&from_value(&json!({ "payload": payload, "encoding": encoding })).unwrap())
        };
        assert_eq!(preview("on", "plain"), "on");
        assert_eq!(preview(&"ü".repeat(MAX_PREVIEW_CHARS), "plain"), "ü".repeat(MAX_PREVIEW_CHARS));
        assert_eq!(preview(&"ü".repeat(MAX_PREVIEW_CHARS + 1), "plain"), format!("{}…", "ü".repeat(MAX_PREVIEW_CHARS)));
        assert_eq!(preview("/w==", "base64"), "(binary)");
    }
}
