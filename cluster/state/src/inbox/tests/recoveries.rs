//! Tests of a shard that meets a roster or another shard which has gone back in time.

use rollcall_schema::shard::{CloseInbox, RecoveryNotice};
use shard_command::Kind;

use super::*;
use crate::generation::base_number;

const SESSION_LIMITS: InboxLimits = InboxLimits { max_messages: 7, max_bytes: 0, overflow: 0 };

fn notice(generation: u64, is_intact: bool) -> RecoveryNotice {
    RecoveryNotice {
        generation,
        roster_index: 3,
        last_event_seq: 20,
        is_intact,
        session_limits: Some(SESSION_LIMITS),
        internal_session_limits: None,
    }
}

fn announce(harness: &mut ShardHarness, notice: RecoveryNotice) {
    harness.shard.prepare_for(&ShardBatch { recovery: Some(notice), ..ShardBatch::default() });
}

fn first_epoch_of(generation: u64) -> Epoch {
    Epoch(base_number(generation) + 1)
}

/// Publishes at QoS 2 for the session `x` in shard 2, and returns the origin of the handoff.
fn hand_off(publisher: &mut ShardHarness, epoch: Epoch, packet_id: u32) -> Option<HandoffOrigin> {
    let receive = ReceiveQos2 { epoch: epoch.0, ..receive_command("p", packet_id, "", &[(2, &["x"])]) };
    assert_eq!(publisher.run(Kind::ReceiveQos2(receive)).0, done(1));
    publisher.shard.pending_handoffs(0, usize::MAX).pop().unwrap().handoff.origin.clone()
}

#[test]
fn new_handoffs_pass_the_marks_of_lost_ones_and_repeated_ones_do_not() {
    let mut publisher = ShardHarness::with_inboxes(&["p"]);
    let mut subscriber = ShardHarness::with_inboxes(&["x"]);
    let pending = hand_off(&mut publisher, Epoch(1), 1);
    subscriber.run(Kind::Enqueue(Enqueue { origin: Some(origin("p", Epoch(1), 45)), ..enqueue(&["x"], "lost") }));

    announce(&mut publisher, notice(1, false));
    announce(&mut subscriber, notice(1, true));
    publisher.run(open("p", Epoch(1), first_epoch_of(1)));
    let new = hand_off(&mut publisher, first_epoch_of(1), 2);
    for (origin, payload) in [(pending, "repeated"), (new.clone(), "new"), (new, "new")] {
        subscriber.run(Kind::Enqueue(Enqueue { origin, ..enqueue(&["x"], payload) }));
    }
    assert_eq!(subscriber.describe_inbox("x"), ["1:lost", "12290:new"]);
}

#[test]
fn open_packet_ids_stay_only_in_a_shard_that_has_lost_nothing() {
    for (generation, is_intact, expected) in [(1, true, &[7][..]), (1, false, &[]), (2, true, &[7])] {
        let mut harness = ShardHarness::with_inboxes(&["p"]);
        hand_off(&mut harness, Epoch(1), 7);
        announce(&mut harness, notice(generation, is_intact));
        assert_eq!(harness.shard.inbox("p").unwrap().inbound_qos2_ids(), expected);
        hand_off(&mut harness, Epoch(1), 8);
        assert_eq!(harness.shard.inbox("p").unwrap().possibly_completed_qos2_ids(), expected);
    }
}

#[test]
fn session_whose_inbox_is_lost_gets_one_with_its_next_message() {
    let mut harness = ShardHarness::new();
    assert_eq!(harness.enqueue(&["x"], "before").0, done(0));
    announce(&mut harness, notice(1, false));
    assert_eq!(harness.enqueue(&["x"], "after").0, done(1));
    assert_eq!(harness.shard.inbox("x").unwrap().limits(), SESSION_LIMITS);
    assert_eq!(harness.run(open("x", Epoch(1), first_epoch_of(1))).0, opened_outcome(true));
    assert_eq!(harness.describe_inbox("x"), ["12289:after"]);
}

#[test]
fn session_that_the_roster_has_returned_to_replaces_the_inbox_of_its_successor() {
    for is_reconnecting in [false, true] {
        let mut harness = ShardHarness::new();
        harness.run(open("x", Epoch(5), Epoch(6)));
        announce(&mut harness, notice(1, true));
        if is_reconnecting {
            assert_eq!(harness.run(open("x", Epoch(1), first_epoch_of(1))).0, opened_outcome(false));
        }
        assert_eq!(harness.enqueue(&["x"], "new").0, done(1));
        assert_eq!(harness.shard.inbox("x").unwrap().incarnation(), Epoch(1));
    }
}

