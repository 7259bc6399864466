//! Keeps the text of clients from acting on a terminal, or from looking like further lines or fields of the log.

use std::{fmt, io};

use rollcall_util::text::{escape_controls, escape_controls_in_json};
use tracing::field::Field;
use tracing_subscriber::field::MakeExt as _;
use tracing_subscriber::fmt::FormatFields;
use tracing_subscriber::fmt::format::{Writer, debug_fn};

/// Formats the fields of the log for people: the message, and then `name=value`.
pub(crate) fn human_fields() -> impl for<'a> FormatFields<'a> + Send + Sync + 'static {
    debug_fn(|writer: &mut Writer<'_>, field: &Field, value: &dyn fmt::Debug| {
        writer.write_str(&human_field(field.name(), &format!("{value:?}")))
    })
    .delimited(" ")
}

fn human_field(name: &str, value: &str) -> String {
    let value = escape_controls(value);
    if name == "message" {
        return value;
    }
    // A string field arrives in quotes. One that was formatted with `%` needs them if it could pass for several fields.
    let inner = value.strip_prefix('"').and_then(|rest| rest.strip_suffix('"'));
    let is_quoted = inner.is_some_and(|inner| !inner.replace("\\\\", "").replace("\\\"", "").contains('"'));
    if value.contains('=') && value.contains(' ') && !is_quoted {
        format!("{name}={value:?}")
    } else {
        format!("{name}={value}")
    }
}

/// Writes the lines of the JSON log. The subscriber writes each line in one piece.
pub(crate) struct JsonLineWriter<W>(pub W);

impl<W: io::Write> io::Write for JsonLineWriter<W> {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        self.0.write_all(escape_controls_in_json(&String::from_utf8_lossy(line)).as_bytes())?;
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.0.flush()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_value_stays_one_field_on_one_line() {
        assert_eq!(human_field("topic", "a/\u{1b}[2J\nINFO forged"), "topic=a/\\u{1b}[2J\\nINFO forged");
        assert_eq!(human_field("topic", "a client_id=root"), "topic=\"a client_id=root\"");
        assert_eq!(human_field("topic", "\"a\" client_id=\"root\""), r#"topic="\"a\" client_id=\"root\"""#);
        assert_eq!(human_field("error", "\"set a = b\""), "error=\"set a = b\"");
    }
}
