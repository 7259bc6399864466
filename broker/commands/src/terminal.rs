//! Terminal helpers that all commands share: duration arguments, tables, and progress bars.

use std::fmt;
use std::io::Write as _;
use std::time::Duration;

use chrono::{DateTime, Local};
use indicatif::{ProgressBar, ProgressStyle};
use rollcall_config::parse_duration;
use rollcall_util::text::{escape_controls, escape_controls_in_json};
use serde::Serialize;
use serde_json::{Map, Value, json};
use tabwriter::TabWriter;

/// A command-line argument is not a duration.
#[derive(Debug, thiserror::Error)]
#[error("a whole number and a unit: ms, s, m, h or d")]
pub struct InvalidDurationArg;

/// Parses a command-line duration such as `30s`, as a clap value parser.
pub fn parse_duration_arg(text: &str) -> Result<Duration, InvalidDurationArg> {
    parse_duration(text).ok_or(InvalidDurationArg)
}

/// Creates a progress bar with an indicatif `template`.
pub fn progress_bar(length: u64, template: &str) -> ProgressBar {
    let style = ProgressStyle::with_template(template).unwrap_or_else(|_| ProgressStyle::default_bar());
    ProgressBar::new(length).with_style(style)
}

/// Creates a spinner for work of unknown length, with an indicatif `template`.
pub fn spinner(template: &str) -> ProgressBar {
    const TICK_INTERVAL: Duration = Duration::from_millis(200);
    let style = ProgressStyle::with_template(template).unwrap_or_else(|_| ProgressStyle::default_spinner());
    let spinner = ProgressBar::new_spinner().with_style(style);
    spinner.enable_steady_tick(TICK_INTERVAL);
    spinner
}

/// The maximum width of a table column, in characters. A longer cell is printed in full but does not widen its column,
/// because clients control the length of their names.
const MAX_COLUMN_WIDTH: usize = 200;

/// A column of a table with one row for each `T`. [`columns!`] creates them.
pub(crate) struct Column<T> {
    /// It determines the heading, and whether numbers are shown as times.
    pub name: &'static str,
    pub cell: fn(&T) -> Value,
}

/// Creates an array of [`Column`]s for a type. Each is one of its fields, or a name and a function for the cell:
///
/// `columns!(SessionView: clientid, node, subscriptions = |session| session.subscription_count)`
macro_rules! columns {
    (@cell $name:ident) => { |item| serde_json::json!(item.$name) };
    (@cell $name:ident |$item:ident| $cell:expr) => { |$item| serde_json::json!($cell) };
    ($type:ty: $($name:ident $(= |$item:ident| $cell:expr)?),+ $(,)?) => {
        [$($crate::terminal::Column::<$type> {
            name: stringify!($name).trim_start_matches("r#"),
            cell: $crate::terminal::columns!(@cell $name $(|$item| $cell)?),
        }),+]
    };
}
pub(crate) use columns;

/// A plain-text table whose columns are as wide as their content.
pub struct TextTable {
    /// The first row is the header.
    rows: Vec<Vec<String>>,
}

impl TextTable {
    /// Creates an empty table with these column names.
    pub fn new(columns: &[&str]) -> Self {
        Self { rows: vec![columns.iter().map(|column| field_label(column).to_uppercase()).collect()] }
    }

    /// Creates a table with one row for each item.
    pub(crate) fn from_items<T>(items: &[T], columns: &[Column<T>]) -> Self {
        let mut table = Self::new(&columns.iter().map(|column| column.name).collect::<Vec<_>>());
        for item in items {
            table.push_row(columns.iter().map(|column| format_field(column.name, &(column.cell)(item))).collect());
        }
        table
    }

    /// Returns whether the table has no rows below its header.
    pub fn is_empty(&self) -> bool {
        self.rows.len() == 1
    }

    /// Adds a row, which must have one cell per column.
    pub fn push_row(&mut self, cells: Vec<String>) {
        self.rows.push(cells.iter().map(|cell| escape_controls(cell)).collect());
    }
}

