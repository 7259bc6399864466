//! Tests of giving up messages that no replica can read.

use rollcall_schema::shard::{
    DeadLetterNote, DeadLetterReason, DeliveryEndKind, DiscardBodies, EntryNote, LostBody, RetryDeadLetters, entry_note,
};
use shard_command::Kind;

use super::*;
use crate::message::{UNKNOWN_TOPIC, from_body, placeholder_for};
use crate::shared_group::{dead_letter_inbox_id, inbox_id};

fn discard(id: u64, dead_letters: Vec<InboxTarget>) -> Kind {
    let lost = LostBody { id, placeholder: placeholder_for(Some(message("t", "damaged"))) };
    Kind::DiscardBodies(DiscardBodies { bodies: vec![lost], dead_letters })
}

fn receipts(shard: &Shard) -> Vec<(String, DeliveryEndKind, String)> {
    let pending = shard.pending_receipts(usize::MAX).into_iter();
    pending
        .map(|(_, receipt, body)| (receipt.client_id, receipt.end.unwrap().kind(), describe_body(Some(&body))))
        .collect()
}

#[test]
fn lost_message_leaves_every_inbox_with_a_receipt_and_the_others_stay() {
    let mut harness = ShardHarness::with_inboxes(&["x", "y", "z"]);
    harness.enqueue(&["x"], "before");
    let mut lost = enqueue(&["x", "y", "z"], "lost");
    lost.targets[1..].iter_mut().for_each(|target| target.wants_receipt = true);
    harness.run(Kind::Enqueue(lost));
    harness.enqueue(&["x"], "after");
    harness.acknowledge("z", &[1], &[], 1);

    let (outcome, effects) = harness.run(discard(2, Vec::new()));
    assert_eq!((outcome, effects.damaged_messages), (done(2), 2));
    assert!(effects.woken_inboxes.contains(&"x".into()));
    assert_eq!(harness.describe_inbox("x"), ["1:before", "3:after"]);
    let expected = [("z", DeliveryEndKind::Acknowledged), ("y", DeliveryEndKind::Damaged)];
    assert_eq!(receipts(&harness.shard), expected.map(|(client_id, kind)| (client_id.into(), kind, String::new())));
    assert!(!harness.shard.bodies().contains(2));
    assert_eq!(harness.run(discard(2, Vec::new())).0, done(0));
}

#[test]
fn lost_retained_message_and_lost_handoff_are_counted() {
    let mut harness = ShardHarness::with_inboxes(&["p"]);
    harness.run(Kind::Retain(retain("a", "lost")));
    harness.run(Kind::ReceiveQos2(receive_command("p", 1, "lost", &[(2, &["y", "z"])])));
    harness.run(Kind::ReceiveQos2(receive_command("p", 2, "kept", &[(2, &["y"])])));
    assert_eq!([1, 2].map(|id| harness.run(discard(id, Vec::new())).0), [done(1), done(2)]);
    assert_eq!((harness.shard.retained_count(), harness.shard.pending_handoffs(0, 10).len()), (0, 1));
}

#[test]
fn lost_message_of_a_group_becomes_a_dead_letter_that_cannot_be_retried() {
    let queue_id = inbox_id("$share/workers/t", Epoch(1));
    let letters_id = dead_letter_inbox_id(&queue_id);
    let queue = InboxTarget { group_limits: Some(InboxLimits::default()), ..target(&queue_id) };
    let note = DeadLetterNote { reason: DeadLetterReason::Damaged.into(), ..DeadLetterNote::default() };
    let note = Some(Box::new(EntryNote { kind: Some(entry_note::Kind::DeadLetter(note)) }));
    let dead_letters = InboxTarget { client_id: letters_id.clone(), note, ..queue.clone() };
    let mut harness = ShardHarness::new();
    harness.run(Kind::Enqueue(Enqueue { targets: vec![queue.clone()], ..enqueue(&[], "lost") }));

    assert_eq!(harness.run(discard(1, vec![dead_letters])).1.stored_dead_letters, 1);
    let retry = RetryDeadLetters { inbox_id: letters_id.clone(), position: None, queue: Some(queue) };
    assert_eq!(harness.run(Kind::RetryDeadLetters(retry)).0, done(0));
    assert_eq!((harness.describe_inbox(&queue_id).len(), harness.describe_inbox(&letters_id)), (0, vec!["1:".into()]));
}

#[test]
fn placeholder_has_the_topic_only_if_it_is_readable() {
    let topic_of = |damaged| from_body(placeholder_for(damaged), None).unwrap().topic;
    assert_eq!(topic_of(Some(message("a/b", "x"))), "a/b");
    for damaged in [None, Some(Bytes::from_static(&[0; 9])), Some(message("a/#", "x"))] {
        assert_eq!(topic_of(damaged), UNKNOWN_TOPIC);
    }
}
