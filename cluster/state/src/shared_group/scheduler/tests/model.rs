//! Runs a scheduler against members that are slow, hang, crash and refuse, while streams break and the scheduler is replaced.

use proptest::collection::vec;
use proptest::prelude::*;
use proptest::test_runner::RngSeed;

use super::*;

const MEMBER_SLOTS: usize = 3;
const MODEL_WINDOW: u32 = 3;

/// One step of a run. Members are named by their slot.
#[derive(Debug, Clone, Copy)]
enum ModelStep {
    Publish {
        key: u64,
    },
    /// The next message on the member's stream reaches its client.
    Receive(usize),
    /// The client acknowledges one of its messages.
    Acknowledge {
        slot: usize,
        index: usize,
    },
    /// The member leaves, and a new one takes its slot.
    Replace(usize),
    /// The member's connection times out all of its messages.
    Stall(usize),
    BreakStream(usize),
    Reconnect(usize),
    Advance {
        millis: u64,
    },
    Commit,
    FailOver,
}

/// A member as its own node sees it.
#[derive(Default)]
struct ModelMember {
    number: u64,
    is_connected: bool,
    /// Each position with whether it continues its key.
    in_transit: VecDeque<(u64, bool)>,
    held: Vec<u64>,
    timed_out: Vec<u64>,
    completed: Vec<u64>,
    /// The keys whose later messages it must return.
    interrupted_keys: BTreeSet<u64>,
}

struct ModelRun {
    harness: SchedulerHarness,
    members: [ModelMember; MEMBER_SLOTS],
    published: BTreeMap<u64, u64>,
    received: BTreeSet<u64>,
    acknowledged: BTreeSet<u64>,
    dead_letters: BTreeSet<u64>,
}

fn any_step() -> impl Strategy<Value = ModelStep> {
    prop_oneof![
        8 => (0..4_u64).prop_map(|key| ModelStep::Publish { key }),
        10 => (0..MEMBER_SLOTS).prop_map(ModelStep::Receive),
        6 => (0..MEMBER_SLOTS, 0..3_usize).prop_map(|(slot, index)| ModelStep::Acknowledge { slot, index }),
        1 => (0..MEMBER_SLOTS).prop_map(ModelStep::Replace),
        1 => (0..MEMBER_SLOTS).prop_map(ModelStep::Stall),
        1 => (0..MEMBER_SLOTS).prop_map(ModelStep::BreakStream),
        4 => (0..MEMBER_SLOTS).prop_map(ModelStep::Reconnect),
        2 => (0..ACK_TIMEOUT_MS).prop_map(|millis| ModelStep::Advance { millis }),
        2 => Just(ModelStep::Commit),
        1 => Just(ModelStep::FailOver),
    ]
}

impl ModelRun {
    fn new() -> Self {
        ModelRun {
            harness: SchedulerHarness::new(&[]),
            members: std::array::from_fn(|slot| ModelMember { number: slot as u64, ..ModelMember::default() }),
            published: BTreeMap::new(),
            received: BTreeSet::new(),
            acknowledged: BTreeSet::new(),
            dead_letters: BTreeSet::new(),
        }
    }

    fn run(&mut self, step: ModelStep) {
        match step {
            ModelStep::Publish { key } => {
                self.harness.publish(key);
                self.published.insert(self.harness.queue.last_position, key);
            }
            ModelStep::Receive(slot) => self.receive(slot),
            ModelStep::Acknowledge { slot, index } => self.acknowledge(slot, index),
            ModelStep::Replace(slot) => {
                let number = self.members[slot].number + MEMBER_SLOTS as u64;
                let old = std::mem::replace(&mut self.members[slot], ModelMember { number, ..ModelMember::default() });
                match old.held.first() {
                    _ if !old.is_connected => {}
                    Some(oldest) => self.harness.crash(old.number, *oldest),
                    None => self.harness.leave(old.number),
                }
            }
            ModelStep::Stall(slot) => self.stall(slot),
            ModelStep::BreakStream(slot) => self.break_stream(slot),
            ModelStep::Reconnect(slot) if self.members[slot].is_connected => {}
            ModelStep::Reconnect(slot) => {
                let member = &mut self.members[slot];
                member.is_connected = true;
                self.harness.rejoin(member.number, MODEL_WINDOW, &member.held, &member.completed);
                let timed_out = member.timed_out.clone();
                self.harness.report(member.number, GroupMemberReport { timed_out, ..Default::default() });
            }
            ModelStep::Advance { millis } => self.harness.advance(millis),
            ModelStep::Commit => self.harness.commit(),
            ModelStep::FailOver => {
                (0..MEMBER_SLOTS).for_each(|slot| self.break_stream(slot));
                self.harness.scheduler = new_scheduler();
            }
        }
        self.dispatch();
    }

