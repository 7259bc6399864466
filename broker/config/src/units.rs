//! Parses and formats durations and sizes. Numbers are integers: `"1500ms"`, and not `"1.5s"`.

use std::time::Duration;

/// One second in milliseconds, the unit in which keys declare their ranges. The following durations use it too.
pub(super) const SECOND: u64 = 1_000;
pub(super) const MINUTE: u64 = 60 * SECOND;
pub(super) const HOUR: u64 = 60 * MINUTE;
pub(super) const DAY: u64 = 24 * HOUR;
/// One kibibyte in bytes.
pub(super) const KIB: u64 = 1 << 10;
pub(super) const MIB: u64 = 1 << 20;
pub(super) const GIB: u64 = 1 << 30;
pub(super) const TIB: u64 = 1 << 40;

const DURATION_UNITS: [(&str, u64); 5] = [("ms", 1), ("s", SECOND), ("m", MINUTE), ("h", HOUR), ("d", DAY)];
const SIZE_UNITS: [(&str, u64); 4] = [("KiB", KIB), ("MiB", MIB), ("GiB", GIB), ("B", 1)];

/// Parses an integer with a time unit: `4ms`, `2s`, `5m`, `1h`, `7d`.
pub fn parse_duration(text: &str) -> Option<Duration> {
    let (number, unit) = split_number_and_unit(text)?;
    let scale = DURATION_UNITS.iter().find(|(name, _)| *name == unit)?.1;
    number.checked_mul(scale).map(Duration::from_millis)
}

/// Parses an integer with a size unit into bytes: `512B`, `256KiB`, `64MiB`, `1GiB`.
pub fn parse_size(text: &str) -> Option<u64> {
    let (number, unit) = split_number_and_unit(text)?;
    let scale = SIZE_UNITS.iter().find(|(name, _)| *name == unit)?.1;
    number.checked_mul(scale)
}

/// Formats a duration, truncated to milliseconds, in the largest unit that divides it. [`parse_duration`] reads it
/// back.
pub fn format_duration(duration: Duration) -> String {
    let ms = u64::try_from(duration.as_millis()).unwrap_or(u64::MAX);
    let largest = DURATION_UNITS.iter().rev().find(|(_, scale)| ms >= *scale && ms.is_multiple_of(*scale));
    match largest {
        Some((unit, scale)) => format!("{}{unit}", ms / scale),
        None => format!("{ms}ms"),
    }
}

/// Formats a size in the largest unit that divides it. [`parse_size`] reads it back.
pub fn format_size(bytes: u64) -> String {
    let largest = SIZE_UNITS[..3].iter().rev().find(|(_, scale)| bytes >= *scale && bytes.is_multiple_of(*scale));
    match largest {
        Some((unit, scale)) => format!("{}{unit}", bytes / scale),
        None => format!("{bytes}B"),
    }
}

fn split_number_and_unit(text: &str) -> Option<(u64, &str)> {
    let digits = text.find(|c: char| !c.is_ascii_digit())?;
    let (number, unit) = text.split_at(digits);
    Some((number.parse().ok()?, unit.trim_start()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_need_a_unit_and_a_whole_number() {
        assert_eq!(parse_duration("4ms"), Some(Duration::from_millis(4)));
        assert_eq!(parse_duration("2 s"), Some(Duration::from_secs(2)));
        assert_eq!(parse_duration("7d"), Some(Duration::from_secs(7 * 86_400)));
        for invalid in ["", "2", "s", "1.5s", "-1s", "2 seconds", "99999999999999999999s", "18446744073709551615d"] {
            assert_eq!(parse_duration(invalid), None, "{invalid}");
        }
    }

    #[test]
    fn sizes_are_binary_units() {
        assert_eq!(parse_size("256KiB"), Some(262_144));
        assert_eq!(parse_size("0B"), Some(0));
        for invalid in ["256", "256KB", "256k", "KiB", "1.5MiB"] {
            assert_eq!(parse_size(invalid), None, "{invalid}");
        }
    }

    #[test]
    fn formatting_round_trips() {
        for ms in [0, 1, 999, 1_000, 1_500, 60_000, 90_000, 3_600_000, 86_400_000] {
            let duration = Duration::from_millis(ms);
            assert_eq!(parse_duration(&format_duration(duration)), Some(duration));
        }
        for bytes in [0, 1, 1023, 1024, 1025, 1 << 20, 3 << 30] {
            assert_eq!(parse_size(&format_size(bytes)), Some(bytes));
        }
        assert_eq!(format_duration(Duration::from_secs(120)), "2m");
        assert_eq!(format_size(64 << 20), "64MiB");
    }
}
