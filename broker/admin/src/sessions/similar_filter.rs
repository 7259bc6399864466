//! Finds the filter that a mistyped topic was meant for.
//!
//! It matches each small correction of the topic against the routes, so its cost does not grow with the number of filters.

use rollcall_cluster::Cluster;
use rollcall_proto::topic::{TopicName, validate_name};

/// The characters that a correction may add. Digits are left alone: another number is usually another device.
const CORRECTION_CHARACTERS: &str = "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ-_/.";
/// Only this many levels of a filter are tried as `+`.
const MAX_WILDCARD_LEVELS: usize = 10;

/// Returns a subscribed filter that matches `topic` after one correction, unless a filter matches it as it is.
pub(super) fn find_similar_filter(cluster: &Cluster, topic: &str) -> Option<String> {
    // The lock is taken for each lookup, so that subscriptions can change in between.
    let is_matched = |topic: &str| {
        let mut is_matched = false;
        if validate_name(topic).is_ok() {
            let topic = TopicName::from_validated(topic);
            cluster.replica().routes().for_each_match(topic, |route| is_matched |= route.has_recipients());
        }
        is_matched
    };
    if is_matched(topic) {
        return None;
    }
    let own_name =
        cluster.tenant_of(topic).and(rollcall_proto::tenant::split(topic)).map_or(topic, |(_, own_name)| own_name);
    let prefix = &topic[..topic.len() - own_name.len()];
    let corrected =
        corrections(own_name).map(|own_name| format!("{prefix}{own_name}")).find(|topic| is_matched(topic))?;
    filters_matching(&corrected).find(|filter| cluster.replica().routes().has_recipients(filter))
}

/// Iterates over the topics that differ by one slip, the most likely first.
fn corrections(topic: &str) -> impl Iterator<Item = String> {
    let positions = move || topic.char_indices().filter(|(_, character)| !character.is_ascii_digit());
    let spliced =
        move |start: usize, removed: usize, added: &str| [&topic[..start], added, &topic[start + removed..]].concat();
    let alphabet = || (0..CORRECTION_CHARACTERS.len()).map(|index| &CORRECTION_CHARACTERS[index..=index]);
    let whole = [topic.trim_matches(['/', ' ']).to_owned(), topic.to_lowercase(), topic.to_uppercase()];
    let swapped = positions().filter_map(move |(at, first)| {
        let second = topic[at..].chars().nth(1)?;
        Some(spliced(at, first.len_utf8() + second.len_utf8(), &format!("{second}{first}")))
    });
    let removed = positions().map(move |(at, character)| spliced(at, character.len_utf8(), ""));
    let gaps = topic.char_indices().map(|(at, _)| at).chain([topic.len()]);
    let inserted = gaps.flat_map(move |at| alphabet().map(move |added| spliced(at, 0, added)));
    let replaced =
        positions().flat_map(move |(at, old)| alphabet().map(move |added| spliced(at, old.len_utf8(), added)));
    let levels: Vec<&str> = topic.split('/').collect();
    let with_levels_changed = (0..=levels.len()).flat_map(move |index| {
        let (before, after) = levels.split_at(index);
        // The added level can match only a wildcard.
        [[before, after.get(1..).unwrap_or_default()].concat().join("/"), [before, &["…"], after].concat().join("/")]
    });
    whole.into_iter().chain(swapped).chain(removed).chain(inserted).chain(replaced).chain(with_levels_changed)
}

/// Iterates over the filters that match a topic, the longest first.
fn filters_matching(topic: &str) -> impl Iterator<Item = String> {
    let levels: Vec<&str> = topic.split('/').collect();
    let level_count = levels.len();
    let shapes = [(level_count, None)].into_iter().chain((0..=level_count).rev().map(|count| (count, Some("#"))));
    shapes.flat_map(move |(count, end)| {
        let levels = levels[..count].to_vec();
        (0..1_u32 << count.min(MAX_WILDCARD_LEVELS)).map(move |wildcards| {
            let is_wildcard = |index: usize| index < MAX_WILDCARD_LEVELS && wildcards >> index & 1 == 1;
            let chosen = levels.iter().enumerate().map(|(index, level)| if is_wildcard(index) { "+" } else { level });
            chosen.chain(end).collect::<Vec<_>>().join("/")
        })
    })
}

#[cfg(test)]
mod tests {
    use rollcall_proto::topic::matches;

    use super::*;

    #[test]
    fn common_slips_are_corrected_and_other_numbers_are_not() {
        let is_similar = |topic, filter| corrections(topic).any(|corrected| matches(filter, &corrected));
        for topic in [
            "plnat/7/temp",
            "/plant/7/temp",
            "plant/7/temp/",
            "Plant/7/Temp",
            "plants/7/temp",
            "plant/7/tmp",
            "plänt/7/temp",
            "plant/temp",
            "site/plant/7/temp",
        ] {
            assert!(is_similar(topic, "plant/+/temp"), "{topic}");
        }
        assert!(!is_similar("plant/7/humidity", "plant/+/temp"));
        assert!(!is_similar("cmd/pump-7", "cmd/pump-8"));
    }

    #[test]
    fn every_matching_filter_is_tried() {
        let filters: Vec<String> = filters_matching("a/b").collect();
        assert_eq!(filters, ["a/b", "+/b", "a/+", "+/+", "a/b/#", "+/b/#", "a/+/#", "+/+/#", "a/#", "+/#", "#"]);
    }
}
