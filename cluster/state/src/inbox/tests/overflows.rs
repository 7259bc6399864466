//! Tests of inbox limits and overflow policies.

use rollcall_schema::ids::Epoch;

use super::*;

/// Returns the encoded size of a message with this payload.
fn encoded_bytes(payload: &str) -> u64 {
    message("t", payload).len() as u64
}

#[test]
fn drop_newest_keeps_queued_messages() {
    let mut harness = ShardHarness::with_limited_inbox("x", inbox_limits(2, 0, Overflow::DropNewest));
    for payload in ["a", "b"] {
        assert_eq!(harness.enqueue(&["x"], payload).0, done(1));
    }
    let (outcome, effects) = harness.enqueue(&["x"], "c");
    assert_eq!((outcome, effects.dropped_messages, effects.woken_inboxes.len()), (done(0), 1, 0));
    assert_eq!(harness.describe_inbox("x"), ["1:a", "2:b"]);
    assert_eq!(harness.shard.inbox("x").unwrap().dropped_count(), 1);
    assert_eq!(harness.shard.body_count(), 2);
}

#[test]
fn drop_oldest_enforces_count_and_byte_limits() {
    let mut harness =
        ShardHarness::with_limited_inbox("x", inbox_limits(3, 2 * encoded_bytes("aaaa"), Overflow::DropOldest));
    for payload in ["aaaa", "bbbb", "cccc"] {
        harness.enqueue(&["x"], payload);
    }
    assert_eq!(harness.describe_inbox("x"), ["2:bbbb", "3:cccc"]);
    let (_, effects) = harness.enqueue(&["x"], &"d".repeat(encoded_bytes("aaaa") as usize));
    assert_eq!(effects.dropped_messages, 2, "one large message evicts two");
    assert_eq!(effects.full_inboxes, [(std::sync::Arc::<str>::from("x"), 2)]);
    assert_eq!(harness.shard.inbox("x").unwrap().dropped_count(), 3);
    let harness = {
        let mut harness = ShardHarness::with_limited_inbox("x", inbox_limits(2, 0, Overflow::DropOldest));
        for payload in ["a", "b", "c"] {
            harness.enqueue(&["x"], payload);
        }
        harness
    };
    assert_eq!(harness.describe_inbox("x"), ["2:b", "3:c"]);
}

#[test]
fn drop_oldest_prefers_unsent_messages() {
    let mut harness = ShardHarness::with_limited_inbox("x", inbox_limits(4, 0, Overflow::DropOldest));
    for payload in ["a", "b", "c", "d"] {
        harness.enqueue(&["x"], payload);
    }
    harness.acknowledge("x", &[], &[1], 2);
    harness.enqueue(&["x"], "e");
    assert_eq!(harness.describe_inbox("x"), ["1:-", "2:b", "4:d", "5:e"]);
    harness.acknowledge("x", &[], &[4], 5);
    harness.enqueue(&["x"], "f");
    assert_eq!(
        harness.describe_inbox("x"),
        ["1:-", "4:-", "5:e", "6:f"],
        "all were sent: the oldest without PUBREC is dropped"
    );
    harness.acknowledge("x", &[], &[5, 6], 6);
    assert_eq!(harness.enqueue(&["x"], "g").0, done(0), "entries after PUBREC are never dropped");
    assert_eq!(harness.shard.inbox("x").unwrap().dropped_count(), 3);
}

#[test]
fn message_larger_than_inbox_evicts_nothing() {
    let mut harness =
        ShardHarness::with_limited_inbox("x", inbox_limits(0, encoded_bytes("aaaa"), Overflow::DropOldest));
    harness.enqueue(&["x"], "aaaa");
    assert_eq!(harness.enqueue(&["x"], "bbbbb").0, done(0));
    assert_eq!(harness.describe_inbox("x"), ["1:aaaa"]);
}

