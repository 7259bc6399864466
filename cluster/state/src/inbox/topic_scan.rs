//! Skip scan: finds the topics that match a filter in a sorted list, without visiting them all.

use std::cmp::Ordering;

/// Whether a topic matches the filter, and where the scan continues.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum ScanStep {
    /// The topic matches. Continue with the next one.
    Match,
    /// The topic does not match, but the next one might.
    Skip,
    /// Nothing matches from this topic up to the given string. Continue there.
    Seek(String),
    /// Neither this topic nor any later one matches.
    End,
}

/// The character after `/`. Appended to a topic, it sorts right after all of that topic's subtopics.
const CHAR_AFTER_SLASH: &str = "0";
/// The character after `$`. It sorts right after all topics that start with `$`.
const CHAR_AFTER_DOLLAR: &str = "%";

/// Compares a topic with a filter, and returns how the scan continues. Both must be valid, and the filter must have no
/// `$share/` prefix.
pub(super) fn scan_step(filter: &str, topic: &str) -> ScanStep {
    // A filter that starts with a wildcard does not match topics that start with `$` [MQTT-4.7.2-1].
    if topic.starts_with('$') && filter.starts_with(['+', '#']) {
        return ScanStep::Seek(CHAR_AFTER_DOLLAR.into());
    }
    let mut levels = filter.split('/').peekable();
    // The offset of the topic's current level. All earlier levels match.
    let mut start = 0;
    while let Some(level) = levels.next() {
        if level == "#" {
            return ScanStep::Match;
        }
        let end = topic[start..].find('/').map(|length| start + length);
        let word = &topic[start..end.unwrap_or(topic.len())];
        if level != "+" && level != word {
            return seek_to_level(&topic[..start], level, topic);
        }
        match (levels.peek(), end) {
            (Some(_), Some(end)) => start = end + 1,
            (None, None) | (Some(&"#"), None) => return ScanStep::Match,
            // The topic is too short. Its subtopics can match, but so can topics before them: `a-b/c` sorts between `a`
            // and `a/c`.
            (Some(_), None) if level == "+" => return ScanStep::Skip,
            // The topic is too short, and only its subtopics can match.
            (Some(_), None) => return ScanStep::Seek(format!("{topic}/")),
            // The topic is too long, so skip everything below the levels that matched.
            (None, Some(end)) => return ScanStep::Seek(format!("{}{CHAR_AFTER_SLASH}", &topic[..end])),
        }
    }
    ScanStep::End
}

/// Returns where to continue if the level of `topic` after `prefix` differs from the filter's literal `level`.
///
/// `prefix` is empty or ends with `/`. Under it, only `level` itself and its subtopics can match. They are not
/// adjacent: `a-b` sorts between `a` and `a/b`.
fn seek_to_level(prefix: &str, level: &str, topic: &str) -> ScanStep {
    let target = format!("{prefix}{level}");
    let below = format!("{target}/");
    match (topic.cmp(&target), topic.cmp(&below)) {
        (Ordering::Less, _) => ScanStep::Seek(target),
        (_, Ordering::Less) => ScanStep::Seek(below),
        (Ordering::Equal | Ordering::Greater, Ordering::Equal | Ordering::Greater) => match prefix.strip_suffix('/') {
            Some(parent) => ScanStep::Seek(format!("{parent}{CHAR_AFTER_SLASH}")),
            None => ScanStep::End,
        },
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::collection::{btree_set, vec};
    use proptest::prelude::*;
    use rollcall_proto::topic::matches;

    use super::*;

    /// Test helper: scans a whole topic set, and returns all topics that match `filter` and the number of topics
    /// visited.
    fn all_matches_and_visit_count(filter: &str, topics: &BTreeSet<String>) -> (Vec<String>, usize) {
        let mut found = Vec::new();
        let mut scanned = 0;
        let mut next = topics.iter().next();
        while let Some(topic) = next {
            scanned += 1;
            next = match scan_step(filter, topic) {
                step @ (ScanStep::Match | ScanStep::Skip) => {
                    found.extend((step == ScanStep::Match).then(|| topic.clone()));
                    topics.range::<String, _>((std::ops::Bound::Excluded(topic), std::ops::Bound::Unbounded)).next()
                }
                ScanStep::Seek(to) => {
                    assert!(to > *topic, "{filter}: from {topic} back to {to}");
                    topics.range(to..).next()
                }
                ScanStep::End => None,
            };
        }
        (found, scanned)
    }

    #[test]
    fn scan_visits_few_non_matching_topics() {
        let mut topics: BTreeSet<String> = (0..10_000).map(|n| format!("device/{n:05}/state")).collect();
        topics.extend((0..10_000).map(|n| format!("device/{n:05}/log/{}", n % 7)));
        topics.extend((0..1000).map(|n| format!("device-{n}")));
        topics.extend((0..1000).map(|n| format!("$SYS/{n}")));
        for (filter, found, max_scanned) in [
            ("device/00042/#", 2, 8),
            ("device/00042/state", 1, 8),
            ("nowhere/#", 0, 4),
            ("device/+", 0, 10_010),
            ("device", 0, 4),
            ("+", 1000, 1010),
            ("$SYS/#", 1000, 1004),
        ] {
            let (matched, scanned) = all_matches_and_visit_count(filter, &topics);
            assert_eq!(matched.len(), found, "{filter}");
            assert!(scanned <= max_scanned, "{filter} scanned {scanned}");
        }
    }

    fn any_level() -> impl Strategy<Value = &'static str> {
        prop_oneof![Just(""), Just("a"), Just("a-b"), Just("b"), Just("$a"), Just("é"), Just("0")]
    }

    fn any_topic() -> impl Strategy<Value = String> {
        vec(any_level(), 1..4).prop_map(|words| words.join("/")).prop_filter("not empty", |topic| !topic.is_empty())
    }

    fn any_filter() -> impl Strategy<Value = String> {
        let level = || prop_oneof![3 => any_level(), 2 => Just("+")];
        (vec(level(), 0..4), any::<bool>())
            .prop_map(|(mut levels, all)| {
                levels.extend(all.then_some("#"));
                levels.join("/")
            })
            .prop_filter("not empty", |filter| !filter.is_empty())
    }

    proptest! {
        #![proptest_config(ProptestConfig { cases: 2000, failure_persistence: None, ..ProptestConfig::default() })]

        #[test]
        fn scan_finds_exactly_the_matching_topics(topics in btree_set(any_topic(), 0..60), filter in any_filter()) {
            let expected: Vec<_> = topics.iter().filter(|topic| matches(&filter, topic)).cloned().collect();
            prop_assert_eq!(all_matches_and_visit_count(&filter, &topics).0, expected);
        }
    }
}
