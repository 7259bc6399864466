//! Converts the value of an EMQX setting to the nearest one that Rollcall accepts, and says how the two differ.
//!
//! Each function returns `None` for a value that cannot be read.

use std::ops::RangeInclusive;
use std::time::Duration;

use rollcall_config::{format_duration, format_size};

use super::units::{parse_bytes, parse_duration_ms, parse_rate};
use crate::import::report::ImportOutcome::{self, Different, MorePermissive, Unchanged};

/// The largest integer that TOML can hold.
const MAX_INTEGER: u64 = i64::MAX as u64;

/// A value in Rollcall's notation.
pub struct ConvertedValue {
    pub value: toml::Value,
    pub outcome: ImportOutcome,
    /// Each way in which its effect differs from that in EMQX.
    pub differences: Vec<&'static str>,
}

impl ConvertedValue {
    pub fn exact(value: impl Into<toml::Value>) -> Self {
        Self { value: value.into(), outcome: Unchanged, differences: Vec::new() }
    }

    /// Adds a difference. The most important outcome is kept.
    pub fn with_difference(mut self, outcome: ImportOutcome, difference: &'static str) -> Self {
        self.outcome = self.outcome.max(outcome);
        self.differences.push(difference);
        self
    }
}

/// Moves a limit into `range`. `u64::MAX` stands for no limit.
fn clamp(limit: u64, range: RangeInclusive<u64>, format: fn(u64) -> toml::Value) -> ConvertedValue {
    let nearest = limit.clamp(*range.start(), *range.end());
    let converted = ConvertedValue::exact(format(nearest));
    if nearest > limit {
        converted.with_difference(MorePermissive, "raised to the lowest possible value")
    } else if nearest < limit {
        converted.with_difference(Different, "lowered to the highest possible value")
    } else {
        converted
    }
}

/// Reads a limit with `parse`. `infinity` becomes `u64::MAX`.
pub fn parse_limit(text: &str, parse: fn(&str) -> Option<u64>) -> Option<u64> {
    if text == "infinity" { Some(u64::MAX) } else { parse(text) }
}

pub fn parse_count(text: &str) -> Option<u64> {
    parse_limit(text, |text| text.parse().ok())
}

pub fn clamp_count(limit: u64, range: RangeInclusive<u64>) -> ConvertedValue {
    clamp(limit, range, integer_value)
}

pub fn clamp_duration(limit_ms: u64, range_ms: RangeInclusive<u64>) -> ConvertedValue {
    clamp(limit_ms, range_ms, duration_value)
}

fn integer_value(number: u64) -> toml::Value {
    i64::try_from(number).unwrap_or(i64::MAX).into()
}

fn size_value(bytes: u64) -> toml::Value {
    format_size(bytes).into()
}

fn duration_value(ms: u64) -> toml::Value {
    format_duration(Duration::from_millis(ms)).into()
}

pub fn flag(text: &str) -> Option<ConvertedValue> {
    text.parse::<bool>().ok().map(ConvertedValue::exact)
}

pub fn count(text: &str, range: RangeInclusive<u64>) -> Option<ConvertedValue> {
    Some(clamp_count(parse_count(text)?, range))
}

/// Like [`count`], for a setting in which 0 means no limit.
pub fn count_or_unlimited(text: &str, range: RangeInclusive<u64>) -> Option<ConvertedValue> {
    count(if text == "0" { "infinity" } else { text }, range)
}

pub fn size(text: &str, range: RangeInclusive<u64>) -> Option<ConvertedValue> {
    Some(clamp(parse_limit(text, parse_bytes)?, range, size_value))
}

pub fn duration(text: &str, range_ms: RangeInclusive<u64>) -> Option<ConvertedValue> {
    Some(clamp_duration(parse_limit(text, parse_duration_ms)?, range_ms))
}

/// Converts `delayed.enable`.
pub fn delayed_publishing(text: &str) -> Option<ConvertedValue> {
    let converted = flag(text)?;
    if text == "false" {
        return Some(converted);
    }
    let difference = "a client whose will has a $delayed/ topic cannot connect, and $delayed/UNIX_TIME/… is refused, \
                      like any delay above delayed.max_delay";
    Some(converted.with_difference(Different, difference))
}

