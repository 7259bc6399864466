//! Tests of the `OpenInbox` and `CloseInbox` commands.

use rollcall_schema::ids::Epoch;
use rollcall_schema::shard::CloseInbox;

use super::*;

fn close_inbox_command(client_id: &str, incarnation: Epoch, roster_index: u64) -> shard_command::Kind {
    shard_command::Kind::Close(CloseInbox { client_id: client_id.into(), incarnation: incarnation.0, roster_index })
}

#[test]
fn resumed_session_keeps_inbox_with_new_epoch_and_limits() {
    let mut harness = ShardHarness::with_inboxes(&["x"]);
    harness.enqueue(&["x"], "a");
    let limits = inbox_limits(7, 70, Overflow::EndSession);
    let again = OpenInbox { limits: Some(limits), roster_index: 40, ..open_command("x", Epoch(1), Epoch(4)) };
    assert_eq!(harness.run(shard_command::Kind::Open(again)).0, opened_outcome(true));
    let inbox = harness.shard.inbox("x").unwrap();
    assert_eq!((inbox.incarnation(), inbox.epoch(), inbox.roster_index()), (Epoch(1), Epoch(4), 40));
    assert_eq!(inbox.limits(), limits);
    assert_eq!(harness.describe_inbox("x"), ["1:a"]);
}

#[test]
fn unclean_reopen_marks_all_entries_as_sent() {
    let mut harness = ShardHarness::with_inboxes(&["x"]);
    for payload in ["a", "b", "c"] {
        harness.enqueue(&["x"], payload);
    }
    let final_ack =
        Acknowledge { sent_up_to: 1, events_sent_up_to: 9, closed: true, ..ack_command("x", Epoch(1), Epoch(1)) };
    harness.run(shard_command::Kind::Acknowledge(final_ack));
    harness.run(open("x", Epoch(1), Epoch(2)));
    let inbox = harness.shard.inbox("x").unwrap();
    assert_eq!((inbox.is_unclean(), inbox.sent_up_to(), inbox.events_sent_up_to()), (false, 1, 9));
    // This connection dies with its node, without a final `Acknowledge`.
    harness.run(open("x", Epoch(1), Epoch(3)));
    let inbox = harness.shard.inbox("x").unwrap();
    assert_eq!((inbox.is_unclean(), inbox.sent_up_to()), (true, 3));
}

#[test]
fn same_connection_can_reopen() {
    let mut harness = ShardHarness::with_inboxes(&["x"]);
    assert_eq!(harness.run(open("x", Epoch(1), Epoch(1))).0, opened_outcome(true));
}

#[test]
fn higher_incarnation_replaces_inbox() {
    let mut harness = ShardHarness::with_inboxes(&["x"]);
    harness.enqueue(&["x"], "a");
    harness.run(shard_command::Kind::ReceiveQos2(receive_command("x", 9, "b", &[])));
    assert_eq!(harness.run(open("x", Epoch(3), Epoch(3))).0, opened_outcome(false));
    let inbox = harness.shard.inbox("x").unwrap();
    assert_eq!((inbox.incarnation(), inbox.next_position(), inbox.inbound_qos2_count()), (Epoch(3), 1, 0));
    assert!(inbox.is_empty() && inbox.inbound_qos2_ids().is_empty());
    assert_eq!((harness.shard.inbox_count(), harness.shard.body_count()), (1, 0));
}

#[test]
fn open_with_older_epoch_or_incarnation_is_stale() {
    let mut harness = ShardHarness::new();
    harness.run(open("x", Epoch(3), Epoch(5)));
    for (incarnation, epoch) in [(3, 4), (2, 5), (2, 9), (4, 4)] {
        assert_eq!(harness.run(open("x", Epoch(incarnation), Epoch(epoch))).0, STALE);
    }
    let inbox = harness.shard.inbox("x").unwrap();
    assert_eq!((inbox.incarnation(), inbox.epoch()), (Epoch(3), Epoch(5)));
}

