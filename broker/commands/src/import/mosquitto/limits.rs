//! Translates Mosquitto's limits on packets, queues and sessions.

use rollcall_config::format_size;

use super::conf::{ConfLine, ConfLines};
use crate::import::error::ImportError;
use crate::import::plan::ImportPlan;
use crate::import::report::ImportOutcome::{Different, MorePermissive, Unchanged};

/// The minimum of `listeners.NAME.max_packet_size`.
const MIN_PACKET_BYTES: u64 = 1_024;
/// The maximum of `listeners.NAME.max_packet_size`.
const MAX_PACKET_BYTES: u64 = 256 << 20;

/// The highest value of `session.max_inflight`.
const MAX_INFLIGHT: i64 = 10_000;

/// Translates the global limits, and sets the keys whose defaults differ from Mosquitto's.
pub fn translate(lines: &mut ConfLines, plan: &mut ImportPlan) -> Result<(), ImportError> {
    for (mosquitto_key, key, unit, difference) in [
        ("max_queued_messages", "inbox.max_messages", "", "messages in flight count too"),
        ("max_queued_bytes", "inbox.max_bytes", "B", "messages in flight count too"),
        ("max_inflight_messages", "session.receive_maximum", "", ""),
        ("global_max_connections", "limits.max_connections", "", ""),
        ("max_keepalive", "listeners.*.keep_alive_max", "s", ""),
        ("sys_interval", "system_topics.interval", "s", ""),
    ] {
        let Some(line) = lines.take(mosquitto_key) else { continue };
        let value: toml::Value = match (line.parse_integer()?, unit) {
            (0, _) if mosquitto_key == "sys_interval" => {
                plan.set(&line, "system_topics.mosquitto", false);
                continue;
            }
            (0, _) if mosquitto_key == "max_inflight_messages" => {
                plan.note(Different, &line, "instead of no limit, session.max_inflight is at its highest value");
                plan.set_unreported("session.max_inflight", MAX_INFLIGHT);
                continue;
            }
            (..=0, _) => {
                plan.note(Different, &line, format!("instead of no limit, the default of {key} applies"));
                continue;
            }
            (number, "") => number.into(),
            (number, "B") => format_size(number.unsigned_abs()).into(),
            (number, _) => format!("{number}{unit}").into(),
        };
        match mosquitto_key {
            "max_keepalive" => {
                plan.note(MorePermissive, &line, format!("{key} = {value}, but 3.x clients may keep a longer one"));
                plan.set_unreported(key, format!("{}s", line.parse_integer()?.min(u16::MAX.into())));
            }
            "max_inflight_messages" => {
                // Mosquitto applies this limit in both directions.
                plan.set(&line, "session.max_inflight", value.clone());
                plan.set(&line, key, value);
            }
            _ => _ = plan.set_with_difference(&line, key, value, difference),
        }
    }
    translate_packet_size(lines, plan)?;
    if let Some(line) = lines.take("retain_available") {
        plan.set(&line, "listeners.*.retain", line.parse_bool()?);
    }
    plan.set("a full queue", "inbox.overflow", "drop_newest");
    plan.set("long client ids", "listeners.*.client_id_max_length", i64::from(u16::MAX));
    plan.set("control characters in topics", "listeners.*.strict_topics", true);
    Ok(())
}

/// Sets `max_packet_size` to the smaller of Mosquitto's two limits, for packets and for payloads.
fn translate_packet_size(lines: &mut ConfLines, plan: &mut ImportPlan) -> Result<(), ImportError> {
    const MAX_PACKET_KEY: &str = "listeners.*.max_packet_size";
    let mut limits = Vec::new();
    for line in ["max_packet_size", "message_size_limit"].into_iter().filter_map(|key| lines.take(key)) {
        match line.parse_integer()? {
            ..=0 => plan.note(Different, line, format!("instead of no limit, {MAX_PACKET_KEY} applies")),
            bytes => limits.push((bytes.unsigned_abs().min(MAX_PACKET_BYTES), line)),
        }
    }
    limits.sort_by_key(|(bytes, _)| *bytes);
    let Some(((bytes, line), larger)) = limits.split_first() else {
        plan.note(
            Different,
            "no max_packet_size",
            "packets may have 2 MiB: for more, set listeners.NAME.max_packet_size",
        );
        return Ok(());
    };
    larger.iter().for_each(|(_, other)| plan.note(Unchanged, other, format!("the lower limit of {line} applies")));
    let is_for_payloads = line.key == "message_size_limit";
    if is_for_payloads {
        plan.set_unreported("listeners.*.oversize_action", "drop");
    }
    if *bytes < MIN_PACKET_BYTES {
        plan.note(
            MorePermissive,
            line,
            format!("packets may have {MIN_PACKET_BYTES} bytes, the lowest value of {MAX_PACKET_KEY}"),
        );
        plan.set_unreported(MAX_PACKET_KEY, format_size(MIN_PACKET_BYTES));
    } else {
        let difference = if is_for_payloads { "the topic and the headers count too" } else { "" };
        plan.set_limit(line, MAX_PACKET_KEY, format_size(*bytes), difference);
    }
    Ok(())
}

/// Translates `persistent_client_expiration`, and returns it in seconds.
pub fn translate_session_expiry(line: &ConfLine, plan: &mut ImportPlan) -> Result<u32, ImportError> {
    const SECONDS_PER_DAY: u32 = 86_400;
    let units = [
        ('s', 1),
        ('h', 3_600),
        ('d', SECONDS_PER_DAY),
        ('w', 7 * SECONDS_PER_DAY),
        ('m', 30 * SECONDS_PER_DAY),
        ('y', 365 * SECONDS_PER_DAY),
    ];
    let seconds =
        |(unit, seconds): (char, u32)| line.first_word().strip_suffix(unit)?.parse::<u32>().ok()?.checked_mul(seconds);
    let seconds = units.into_iter().find_map(seconds).filter(|seconds| *seconds > 0);
    let seconds = seconds.ok_or_else(|| line.error_expecting("a number and one of h, d, w, m and y"))?;
    plan.set(line, "session.expiry_max", format!("{seconds}s"));
    Ok(seconds)
}