/// Converts a rate of connections, above which EMQX lets clients wait.
pub fn connect_rate(text: &str) -> Option<ConvertedValue> {
    let difference = "clients above this rate are refused and must retry, whereas EMQX 5.8 lets them wait. \
                      Only TLS handshakes wait, for up to half of session.connect_timeout";
    Some(rate(text)?.with_difference(Different, difference))
}

/// Converts a rate of messages.
pub fn rate(text: &str) -> Option<ConvertedValue> {
    per_second(text, 1, integer_value)
}

pub fn byte_rate(text: &str) -> Option<ConvertedValue> {
    per_second(text, 1_024, size_value)
}

/// Rounds a rate up, so that a client that has kept to EMQX's limit is not throttled.
fn per_second(text: &str, min: u64, format: fn(u64) -> toml::Value) -> Option<ConvertedValue> {
    let rate = parse_rate(text)?;
    let converted = clamp(rate.ceil() as u64, min..=MAX_INTEGER, format);
    if rate.fract() == 0.0 {
        return Some(converted);
    }
    Some(converted.with_difference(MorePermissive, "rounded up to a whole number per second"))
}

/// Converts `mqtt.server_keepalive`, which is in seconds.
pub fn keep_alive(text: &str) -> Option<ConvertedValue> {
    let seconds = text.parse::<u64>().ok().filter(|seconds| *seconds > 0)?;
    Some(clamp(seconds, 1..=u16::MAX.into(), |seconds| format!("{seconds}s").into()))
}

/// Converts a number that, multiplied by `scale`, is the factor between a keep alive and the idle timeout.
pub fn keep_alive_factor(text: &str, scale: f64) -> Option<ConvertedValue> {
    let factor = text.parse::<f64>().ok().filter(|factor| factor.is_finite() && *factor > 0.0)?;
    let percent = (factor * scale * 100.0).round() as u64;
    Some(clamp(percent, 100..=1_000, |percent| format!("{}x", percent as f64 / 100.0).into()))
}

/// Converts `tcp_options.keepalive`: `none`, or the idle seconds, the seconds between probes and their number.
pub fn tcp_keepalive(text: &str) -> Option<ConvertedValue> {
    if text == "none" {
        return Some(ConvertedValue::exact("0s"));
    }
    let numbers: Vec<u64> = text.split(',').map(|number| number.trim().parse().ok()).collect::<Option<_>>()?;
    let [idle_secs, _interval_secs, _probes] = numbers[..] else { return None };
    let converted = clamp(idle_secs.saturating_mul(1_000), 1_000..=9 * 3_600_000, duration_value);
    let difference = "only clients without an MQTT keep alive are probed, for about as long again";
    Some(converted.with_difference(MorePermissive, difference))
}

pub fn shared_strategy(text: &str) -> Option<ConvertedValue> {
    let approximate = |ours: &str, difference| ConvertedValue::exact(ours).with_difference(Different, difference);
    Some(match text {
        "round_robin" | "round_robin_per_group" => ConvertedValue::exact("round_robin"),
        "hash_clientid" => ConvertedValue::exact("client"),
        "hash_topic" => ConvertedValue::exact("topic"),
        "sticky" => approximate("client", "a publisher's messages stay in order, but its member can change"),
        "random" => approximate("round_robin", "members take turns"),
        "local" => approximate("round_robin", "members on the publisher's node are not preferred"),
        _ => return None,
    })
}

pub fn websocket_path(text: &str) -> Option<ConvertedValue> {
    // In EMQX's paths, `[...]` stands for any rest.
    if text.contains("[...]") {
        return Some(ConvertedValue::exact("*").with_difference(Different, "any path"));
    }
    text.starts_with('/').then(|| ConvertedValue::exact(text))
}

/// Converts `sys_topics.sys_msg_interval` to whether the counters are published at all.
pub fn is_interval_enabled(text: &str) -> Option<ConvertedValue> {
    Some(ConvertedValue::exact(text != "disabled"))
}