#[test]
fn close_removes_inbox_and_its_messages() {
    let mut harness = ShardHarness::with_inboxes(&["x", "y"]);
    harness.enqueue(&["x"], "a");
    harness.enqueue(&["x", "y"], "b");
    assert_eq!(harness.run(close_inbox_command("x", Epoch(1), 1)).0, done(1));
    assert!(harness.shard.inbox("x").is_none());
    assert_eq!(harness.shard.body_count(), 1, "the body that y refers to is kept");
    assert_eq!(harness.enqueue(&["x"], "c").0, done(0));
}

#[test]
fn close_skips_inbox_opened_later_or_of_other_incarnation() {
    let mut harness = ShardHarness::new();
    harness.run(shard_command::Kind::Open(OpenInbox { roster_index: 50, ..open_command("x", Epoch(4), Epoch(4)) }));
    for (incarnation, roster_index) in [(4, 49), (3, 60), (5, 60)] {
        assert_eq!(harness.run(close_inbox_command("x", Epoch(incarnation), roster_index)).0, done(0));
    }
    assert_eq!(harness.run(close_inbox_command("unknown", Epoch(1), 60)).0, done(0));
    assert_eq!(harness.run(close_inbox_command("x", Epoch(4), 50)).0, done(1));
}

#[test]
fn paging_visits_every_inbox() {
    let ids: Vec<String> = (0..500).map(|number| format!("c{number}")).collect();
    let harness = ShardHarness::with_inboxes(&ids.iter().map(String::as_str).collect::<Vec<_>>());
    let half = crate::page_map::PAGE_COUNT / 2;
    let mut seen: Vec<&str> = [0..half, half..2 * half]
        .into_iter()
        .flat_map(|pages| harness.shard.inboxes(pages).map(|(client_id, _)| client_id))
        .collect();
    seen.sort_unstable();
    let mut all: Vec<&str> = ids.iter().map(String::as_str).collect();
    all.sort_unstable();
    assert_eq!(seen, all);
}

#[test]
fn idle_inbox_is_small() {
    assert!(size_of::<crate::inbox::Inbox>() <= 200, "{} bytes", size_of::<crate::inbox::Inbox>());
}

#[test]
fn open_that_overtakes_the_close_of_a_settled_connection_marks_nothing_as_sent() {
    for (settled_epoch, is_unclean) in [(2, false), (1, true), (0, true)] {
        let mut harness = ShardHarness::with_inboxes(&["x"]);
        harness.run(open("x", Epoch(1), Epoch(2)));
        harness.enqueue(&["x"], "a");
        harness.run(shard_command::Kind::Open(OpenInbox { settled_epoch, ..open_command("x", Epoch(1), Epoch(3)) }));
        let inbox = harness.shard.inbox("x").unwrap();
        assert_eq!((inbox.unclean, inbox.sent_up_to), (is_unclean, u64::from(is_unclean)), "{settled_epoch}");
    }
}

#[test]
fn only_messages_that_a_crashed_connection_has_reported_as_sent_stop_expiring() {
    let mut harness = ShardHarness::with_inboxes(&["x"]);
    harness.run(open("x", Epoch(1), Epoch(2)));
    for payload in ["a", "b", "c"] {
        harness.enqueue(&["x"], payload);
    }
    harness.shard.inboxes.get_mut("x").unwrap().mark_sent(1);
    let reopen = OpenInbox { keeps_expiry: true, ..open_command("x", Epoch(1), Epoch(3)) };
    harness.run(shard_command::Kind::Open(reopen));
    let mut inbox = super::round_trip::round_trip(&harness.shard).inbox("x").unwrap().clone();
    assert_eq!((inbox.sent_up_to, inbox.reported_sent_up_to()), (3, 1));
    inbox.mark_sent(2);
    assert_eq!((inbox.sent_up_to, inbox.reported_sent_up_to()), (3, 2));
}
