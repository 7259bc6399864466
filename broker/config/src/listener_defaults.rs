//! Listener defaults that depend on other keys: on the listener's `dialect`, and on the size of the buffers that must
//! hold its packets.

use super::source::Assignment;
use super::units::parse_size;
use super::value_type::RawValue;

/// The defaults that differ for `dialect = "alibaba"`. They are the limits of Alibaba Cloud's IoT platform.
const ALIBABA_DEFAULTS: &[(&str, &str)] = &[
    ("client_id_max_length", "64"),
    ("keep_alive_min", "30s"),
    ("keep_alive_max", "1200s"),
    ("keep_alive_grace", "+5s"),
    ("max_packet_size", "256KiB"),
    ("oversize_action", "drop"),
    ("max_qos", "1"),
    ("retain", "false"),
];

/// The keys of the buffers that must be able to hold a whole packet.
const PACKET_BUFFER_KEYS: [&str; 2] = ["inbox.max_bytes", "cluster.link_window_bytes"];
/// The declared default of `max_packet_size`. If a buffer is smaller, [`FALLBACK_MAX_PACKET_SIZE`] is used instead.
const DEFAULT_MAX_PACKET_BYTES: u64 = 2 << 20;
/// The default of `max_packet_size` if a buffer is smaller than [`DEFAULT_MAX_PACKET_BYTES`].
const FALLBACK_MAX_PACKET_SIZE: &str = "256KiB";

/// Returns the default of a listener's `key` if other keys override the declared one.
pub(super) fn default_override(assignments: &[Assignment], listener: &str, key: &str) -> Option<&'static str> {
    let dialect = last_value(assignments, &format!("listeners.{listener}.dialect"));
    if dialect == Some(&RawValue::Text("alibaba".to_owned())) {
        return ALIBABA_DEFAULTS.iter().find(|(name, _)| *name == key).map(|(_, value)| *value);
    }
    let size_of = |buffer_key| parse_size(last_value(assignments, buffer_key)?.as_text()?);
    let is_small = |buffer_key| size_of(buffer_key).is_some_and(|bytes| bytes < DEFAULT_MAX_PACKET_BYTES);
    (key == "max_packet_size" && PACKET_BUFFER_KEYS.into_iter().any(is_small)).then_some(FALLBACK_MAX_PACKET_SIZE)
}

/// Returns the value assigned to `key` by the source with the highest precedence.
pub(super) fn last_value<'a>(assignments: &'a [Assignment], key: &str) -> Option<&'a RawValue> {
    assignments.iter().rfind(|assignment| assignment.key == key).map(|assignment| &assignment.raw)
}
