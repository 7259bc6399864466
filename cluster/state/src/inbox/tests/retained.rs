//! Tests of retained messages.

use rollcall_schema::ids::{Epoch, LogTime};
use rollcall_schema::shard::SweepExpired;

use super::*;
use crate::inbox::RetainedPage;

fn retain_command(topic: &str, payload: &str) -> shard_command::Kind {
    shard_command::Kind::Retain(retain(topic, payload))
}

/// Describes each item as `TOPIC=PAYLOAD`.
fn describe_page(page: &RetainedPage) -> Vec<String> {
    page.items.iter().map(|item| format!("{}={}", item.topic, describe_body(Some(&item.body)))).collect()
}

fn describe_matching_retained(harness: &ShardHarness, filter: &str) -> Vec<String> {
    describe_page(&harness.shard.find_retained(filter, None, 1000, None, LogTime(harness.now)))
}

#[test]
fn last_message_is_retained_until_empty_payload_removes_it() {
    let mut harness = ShardHarness::new();
    for (topic, payload) in [("t/1", "a"), ("t/2", "b"), ("t/1", "c")] {
        assert_eq!(harness.run(retain_command(topic, payload)).0, done(1));
    }
    assert_eq!(describe_matching_retained(&harness, "t/+"), ["t/1=c", "t/2=b"]);
    assert_eq!(harness.shard.body_count(), 2);
    harness.run(retain_command("t/1", ""));
    harness.run(retain_command("never", ""));
    assert_eq!(describe_matching_retained(&harness, "#"), ["t/2=b"]);
    assert_eq!((harness.shard.retained_count(), harness.shard.body_count()), (1, 1));
}

#[test]
fn wildcards_do_not_match_dollar_topics() {
    let mut harness = ShardHarness::new();
    for topic in ["$SYS/a", "a", "a/b"] {
        harness.run(retain_command(topic, "m"));
    }
    assert_eq!(describe_matching_retained(&harness, "#"), ["a=m", "a/b=m"]);
    assert_eq!(describe_matching_retained(&harness, "+/a"), [""; 0]);
    assert_eq!(describe_matching_retained(&harness, "$SYS/+"), ["$SYS/a=m"]);
}

#[test]
fn pages_are_in_topic_order() {
    let mut harness = ShardHarness::new();
    for number in 0..25 {
        harness.run(retain_command(&format!("t/{number:02}"), "m"));
    }
    let mut seen = Vec::new();
    let mut after = None;
    loop {
        let page = harness.shard.find_retained("t/+", after.as_deref(), 10, None, LogTime(harness.now));
        assert!(page.items.len() <= 10);
        seen.extend(describe_page(&page));
        let Some(next) = page.next_cursor else { break };
        after = Some(next);
    }
    assert_eq!(seen, (0..25).map(|number| format!("t/{number:02}=m")).collect::<Vec<_>>());
}

#[test]
fn page_without_matches_still_has_cursor() {
    let mut harness = ShardHarness::new();
    let kinds = (0..5_000).map(|number| retain_command(&format!("d/{number:05}/state"), "m"));
    harness.shard.apply(LogIndex(1), LogTime(harness.now), &batch(2, Epoch(1), 1, kinds));
    harness.run(retain_command("d/99999/log", "found"));
    let first = harness.shard.find_retained("d/+/log", None, 10, None, LogTime(harness.now));
    assert!(first.items.is_empty());
    let rest = harness.shard.find_retained("d/+/log", first.next_cursor.as_deref(), 10, None, LogTime(harness.now));
    assert_eq!((describe_page(&rest), rest.next_cursor), (vec!["d/99999/log=found".to_owned()], None));
}

