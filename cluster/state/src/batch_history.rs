//! What the roster and the shards remember of a node's batches, so that each applies once and in order.
//!
//! A node numbers its batches, and may have several in flight. They can be lost, repeated and reordered. Each says how many
//! were in flight before it, and the node has the outcomes of all older ones.

use rollcall_schema::roster::{NodeRecord, RosterOutcome, RosterOutcomes};
use rollcall_schema::shard::{ProposerRecord, ShardOutcome, ShardOutcomes};

/// Where a batch stands among those of its node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BatchPosition {
    /// It is to be applied.
    Next,
    /// It has been applied before.
    Repeated,
    /// It has overtaken its predecessor. It changes nothing, and its node proposes it again.
    Early,
}

/// The record of one node's batches in its current epoch.
pub trait BatchHistory {
    type Outcome;

    /// Returns the number of the last batch that was applied, or 0.
    fn last_number(&self) -> u64;

    /// Iterates over the numbers and outcomes of the batches that the node may still wait for, oldest first.
    fn batches(&self) -> impl Iterator<Item = (u64, &[Self::Outcome])>;

    /// Adds a batch that was [next](BatchPosition::Next), and forgets those that were no longer in flight.
    fn record(&mut self, number: u64, in_flight_before: u32, outcomes: &[Self::Outcome]);

    fn outcomes_of(&self, number: u64) -> Option<&[Self::Outcome]> {
        self.batches().find_map(|(known, outcomes)| (known == number).then_some(outcomes))
    }

    fn position_of(&self, number: u64, in_flight_before: u32) -> BatchPosition {
        if number <= self.last_number() {
            BatchPosition::Repeated
        } else if in_flight_before > 0 && number > self.last_number() + 1 {
            BatchPosition::Early
        } else {
            BatchPosition::Next
        }
    }
}

macro_rules! impl_batch_history {
    ($record:ty, $outcome:ty, $outcomes:ident) => {
        impl BatchHistory for $record {
            type Outcome = $outcome;

            fn last_number(&self) -> u64 {
                self.last_batch_number
            }

            fn batches(&self) -> impl Iterator<Item = (u64, &[$outcome])> {
                let first_number = self.last_batch_number.saturating_sub(self.earlier_outcomes.len() as u64);
                let earlier = self.earlier_outcomes.iter().map(|batch| batch.outcomes.as_slice());
                (first_number..).zip(earlier.chain([self.last_outcomes.as_slice()]))
            }

            fn record(&mut self, number: u64, in_flight_before: u32, outcomes: &[$outcome]) {
                if in_flight_before > 0 {
                    self.earlier_outcomes.push($outcomes { outcomes: std::mem::take(&mut self.last_outcomes) });
                }
                let settled_count = self.earlier_outcomes.len().saturating_sub(in_flight_before as usize);
                self.earlier_outcomes.drain(..settled_count);
                self.last_batch_number = number;
                outcomes.clone_into(&mut self.last_outcomes);
            }
        }
    };
}

impl_batch_history!(NodeRecord, RosterOutcome, RosterOutcomes);
impl_batch_history!(ProposerRecord, ShardOutcome, ShardOutcomes);

#[cfg(test)]
mod tests {
    use super::*;

    /// Records a batch with as many outcomes as its number.
    fn record(history: &mut ProposerRecord, number: u64, in_flight_before: u32) {
        assert_eq!(history.position_of(number, in_flight_before), BatchPosition::Next);
        history.record(number, in_flight_before, &vec![ShardOutcome::default(); number as usize]);
    }

    fn remembered(history: &ProposerRecord) -> Vec<(u64, usize)> {
        history.batches().map(|(number, outcomes)| (number, outcomes.len())).collect()
    }

    #[test]
    fn outcomes_are_kept_for_exactly_the_batches_that_were_in_flight() {
        let mut history = ProposerRecord::default();
        for (number, in_flight_before) in [(1, 0), (2, 1), (3, 2)] {
            record(&mut history, number, in_flight_before);
        }
        assert_eq!(remembered(&history), [(1, 1), (2, 2), (3, 3)]);
        record(&mut history, 4, 1);
        assert_eq!(remembered(&history), [(3, 3), (4, 4)]);
        record(&mut history, 5, 0);
        assert_eq!(remembered(&history), [(5, 5)]);
    }

    #[test]
    fn only_a_batch_with_others_in_flight_must_follow_its_predecessor() {
        let mut history = ProposerRecord::default();
        record(&mut history, 1, 0);
        assert_eq!(history.position_of(1, 0), BatchPosition::Repeated);
        assert_eq!(history.position_of(3, 1), BatchPosition::Early);
        assert_eq!(history.position_of(3, 0), BatchPosition::Next);
    }
}
