//! Retained messages.

use clap::Subcommand;
use rollcall_terminal::Table;
use serde_json::{Value, json};

use super::error::Error;
use super::node::{Node, encoded, parameters};

/// Characters of a message that a table shows.
const SHOWN: usize = 60;

#[derive(Debug, Subcommand)]
pub(super) enum Retained {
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

impl Node<'_> {
    pub(super) fn retained(&self, command: &Retained) -> Result<(), Error> {
        match command {
            Retained::List { filter } => {
                let query = parameters(&[("filter", filter.as_deref())]);
                let mut table = Table::new(&["topic", "qos", "size", "clientid", "payload"]);
                self.each("retained", &query, |item| table.add(&shortened(item)))?;
                self.print_table(&table);
                Ok(())
            }
            Retained::Clear { filter } => self.clear_retained(filter),
        }
    }

    fn clear_retained(&self, filter: &str) -> Result<(), Error> {
        let path = format!("retained?filter={}", encoded(filter));
        let mut cleared = 0;
        loop {
            let answer = self.ask("DELETE", &path)?;
            cleared += answer["cleared"].as_u64().unwrap_or_default();
            if answer["more"] != true {
                break;
            }
        }
        self.print(&json!({ "cleared": cleared }), |_| match cleared {
            0 => println!("nothing is retained there"),
            1 => println!("1 message was cleared"),
            _ => println!("{cleared} messages were cleared"),
        });
        Ok(())
    }
}

/// As much of the message as has room in a table.
pub(super) fn shortened(item: &Value) -> Value {
    let payload = item["payload"].as_str().unwrap_or_default();
    let shown = match payload.char_indices().nth(SHOWN) {
        _ if item["encoding"] == "base64" => "(binary)".to_owned(),
        Some((end, _)) => format!("{}…", &payload[..end]),
        None => payload.to_owned(),
    };
    let mut item = item.clone();
    item["payload"] = shown.into();
    item
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_message_is_cut_and_a_binary_one_is_not_shown() {
        let shown = |payload: &str, encoding| {
            shortened(&json!({ "payload": payload, "encoding": encoding }))["payload"].clone()
        };
        assert_eq!(shown("on", "plain"), "on");
        assert_eq!(shown(&"ü".repeat(SHOWN), "plain"), "ü".repeat(SHOWN));
        assert_eq!(shown(&"ü".repeat(SHOWN + 1), "plain"), format!("{}…", "ü".repeat(SHOWN)));
        assert_eq!(shown("/w==", "base64"), "(binary)");
    }
}
