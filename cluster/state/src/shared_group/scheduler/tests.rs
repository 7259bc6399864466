//! Tests of the scheduler, and their helpers. `model` checks its promises under random faults.

mod failures;
mod model;
mod refusals;

use std::time::Duration;

use rollcall_schema::node::{GroupMemberJoined, GroupMemberReport, GroupReport, GroupStreamOpen};

use super::*;

const ACK_TIMEOUT_MS: u64 = 1_000;
const DETACH_TIMEOUT_MS: u64 = 300;
const MAX_DELIVERIES: u32 = 3;
const BACKOFF_MS: u64 = 100;

/// A queue in memory: the key of each position. A message's key is also its topic and its size.
#[derive(Default)]
struct TestQueue {
    keys: BTreeMap<u64, u64>,
    last_position: u64,
    is_exactly_once: bool,
    claimed: BTreeSet<u64>,
    read_count: usize,
    /// Makes each message this much larger than the default of one byte.
    padding_bytes: usize,
}

impl QueueSource for TestQueue {
    type Message = u64;

    fn first_in(&mut self, positions: RangeInclusive<u64>) -> Option<QueueItem<u64>> {
        let (position, key) = self.keys.range(positions).next()?;
        self.read_count += 1;
        Some(QueueItem {
            position: *position,
            key: *key,
            is_exactly_once: self.is_exactly_once,
            is_claimed: self.claimed.contains(position),
            bytes: 1 + self.padding_bytes,
            message: *key,
        })
    }

    fn contains(&self, position: u64) -> bool {
        self.keys.contains_key(&position)
    }

    fn requirements(&self, key: &u64) -> MessageRequirements {
        MessageRequirements { permission: *key, min_packet_bytes: *key as usize }
    }
}

/// A scheduler under test with a manual clock. Each member is on its own node, which has the member's number.
struct SchedulerHarness {
    scheduler: SharedGroupScheduler,
    queue: TestQueue,
    now_ms: u64,
}

fn new_scheduler() -> SharedGroupScheduler {
    let ack_timeout = Duration::from_millis(ACK_TIMEOUT_MS);
    let settings = SharedGroupSettings {
        ack_timeout,
        retry_backoff: Duration::from_millis(BACKOFF_MS),
        max_deliveries: MAX_DELIVERIES,
        ..Default::default()
    };
    SharedGroupScheduler { settings, ..SharedGroupScheduler::default() }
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
        let joined = GroupMemberJoined {
            session: 0,
            exactly_once: self.queue.is_exactly_once,
            held: held.to_vec(),
            max_packet_bytes: 0,
            reports_failures: true,
        };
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

    /// Reports that a member's connection has ended while it was processing this message.
    fn crash(&mut self, member: u64, position: u64) {
        self.report(member, GroupMemberReport { failed: vec![position], left: true, ..Default::default() });
    }

    /// Reports that a member has acknowledged none of these messages for a whole timeout.
    fn stall(&mut self, member: u64, positions: &[u64]) {
        let (failed, timed_out) = positions.split_at(1);
        self.report(
            member,
            GroupMemberReport {
                failed: failed.into(),
                timed_out: timed_out.into(),
                is_stalled: true,
                ..Default::default()
            },
        );
    }

    fn member_mut(&mut self, member: u64) -> &mut Member {
        self.scheduler.members.get_mut(&MemberId { node: NodeId(member), number: member }).unwrap()
    }

    fn leave(&mut self, member: u64) {
        self.report(member, GroupMemberReport { left: true, ..Default::default() });
    }

    fn advance(&mut self, millis: u64) {
        self.now_ms += millis;
        self.scheduler.handle_timeouts(self.now_ms, DETACH_TIMEOUT_MS);
    }

    fn commit(&mut self) {
        for position in self.scheduler.take_finished().positions {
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
    assert_eq!(harness.scheduler.take_finished().positions, [2]);
}

#[test]
fn round_reads_a_bounded_amount_of_a_backlog() {
    let mut harness = SchedulerHarness::new(&(1..=20).collect::<Vec<_>>());
    harness.queue.padding_bytes = 128 << 10;
    harness.join(1, 1_000);
    let end = harness.scheduler.assign(&mut harness.queue, 0, &mut Vec::new());
    assert_eq!((end, harness.queue.read_count), (RoundEnd::Interrupted, 4));
    assert_eq!(harness.assign().len(), 16);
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
fn new_scheduler_repeats_nothing_that_members_hold_or_have_completed() {
    let mut harness = SchedulerHarness::new(&[1, 1, 1, 2]);
    harness.rejoin(1, 1, &[2], &[1]);
    harness.join(2, 10);
    assert_eq!(harness.assign(), [(2, 4)]);
    harness.acknowledge(1, &[2]);
    assert_eq!((harness.assign(), harness.scheduler.take_finished().positions), (vec![(1, 3)], vec![1, 2]));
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
