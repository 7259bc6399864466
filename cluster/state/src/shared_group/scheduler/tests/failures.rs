//! Tests of failed deliveries: backoff, timeouts and dead letters.

use rollcall_schema::shard::DeadLetterReason;

use super::*;
use crate::shared_group::ErrorAckAction;

fn next_dead_letter(harness: &mut SchedulerHarness) -> Option<(u64, DeadLetterReason, u32)> {
    let letter = harness.scheduler.next_dead_letter()?;
    harness.scheduler.finish_dead_letter(letter, true, harness.now_ms);
    Some((letter.position, letter.reason, letter.delivery_count))
}

#[test]
fn backoff_doubles_and_other_keys_flow_until_the_message_is_a_dead_letter() {
    let mut harness = SchedulerHarness::new(&[1, 1]);
    harness.join(1, 10);
    assert_eq!(harness.assign(), [(1, 1), (1, 2)]);
    for (member, delay_ms) in [(2, BACKOFF_MS), (3, 2 * BACKOFF_MS)] {
        harness.crash(member - 1, 1);
        harness.join(member, 10);
        harness.advance(delay_ms - 1);
        harness.publish(member);
        assert_eq!(harness.assign(), [(member, member + 1)]);
        harness.acknowledge(member, &[member + 1]);
        harness.advance(1);
        assert_eq!(harness.assign(), [(member, 1)], "a retry is the only message of its key in flight");
    }
    harness.crash(3, 1);
    harness.join(9, 10);
    assert_eq!(harness.assign(), [], "the key waits for the dead letter");
    assert_eq!(next_dead_letter(&mut harness), Some((1, DeadLetterReason::MaxDeliveries, MAX_DELIVERIES)));
    assert_eq!(harness.assign(), [(9, 2)]);
}

#[test]
fn backoff_is_capped() {
    let delay = new_scheduler().settings.retry_delay(1_000_000);
    assert_eq!(delay, Duration::from_millis(60 * BACKOFF_MS));
}

#[test]
fn member_that_leaves_without_a_failure_costs_no_delivery_and_no_delay() {
    let mut harness = SchedulerHarness::new(&[1]);
    for member in 1..=10 {
        harness.join(member, 10);
        assert_eq!(harness.assign(), [(member, 1)]);
        harness.leave(member);
    }
    assert_eq!(harness.scheduler.next_dead_letter(), None);
}

#[test]
fn retries_fill_half_of_a_window_and_are_sent_last() {
    let mut harness = SchedulerHarness::new(&[1, 2, 3, 4, 5, 6, 7]);
    harness.join(1, 4);
    harness.assign();
    harness.stall(1, &[1, 2, 3, 4]);
    harness.leave(1);
    harness.advance(BACKOFF_MS);
    harness.join(2, 4);
    assert_eq!(harness.assign(), [(2, 5), (2, 6), (2, 1), (2, 2)]);
}

#[test]
fn retries_and_other_messages_alternate_in_a_window_of_one() {
    let mut harness = SchedulerHarness::new(&[1, 2, 3, 4]);
    harness.join(1, 2);
    harness.assign();
    harness.stall(1, &[1, 2]);
    harness.advance(BACKOFF_MS);
    harness.join(2, 1);
    for position in [1, 3, 2, 4] {
        assert_eq!(harness.assign(), [(2, position)]);
        harness.acknowledge(2, &[position]);
    }
}

#[test]
fn stalled_member_is_the_last_choice_until_it_acknowledges() {
    let mut harness = SchedulerHarness::new(&[1]);
    harness.join(1, 10);
    harness.assign();
    harness.join(2, 2);
    harness.stall(1, &[1]);
    (2..=5).for_each(|key| harness.publish(key));
    assert_eq!(harness.assign(), [(2, 2), (2, 3), (1, 4)]);
    harness.acknowledge(1, &[1]);
    assert_eq!(harness.assign(), [(1, 5)]);
    assert_eq!(harness.scheduler.take_finished().positions, [1]);
}

#[test]
fn only_member_gets_no_second_copy_but_is_charged_for_keeping_a_message() {
    let mut harness = SchedulerHarness::new(&[1, 2]);
    harness.join(1, 10);
    harness.assign();
    harness.stall(1, &[1, 2]);
    for _ in 0..2 * (MAX_DELIVERIES - 1) {
        assert_eq!(harness.scheduler.next_dead_letter(), None);
        harness.advance(ACK_TIMEOUT_MS / 2);
        assert_eq!(harness.assign(), []);
    }
    assert_eq!(next_dead_letter(&mut harness), Some((1, DeadLetterReason::MaxDeliveries, 1)));
    assert_eq!(harness.scheduler.next_dead_letter(), None);
}

#[test]
fn dead_letter_without_room_stays_queued() {
    let mut harness = SchedulerHarness::new(&[1]);
    harness.scheduler.settings.max_deliveries = 1;
    harness.join(1, 10);
    harness.assign();
    harness.crash(1, 1);
    let letter = harness.scheduler.next_dead_letter().unwrap();
    harness.scheduler.finish_dead_letter(letter, false, 0);
    harness.join(2, 10);
    assert_eq!((harness.assign(), harness.scheduler.take_finished().positions), (vec![], vec![]));
    harness.advance(60 * BACKOFF_MS);
    assert_eq!(harness.assign(), [(2, 1)]);
}

#[test]
fn error_code_does_what_the_group_has_chosen() {
    use ErrorAckAction::{DeadLetter, Remove, Retry};
    for (action, retried, finished) in
        [(Remove, vec![], vec![1]), (Retry, vec![(1, 1)], vec![]), (DeadLetter, vec![], vec![1])]
    {
        let mut harness = SchedulerHarness::new(&[1]);
        harness.scheduler.settings.on_error_ack = action;
        harness.join(1, 10);
        harness.assign();
        harness.report(1, GroupMemberReport { rejected: vec![1], ..Default::default() });
        assert_eq!(
            next_dead_letter(&mut harness),
            (action == DeadLetter).then_some((1, DeadLetterReason::Rejected, 1))
        );
        harness.advance(BACKOFF_MS);
        assert_eq!((harness.assign(), harness.scheduler.take_finished().positions), (retried, finished));
    }
}

#[test]
fn claimed_message_of_an_ended_session_is_a_dead_letter_unless_it_is_released() {
    let mut harness = SchedulerHarness::new(&[1, 2]);
    harness.join(1, 10);
    harness.assign();
    harness.queue.claimed = [1, 2].into();
    harness.leave(1);
    harness.join(2, 10);
    assert_eq!((harness.assign(), harness.scheduler.next_dead_letter()), (vec![], None));
    harness.queue.claimed.remove(&2);
    harness.advance(2_000);
    assert_eq!(harness.assign(), [(2, 2)]);
    assert_eq!(next_dead_letter(&mut harness), Some((1, DeadLetterReason::SessionEnded, 1)));
}

#[test]
fn delayed_key_continues_when_its_message_is_purged() {
    let mut harness = SchedulerHarness::new(&[1]);
    harness.join(1, 10);
    harness.assign();
    harness.crash(1, 1);
    harness.queue.keys.clear();
    harness.publish(1);
    harness.join(2, 10);
    assert_eq!(harness.assign(), [(2, 2)]);
}
