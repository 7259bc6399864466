//! What is inside one node: its log, and its configuration.

use clap::Args;
use rollcall_terminal::{Table, cell, field};
use serde_json::Value;

use super::error::Error;
use super::node::{Node, encoded, parameters};

#[derive(Debug, Args)]
pub(super) struct LogSelection {
    /// The name of the node
    name: String,
    /// Only lines that are at least as important
    #[arg(long, value_parser = ["error", "warn", "info", "debug", "trace"])]
    level: Option<String>,
    /// Only lines that contain this
    #[arg(long)]
    search: Option<String>,
    /// How many lines
    #[arg(long, value_name = "NUMBER", default_value_t = 100)]
    last: u16,
}

impl Node<'_> {
    pub(super) fn log(&self, which: &LogSelection) -> Result<(), Error> {
        let LogSelection { name, level, search, last } = which;
        let more = parameters(&[("level", level.as_deref()), ("search", search.as_deref())]);
        let list = self.get(&format!("nodes/{}/log?limit={last}{more}", encoded(name)))?;
        for line in list["items"].as_array().into_iter().flatten() {
            self.print(line, print_line);
        }
        Ok(())
    }

    pub(super) fn configuration(&self, name: &str, changed: bool) -> Result<(), Error> {
        let list = self.get(&format!("nodes/{}/configuration", encoded(name)))?;
        let mut table = Table::new(&["key", "value", "origin"]);
        let is_shown = |setting: &&Value| !changed || setting["is_default"] == false;
        for setting in list["items"].as_array().into_iter().flatten().filter(is_shown) {
            self.print(setting, |setting| table.add(setting));
        }
        self.print_table(&table);
        Ok(())
    }
}

fn print_line(line: &Value) {
    let fields = line["fields"].as_object().into_iter().flatten();
    let fields: String = fields.map(|(name, value)| format!(" {name}={}", cell(value))).collect();
    let level = cell(&line["level"]).to_uppercase();
    println!("{} {level:5} {}{fields}", field("logged_at", &line["at"]), cell(&line["message"]));
}
