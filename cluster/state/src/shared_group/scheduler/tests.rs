//! Tests of the scheduler, and their helpers. `model` checks its promises under random faults.

mod model;

use std::time::Duration;

use rollcall_proto::schema::node::{GroupMemberJoined, GroupMemberReport, GroupReport, GroupStreamOpen};

use super::*;

const ACK_TIMEOUT_MS: u64 = 1_000;
const DETACH_TIMEOUT_MS: u64 = 300;
const MAX_DELIVERIES: u32 = 3;

/// A queue in memory: the key of each position.
#[derive(Default)]
struct TestQueue {
    keys: BTreeMap<u64, u64>,
    last_position: u64,
    is_exactly_once: bool,
}

impl QueueSource for TestQueue {
    type Message = u64;

    fn first_in(&mut self, positions: RangeInclusive<u64>) -> Option<QueueItem<u64>> {
        let (position, key) = self.keys.range(positions).next()?;
        Some(QueueItem {
            position: *position,
            key: *key,
            is_exactly_once: self.is_exactly_once,
            bytes: 1,
            message: *key,
        })
    }
}

/// A scheduler under test with a manual clock. Each member is on its own node, which has the member's number.
struct SchedulerHarness {
    scheduler: GroupScheduler,
    queue: TestQueue,
    now_ms: u64,
}

fn new_scheduler() -> GroupScheduler {
    let ack_timeout = Duration::from_millis(ACK_TIMEOUT_MS);
    let settings = SharedGroupSettings { ack_timeout, max_deliveries: MAX_DELIVERIES, ..Default::default() };
    GroupScheduler { settings, ..GroupScheduler::default() }
}

impl SchedulerHarness {
    /// Creates a scheduler whose queue has one message for each of `keys`, from position 1.
    fn new(keys: &[u64]) -> Self {
        let mut harness = SchedulerHarness { scheduler: new_scheduler(), queue: TestQueue::default(), now_ms: 0 };
        keys.iter().for_each(|key| harness.publish(*key));
        harness
    }

    fn publish(&mut self, key: u64) {
        self.queue.last_position += 1;
        self.queue.keys.insert(self.queue.last_position, key);
    }

    /// Opens a stream for a member that has `held` from an earlier one, and has lately completed `completed`.
    fn rejoin(&mut self, member: u64, window: u32, held: &[u64], completed: &[u64]) {
        let joined = GroupMemberJoined { session: 0, exactly_once: self.queue.is_exactly_once, held: held.to_vec() };
        let members = vec![GroupMemberReport { member, joined: Some(joined), window, ..Default::default() }];
        let open = Some(GroupStreamOpen { completed: completed.to_vec(), ..Default::default() });
        self.scheduler.apply_report(NodeId(member), &GroupReport { open, members }, &mut self.queue, self.now_ms);
    }

    fn join(&mut self, member: u64, window: u32) {
        self.rejoin(member, window, &[], &[]);
    }

    /// Applies a report of a member with its unchanged window.
    fn report(&mut self, member: u64, change: GroupMemberReport) {
        let id = MemberId { node: NodeId(member), number: member };
        let window = self.scheduler.members.get(&id).map_or(0, |member| member.window as u32);
        let report = GroupReport { open: None, members: vec![GroupMemberReport { member, window, ..change }] };
        self.scheduler.apply_report(id.node, &report, &mut self.queue, self.now_ms);
    }

    fn acknowledge(&mut self, member: u64, positions: &[u64]) {
        self.report(member, GroupMemberReport { completed: positions.to_vec(), ..Default::default() });
    }

    fn refuse(&mut self, member: u64, position: u64) {
        self.report(member, GroupMemberReport { refused: vec![position], ..Default::default() });
    }

    fn leave(&mut self, member: u64) {
        self.report(member, GroupMemberReport { left: true, ..Default::default() });
    }

    fn advance(&mut self, millis: u64) {
        self.now_ms += millis;
        self.scheduler.handle_timeouts(self.now_ms, DETACH_TIMEOUT_MS);
    }

    fn commit(&mut self) {
        for position in self.scheduler.take_completed() {
            self.queue.keys.remove(&position);
        }
    }

