//! The human-readable and JSON log formats. Both include the fields of the spans that enclose an event.
//!
//! Output is escaped, so that client-supplied text can neither control a terminal nor forge log lines or fields.

use std::{fmt, io};

use rollcall_util::text::{escape_controls, escape_controls_in_json};
use serde_json::{Map, Value};
use tracing::field::Field;
use tracing::{Event, Subscriber};
use tracing_subscriber::Layer;
use tracing_subscriber::field::MakeExt as _;
use tracing_subscriber::fmt::format::{Format, JsonFields, Writer, debug_fn};
use tracing_subscriber::fmt::{FmtContext, FormatEvent, FormatFields, FormattedFields, MakeWriter};
use tracing_subscriber::registry::LookupSpan;

/// Returns a layer that writes human-readable lines, in which each enclosing span appears as `name{fields}`.
pub(crate) fn human_layer<S, W>(writer: W, uses_color: bool) -> impl Layer<S>
where
    S: Subscriber + for<'a> LookupSpan<'a>,
    W: for<'a> MakeWriter<'a> + 'static,
{
    let layer = tracing_subscriber::fmt::layer().with_ansi(uses_color).with_target(false);
    layer.fmt_fields(human_field_formatter()).with_writer(writer)
}

/// Returns a layer that writes one flat JSON object per event, which also has the fields of the enclosing spans.
pub fn json_layer<S, W>(writer: W) -> impl Layer<S>
where
    S: Subscriber + for<'a> LookupSpan<'a>,
    W: for<'a> MakeWriter<'a> + 'static,
{
    tracing_subscriber::fmt::layer().fmt_fields(JsonFields::new()).event_format(FlatJsonFormat).with_writer(writer)
}

/// The JSON format of `tracing_subscriber`, but with span fields at the top level instead of nested under `span`.
///
/// A log query for `client_id` therefore works whether the event or its span has that field. If names collide, the event
/// takes precedence, and then the innermost span. An event's field with a standard name such as `level` gets the prefix
/// `event_`, so no key appears twice.
struct FlatJsonFormat;

impl<S: Subscriber + for<'a> LookupSpan<'a>> FormatEvent<S, JsonFields> for FlatJsonFormat {
    fn format_event(
        &self,
        context: &FmtContext<'_, S, JsonFields>,
        mut writer: Writer<'_>,
        event: &Event<'_>,
    ) -> fmt::Result {
        let event_format = Format::default().json().with_current_span(false).with_span_list(false);
        let mut nested = String::new();
        event_format.format_event(context, Writer::new(&mut nested), event)?;
        let mut line: Map<String, Value> = serde_json::from_str(&nested).map_err(|_| fmt::Error)?;
        let Some(Value::Object(event_fields)) = line.shift_remove("fields") else { return Err(fmt::Error) };
        for (name, value) in event_fields {
            let name = if line.contains_key(&name) { format!("event_{name}") } else { name };
            line.insert(name, value);
        }
        for (name, value) in span_fields(context) {
            line.entry(name).or_insert(value);
        }
        writeln!(writer, "{}", Value::Object(line))
    }
}

/// Merges the fields of the spans that enclose the current event. Inner spans override outer ones.
fn span_fields<S: Subscriber + for<'a> LookupSpan<'a>>(context: &FmtContext<'_, S, JsonFields>) -> Map<String, Value> {
    let mut fields = Map::new();
    for span in context.event_scope().into_iter().flat_map(|scope| scope.from_root()) {
        if let Some(json) = span.extensions().get::<FormattedFields<JsonFields>>() {
            fields.extend(serde_json::from_str::<Map<String, Value>>(json).unwrap_or_default());
        }
    }
    fields
}

/// Returns the field formatter of the human-readable log, which writes the message and then `name=value` pairs. It
/// formats the fields of spans too.
fn human_field_formatter() -> impl for<'a> FormatFields<'a> + Send + Sync + 'static {
    debug_fn(|writer: &mut Writer<'_>, field: &Field, value: &dyn fmt::Debug| {
        writer.write_str(&format_human_field(field.name(), &format!("{value:?}")))
    })
    .delimited(" ")
}

/// Formats one field as `name=value`, escaped so that it stays one field on one line. The message has no name.
fn format_human_field(name: &str, value: &str) -> String {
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
    use std::sync::Arc;

    use parking_lot::Mutex;
    use serde_json::json;
    use tracing_subscriber::Registry;
    use tracing_subscriber::layer::SubscriberExt as _;

    use super::*;

    #[derive(Default)]
    struct CapturedLog(Mutex<Vec<u8>>);

    impl io::Write for &CapturedLog {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            self.0.lock().write(bytes)
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    /// Logs one event inside two spans and one outside, and returns the two lines.
    fn log_with<L: Layer<Registry> + Send + Sync>(layer: impl FnOnce(Arc<CapturedLog>) -> L) -> Vec<String> {
        let log = Arc::new(CapturedLog::default());
        tracing::subscriber::with_default(Registry::default().with(layer(log.clone())), || {
            let outer = tracing::info_span!("listener", port = 1883, scope = "outer", level = "forged");
            let inner =
                tracing::info_span!(parent: &outer, "connection", scope = "inner", qos = 0, client_id = None::<&str>);
            inner.record("client_id", "pump\n7");
            inner.in_scope(|| tracing::info!(qos = 1, "published"));
            tracing::info!(level = 7, target = "a", "stopped");
        });
        String::from_utf8_lossy(&log.0.lock()).lines().map(str::to_owned).collect()
    }

    #[test]
    fn json_lines_have_span_fields_at_the_top_level() {
        let lines = log_with(json_layer);
        let fields = |line: &str| {
            let mut fields: Map<String, Value> = serde_json::from_str(line).unwrap();
            assert!(fields.remove("timestamp").is_some() && fields.remove("target").is_some(), "{line}");
            Value::Object(fields)
        };
        let expected = json!({
            "level": "INFO", "message": "published", "qos": 1, "port": 1883, "scope": "inner", "client_id": "pump\n7",
        });
        assert_eq!(fields(&lines[0]), expected);
        assert_eq!(
            fields(&lines[1]),
            json!({ "level": "INFO", "message": "stopped", "event_level": 7, "event_target": "a" })
        );
        assert!(lines.iter().all(|line| line.matches("\"level\":").count() == 1), "{lines:?}");
    }

    #[test]
    fn human_lines_have_escaped_span_fields() {
        let lines = log_with(|log| human_layer(log, false));
        assert_eq!(lines.len(), 2, "{lines:?}");
        let expected = r#"connection{scope="inner" qos=0 client_id="pump\n7"}: published qos=1"#;
        assert!(lines[0].contains("listener{port=1883 ") && lines[0].ends_with(expected), "{lines:?}");
    }

    #[test]
    fn a_value_stays_one_field_on_one_line() {
        assert_eq!(format_human_field("topic", "a/\u{1b}[2J\nINFO forged"), "topic=a/\\u{1b}[2J\\nINFO forged");
        assert_eq!(format_human_field("topic", "a client_id=root"), "topic=\"a client_id=root\"");
        assert_eq!(format_human_field("topic", "\"a\" client_id=\"root\""), r#"topic="\"a\" client_id=\"root\"""#);
        assert_eq!(format_human_field("error", "\"set a = b\""), "error=\"set a = b\"");
    }
}