/// Returns the word that people see for a JSON field. It is the field's name, unless the live page uses another word.
fn field_label(name: &str) -> &str {
    match name {
        "clientid" => "client_id",
        "peername" => "address",
        "state" => "status",
        "sn" => "serial",
        "ca_sn" => "ca_serial",
        "given_up_at" => "failed_at",
        other => other,
    }
}

/// Formats a number of things, such as `1 client` or `2 clients`.
pub fn format_count(count: u64, noun: &str) -> String {
    format!("{count} {noun}{}", if count == 1 { "" } else { "s" })
}

/// Like [`format_count`], followed by `was` or `were`.
pub fn format_count_were(count: u64, noun: &str) -> String {
    format!("{} {}", format_count(count, noun), if count == 1 { "was" } else { "were" })
}

/// Formats a number of bytes with a binary unit, such as `1.5 KiB`, as the live page does.
pub fn format_bytes(bytes: u64) -> String {
    const UNITS: [&str; 5] = ["B", "KiB", "MiB", "GiB", "TiB"];
    let exponent = (bytes.max(1).ilog(1024) as usize).min(UNITS.len() - 1);
    let decimals = usize::from(exponent > 0);
    format!("{:.decimals$} {}", bytes as f64 / (1_u64 << (10 * exponent)) as f64, UNITS[exponent])
}

/// Formats one line `Label: value` per field, with the values aligned.
pub fn format_labeled(fields: &[(&str, String)]) -> String {
    let width = fields.iter().map(|(label, _)| label.len() + 1).max().unwrap_or_default();
    fields.iter().map(|(label, value)| format!("{:width$} {value}\n", format!("{label}:"))).collect()
}

/// Formats a JSON field for display. If its name indicates a timestamp, it is shown in the local time zone.
fn format_field(name: &str, value: &Value) -> String {
    let is_time = name.ends_with("_at")
        || name.ends_with("since")
        || matches!(name, "time" | "timestamp" | "at" | "until" | "last_seen");
    value.as_u64().filter(|_| is_time).map_or_else(|| format_json(value), format_time)
}

/// Formats milliseconds since the Unix epoch in the local time zone.
pub fn format_time(unix_ms: u64) -> String {
    match i64::try_from(unix_ms).ok().and_then(DateTime::from_timestamp_millis) {
        Some(time) => time.with_timezone(&Local).format("%Y-%m-%d %H:%M:%S").to_string(),
        None => unix_ms.to_string(),
    }
}

/// Returns whether the object has only numbers and strings, and at least one number.
fn is_counter_object(object: &Map<String, Value>) -> bool {
    object.values().any(Value::is_number) && object.values().all(|value| value.is_number() || value.is_string())
}

/// Formats a value for display, by its JSON form: `None` is `-`, an enum is its name in the API, and a list has commas.
/// Control characters are escaped, so that clients cannot inject terminal commands.
pub fn format_value(value: &(impl Serialize + ?Sized)) -> String {
    format_json(&json!(value))
}

fn format_json(value: &Value) -> String {
    let text = match value {
        Value::Null => "-".to_owned(),
        Value::String(text) => text.clone(),
        Value::Array(items) => items.iter().map(format_json).collect::<Vec<_>>().join(", "),
        Value::Object(counts) if is_counter_object(counts) => {
            let parts = counts.iter().map(|(name, count)| match count {
                Value::String(text) => format!("{name} {text}"),
                _ => format!("{count} {name}"),
            });
            parts.collect::<Vec<_>>().join(", ")
        }
        Value::Bool(_) | Value::Number(_) | Value::Object(_) => value.to_string(),
    };
    escape_controls(&text)
}

