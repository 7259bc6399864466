//! Tests of the queue of delayed messages.

use rollcall_schema::shard::{
    AdvanceDelayed, CancelDelayed, DelayMessage, DelayedLimitReached, DelayedLimits, DiscardBodies, LostBody,
};
use shard_command::Kind;

use super::round_trip::{assert_survives_transfer, round_trip};
use super::*;
use crate::delayed::DelayedId;
use crate::shard_map::{ShardMap, slot_of};

const FULL: shard_outcome::Kind = shard_outcome::Kind::DelayedFull(DelayedLimitReached {});

/// Each topic has its own publisher.
fn delay_within(topic: &str, payload: &str, delay_ms: u64, max_messages: u64, max_bytes: u64) -> Kind {
    let limits = Some(DelayedLimits { max_messages, max_bytes });
    let publisher_slot = slot_of(topic).0;
    Kind::Delay(DelayMessage { message: message(topic, payload), delay_ms, limits, publisher_slot, accepted_at_ms: 0 })
}

pub(super) fn delay(topic: &str, payload: &str, delay_ms: u64) -> Kind {
    delay_within(topic, payload, delay_ms, 1_000, 1 << 20)
}

fn advance(published_up_to: Option<DelayedId>, max_claimed: u32) -> Kind {
    Kind::AdvanceDelayed(AdvanceDelayed {
        published_up_to: published_up_to.map(Into::into),
        max_claimed,
        ..AdvanceDelayed::default()
    })
}

fn ids(shard: &Shard) -> Vec<DelayedId> {
    shard.delayed_after(None, usize::MAX).into_iter().map(|(id, ..)| id).collect()
}

pub(super) fn waiting_payloads(shard: &Shard) -> Vec<String> {
    shard.delayed_after(None, usize::MAX).iter().map(|(_, _, body)| describe_body(Some(body))).collect()
}

fn claimed_payloads(shard: &Shard) -> Vec<String> {
    shard.claimed_delayed().iter().map(|(_, body)| describe_body(Some(body))).collect()
}

#[test]
fn leader_whose_clock_lags_neither_shortens_a_delay_nor_reorders_messages() {
    let mut harness = ShardHarness::new();
    let Kind::Delay(first) = delay("t", "first", 1_000) else { panic!("this is another command") };
    harness.run(Kind::Delay(DelayMessage { accepted_at_ms: harness.now + 700, ..first }));
    harness.run(delay("t", "second", 1_000));
    harness.now += 1_699;
    harness.run(advance(None, 2));
    assert!(claimed_payloads(&harness.shard).is_empty());
    harness.now += 1;
    harness.run(advance(None, 2));
    assert_eq!(claimed_payloads(&harness.shard), ["first", "second"]);
}

#[test]
fn messages_are_claimed_when_due_and_in_order_of_arrival_at_the_same_time() {
    let mut harness = ShardHarness::new();
    for (payload, delay_ms) in [("late", 2_000), ("first", 1_000), ("second", 1_000), ("third", 1_000)] {
        assert_eq!(harness.run(delay("t", payload, delay_ms)).0, done(1));
    }
    harness.now += 999;
    harness.run(advance(None, 2));
    assert!(claimed_payloads(&harness.shard).is_empty());
    harness.now += 1;
    harness.run(advance(None, 2));
    assert_eq!(claimed_payloads(&harness.shard), ["first", "second"]);
    let [_, second, _, late] = ids(&harness.shard)[..] else { panic!("a message is missing") };
    assert_eq!(harness.run(advance(Some(second), 2)).0, done(2));
    assert_eq!(claimed_payloads(&harness.shard), ["third"]);
    // Only what was claimed can have been published.
    assert_eq!(harness.run(advance(Some(late), 2)).0, done(1));
    assert_eq!(waiting_payloads(&harness.shard), ["late"]);
}