    fn dispatch(&mut self) {
        while let Some(letter) = self.harness.scheduler.next_dead_letter() {
            self.dead_letters.insert(letter.position);
            self.harness.queue.keys.remove(&letter.position);
            self.harness.scheduler.finish_dead_letter(letter, true, self.harness.now_ms);
        }
        let mut assignments = Vec::new();
        self.harness.scheduler.assign(&mut self.harness.queue, self.harness.now_ms, &mut assignments);
        for Assignment { member: MemberId { number, .. }, position, continues_key, .. } in assignments {
            let member = &mut self.members[number as usize % MEMBER_SLOTS];
            assert!(member.number == number && member.is_connected);
            assert!(
                !member.held.contains(&position) && member.in_transit.iter().all(|(other, _)| *other != position),
                "second copy"
            );
            member.in_transit.push_back((position, continues_key));
            assert!(member.in_transit.len() + member.held.len() <= MODEL_WINDOW as usize);
        }
        let mut holders = BTreeMap::new();
        for (id, member) in &self.harness.scheduler.members {
            for message in member.held() {
                assert_eq!(*holders.entry(message.key).or_insert(id), id, "two members hold one key");
            }
        }
    }

    fn stall(&mut self, slot: usize) {
        let member = &mut self.members[slot];
        let pending: Vec<u64> = member.held.iter().copied().filter(|held| !member.timed_out.contains(held)).collect();
        member.timed_out.extend(&pending);
        member.interrupted_keys.extend(pending.iter().map(|position| self.published[position]));
        if member.is_connected && !pending.is_empty() {
            self.harness.stall(member.number, &pending);
        }
    }

    /// Passes a message to the client. That of the first slot refuses some.
    fn receive(&mut self, slot: usize) {
        let member = &mut self.members[slot];
        let Some((position, continues_key)) = member.in_transit.pop_front() else { return };
        let key = self.published[&position];
        if !continues_key {
            member.interrupted_keys.remove(&key);
        }
        if member.interrupted_keys.contains(&key) {
            return self
                .harness
                .report(member.number, GroupMemberReport { returned: vec![position], ..Default::default() });
        }
        if slot == 0 && position.is_multiple_of(3) {
            member.interrupted_keys.insert(key);
            return self.harness.refuse(member.number, position);
        }
        member.held.push(position);
        self.received.insert(position);
        let mut earlier = self.published.range(..position).filter(|(_, other)| **other == key);
        assert!(earlier.all(|(earlier, _)| self.received.contains(earlier)), "{position} is out of order");
    }

    fn acknowledge(&mut self, slot: usize, index: usize) {
        let member = &mut self.members[slot];
        if member.held.is_empty() {
            return;
        }
        let position = member.held.remove(index % member.held.len());
        member.timed_out.retain(|timed_out| *timed_out != position);
        member.completed.push(position);
        self.acknowledged.insert(position);
        if member.is_connected {
            self.harness.acknowledge(member.number, &[position]);
        }
    }

    fn break_stream(&mut self, slot: usize) {
        let member = &mut self.members[slot];
        member.is_connected = false;
        member.in_transit.clear();
        self.harness.scheduler.mark_node_disconnected(NodeId(member.number), self.harness.now_ms);
    }

    /// Lets all members work without faults, and checks that every message is finished and nothing is left behind.
    fn finish(mut self) {
        (0..MEMBER_SLOTS).for_each(|slot| self.run(ModelStep::Reconnect(slot)));
        // Each pass ends the delays that the previous one has left.
        for _ in 0..=MAX_DELIVERIES {
            while self.members.iter().any(|member| !member.held.is_empty() || !member.in_transit.is_empty()) {
                for slot in 0..MEMBER_SLOTS {
                    self.run(ModelStep::Receive(slot));
                    self.run(ModelStep::Acknowledge { slot, index: 0 });
                }
            }
            self.run(ModelStep::Advance { millis: ACK_TIMEOUT_MS });
        }
        self.harness.commit();
        assert!(self.published.keys().eq(self.acknowledged.union(&self.dead_letters)));
        assert!(self.harness.queue.keys.is_empty());
        let scheduler = &self.harness.scheduler;
        assert!(scheduler.is_idle() && scheduler.lanes.is_empty() && scheduler.records.is_empty(), "{scheduler:?}");
    }
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: 1_000,
        rng_seed: RngSeed::Fixed(16),
        failure_persistence: None,
        ..ProptestConfig::default()
    })]

    #[test]
    fn every_message_is_accounted_for_and_first_deliveries_are_in_order(steps in vec(any_step(), 1..200)) {
        let mut run = ModelRun::new();
        steps.into_iter().for_each(|step| run.run(step));
        run.finish();
    }
}
