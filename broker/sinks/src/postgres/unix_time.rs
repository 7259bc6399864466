//! Reads a number for a date or time column as Unix time. PostgreSQL would take its digits for a year, a month and a day.

use std::ops::Range;

use chrono::DateTime;

/// The Unix seconds with ten digits: September 2001 to 2286. A smaller number is more likely an uptime, or comes from a
/// clock that was never set.
const PLAUSIBLE_SECONDS: Range<f64> = 1e9..1e10;
/// The length of `YYYYMMDD`, the longest number in a written time.
const COMPACT_DATE_DIGITS: usize = 8;

/// Converts ten digits of seconds or 13 of milliseconds, with any fraction, to a time in UTC. Returns `None` for other
/// numbers, except `YYYYMMDD` for a date. Other text is returned unchanged.
pub fn convert_unix_time(text: String, type_name: &str) -> Option<String> {
    let is_compact_date =
        type_name == "date" && text.len() == COMPACT_DATE_DIGITS && text.bytes().all(|byte| byte.is_ascii_digit());
    // PostgreSQL ignores punctuation, such as the quotes of a JSON string.
    let bare = text.trim_matches(|character: char| !character.is_alphanumeric() && character != '-');
    let Some(number) = bare.parse::<f64>().ok().filter(|number| number.is_finite() && !is_compact_date) else {
        return (!has_long_number(&text)).then_some(text);
    };
    let per_second = [1.0, 1e3].into_iter().find(|per_second| PLAUSIBLE_SECONDS.contains(&(number / per_second)))?;
    let time = DateTime::from_timestamp_micros((number * (1e6 / per_second)).round() as i64)?;
    // Unlike RFC 3339, this form is also valid for the type `time`.
    Some(time.format("%F %T%.f+00").to_string())
}

/// Returns whether the text has a number that is too long for a date, not counting fractions.
fn has_long_number(text: &str) -> bool {
    let mut numbers = text.split(|character: char| !character.is_ascii_digit() && character != '.');
    numbers.any(|number| number.find('.').unwrap_or(number.len()) > COMPACT_DATE_DIGITS)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_are_seconds_milliseconds_or_refused() {
        for (text, expected) in [
            ("1771280101", Some("2026-02-16 22:15:01+00")),
            (" 1771280101.25\n", Some("2026-02-16 22:15:01.250+00")),
            ("1771280101123", Some("2026-02-16 22:15:01.123+00")),
            ("1.771280101e9", Some("2026-02-16 22:15:01+00")),
            ("2026-02-16T22:15:01Z", Some("2026-02-16T22:15:01Z")),
            ("infinity", Some("infinity")),
            ("\"1771280101\"", Some("2026-02-16 22:15:01+00")),
            ("20260216T221501.123456789Z", Some("20260216T221501.123456789Z")),
            ("1771280101Z", None),
            ("{1771280101,1771280102}", None),
            ("0", None),
            ("-1771280101", None),
            ("20260216", None),
            ("202602162215", None),
            ("1771280101123456", None),
        ] {
            assert_eq!(convert_unix_time(text.into(), "timestamp with time zone").as_deref(), expected, "{text}");
        }
        assert_eq!(convert_unix_time("20260216".into(), "date").as_deref(), Some("20260216"));
    }
}
