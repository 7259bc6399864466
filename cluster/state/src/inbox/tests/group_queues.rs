//! Tests of the inbox that holds the queue of a shared subscription.

use rollcall_schema::shard::{PurgeGroup, TakeFromGroup};

use super::round_trip::round_trip;
use super::*;

const QUEUE_ID: &str = "$share/g/t\u{0}1";

fn enqueue_for_group(harness: &mut ShardHarness, payload: &str, max_messages: u64) {
    let group_limits = Some(inbox_limits(max_messages, 0, Overflow::DropOldest));
    let targets = vec![InboxTarget { group_limits, ..target(QUEUE_ID) }];
    assert_eq!(harness.run(shard_command::Kind::Enqueue(Enqueue { targets, ..enqueue(&[], payload) })).0, done(1));
}

fn take(harness: &mut ShardHarness, position: u64, member_shard: Option<GroupId>) -> shard_outcome::Kind {
    let member = member_shard.map(|shard| ShardTargets { shard: shard.0, targets: vec![target("member")] });
    harness
        .run(shard_command::Kind::TakeFromGroup(TakeFromGroup {
            inbox_id: QUEUE_ID.into(),
            position,
            member,
            claims: false,
        }))
        .0
}

#[test]
fn first_message_creates_the_queue_and_each_sets_its_limits() {
    let mut harness = ShardHarness::new();
    for (payload, max_messages) in [("a", 1), ("b", 2), ("c", 2)] {
        enqueue_for_group(&mut harness, payload, max_messages);
    }
    assert_eq!(harness.describe_inbox(QUEUE_ID), ["2:b", "3:c"]);
    assert_eq!(harness.shard.inbox(QUEUE_ID).unwrap().dropped_count(), 1);
}

#[test]
fn message_is_taken_once_and_moves_to_the_members_inbox() {
    let mut harness = ShardHarness::with_inboxes(&["member"]);
    for payload in ["clean", "local", "remote"] {
        enqueue_for_group(&mut harness, payload, 0);
    }
    for (position, member_shard) in [(1, None), (2, Some(THIS_SHARD)), (3, Some(GroupId(2)))] {
        assert_eq!(take(&mut harness, position, member_shard), done(1));
        assert_eq!(take(&mut harness, position, member_shard), done(0));
    }
    harness.shard = round_trip(&harness.shard);
    assert!(harness.describe_inbox(QUEUE_ID).is_empty());
    assert_eq!(harness.describe_inbox("member"), ["1:local"]);
    let handoffs = harness.shard.pending_handoffs(0, 10);
    assert_eq!(handoffs.iter().map(|pending| describe_body(Some(&pending.body))).collect::<Vec<_>>(), ["remote"]);
}

#[test]
fn purge_frees_all_messages_and_reuses_no_position() {
    let mut harness = ShardHarness::new();
    enqueue_for_group(&mut harness, "a", 0);
    enqueue_for_group(&mut harness, "b", 0);
    assert_eq!(
        harness.run(shard_command::Kind::PurgeGroup(PurgeGroup { inbox_id: QUEUE_ID.into(), position: None })).0,
        done(2)
    );
    assert_eq!(harness.shard.body_count(), 0);
    enqueue_for_group(&mut harness, "c", 0);
    assert_eq!(harness.describe_inbox(QUEUE_ID), ["3:c"]);
}
