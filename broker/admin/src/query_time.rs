//! Parses the times in query parameters: RFC 3339, milliseconds since the Unix epoch, or a duration before now.

use chrono::DateTime;
use rollcall_cluster::Cluster;
use rollcall_config::parse_duration;

use crate::problem::Problem;

/// The latest time that is accepted: the end of the year 9999, as in RFC 3339.
const MAX_TIME_MS: u64 = 253_402_300_799_999;

/// The time from which one request's durations are counted back.
#[derive(Clone, Copy, Debug)]
pub(crate) struct QueryClock {
    now_ms: u64,
}

impl QueryClock {
    /// Reads the cluster's clock, which also stamps the events.
    pub fn new(cluster: &Cluster) -> Self {
        QueryClock { now_ms: cluster.presence().now_ms() }
    }

    /// Parses the value of the parameter `name` into milliseconds since the Unix epoch.
    pub fn parse(self, name: &str, text: &str) -> Result<u64, Problem> {
        self.parse_time(text.trim()).filter(|time_ms| *time_ms <= MAX_TIME_MS).ok_or_else(|| {
            Problem::bad_request(format!(
                "{name}={text}: give a time with its zone (2026-03-01T14:00:00Z), milliseconds since 1970, or a duration \
                 before now (90s, 15m, 2h, 7d)"
            ))
        })
    }

    /// Like [`Self::parse`], for a parameter that may be missing.
    pub fn parse_optional(self, name: &str, text: Option<&str>) -> Result<Option<u64>, Problem> {
        text.map(|text| self.parse(name, text)).transpose()
    }

    fn parse_time(self, text: &str) -> Option<u64> {
        if let Ok(time_ms) = text.parse() {
            return Some(time_ms);
        }
        if let Some(ago) = parse_duration(text) {
            return Some(self.now_ms.saturating_sub(ago.as_millis().try_into().ok()?));
        }
        // A `+` that was not percent-encoded arrives as a space.
        let with_plus = || text.rsplit_once(' ').map(|(time, offset)| format!("{time}+{offset}"));
        let time =
            DateTime::parse_from_rfc3339(text).ok().or_else(|| DateTime::parse_from_rfc3339(&with_plus()?).ok())?;
        Some(time.timestamp_millis().try_into().unwrap_or(0))
    }
}

/// Parses the parameter `offline_for` into milliseconds.
pub(crate) fn parse_offline_for(text: &str) -> Result<u64, Problem> {
    let duration = parse_duration(text.trim()).and_then(|duration| duration.as_millis().try_into().ok());
    duration
        .ok_or_else(|| Problem::bad_request(format!("offline_for={text}: give a duration such as 90s, 15m, 2h or 7d")))
}

#[cfg(test)]
mod tests {
    use super::*;

    const CLOCK: QueryClock = QueryClock { now_ms: 1_772_380_800_000 };

    #[test]
    fn all_forms_of_one_time_are_equal() {
        for text in [
            "2h",
            "120m",
            "1772373600000",
            "2026-03-01T14:00:00Z",
            "2026-03-01 14:00:00.000z",
            "2026-03-01T15:00:00+01:00",
            "2026-03-01T15:00:00 01:00",
            "2026-03-01T09:00:00-05:00",
        ] {
            assert_eq!(CLOCK.parse("at", text).ok(), Some(1_772_373_600_000), "{text}");
        }
    }

    #[test]
    fn ambiguous_or_impossible_times_are_rejected() {
        for text in
            ["", "yesterday", "2026-03-01T14:00:00", "2026-02-30T00:00:00Z", "-2h", "1.5h", "18446744073709551615"]
        {
            let problem = CLOCK.parse("since", text).unwrap_err();
            assert!(problem.detail().starts_with(&format!("since={text}: give a time")), "{text}");
        }
    }
}