    /// Returns the new assignments as pairs of member and position.
    fn assign(&mut self) -> Vec<(u64, u64)> {
        let mut assignments = Vec::new();
        while self.scheduler.assign(&mut self.queue, self.now_ms, &mut assignments) == RoundEnd::Interrupted {}
        assignments.iter().map(|assignment| (assignment.member.number, assignment.position)).collect()
    }
}

#[test]
fn members_get_messages_in_turn_as_their_windows_allow() {
    let mut harness = SchedulerHarness::new(&[1, 2, 3, 4, 5, 6]);
    harness.join(1, 1);
    harness.join(2, 3);
    assert_eq!(harness.assign(), [(1, 1), (2, 2), (2, 3), (2, 4)]);
    harness.join(3, 1);
    harness.acknowledge(2, &[2]);
    assert_eq!(harness.assign(), [(3, 5), (2, 6)]);
    assert_eq!(harness.scheduler.take_completed(), [2]);
}

#[test]
fn fast_members_get_several_messages_per_turn() {
    let mut harness = SchedulerHarness::new(&(1..=21).collect::<Vec<_>>());
    harness.join(1, 200);
    harness.join(2, 1_000);
    let members: Vec<u64> = harness.assign().into_iter().map(|(member, _)| member).collect();
    assert_eq!(members, [&[1; 10][..], &[2; 10], &[1]].concat());
}

#[test]
fn stuck_key_stays_with_its_member_and_blocks_no_other() {
    let mut harness = SchedulerHarness::new(&[7; 10_000]);
    harness.publish(8);
    harness.join(1, 2);
    harness.join(2, 2);
    assert_eq!(harness.assign(), [(1, 1), (1, 2), (2, 10_001)]);
    harness.leave(1);
    harness.acknowledge(2, &[10_001]);
    assert_eq!(harness.assign(), [(2, 1), (2, 2)]);
}

#[test]
fn busy_keys_move_to_a_member_that_joins_later() {
    let keys: Vec<u64> = (0..40).map(|index| index % 2).collect();
    let mut harness = SchedulerHarness::new(&keys);
    harness.join(1, 4);
    assert_eq!(harness.assign().len(), 4);
    harness.join(2, 4);
    harness.acknowledge(1, &[1]);
    assert_eq!(harness.assign(), [], "both keys are still held");
    harness.acknowledge(1, &[2, 3]);
    let assigned = harness.assign();
    assert!(assigned.starts_with(&[(2, 5), (2, 7)]) && assigned.contains(&(1, 6)), "{assigned:?}");
}

#[test]
fn time_behind_other_messages_does_not_count_towards_the_timeout() {
    let mut harness = SchedulerHarness::new(&[1, 2, 3]);
    harness.join(1, 10);
    harness.assign();
    harness.join(2, 10);
    for position in 1..=3 {
        harness.advance(ACK_TIMEOUT_MS - 1);
        assert_eq!(harness.assign(), []);
        harness.acknowledge(1, &[position]);
    }
}

#[test]
fn member_that_hangs_loses_all_messages_and_becomes_the_last_choice() {
    let mut harness = SchedulerHarness::new(&[1, 2]);
    harness.join(1, 10);
    harness.assign();
    harness.join(2, 3);
    harness.advance(ACK_TIMEOUT_MS);
    (3..=5).for_each(|key| harness.publish(key));
    assert_eq!(harness.assign(), [(2, 1), (2, 2), (2, 3), (1, 4)]);
    harness.acknowledge(1, &[1]);
    assert_eq!(harness.assign(), [(1, 5)], "a late acknowledgement shows that it works again");
    assert_eq!(harness.scheduler.take_completed(), [1]);
}

#[test]
fn member_that_is_stuck_on_one_message_loses_only_its_key() {
    let mut harness = SchedulerHarness::new(&[1, 2, 1, 3]);
    harness.join(1, 10);
    harness.assign();
    harness.join(2, 10);
    harness.acknowledge(1, &[2]);
    harness.advance(ACK_TIMEOUT_MS);
    assert_eq!(harness.assign(), [(2, 1), (2, 3)]);
}

