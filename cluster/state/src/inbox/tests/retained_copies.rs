//! Tests of retained messages that reach inboxes in the entry that retains them.

use rollcall_schema::shard::{RetainedAndCopied, RetainedCopies};

use super::round_trip::round_trip;
use super::*;

const COPIED_OUTCOME: shard_outcome::Kind = shard_outcome::Kind::RetainedAndCopied(RetainedAndCopied {});

fn retain_for_x(topic: &str, payload: &str) -> SetRetained {
    let copies = RetainedCopies { targets: vec![target("x")], queued_at_ms: 5 };
    SetRetained { copies: Some(copies), ..retain(topic, payload) }
}

/// Applies a command at index 50, in a batch that allows copies.
fn run(harness: &mut ShardHarness, kind: shard_command::Kind) -> shard_outcome::Kind {
    harness.number += 1;
    let batch =
        ShardBatch { orders_retained: true, copies_retained: true, ..batch(1, Epoch(1), harness.number, [kind]) };
    let effects = harness.shard.apply(LogIndex(50), LogTime(harness.now), &batch);
    harness.shard.check_invariants();
    effects.outcomes[0].kind.unwrap()
}

#[test]
fn message_is_copied_unless_its_topic_was_written_lately() {
    let mut harness = ShardHarness::with_inboxes(&["x"]);
    assert_eq!(run(&mut harness, shard_command::Kind::Retain(retain_for_x("t", "a"))), COPIED_OUTCOME);
    assert_eq!(run(&mut harness, shard_command::Kind::Retain(retain("deleted", ""))), done(1));
    harness.shard = round_trip(&harness.shard);
    harness.now += 7_999;
    for topic in ["t", "deleted"] {
        assert_eq!(run(&mut harness, shard_command::Kind::Retain(retain_for_x(topic, "b"))), done(1));
    }
    harness.now += 8_000;
    assert_eq!(run(&mut harness, shard_command::Kind::Retain(retain_for_x("t", "c"))), COPIED_OUTCOME);
    assert_eq!(harness.describe_inbox("x"), ["1:a", "2:c"]);
}

#[test]
fn refused_message_is_not_copied() {
    let mut harness = ShardHarness::with_inboxes(&["x"]);
    let refused = SetRetained { limits: Some(RetainedLimits::default()), ..retain_for_x("t", "a") };
    assert_eq!(
        run(&mut harness, shard_command::Kind::Retain(refused)),
        shard_outcome::Kind::Full(RetainedLimitReached {})
    );
    assert!(harness.describe_inbox("x").is_empty());
}

#[test]
fn nothing_is_copied_below_the_feature_level_nor_just_after_it() {
    let mut harness = ShardHarness::with_inboxes(&["x"]);
    assert_eq!(harness.run(shard_command::Kind::Retain(retain_for_x("t", "a"))).0, done(1));
    assert_eq!(run(&mut harness, shard_command::Kind::Retain(retain_for_x("t", "b"))), done(1));
    assert!(harness.describe_inbox("x").is_empty());
}

#[test]
fn copied_message_outdates_the_value_that_a_new_subscription_has_read() {
    let mut harness = ShardHarness::with_inboxes(&["x"]);
    run(&mut harness, shard_command::Kind::Retain(retain_for_x("t", "new")));
    let old_value = Enqueue { copy_as_of: 49, ..enqueue(&["x"], "old") };
    assert_eq!(run(&mut harness, shard_command::Kind::Enqueue(old_value)), done(0));
    assert_eq!(harness.describe_inbox("x"), ["1:new"]);
}

#[test]
fn retained_message_for_a_new_subscription_displaces_nothing_from_a_full_inbox() {
    for overflow in [Overflow::DropOldest, Overflow::DropNewest, Overflow::EndSession] {
        let mut harness = ShardHarness::with_limited_inbox("x", inbox_limits(2, 0, overflow));
        harness.enqueue(&["x"], "queued");
        let outcomes = ["fits", "does not fit"].map(|payload| {
            run(&mut harness, shard_command::Kind::Enqueue(Enqueue { copy_as_of: 49, ..enqueue(&["x"], payload) }))
        });
        assert_eq!(outcomes, [done(1), done(0)]);
        assert_eq!(harness.describe_inbox("x"), ["1:queued", "2:fits"]);
        assert_eq!(harness.shard.inbox("x").unwrap().dropped_count(), 1);
    }
}
