//! Escapes log output, so that client-supplied text can neither control a terminal nor forge log lines or fields.

use std::{fmt, io};

use rollcall_util::text::{escape_controls, escape_controls_in_json};
use tracing::field::Field;
use tracing_subscriber::field::MakeExt as _;
use tracing_subscriber::fmt::FormatFields;
use tracing_subscriber::fmt::format::{Writer, debug_fn};

/// Returns the field formatter of the human-readable log, which writes the message and then `name=value` pairs. It
/// formats the fields of spans too.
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

/// A writer that escapes control characters in the JSON log. It relies on the subscriber writing each line in one call.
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