#[test]
fn only_the_message_that_crashes_its_members_becomes_a_dead_letter() {
    let mut harness = SchedulerHarness::new(&[1, 1]);
    for member in 1..=u64::from(MAX_DELIVERIES) {
        harness.join(member, 10);
        assert_eq!(harness.assign(), [(member, 1), (member, 2)]);
        harness.leave(member);
    }
    harness.join(9, 10);
    assert_eq!(harness.assign(), [], "the key waits for the dead letter");
    let letter = harness.scheduler.next_dead_letter().unwrap();
    assert_eq!((letter.position, harness.scheduler.next_dead_letter()), (1, None));
    harness.scheduler.finish_dead_letter(letter, true, 0);
    assert_eq!((harness.assign(), harness.scheduler.take_completed()), (vec![(9, 2)], vec![1]));
}

#[test]
fn only_member_gets_no_second_copy_of_what_it_does_not_acknowledge() {
    let mut harness = SchedulerHarness::new(&[1, 2]);
    harness.join(1, 10);
    harness.assign();
    for _ in 0..MAX_DELIVERIES {
        assert_eq!(harness.scheduler.next_dead_letter(), None);
        harness.advance(ACK_TIMEOUT_MS);
        assert_eq!(harness.assign(), []);
    }
    let letter = harness.scheduler.next_dead_letter().unwrap();
    assert_eq!((letter.position, harness.scheduler.next_dead_letter()), (1, None));
    harness.scheduler.finish_dead_letter(letter, false, harness.now_ms);
    harness.join(2, 10);
    assert_eq!(harness.assign(), [(2, 1), (2, 2)], "nobody took the dead letter, so it is still queued");
}

#[test]
fn refused_message_goes_to_another_member_or_waits_for_one() {
    let mut harness = SchedulerHarness::new(&[1]);
    harness.scheduler.expected_members = Some(2);
    harness.join(1, 10);
    harness.assign();
    harness.refuse(1, 1);
    assert_eq!((harness.assign(), harness.scheduler.next_dead_letter()), (vec![], None));
    harness.join(2, 10);
    assert_eq!(harness.assign(), [(2, 1)]);
    harness.refuse(2, 1);
    harness.assign();
    assert_eq!(harness.scheduler.next_dead_letter().map(|letter| letter.reason), Some(DeadLetterReason::Refused));
}

#[test]
fn new_scheduler_repeats_nothing_that_members_hold_or_have_completed() {
    let mut harness = SchedulerHarness::new(&[1, 1, 1, 2]);
    harness.rejoin(1, 1, &[2], &[1]);
    harness.join(2, 10);
    assert_eq!(harness.assign(), [(2, 4)]);
    harness.acknowledge(1, &[2]);
    assert_eq!((harness.assign(), harness.scheduler.take_completed()), (vec![(1, 3)], vec![1, 2]));
}

#[test]
fn member_keeps_its_messages_while_its_node_reconnects() {
    let mut harness = SchedulerHarness::new(&[1, 2]);
    harness.join(1, 2);
    harness.assign();
    harness.join(2, 10);
    harness.scheduler.mark_node_disconnected(NodeId(1), 0);
    harness.advance(DETACH_TIMEOUT_MS - 1);
    harness.rejoin(1, 2, &[1], &[]);
    assert_eq!(harness.assign(), [(2, 2)], "the second message was lost with the stream");
    harness.scheduler.mark_node_disconnected(NodeId(1), harness.now_ms);
    harness.advance(DETACH_TIMEOUT_MS);
    assert_eq!(harness.assign(), [(2, 1)]);
}

#[test]
fn qos_2_message_is_the_only_one_in_flight_for_its_key() {
    let mut harness = SchedulerHarness::new(&[1, 1, 2]);
    harness.queue.is_exactly_once = true;
    harness.join(1, 10);
    assert_eq!(harness.assign(), [(1, 1), (1, 3)]);
    harness.acknowledge(1, &[1]);
    assert_eq!(harness.assign(), [(1, 2)]);
}
