//! Fuzzes the trie. The last input line is a topic and the others are filters. The trie must find exactly the filters
//! that match.
#![no_main]

use std::collections::BTreeSet;

use libfuzzer_sys::fuzz_target;
use rollcall_proto::topic::{TopicFilter, matches, validate_name};
use rollcall_proto::trie::TopicTrie;

fuzz_target!(|text: &str| {
    let Some((filters, topic)) = text.rsplit_once('\n') else { return };
    if validate_name(topic).is_err() {
        return;
    }
    let filters: BTreeSet<&str> =
        filters.lines().filter_map(|line| TopicFilter::parse(line).ok()).map(|filter| filter.filter).collect();
    let mut trie = TopicTrie::new();
    for &filter in &filters {
        trie.get_or_insert_with(filter, || filter);
    }
    let mut found = BTreeSet::new();
    trie.for_each_match(topic, |&filter| assert!(found.insert(filter), "filter was visited twice"));
    let expected: BTreeSet<&str> = filters.iter().copied().filter(|filter| matches(filter, topic)).collect();
    assert_eq!(found, expected);
    for filter in filters {
        assert_eq!(trie.remove(filter), Some(filter));
    }
    assert!(trie.is_empty());
});
