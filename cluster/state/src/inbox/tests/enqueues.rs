//! Tests of the `Enqueue` command and of handoff deduplication.

use rollcall_proto::packet::QoS;
use rollcall_schema::ids::{Epoch, LogTime};
use rollcall_schema::shard::ForgetOrigins;

use super::*;
use crate::inbox::{MAX_INBOX_PACKET_ID, OriginKey, packet_id};

#[test]
fn body_is_stored_once_for_all_inboxes() {
    let mut harness = ShardHarness::with_inboxes(&["x", "y", "z"]);
    let (outcome, effects) = harness.enqueue(&["x", "y", "unknown"], "a");
    assert_eq!(outcome, done(2));
    assert_eq!(effects.woken_inboxes, ["x".into(), "y".into()]);
    assert_eq!(
        (harness.describe_inbox("x"), harness.describe_inbox("y")),
        (vec!["1:a".to_owned()], vec!["1:a".to_owned()])
    );
    assert!(harness.describe_inbox("z").is_empty());
    assert_eq!(harness.shard.body_count(), 1);
}

#[test]
fn each_target_keeps_its_own_delivery_options() {
    let mut harness = ShardHarness::with_inboxes(&["x", "y"]);
    let as_x = InboxTarget { qos: 1, retain: true, subscription_ids: vec![7], ..target("x") };
    let as_y = InboxTarget { qos: 2, subscription_ids: vec![3, 4], ..target("y") };
    let enqueue = Enqueue { targets: vec![as_x, as_y], ..enqueue(&[], "a") };
    harness.run(shard_command::Kind::Enqueue(enqueue));
    let queued = |client_id| harness.queued_messages(client_id)[0].entry.clone();
    assert_eq!((queued("x").qos, queued("x").retain), (QoS::AtLeastOnce, true));
    assert_eq!(queued("x").subscription_ids.as_slice(), [7]);
    assert_eq!((queued("y").qos, queued("y").retain), (QoS::ExactlyOnce, false));
    assert_eq!(queued("y").subscription_ids.as_slice(), [3, 4]);
}

#[test]
fn enqueue_skips_inbox_of_other_incarnation() {
    let mut harness = ShardHarness::new();
    harness.run(open("x", Epoch(2), Epoch(2)));
    for incarnation in [1, 3] {
        let targets = vec![InboxTarget { incarnation, ..target("x") }];
        let (outcome, effects) = harness.run(shard_command::Kind::Enqueue(Enqueue { targets, ..enqueue(&[], "a") }));
        assert_eq!((outcome, effects.woken_inboxes.len()), (done(0), 0));
    }
    assert_eq!(harness.shard.body_count(), 0);
    assert!(harness.shard.read_inbox("x", Epoch(1), 0, 10).is_empty());
}

#[test]
fn expiry_is_relative_to_log_entry_time() {
    let mut harness = ShardHarness::with_inboxes(&["x"]);
    harness.enqueue_expiring(500, &["x"], "a");
    harness.enqueue(&["x"], "b");
    let expiries: Vec<u64> = harness.queued_messages("x").iter().map(|waiting| waiting.expires_at.0).collect();
    assert_eq!(expiries, [harness.now + 500, 0]);
}

#[test]
fn read_resumes_after_position_and_stops_at_limit() {
    let mut harness = ShardHarness::with_inboxes(&["x"]);
    for number in 0..200 {
        harness.enqueue(&["x"], &number.to_string());
    }
    let read = |after, limit| {
        harness.shard.read_inbox("x", Epoch(1), after, limit).iter().map(|w| w.position).collect::<Vec<_>>()
    };
    assert_eq!(read(0, 3), [1, 2, 3]);
    assert_eq!(read(197, 10), [198, 199, 200]);
    assert!(read(200, 10).is_empty());
}

#[test]
fn consecutive_messages_wake_inbox_once() {
    let mut harness = ShardHarness::with_inboxes(&["x", "y"]);
    let kinds = [["x"], ["x"], ["y"]].map(|ids| shard_command::Kind::Enqueue(enqueue(&ids, "a")));
    let effects = harness.shard.apply(LogIndex(1), LogTime(harness.now), &batch(2, Epoch(1), 1, kinds));
    assert_eq!(effects.woken_inboxes, ["x".into(), "y".into()]);
}