#[test]
fn end_session_policy_empties_inbox_and_reports_overflow() {
    let mut harness = ShardHarness::with_limited_inbox("x", inbox_limits(2, 0, Overflow::EndSession));
    harness.run(shard_command::Kind::ReceiveQos2(receive_command("x", 5, "from x", &[])));
    harness.enqueue(&["x"], "a");
    harness.enqueue(&["x"], "b");
    let (outcome, effects) = harness.enqueue(&["x"], "c");
    assert_eq!((outcome, effects.dropped_messages), (done(0), 3));
    assert_eq!(effects.overflowed_sessions, [("x".into(), Epoch(1))]);
    let (outcome, effects) = harness.enqueue(&["x"], "d");
    assert_eq!(
        (outcome, effects.dropped_messages, effects.overflowed_sessions.len()),
        (done(0), 1, 0),
        "the overflow is reported once"
    );
    let inbox = harness.shard.inbox("x").unwrap();
    assert!(inbox.is_overflowed() && inbox.is_empty());
    assert_eq!((inbox.dropped_count(), inbox.inbound_qos2_ids(), harness.shard.body_count()), (4, &[5][..], 0));
    harness.run(open("x", Epoch(1), Epoch(2)));
    assert_eq!(harness.enqueue(&["x"], "e").0, done(0), "the inbox refuses messages until the session ends");
    harness.run(open("x", Epoch(3), Epoch(3)));
    assert_eq!(harness.run(shard_command::Kind::Enqueue(enqueue(&["x"], "f"))).0, done(0));
    let targets = vec![InboxTarget { incarnation: 3, ..target("x") }];
    assert_eq!(harness.run(shard_command::Kind::Enqueue(Enqueue { targets, ..enqueue(&[], "f") })).0, done(1));
}

#[test]
fn expired_messages_are_dropped_before_overflow_policy_applies() {
    for overflow in [Overflow::DropNewest, Overflow::DropOldest, Overflow::EndSession] {
        let mut harness = ShardHarness::with_limited_inbox("x", inbox_limits(3, 0, overflow));
        harness.enqueue(&["x"], "a");
        harness.enqueue_expiring(10, &["x"], "b");
        harness.enqueue_expiring(20, &["x"], "c");
        harness.now += 10;
        let (outcome, effects) = harness.enqueue(&["x"], "d");
        assert_eq!((outcome, effects.dropped_messages), (done(1), 0));
        assert_eq!(harness.describe_inbox("x"), ["1:a", "3:c", "4:d"]);
    }
}

#[test]
fn entry_after_pubrec_counts_as_message_but_not_as_bytes() {
    let mut harness =
        ShardHarness::with_limited_inbox("x", inbox_limits(2, encoded_bytes("aaaa"), Overflow::DropNewest));
    harness.enqueue(&["x"], "aaaa");
    harness.acknowledge("x", &[], &[1], 1);
    assert_eq!(harness.enqueue(&["x"], "bbbb").0, done(1));
    harness.acknowledge("x", &[], &[2], 2);
    assert_eq!(harness.enqueue(&["x"], "c").0, done(0));
    harness.acknowledge("x", &[1], &[], 2);
    assert_eq!(harness.enqueue(&["x"], "c").0, done(1));
}

#[test]
fn duplicate_target_can_evict_same_message() {
    let mut harness = ShardHarness::with_limited_inbox("x", inbox_limits(1, 0, Overflow::DropOldest));
    assert_eq!(harness.enqueue(&["x", "x"], "a").0, done(2));
    assert_eq!(harness.describe_inbox("x"), ["2:a"]);
}

#[test]
fn lowered_limits_apply_from_next_message() {
    let mut harness = ShardHarness::with_inboxes(&["x"]);
    for payload in ["a", "b", "c", "d"] {
        harness.enqueue(&["x"], payload);
    }
    let limits = Some(inbox_limits(2, 0, Overflow::DropOldest));
    harness.run(shard_command::Kind::Open(OpenInbox { limits, ..open_command("x", Epoch(1), Epoch(2)) }));
    assert_eq!(harness.describe_inbox("x").len(), 4);
    harness.enqueue(&["x"], "e");
    assert_eq!(harness.describe_inbox("x"), ["4:d", "5:e"]);
}

