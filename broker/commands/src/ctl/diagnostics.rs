//! The `node log` and `node config` commands.

use clap::Args;
use clap::builder::PossibleValue;
use rollcall_util::percent;
use serde_json::Value;

use super::client::{AdminClient, query_suffix};
use super::error::CtlError;
use crate::terminal::{TextTable, format_field, format_value};

#[derive(Debug, Args)]
pub(super) struct LogArgs {
    /// The name of the node
    name: String,
    /// Only lines of at least this severity
    #[arg(long, value_parser = ["error".into(), PossibleValue::new("warn").alias("warning"), "info".into(), "debug".into(), "trace".into()])]
    level: Option<String>,
    /// Only lines that contain this text
    #[arg(long)]
    search: Option<String>,
    /// How many of the newest lines to show
    #[arg(long, value_name = "NUMBER", default_value_t = 100)]
    last: u16,
}

impl AdminClient<'_> {
    pub(super) fn show_log(&self, args: &LogArgs) -> Result<(), CtlError> {
        let LogArgs { name, level, search, last } = args;
        let more = query_suffix(&[("level", level.as_deref()), ("search", search.as_deref())]);
        let list = self.get(&format!("nodes/{}/log?limit={last}{more}", percent::encode(name)))?;
        for line in list["items"].as_array().into_iter().flatten() {
            self.print(line, print_log_line);
        }
        Ok(())
    }

    pub(super) fn show_configuration(&self, name: &str, changed: bool) -> Result<(), CtlError> {
        let list = self.get(&format!("nodes/{}/configuration", percent::encode(name)))?;
        let mut table = TextTable::new(&["key", "value", "origin"]);
        let is_shown = |setting: &&Value| !changed || setting["is_default"] == false;
        for setting in list["items"].as_array().into_iter().flatten().filter(is_shown) {
            self.print(setting, |setting| {
                let is_former_name = setting["replaced_by"].is_string();
                if !is_former_name {
                    table.push_json(setting);
                }
            });
        }
        self.print_table(&table);
        Ok(())
    }
}

fn print_log_line(line: &Value) {
    let fields = line["fields"].as_object().into_iter().flatten();
    let fields: String = fields.map(|(name, value)| format!(" {name}={}", format_value(value))).collect();
    let level = format_value(&line["level"]).to_uppercase();
    println!("{} {level:5} {}{fields}", format_field("logged_at", &line["at"]), format_value(&line["message"]));
}
