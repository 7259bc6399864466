//! Tests of the topic trie against matching each filter separately.

use std::collections::BTreeMap;

use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::select;
use rollcall_proto::topic::{MAX_TOPIC_LEN, matches, validate_filter, validate_name};
use rollcall_proto::trie::TopicTrie;

/// Generates filters from few levels and words, so that matches are frequent.
fn any_filter() -> impl Strategy<Value = String> {
    let level = select(vec!["a", "b", "", "+", "+", "$x", "aé"]);
    (vec(level, 1..6), any::<bool>()).prop_filter_map("valid", |(mut levels, hash)| {
        if hash {
            levels.pop();
            levels.push("#");
        }
        let filter = levels.join("/");
        validate_filter(&filter).is_ok().then_some(filter)
    })
}

fn any_topic() -> impl Strategy<Value = String> {
    vec(select(vec!["a", "b", "", "$x", "aé", "c"]), 1..6)
        .prop_map(|levels| levels.join("/"))
        .prop_filter("valid", |topic| validate_name(topic).is_ok())
}

#[derive(Debug, Clone)]
enum TrieOperation {
    Insert(String),
    Remove(String),
    Match(String),
}

fn any_operation() -> impl Strategy<Value = TrieOperation> {
    prop_oneof![
        3 => any_filter().prop_map(TrieOperation::Insert),
        2 => any_filter().prop_map(TrieOperation::Remove),
        3 => any_topic().prop_map(TrieOperation::Match),
    ]
}

fn matching_values<T: Clone + Ord>(trie: &TopicTrie<T>, topic: &str) -> Vec<T> {
    let mut found = Vec::new();
    trie.for_each_match(topic, |value| found.push(value.clone()));
    found.sort();
    found
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(2000))]

    #[test]
    fn topics_with_the_same_deciding_levels_match_the_same_filters(
        filters in vec(any_filter(), 0..6),
        topics in vec(any_topic(), 12),
    ) {
        let mut trie = TopicTrie::new();
        for filter in filters {
            trie.get_or_insert_with(&filter, || filter.clone());
        }
        for topic in &topics {
            let deciding = trie.visit_matches(topic, |_| ());
            for other in topics.iter().filter(|other| deciding.apply_to(topic, other)) {
                prop_assert_eq!(matching_values(&trie, other), matching_values(&trie, topic), "{} {}", topic, other);
            }
        }
    }

    #[test]
    fn trie_agrees_with_matching_each_filter(steps in vec(any_operation(), 1..80)) {
        let mut trie = TopicTrie::new();
        let mut model = BTreeMap::new();
        for (number, step) in steps.into_iter().enumerate() {
            match step {
                TrieOperation::Insert(filter) => {
                    let known = *model.entry(filter.clone()).or_insert(number);
                    prop_assert_eq!(*trie.get_or_insert_with(&filter, || number), known);
                }
                TrieOperation::Remove(filter) => prop_assert_eq!(trie.remove(&filter), model.remove(&filter)),
                TrieOperation::Match(topic) => {
                    let mut expected: Vec<usize> =
                        model.iter().filter(|(filter, _)| matches(filter, &topic)).map(|(_, &n)| n).collect();
                    expected.sort_unstable();
                    prop_assert_eq!(matching_values(&trie, &topic), expected);
                }
            }
            prop_assert_eq!(trie.len(), model.len());
        }
        for (filter, number) in &model {
            prop_assert_eq!(trie.get(filter), Some(number));
            prop_assert_eq!(trie.get_mut(filter).copied(), Some(*number));
        }
        let filters: Vec<String> = model.into_keys().collect();
        for filter in filters {
            trie.remove(&filter);
        }
        prop_assert!(trie.is_empty());
    }
}

#[test]
fn maximum_length_topics_do_not_overflow_the_stack() {
    let topic = "/".repeat(MAX_TOPIC_LEN);
    let plus = ["+"; MAX_TOPIC_LEN.div_ceil(2)].join("/");
    let hash = format!("{}#", "/".repeat(MAX_TOPIC_LEN - 1));
    let mut trie = TopicTrie::new();
    for (number, filter) in [&topic, &plus, &hash].into_iter().enumerate() {
        validate_filter(filter).unwrap();
        trie.get_or_insert_with(filter, || number);
    }
    let run = move || {
        assert_eq!(matching_values(&trie, &topic), [0, 2]);
        assert_eq!(matching_values(&trie, &topic[..MAX_TOPIC_LEN / 2]), [1]);
        let copy = trie.clone();
        assert_eq!(trie.remove(&topic), Some(0));
        assert_eq!(matching_values(&trie, &topic), [2]);
        drop((trie, copy));
    };
    std::thread::Builder::new().stack_size(64 * 1024).spawn(run).unwrap().join().unwrap();
}

#[test]
fn removed_filters_leave_no_nodes_behind() {
    let mut trie = TopicTrie::new();
    for round in 0..3 {
        for device in 0..100 {
            trie.get_or_insert_with(&format!("site/+/device/{device}/#"), || round);
        }
        for device in 0..100 {
            assert_eq!(trie.remove(&format!("site/+/device/{device}/#")), Some(round));
        }
        assert!(trie.is_empty());
        assert_eq!(format!("{trie:?}").matches("Node").count(), 104, "the root, three levels and 100 reusable nodes");
    }
    assert_eq!(trie.remove("site/+"), None);
    assert_eq!(trie.get("#"), None);
}