#[test]
fn only_a_message_that_is_not_claimed_can_be_cancelled() {
    let mut harness = ShardHarness::new();
    for payload in ["claimed", "due"] {
        harness.run(delay("t", payload, 100));
    }
    harness.now += 100;
    harness.run(advance(None, 1));
    harness.shard = round_trip(&harness.shard);
    let cancel = CancelDelayed { ids: ids(&harness.shard).into_iter().map(Into::into).collect() };
    let (outcome, effects) = harness.run(Kind::CancelDelayed(cancel));
    assert_eq!((outcome, effects.cancelled_delayed_messages), (done(1), 1));
    assert_eq!(waiting_payloads(&harness.shard), ["claimed"]);
}

#[test]
fn each_tenant_and_each_client_leaves_room_for_others() {
    let mut harness = ShardHarness::new();
    let mut fill =
        |topic| (0..).take_while(|_| harness.run(delay_within(topic, "x", 100, 64, 1 << 20)).0 != FULL).count();
    assert_eq!(["$tenant/a/t", "t", "$tenant/b/t"].map(&mut fill), [56, 7, 1]);
    let bytes = harness.shard.delayed_totals().bytes + message("t", "x").len() as u64;
    assert_eq!(harness.run(delay_within("u", "x", 100, 99, bytes - 1)).0, FULL);
    assert_eq!(harness.run(delay_within("u", "x", 100, 99, bytes + 1)).0, done(1));
    let tenant_bytes = 56 * message("$tenant/a/t", "x").len() as u64;
    assert_eq!(round_trip(&harness.shard).stored_by_tenants(Some("a"))["a"].queued_bytes, tenant_bytes);
    assert_survives_transfer(&harness.shard);
}

#[test]
fn split_leaves_all_messages_in_the_parent() {
    let mut harness = ShardHarness::new();
    harness.run(delay("$tenant/a/t", "waiting", 100));
    let mut map = ShardMap::new(1);
    map.splits.extend(map.next_split(2));
    let child = harness.shard.adopt_map(&map.to_wire().unwrap()).pop().unwrap().into_shard();
    child.check_invariants();
    assert_eq!(child.body_count(), 0);
    assert_eq!(waiting_payloads(&harness.shard), ["waiting"]);
}

#[test]
fn message_that_no_replica_can_read_is_counted_and_holds_up_no_other() {
    let mut harness = ShardHarness::new();
    for payload in ["damaged", "intact"] {
        harness.run(delay("t", payload, 100));
    }
    let lost = LostBody { id: 1, placeholder: message("t", "") };
    let (_, effects) = harness.run(Kind::DiscardBodies(DiscardBodies { bodies: vec![lost], dead_letters: Vec::new() }));
    assert_eq!(effects.damaged_messages, 1);
    assert_eq!(waiting_payloads(&harness.shard), ["intact"]);
}

#[test]
fn leader_may_claim_any_due_message_and_removes_only_claimed_ones() {
    let mut harness = ShardHarness::new();
    for (payload, delay_ms) in [("first", 1_000), ("second", 1_000), ("late", 2_000)] {
        harness.run(delay("t", payload, delay_ms));
    }
    let [first, second, late] = ids(&harness.shard)[..] else { panic!("a message is missing") };
    let choose = |published: &[DelayedId], claimed: &[DelayedId]| {
        let [published, claimed] = [published, claimed].map(|ids| ids.iter().copied().map(Into::into).collect());
        Kind::AdvanceDelayed(AdvanceDelayed { published, claimed, ..AdvanceDelayed::default() })
    };
    harness.now += 1_000;
    harness.run(choose(&[], &[second, late]));
    assert_eq!(claimed_payloads(&round_trip(&harness.shard)), ["second"]);
    assert_eq!(harness.run(Kind::CancelDelayed(CancelDelayed { ids: vec![second.into()] })).0, done(0));
    assert_eq!(harness.run(choose(&[first, second], &[second])).0, done(1));
    assert_eq!(waiting_payloads(&harness.shard), ["first", "late"]);
    assert!(claimed_payloads(&harness.shard).is_empty());
}
