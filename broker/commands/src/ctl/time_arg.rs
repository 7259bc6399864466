//! Times on the command line: the forms that the HTTP API accepts, and dates and times of day in the local time zone.

use crate::terminal::parse_duration_arg;
use chrono::{
    DateTime, Datelike as _, Local, MappedLocalTime, Months, NaiveDate, NaiveDateTime, NaiveTime, TimeDelta, TimeZone,
};

use super::client::query_suffix;
use super::error::ArgumentError;

/// The paragraph about times in the help of each command that takes one.
pub(super) const TIME_HELP: &str = "A TIME is local ('2026-12-25 14:00', 2026-12-25, 14:00, 'yesterday 14:00', today, \
    'last month', 'this month'), a duration before now (2h, 30d), RFC 3339, or milliseconds since 1970. A day or a month \
    stands for its start.";

/// A time from the command line, in a form that the HTTP API accepts.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct TimeArg(String);

impl TimeArg {
    /// Parses a time, as a clap value parser.
    pub(super) fn parse(text: &str) -> Result<Self, ArgumentError> {
        Self::parse_at(text.trim(), &Local::now()).ok_or(ArgumentError::InvalidTime)
    }

    /// Parses a time in the time zone of `now`.
    fn parse_at<Tz: TimeZone>(text: &str, now: &DateTime<Tz>) -> Option<Self> {
        // The node resolves durations, so that they do not depend on this machine's clock.
        if text.parse::<u64>().is_ok() || parse_duration_arg(text).is_ok() {
            return Some(Self(text.to_owned()));
        }
        let unix_ms = match DateTime::parse_from_rfc3339(text) {
            Ok(time) => time.timestamp_millis(),
            Err(_) => local_to_unix_ms(parse_local(&text.to_lowercase(), now.date_naive())?, &now.timezone())?,
        };
        (unix_ms >= 0).then(|| Self(unix_ms.to_string()))
    }

    /// Returns `&name=time` for a query string, or nothing if there is no time.
    pub(super) fn query(name: &str, time: Option<&Self>) -> String {
        query_suffix(&[(name, time.map(|time| time.0.as_str()))])
    }
}

/// Parses a day, a time of day, or both.
fn parse_local(text: &str, today: NaiveDate) -> Option<NaiveDateTime> {
    if let Some(day) = parse_day(text, today) {
        return Some(day.and_time(NaiveTime::MIN));
    }
    // The `t` is the separator of ISO 8601, in lower case.
    let (day, time) = text.rsplit_once([' ', 't']).unwrap_or(("today", text));
    let time = ["%H:%M", "%H:%M:%S%.f"].iter().find_map(|format| NaiveTime::parse_from_str(time, format).ok())?;
    Some(parse_day(day.trim_end(), today)?.and_time(time))
}

fn parse_day(text: &str, today: NaiveDate) -> Option<NaiveDate> {
    match text {
        "today" => Some(today),
        "yesterday" => today.pred_opt(),
        "this month" => today.with_day(1),
        "last month" => today.with_day(1)?.checked_sub_months(Months::new(1)),
        _ => NaiveDate::parse_from_str(text, "%Y-%m-%d").ok(),
    }
}

/// Converts a local time to milliseconds since 1970. When daylight saving time ends, a repeated time means its first
/// occurrence. When it begins, a skipped time means the one an hour later, so that every day has a start.
fn local_to_unix_ms(time: NaiveDateTime, zone: &impl TimeZone) -> Option<i64> {
    let convert = |time: NaiveDateTime| match zone.from_local_datetime(&time) {
        MappedLocalTime::Single(time) => Some(time.timestamp_millis()),
        MappedLocalTime::Ambiguous(one, other) => Some(one.min(other).timestamp_millis()),
        MappedLocalTime::None => None,
    };
    convert(time).or_else(|| convert(time.checked_add_signed(TimeDelta::hours(1))?))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(text: &str) -> Option<String> {
        let now = DateTime::parse_from_rfc3339("2027-01-01T00:30:00+02:00").unwrap();
        TimeArg::parse_at(text, &now).map(|time| time.0)
    }

    #[test]
    fn local_times_use_the_local_day_and_zone() {
        for (text, expected) in [
            ("2026-12-25 14:00", "2026-12-25T12:00:00Z"),
            ("2026-12-25T14:00:05.250", "2026-12-25T12:00:05.250Z"),
            ("2026-12-25", "2026-12-24T22:00:00Z"),
            ("9:05", "2027-01-01T07:05:00Z"),
            ("today", "2026-12-31T22:00:00Z"),
            ("Yesterday  14:00", "2026-12-31T12:00:00Z"),
            ("yesterday", "2026-12-30T22:00:00Z"),
            ("this month", "2026-12-31T22:00:00Z"),
            ("last month", "2026-11-30T22:00:00Z"),
            ("2026-12-25T14:00:00+05:00", "2026-12-25T09:00:00Z"),
        ] {
            let expected = DateTime::parse_from_rfc3339(expected).unwrap().timestamp_millis();
            assert_eq!(parse(text), Some(expected.to_string()), "{text}");
        }
    }

    #[test]
    fn durations_and_milliseconds_are_left_to_the_node() {
        for text in ["2h", "30d", "0", "1798200000000"] {
            assert_eq!(parse(text).as_deref(), Some(text));
        }
    }

    #[test]
    fn invalid_times_are_rejected() {
        for text in ["", "noon", "25:00", "2026-02-30", "26-12-25", "1969-12-31", "yesterday 14", "2w", "-2h"] {
            assert_eq!(parse(text), None, "{text}");
        }
    }
}