impl fmt::Display for TextTable {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let is_too_wide = |cell: &String| cell.chars().count() > MAX_COLUMN_WIDTH;
        let mut writer = TabWriter::new(Vec::new()).minwidth(0).padding(2);
        for row in &self.rows {
            let cells: Vec<&str> = row.iter().map(|cell| if is_too_wide(cell) { "" } else { cell.as_str() }).collect();
            writeln!(writer, "{}", cells.join("\t")).map_err(|_| fmt::Error)?;
        }
        let aligned = writer.into_inner().map_err(|_| fmt::Error)?;
        for (row, line) in self.rows.iter().zip(String::from_utf8_lossy(&aligned).lines()) {
            if row.iter().any(is_too_wide) {
                writeln!(f, "{}", row.join("  ").trim_end())?;
            } else {
                writeln!(f, "{}", line.trim_end())?;
            }
        }
        Ok(())
    }
}

/// Prints the fields of an object one per line, except arrays.
pub fn print_scalar_fields(value: &Value) {
    let fields = value.as_object().into_iter().flatten().filter(|(_, value)| !value.is_array());
    fields.for_each(|(name, value)| println!("{name}: {}", format_field(name, value)));
}

/// Prints all fields of an object, including multi-line strings, and arrays as comma-separated lists.
pub fn print_all_fields(value: &Value) {
    for (name, value) in value.as_object().into_iter().flatten() {
        match value.as_str().filter(|text| text.contains('\n')) {
            // Keep the line breaks, so that text such as a PEM certificate can be copied.
            Some(text) => {
                println!("{name}:\n{}", text.lines().map(escape_controls).collect::<Vec<_>>().join("\n"))
            }
            None => println!("{name}: {}", format_field(name, value)),
        }
    }
}

/// Prints JSON on one line, with all characters escaped that a terminal would interpret.
pub fn print_json(json: impl fmt::Display) {
    println!("{}", escape_controls_in_json(&json.to_string()));
}

/// Prints items as a table, after an empty line.
pub(crate) fn print_items<T>(items: &[T], columns: &[Column<T>]) {
    print!("\n{}", TextTable::from_items(items, columns));
}

#[cfg(test)]
mod tests {
    use rollcall_api::stats::TopClient;

    use super::*;

    #[test]
    fn columns_are_as_wide_as_their_widest_cell() {
        let clients = [("a long client id", Some("n1")), ("b", None)].map(|(id, node)| TopClient {
            clientid: id.to_owned(),
            value: 1,
            node: node.map(str::to_owned),
        });
        let table = TextTable::from_items(&clients, &columns!(TopClient: clientid, node));
        assert_eq!(table.to_string(), "CLIENT_ID         NODE\na long client id  n1\nb                 -\n");
    }

    #[test]
    fn very_long_cell_does_not_widen_its_column() {
        let mut table = TextTable::new(&["username", "online"]);
        table.push_row(vec![format_value(&"\u{1}".repeat(14_000)), "true".to_owned()]);
        table.push_row(vec!["eve".to_owned(), "false".to_owned()]);
        let expected = format!("USERNAME  ONLINE\n{}  true\neve       false\n", "\\u{1}".repeat(14_000));
        assert_eq!(table.to_string(), expected);
    }

    #[test]
    fn wide_characters_tabs_and_empty_cells_keep_columns_aligned() {
        let mut table = TextTable::new(&["name", "node"]);
        for name in ["水泵一", "a\tb", ""] {
            table.push_row(vec![name.to_owned(), "n1".to_owned()]);
        }
        assert_eq!(table.to_string(), "NAME    NODE\n水泵一  n1\na\\tb    n1\n        n1\n");
    }

    #[test]
    fn bytes_have_a_binary_unit() {
        assert_eq!([0, 1023, 1536, 5 << 20].map(format_bytes), ["0 B", "1023 B", "1.5 KiB", "5.0 MiB"]);
    }

    #[test]
    fn control_characters_are_escaped() {
        assert_eq!(format_value(&json!("a\u{1b}[2Jb")), "a\\u{1b}[2Jb");
    }
}