#[test]
fn duplicate_handoff_is_not_enqueued() {
    let mut harness = ShardHarness::with_inboxes(&["x"]);
    let mut handoff = |from, payload| {
        let enqueue = Enqueue { origin: Some(from), ..enqueue(&["x"], payload) };
        harness.run(shard_command::Kind::Enqueue(enqueue)).0
    };
    assert_eq!(handoff(origin("p", Epoch(1), 2), "a"), done(1));
    assert_eq!(handoff(origin("p", Epoch(1), 2), "a"), done(0));
    assert_eq!(handoff(origin("p", Epoch(1), 1), "late"), done(0));
    assert_eq!(
        handoff(origin("p", Epoch(1), 5), "b"),
        done(1),
        "numbers may skip: not all handoffs come to this shard"
    );
    assert_eq!(handoff(origin("p", Epoch(2), 1), "c"), done(1), "numbers restart with each incarnation");
    assert_eq!(handoff(HandoffOrigin { kind: OriginKind::Will.into(), ..origin("p", Epoch(1), 1) }, "d"), done(1));
    assert_eq!(handoff(HandoffOrigin { kind: 99, ..origin("p", Epoch(1), 9) }, "of a later version"), done(0));
    assert_eq!(harness.describe_inbox("x"), ["1:a", "2:b", "3:c", "4:d"]);
}

#[test]
fn handoff_is_recorded_even_if_no_inbox_accepts_it() {
    let mut harness = ShardHarness::new();
    let handoff = |number| Enqueue { origin: Some(origin("p", Epoch(1), number)), ..enqueue(&["x"], "a") };
    assert_eq!(harness.run(shard_command::Kind::Enqueue(handoff(3))).0, done(0));
    harness.run(open("x", Epoch(1), Epoch(1)));
    assert_eq!(harness.run(shard_command::Kind::Enqueue(handoff(3))).0, done(0));
    assert_eq!(harness.run(shard_command::Kind::Enqueue(handoff(4))).0, done(1));
}

#[test]
fn will_can_be_retained_and_enqueued_in_same_shard() {
    let mut harness = ShardHarness::with_inboxes(&["x"]);
    let from = Some(HandoffOrigin { kind: OriginKind::Will.into(), ..origin("p", Epoch(0), 6) });
    let retain = SetRetained { origin: from.clone(), ..retain("t", "a") };
    let enqueue = Enqueue { origin: from, ..enqueue(&["x"], "a") };
    for expected in [done(1), done(0)] {
        assert_eq!(harness.run(shard_command::Kind::Retain(retain.clone())).0, expected);
        assert_eq!(harness.run(shard_command::Kind::Enqueue(enqueue.clone())).0, expected);
    }
}

#[test]
fn origin_is_forgotten_unless_it_has_newer_handoffs() {
    let mut harness = ShardHarness::with_inboxes(&["x"]);
    for client_id in ["p", "q", "r"] {
        let enqueue = Enqueue { origin: Some(origin(client_id, Epoch(1), 2)), ..enqueue(&["x"], "a") };
        harness.run(shard_command::Kind::Enqueue(enqueue));
        harness.now += 10;
    }
    let listed: Vec<_> = harness.shard.origins(None).map(|(source, mark)| (source.clone(), *mark)).collect();
    assert_eq!(listed.len(), 3);
    assert_eq!(listed.iter().map(|(_, mark)| mark.updated_at.0).collect::<Vec<_>>(), [1_000_000, 1_000_010, 1_000_020]);
    let more = Enqueue { origin: Some(origin("q", Epoch(1), 3)), ..enqueue(&["x"], "b") };
    harness.run(shard_command::Kind::Enqueue(more));
    let origins = listed[..2].iter().map(|(source, mark)| source.to_origin(mark.last_number())).collect();
    assert_eq!(harness.run(shard_command::Kind::ForgetOrigins(ForgetOrigins { origins })).0, done(1));
    let left: Vec<&OriginKey> = harness.shard.origins(None).map(|(source, _)| source).collect();
    assert_eq!(left, [&listed[1].0, &listed[2].0]);
    let behind: Vec<&OriginKey> = harness.shard.origins(Some(&listed[1].0)).map(|(source, _)| source).collect();
    assert_eq!(behind, [&listed[2].0]);
}

#[test]
fn packet_ids_derive_from_positions_and_stay_in_inbox_range() {
    assert_eq!([1, 2, 32_767, 32_768].map(packet_id), [1, 2, 32_767, 1]);
    assert_eq!(packet_id(u64::MAX), packet_id(u64::MAX % MAX_INBOX_PACKET_ID));
    let mut window: Vec<u16> = (77_000..77_000 + MAX_INBOX_PACKET_ID).map(packet_id).collect();
    window.sort_unstable();
    assert!(window.into_iter().eq(1..=32_767), "packet ids are unique within the window");
}
