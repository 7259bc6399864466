//! Defaults of a listener that depend on other settings: on its `dialect`, and on the buffers that have to hold its
//! packets.

use super::kind::Raw;
use super::source::Found;
use super::units::parse_size;

/// The defaults for devices of Alibaba Cloud's IoT platform that differ from the table. They are the limits of that
/// platform.
const ALIBABA: &[(&str, &str)] = &[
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
const HOLDERS: [&str; 2] = ["inbox.max_bytes", "cluster.link_window_bytes"];
/// The default of `max_packet` in the table, in bytes, and the one that is used if a buffer is smaller.
const USUAL_PACKET: u64 = 2 << 20;
const SMALL_PACKET: &str = "256KiB";

/// The default of a listener's `key`. `None`: the one in the table.
pub(super) fn default_of(found: &[Found], listener: &str, key: &str) -> Option<&'static str> {
    let dialect = value_of(found, &format!("listeners.{listener}.dialect"));
    if dialect == Some(&Raw::Text("alibaba".to_owned())) {
        return ALIBABA.iter().find(|(of, _)| *of == key).map(|(_, value)| *value);
    }
    let size_of = |holder| parse_size(value_of(found, holder)?.as_text()?);
    let is_small = |holder| size_of(holder).is_some_and(|bytes| bytes < USUAL_PACKET);
    (key == "max_packet" && HOLDERS.into_iter().any(is_small)).then_some(SMALL_PACKET)
}

/// The last one counts: it comes from the strongest source.
fn value_of<'a>(found: &'a [Found], key: &str) -> Option<&'a Raw> {
    found.iter().rfind(|value| value.key == key).map(|value| &value.raw)
}
