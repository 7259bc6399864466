//! The commands that list and clear retained messages.

use clap::Subcommand;
use rollcall_util::percent;
use serde_json::{Value, json};

use super::client::{AdminClient, query_suffix};
use super::error::CtlError;
use crate::terminal::TextTable;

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
                let query = query_suffix(&[("filter", filter.as_deref())]);
                let mut table = TextTable::new(&["topic", "qos", "size", "clientid", "payload"]);
                self.for_each_item("retained", &query, |item| table.push_json(&with_payload_preview(item)))?;
                self.print_table(&table);
                Ok(())
            }
            RetainedCommand::Clear { filter } => self.clear_retained(filter),
        }
    }

    fn clear_retained(&self, filter: &str) -> Result<(), CtlError> {
        let path = format!("retained?filter={}", percent::encode(filter));
        let mut cleared = 0;
        loop {
            let response = self.request_json("DELETE", &path)?;
            cleared += response["cleared"].as_u64().unwrap_or_default();
            if response["more"] != true {
                break;
            }
        }
        self.print(&json!({ "cleared": cleared }), |_| match cleared {
            0 => println!("no retained message matched"),
            1 => println!("1 message was cleared"),
            _ => println!("{cleared} messages were cleared"),
        });
        Ok(())
    }
}

/// Returns the message with its payload truncated for a table, or replaced by `(binary)`.
pub(super) fn with_payload_preview(item: &Value) -> Value {
    let payload = item["payload"].as_str().unwrap_or_default();
    let preview = match payload.char_indices().nth(MAX_PREVIEW_CHARS) {
        _ if item["encoding"] == "base64" => "(binary)".to_owned(),
        Some((end, _)) => format!("{}…", &payload[..end]),
        None => payload.to_owned(),
    };
    let mut item = item.clone();
    item["payload"] = preview.into();
    item
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn preview_truncates_long_payloads_and_hides_binary_ones() {
        let preview = |payload: &str, encoding| {
            with_payload_preview(&json!({ "payload": payload, "encoding": encoding }))["payload"].clone()
        };
        assert_eq!(preview("on", "plain"), "on");
        assert_eq!(preview(&"ü".repeat(MAX_PREVIEW_CHARS), "plain"), "ü".repeat(MAX_PREVIEW_CHARS));
        assert_eq!(preview(&"ü".repeat(MAX_PREVIEW_CHARS + 1), "plain"), format!("{}…", "ü".repeat(MAX_PREVIEW_CHARS)));
        assert_eq!(preview("/w==", "base64"), "(binary)");
    }
}
