//! Defaults of a listener that depend on other settings: on its `dialect`, and on the buffers that have to hold its
//! packets.

use super::value_type::RawValue;
use super::source::Assignment;
use super::units::parse_size;

/// The defaults for devices of Alibaba Cloud's IoT platform that differ from the table. They are the limits of that
/// platform.
const ALIBABA_DEFAULTS: &[(&str, &str)] = &[
    ("client_id_max_length", "64"),
    ("keep_alive_min", "30s"),
    ("keep_alive_max", "1200s"),
    ("keep_alive_grace", "+5s"),
    ("max_packet", "256KiB"),
    ("oversize", "drop"),
    ("max_qos", "1"),
    ("retain", "false"),
];

/// Keys of buffers that have to hold a whole packet.
const PACKET_BUFFER_KEYS: [&str; 2] = ["inbox.max_bytes", "cluster.link_window_bytes"];
/// The default of `max_packet` in the table, in bytes, and the one that is used if a buffer is smaller.
const DEFAULT_MAX_PACKET_BYTES: u64 = 2 << 20;
const FALLBACK_MAX_PACKET_SIZE: &str = "256KiB";

/// The default of a listener's `key`. `None`: the one in the table.
pub(super) fn default_override(assignments: &[Assignment], listener: &str, key: &str) -> Option<&'static str> {
    let dialect = last_value(assignments, &format!("listeners.{listener}.dialect"));
    if dialect == Some(&RawValue::Text("alibaba".to_owned())) {
        return ALIBABA_DEFAULTS.iter().find(|(name, _)| *name == key).map(|(_, value)| *value);
    }
    let size_of = |buffer_key| parse_size(last_value(assignments, buffer_key)?.as_text()?);
    let is_small = |buffer_key| size_of(buffer_key).is_some_and(|bytes| bytes < DEFAULT_MAX_PACKET_BYTES);
    (key == "max_packet" && PACKET_BUFFER_KEYS.into_iter().any(is_small)).then_some(FALLBACK_MAX_PACKET_SIZE)
}

/// The last one counts: it comes from the strongest source.
fn last_value<'a>(assignments: &'a [Assignment], key: &str) -> Option<&'a RawValue> {
    assignments.iter().rfind(|value| value.key == key).map(|value| &value.raw)
}
