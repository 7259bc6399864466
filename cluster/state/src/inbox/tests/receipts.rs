//! Tests of receipts and cancellations.

use rollcall_schema::shard::DeliveryEndKind::{self, *};
use rollcall_schema::shard::{CancelMessage, ConfirmReceipts, DeliveryEnd, FailedDelivery, SweepExpired};
use shard_command::Kind;

use super::*;
use crate::receipts::NO_SESSION;
use crate::shard_map::ShardMap;

fn tracked(client_ids: &[&str]) -> Enqueue {
    let mut enqueue = enqueue(client_ids, "open");
    enqueue.targets.iter_mut().for_each(|target| target.wants_receipt = true);
    enqueue
}

fn ends(shard: &Shard) -> Vec<(DeliveryEndKind, bool)> {
    let ends = shard.pending_receipts(usize::MAX).into_iter().map(|(_, receipt, _)| receipt.end.unwrap());
    ends.map(|end| (end.kind(), end.may_have_been_sent)).collect()
}

fn acks() -> Acknowledge {
    ack_command("x", Epoch(1), Epoch(1))
}

fn cancel(epoch: u64, position: u64) -> Kind {
    Kind::Cancel(CancelMessage { client_id: "x".into(), incarnation: 1, epoch, position, is_withheld: false })
}

#[test]
fn first_end_of_a_delivery_decides_its_only_receipt() {
    let mut harness = ShardHarness::with_inboxes(&["x"]);
    for _ in 0..5 {
        harness.run(Kind::Enqueue(tracked(&["x"])));
    }
    harness.run(Kind::Enqueue(Enqueue { expires_in_ms: Some(1), ..tracked(&["x"]) }));
    harness.enqueue(&["x"], "untracked");
    let failed = vec![FailedDelivery { position: 1, end: Some(DeliveryEnd::new(Refused, true)) }];
    harness.run(Kind::Acknowledge(Acknowledge { failed, completed: vec![1], pubrec_received: vec![2], ..acks() }));
    harness.run(Kind::Acknowledge(Acknowledge { completed: vec![1, 2], sent_up_to: 3, closed: true, ..acks() }));
    assert_eq!(
        [cancel(1, 3), cancel(2, 4), cancel(1, 4), cancel(1, 4)].map(|kind| harness.run(kind).0),
        [0, 0, 1, 0].map(done)
    );
    harness.now += 2;
    harness.run(Kind::Sweep(SweepExpired { client_ids: vec!["x".into()], topics: Vec::new() }));
    let (_, effects) = harness.run(open("x", Epoch(2), Epoch(2)));
    assert_eq!(effects.ended_inboxes, [("x".into(), 3)]);
    assert_eq!(
        ends(&harness.shard),
        [
            (Refused, true),
            (Acknowledged, true),
            (Cancelled, false),
            (Expired, false),
            (SessionEnded, true),
            (SessionEnded, false)
        ]
    );
    assert_eq!(harness.run(Kind::ConfirmReceipts(ConfirmReceipts { up_to: 6 })).0, done(6));
    assert_eq!(harness.shard.body_count(), 0);
}

#[test]
fn every_overflow_policy_yields_receipts() {
    for (overflow, sent) in
        [(Overflow::DropOldest, &[true][..]), (Overflow::DropNewest, &[false]), (Overflow::EndSession, &[true, false])]
    {
        let mut harness = ShardHarness::with_limited_inbox("x", inbox_limits(1, 0, overflow));
        harness.run(Kind::Enqueue(tracked(&["x"])));
        harness.run(Kind::Enqueue(tracked(&["x"])));
        assert_eq!(ends(&harness.shard), sent.iter().map(|sent| (InboxFull, *sent)).collect::<Vec<_>>());
    }
}

#[test]
fn receipts_survive_a_snapshot_and_stay_with_the_parent_of_a_split() {
    let mut harness = ShardHarness::with_inboxes(&["x"]);
    harness.enqueue(&["x"], "untracked");
    harness.run(Kind::Enqueue(tracked(&["gone", NO_SESSION, "x"])));
    harness.run(Kind::ConfirmReceipts(ConfirmReceipts { up_to: 1 }));
    let mut snapshot = Vec::new();
    harness.shard.write_detached_to(&mut snapshot).unwrap();
    harness.shard = Shard::read_detached(&mut &snapshot[..]).unwrap();
    harness.run(Kind::Acknowledge(Acknowledge { completed: vec![1, 2], ..acks() }));
    let mut map = ShardMap::new(1);
    map.splits.extend(map.next_split(2));
    let child = harness.shard.adopt_map(&map.to_wire().unwrap()).remove(0).into_shard();
    child.check_invariants();
    assert_eq!(ends(&child), []);
    assert_eq!(ends(&harness.shard), [(NotQueued, false), (Acknowledged, true)]);
    assert_eq!(harness.shard.pending_receipts(2)[1].1.number, 3);
}

#[test]
fn full_queue_drops_and_counts_receipts_but_no_message() {
    let mut harness = ShardHarness::with_inboxes(&["x"]);
    let long_id = "y".repeat(1 << 20);
    let mut enqueue = || harness.run(Kind::Enqueue(tracked(&[&long_id, "x"]))).1.dropped_receipts;
    assert_eq!((0..40).map(|_| enqueue()).sum::<u64>(), 8);
    assert_eq!(harness.shard.inbox("x").unwrap().len(), 40);
    harness.run(Kind::ConfirmReceipts(ConfirmReceipts { up_to: 1 }));
    assert_eq!(harness.run(Kind::Enqueue(tracked(&[&long_id]))).1.dropped_receipts, 0);
}
