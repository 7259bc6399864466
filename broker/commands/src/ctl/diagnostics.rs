//! The `node log` and `node config` commands.

use clap::Args;
use clap::builder::PossibleValue;
use rollcall_api::nodes::LogLine;
use rollcall_api::paging::List;
use rollcall_api::projections::SettingSummary;
use rollcall_util::percent;
use serde_json::Value;

use super::client::{AdminClient, query_suffix};
use super::error::CtlError;
use crate::terminal::{TextTable, columns, format_time, format_value};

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
        let list: List<Value> = self.get_as(&format!("nodes/{}/log?limit={last}{more}", percent::encode(name)))?;
        list.items.iter().try_for_each(|line| self.print(line, print_log_line))
    }

    pub(super) fn show_configuration(&self, name: &str, changed: bool) -> Result<(), CtlError> {
        let list: List<Value> = self.get_as(&format!("nodes/{}/configuration", percent::encode(name)))?;
        let mut settings = Vec::new();
        for json in &list.items {
            let setting: SettingSummary = self.parse(json)?;
            if !changed || !setting.is_default {
                self.print_json_or(json, || settings.push(setting));
            }
        }
        // A node of version 0.4.0 also lists the former names of keys.
        settings.retain(|setting| setting.replaced_by.is_none());
        self.print_table(&TextTable::from_items(&settings, &columns!(SettingSummary: key, value, origin)));
        Ok(())
    }
}

fn print_log_line(line: LogLine) {
    let fields: String = line.fields.iter().map(|(name, value)| format!(" {name}={}", format_value(value))).collect();
    let level = format_value(&line.level).to_uppercase();
    println!("{} {level:5} {}{fields}", format_time(line.at), format_value(&line.message));
}