#[test]
fn expired_message_is_hidden_and_removed_by_sweep() {
    let mut harness = ShardHarness::new();
    let retain =
        |topic, millis| shard_command::Kind::Retain(SetRetained { expires_in_ms: Some(millis), ..retain(topic, "m") });
    harness.run(retain("late", 20));
    harness.run(retain("early", 10));
    harness.run(retain_command("never", "m"));
    assert!(harness.shard.expired_topics(LogTime(harness.now + 9), 10).is_empty());
    assert_eq!(harness.shard.expired_topics(LogTime(harness.now + 20), 10), ["early", "late"]);
    harness.now += 10;
    assert_eq!(describe_matching_retained(&harness, "#"), ["late=m", "never=m"]);
    let topics = ["late", "early", "never", "unknown"].map(String::from).to_vec();
    assert_eq!(harness.run(shard_command::Kind::Sweep(SweepExpired { topics, ..SweepExpired::default() })).0, done(1));
    assert_eq!((harness.shard.retained_count(), harness.shard.body_count()), (2, 2));
}

#[test]
fn limits_refuse_growth_but_allow_replacement_and_removal() {
    let mut harness = ShardHarness::new();
    let size = message("a", "12345").len() as u64;
    let mut retain_within = |max_messages, max_bytes, topic, payload| {
        let limits = Some(RetainedLimits { max_messages, max_bytes });
        harness.run(shard_command::Kind::Retain(SetRetained { limits, ..retain(topic, payload) })).0
    };
    let full = shard_outcome::Kind::Full(RetainedLimitReached {});
    assert_eq!(
        [(2, "a"), (2, "b")].map(|(max_messages, topic)| retain_within(max_messages, 1_000, topic, "12345")),
        [done(1), done(1)]
    );
    assert_eq!(retain_within(2, 1_000, "c", "1"), full, "over the count limit");
    assert_eq!(retain_within(9, 2 * size + 1, "c", "1"), full, "over the byte limit");
    assert_eq!(retain_within(1, 1, "b", "54321"), done(1), "a replacement of the same size");
    assert_eq!(retain_within(1, 1, "b", "543210"), full, "a larger replacement");
    assert_eq!(retain_within(1, 1, "a", ""), done(1));
    assert_eq!(retain_within(2, 2 * size, "c", "12345"), done(1));
    assert_eq!(describe_matching_retained(&harness, "#"), ["b=54321", "c=12345"]);
}

#[test]
fn malformed_message_or_invalid_topic_is_ignored() {
    let mut harness = ShardHarness::new();
    let garbage = SetRetained { message: Bytes::from_static(&[0xFF; 9]), ..SetRetained::default() };
    let no_text = WireMessage { topic: Bytes::from_static(&[0xC3]), ..WireMessage::default() }.encode_to_vec();
    let wild = message("a/#", "m");
    for message in [garbage.message, no_text.into(), wild, Bytes::new()] {
        assert_eq!(
            harness.run(shard_command::Kind::Retain(SetRetained { message, ..SetRetained::default() })).0,
            done(0)
        );
    }
    assert_eq!(harness.shard.body_count(), 0);
}

#[test]
fn duplicate_handoff_is_not_retained() {
    let mut harness = ShardHarness::new();
    let from = |number, payload| {
        shard_command::Kind::Retain(SetRetained { origin: Some(origin("p", Epoch(1), number)), ..retain("t", payload) })
    };
    assert_eq!(harness.run(from(4, "a")).0, done(1));
    harness.run(retain_command("t", "newer"));
    assert_eq!(harness.run(from(4, "a")).0, done(0));
    assert_eq!(describe_matching_retained(&harness, "t"), ["t=newer"]);
}

#[test]
fn retained_copy_is_not_enqueued_after_newer_value() {
    let live = Enqueue { message: crate::message::with_retained_index(&message("t", "new"), 9), ..enqueue(&["x"], "") };
    for (orders_retained, copy_as_of, waiting) in [(true, 8, 1), (true, 9, 2), (false, 8, 2)] {
        let mut shard = ShardHarness::with_inboxes(&["x"]).shard;
        for (number, enqueue) in [(1, live.clone()), (2, Enqueue { copy_as_of, ..enqueue(&["x"], "old") })] {
            let batch =
                ShardBatch { orders_retained, ..batch(2, Epoch(1), number, [shard_command::Kind::Enqueue(enqueue)]) };
            shard.apply(LogIndex(1), LogTime(1_000_000), &batch);
            shard = super::round_trip::round_trip(&shard);
        }
        assert_eq!(shard.inbox("x").unwrap().len(), waiting, "{orders_retained} {copy_as_of}");
    }
}
