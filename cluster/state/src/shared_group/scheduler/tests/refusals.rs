//! Tests of members that cannot take some messages.

use super::*;

fn forbid(harness: &mut SchedulerHarness, member: u64, positions: Vec<u64>) {
    harness
        .report(member, GroupMemberReport { refused: positions.clone(), forbidden: positions, ..Default::default() });
}

#[test]
fn refused_message_is_never_a_dead_letter_and_waits_for_another_member() {
    let mut harness = SchedulerHarness::new(&[1]);
    harness.join(1, 10);
    for _ in 0..3 * MAX_DELIVERIES {
        assert_eq!(harness.assign(), [(1, 1)]);
        harness.refuse(1, 1);
        assert_eq!((harness.assign(), harness.scheduler.next_dead_letter()), (vec![], None));
        harness.advance(60_000);
    }
    harness.refuse(1, 1);
    harness.leave(1);
    harness.join(2, 10);
    assert_eq!(harness.assign(), [(2, 1)]);
}

#[test]
fn refused_message_is_not_overtaken_within_its_key() {
    let mut harness = SchedulerHarness::new(&[1, 1, 1]);
    harness.join(1, 2);
    harness.assign();
    harness.join(2, 10);
    harness.refuse(1, 1);
    assert_eq!(harness.assign(), [], "the first member still holds a later message");
    harness.report(1, GroupMemberReport { returned: vec![2], ..Default::default() });
    assert_eq!(harness.assign(), [(2, 1), (2, 2), (2, 3)]);
}

#[test]
fn member_is_not_offered_what_is_too_large_or_was_forbidden() {
    let mut harness = SchedulerHarness::new(&[500, 7]);
    harness.join(1, 10);
    harness.member_mut(1).max_packet_bytes = Some(100);
    assert_eq!(harness.assign(), [(1, 2)]);
    forbid(&mut harness, 1, vec![2]);
    harness.assign();
    harness.join(2, 10);
    assert_eq!(harness.assign(), [(2, 1), (2, 2)]);
    harness.acknowledge(2, &[1, 2]);
    harness.leave(2);
    harness.publish(7);
    assert_eq!(harness.assign(), []);
    harness.report(1, GroupMemberReport { permissions_changed: true, ..Default::default() });
    assert_eq!(harness.assign(), [(1, 3)]);
}

#[test]
fn messages_behind_many_refused_ones_are_delivered() {
    let mut harness = SchedulerHarness::new(&(1_000..31_000).chain([1]).collect::<Vec<_>>());
    harness.join(1, 10);
    harness.member_mut(1).max_packet_bytes = Some(100);
    assert_eq!(harness.assign(), [(1, 30_001)]);
}

#[test]
fn backlog_of_busy_members_does_not_hold_up_a_free_one() {
    let keys = (1_000..11_000).chain(500..510).chain([1]);
    let mut harness = SchedulerHarness::new(&keys.collect::<Vec<_>>());
    for (member, max_packet_bytes) in [(1, None), (2, Some(600)), (3, Some(100))] {
        harness.join(member, 1);
        harness.member_mut(member).max_packet_bytes = max_packet_bytes;
    }
    assert_eq!(harness.assign(), [(1, 1), (2, 10_001), (3, 10_011)]);
    harness.acknowledge(3, &[10_011]);
    assert_eq!(harness.assign(), []);
    harness.acknowledge(2, &[10_001]);
    assert_eq!(harness.assign(), [(2, 10_002)]);
    harness.acknowledge(1, &[1]);
    assert_eq!(harness.assign(), [(1, 2)]);
}

#[test]
fn member_that_refuses_everything_causes_little_work() {
    const MESSAGES: u64 = 2_000;
    let mut harness = SchedulerHarness::new(&(1..=MESSAGES).collect::<Vec<_>>());
    harness.join(1, 10);
    harness.join(2, 10);
    let mut refusal_count = 0;
    while !harness.queue.keys.is_empty() {
        let assigned = harness.assign();
        let of =
            |member| assigned.iter().filter(|(to, _)| *to == member).map(|(_, position)| *position).collect::<Vec<_>>();
        refusal_count += of(1).len();
        forbid(&mut harness, 1, of(1));
        harness.acknowledge(2, &of(2));
        harness.commit();
    }
    assert!(refusal_count < 30, "{refusal_count}");
    assert!(harness.queue.read_count < MESSAGES as usize + 100, "{}", harness.queue.read_count);
}