#[test]
fn message_for_an_ended_session_does_not_replace_a_live_inbox() {
    let mut harness = ShardHarness::new();
    harness.run(open("x", Epoch(5), Epoch(5)));
    announce(&mut harness, notice(1, true));
    for kind in [OriginKind::ExactlyOnce, OriginKind::Will] {
        let origin = Some(HandoffOrigin { kind: kind.into(), ..origin("p", Epoch(1), 1) });
        assert_eq!(harness.run(Kind::Enqueue(Enqueue { origin, ..enqueue(&["x"], "old") })).0, done(0));
    }
    harness.run(open("x", first_epoch_of(1), first_epoch_of(1)));
    assert_eq!(harness.enqueue(&["x"], "late").0, done(0));
    assert_eq!(harness.run(open("x", Epoch(5), Epoch(6))).0, STALE);
}

#[test]
fn inbox_forgets_the_events_and_the_index_that_the_roster_has_lost() {
    let mut harness = ShardHarness::new();
    harness.run(open("x", Epoch(9), Epoch(9)));
    let progress =
        Acknowledge { events_acked_up_to: Some(50), events_sent_up_to: 60, ..ack_command("x", Epoch(9), Epoch(9)) };
    harness.run(Kind::Acknowledge(progress));
    announce(&mut harness, notice(1, true));
    let inbox = harness.shard.inbox("x").unwrap();
    assert_eq!((inbox.events_acked_up_to(), inbox.events_sent_up_to()), (Some(20), 20));
    let close = CloseInbox { client_id: "x".into(), incarnation: 9, roster_index: 4 };
    assert_eq!(harness.run(Kind::Close(close)).0, done(1));
}

#[test]
fn copy_of_a_retained_message_is_not_outdated_by_a_lost_one() {
    let mut harness = ShardHarness::with_inboxes(&["x"]);
    let lost = crate::message::with_retained_index(&message("t", "lost"), 900);
    let mut number = 10;
    let mut apply = |shard: &mut Shard, recovery, enqueue| {
        number += 1;
        let batch =
            ShardBatch { orders_retained: true, recovery, ..batch(1, Epoch(1), number, [Kind::Enqueue(enqueue)]) };
        shard.apply(LogIndex(1), LogTime(1_000_000), &batch);
    };
    apply(&mut harness.shard, None, Enqueue { message: lost.clone(), ..enqueue(&["x"], "") });
    let handoff = Enqueue { message: lost, origin: Some(origin("p", Epoch(1), 1)), ..enqueue(&["x"], "") };
    apply(&mut harness.shard, Some(notice(1, true)), handoff);
    apply(&mut harness.shard, None, Enqueue { copy_as_of: 5, ..enqueue(&["x"], "copy") });
    assert_eq!(harness.describe_inbox("x"), ["1:lost", "12290:lost", "12291:copy"]);
}

#[test]
fn only_sessions_from_before_a_recovery_skip_packet_ids() {
    let mut harness = ShardHarness::with_inboxes(&["kept", "$sink/a"]);
    announce(&mut harness, notice(1, false));
    harness.run(open("lost", Epoch(1), first_epoch_of(1)));
    harness.run(open("new", first_epoch_of(1), first_epoch_of(1)));
    let next_positions = ["kept", "lost", "new", "$sink/a"].map(|id| harness.shard.inbox(id).unwrap().next_position());
    assert_eq!(next_positions, [12_289, 12_289, 1, 12_289]);
}

#[test]
fn qos1_messages_of_a_sink_stay_consecutive_if_its_shard_has_lost_nothing() {
    for (is_intact, qos, expected) in [(true, 1, 2), (false, 1, 12_290), (true, 2, 12_290)] {
        let mut harness = ShardHarness::with_inboxes(&["$sink/a"]);
        let mut kept = enqueue(&["$sink/a"], "kept");
        kept.targets[0].qos = qos;
        harness.run(Kind::Enqueue(kept));
        announce(&mut harness, notice(1, is_intact));
        assert_eq!(harness.shard.inbox("$sink/a").unwrap().next_position(), expected);
    }
}

#[test]
fn recovery_survives_a_snapshot() {
    let mut harness = ShardHarness::new();
    announce(&mut harness, notice(2, false));
    let mut snapshot = Vec::new();
    harness.shard.write_detached_to(&mut snapshot).unwrap();
    assert_eq!(Shard::read_detached(&mut &snapshot[..]).unwrap().generation(), 2);
}