#[test]
fn tenant_that_floods_an_inbox_of_the_platform_neither_displaces_nor_locks_out_another() {
    for overflow in [Overflow::DropOldest, Overflow::DropNewest] {
        let mut shard = ShardHarness::with_limited_inbox("x", inbox_limits(16, 0, overflow)).shard;
        let senders = [&["quiet"][..], &["noisy"; 40], &["quiet"], &["noisy"; 40]].concat();
        for (number, tenant) in (1..).zip(senders) {
            let command = Enqueue { message: message(&format!("$tenant/{tenant}/t"), tenant), ..enqueue(&["x"], "") };
            let batch =
                ShardBatch { has_tenants: true, ..batch(2, Epoch(1), number, [shard_command::Kind::Enqueue(command)]) };
            shard.apply(LogIndex(1), LogTime(1_000_000), &batch);
            shard.check_invariants();
            shard = super::round_trip::round_trip(&shard);
        }
        let inbox = shard.inbox("x").unwrap();
        let held_by = |name| inbox.queue.iter().filter(|(at, _)| inbox.share_of(*at).unwrap().name() == name).count();
        assert_eq!(held_by("quiet"), 2, "{overflow:?}");
        assert!(held_by("noisy") >= 12, "{overflow:?}");
    }
}

/// Offers messages, each as topic, number and size, to an inbox of 100 kB. Returns how many of each tenant it holds then.
fn held_after(overflow: Overflow, runs: &[(&str, u64, usize)]) -> impl Fn(&str) -> u64 + use<> {
    let mut shard = ShardHarness::with_limited_inbox("x", inbox_limits(1_000, 100_000, overflow)).shard;
    let messages = runs.iter().flat_map(|(topic, count, len)| (0..*count).map(|_| message(topic, &"x".repeat(*len))));
    for (number, message) in (1..).zip(messages) {
        let command = shard_command::Kind::Enqueue(Enqueue { message, ..enqueue(&["x"], "") });
        let batch = ShardBatch { has_tenants: true, ..batch(2, Epoch(1), number, [command]) };
        shard.apply(LogIndex(1), LogTime(1_000_000), &batch);
    }
    shard.check_invariants();
    move |tenant| shard.inbox("x").unwrap().held_by(tenant).messages
}

#[test]
fn tenant_loses_nothing_while_another_holds_more() {
    let quiet = ("$tenant/quiet/t", 50, 100);
    for flood in ["$tenant/noisy/t", "$receipts/$tenant/noisy/t", "$dead-letter/g/$tenant/noisy/t", "platform"] {
        let flood = (flood, 300, 1_000);
        let held = held_after(Overflow::DropOldest, &[quiet, flood, ("$tenant/quiet/t", 1, 15_000)]);
        assert_eq!(held("quiet"), 51, "{flood:?}");
        let held = held_after(Overflow::DropOldest, &[flood, ("$tenant/other/t", 1, 15_000), quiet]);
        assert_eq!((held("quiet"), held("other")), (50, 1), "{flood:?}");
    }
}

#[test]
fn one_large_message_does_not_lock_other_tenants_out() {
    for overflow in [Overflow::DropOldest, Overflow::DropNewest] {
        let held = held_after(overflow, &[("$tenant/noisy/t", 1, 99_800), ("$tenant/quiet/t", 50, 100)]);
        assert_eq!(held("quiet"), 50, "{overflow:?}");
    }
    assert_eq!(held_after(Overflow::DropOldest, &[("$tenant/alone/t", 1, 99_800)])("alone"), 1);
}

#[test]
fn message_that_cannot_get_room_displaces_nothing() {
    let held = held_after(Overflow::DropOldest, &[("$tenant/quiet/t", 8, 10_000), ("$tenant/noisy/t", 1, 60_000)]);
    assert_eq!((held("quiet"), held("noisy")), (8, 0));
    let runs = [("$tenant/a/t", 1, 21_000), ("$tenant/a/t", 1, 34_000), ("$tenant/b/t", 1, 32_000)];
    let held = held_after(Overflow::DropOldest, &[&runs[..], &[("$tenant/new/t", 1, 36_000)]].concat());
    assert_eq!(["a", "b", "new"].map(held), [2, 1, 0]);
}

#[test]
fn tiny_messages_do_not_protect_a_large_one() {
    let runs = [("$tenant/a/t", 1, 43_000), ("$tenant/a/t", 20, 1), ("$tenant/b/t", 1, 41_000), ("$tenant/b/t", 20, 1)];
    let held = held_after(Overflow::DropOldest, &[&runs[..], &[("$tenant/new/t", 1, 36_000)]].concat());
    assert_eq!(["a", "b", "new"].map(held), [20, 21, 1]);
}
