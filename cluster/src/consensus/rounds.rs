//! Makes all shards propose at the same moments while a fleet writes to them.
//!
//! Each shard then gets only a few commands per batch. If each proposed them on its own schedule, every batch would pay
//! for its own wakeups, socket writes and syncs on every replica. In a *round*, the batches of all shards share them.
//!
//! Messages for the queues of shared subscriptions use only every second round. Their dispatcher collects them for
//! longer than that anyway.

use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use parking_lot::Mutex;
use rollcall_util::clock::boottime;
use rollcall_util::rate::RateDetector;
use tokio::time::Instant;

use crate::node::fleet_load::FleetLoad;

/// Below this rate, a round would have too few commands to save anything.
const MIN_COMMANDS_PER_SECOND: u32 = 500;
/// The write-ahead log waits for this fraction (1/n) of a round before it syncs.
const SYNC_DELAYS_PER_ROUND: u32 = 8;

/// The next round of all shards.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct ProposalRound {
    pub starts_at: Instant,
    /// When messages for shared subscriptions are due, if they skip this round.
    pub group_messages_due_at: Option<Instant>,
}

/// The schedule of this node's rounds.
pub(crate) struct ProposalRounds {
    fleet_load: Arc<FleetLoad>,
    commands: RateDetector,
    /// `cluster.batch_interval`: the time between two rounds.
    interval: Duration,
    /// All shards wait for the same instant, so that their timers fire together.
    next_round: Mutex<ProposalRound>,
}

impl ProposalRounds {
    pub(crate) fn new(fleet_load: Arc<FleetLoad>, interval: Duration) -> Self {
        let commands = RateDetector::new(MIN_COMMANDS_PER_SECOND);
        let next_round = Mutex::new(ProposalRound { starts_at: Instant::now(), group_messages_due_at: None });
        ProposalRounds { fleet_load, commands, interval, next_round }
    }

    /// Counts commands that this node submits, or commits for other nodes.
    pub(crate) fn record_commands(&self, count: usize) {
        let now = boottime();
        (0..count).for_each(|_| self.commands.record(now));
    }

    /// Returns whether shards currently propose in rounds.
    pub(crate) fn is_active(&self) -> bool {
        let now = boottime();
        self.commands.is_high(now) && self.fleet_load.is_present(now) && !self.interval.is_zero()
    }

    /// Returns the next round, or `None` if shards propose without rounds.
    pub(crate) fn next_round(&self) -> Option<ProposalRound> {
        if !self.is_active() {
            return None;
        }
        let now = Instant::now();
        let mut next_round = self.next_round.lock();
        if next_round.starts_at <= now {
            // The wall clock aligns the rounds of all nodes. If it is wrong, they only share less.
            let wall_time = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
            let time_into_round = Duration::from_nanos((wall_time.as_nanos() % self.interval.as_nanos()) as u64);
            let starts_at = now + (self.interval - time_into_round);
            let is_skipped = (wall_time.as_nanos() / self.interval.as_nanos()).is_multiple_of(2);
            let group_messages_due_at = is_skipped.then(|| starts_at + self.interval);
            *next_round = ProposalRound { starts_at, group_messages_due_at };
        }
        Some(*next_round)
    }

    /// Returns how long the write-ahead log waits for the other entries of a round before it syncs.
    pub(crate) fn sync_delay(&self) -> Duration {
        if self.is_active() { self.interval / SYNC_DELAYS_PER_ROUND } else { Duration::ZERO }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const INTERVAL: Duration = Duration::from_millis(4);

    fn rounds_under(has_fleet: bool, has_commands: bool, interval: Duration) -> ProposalRounds {
        let rounds = ProposalRounds::new(Arc::default(), interval);
        let in_an_hour = boottime() + Duration::from_secs(3_600);
        if has_fleet {
            rounds.fleet_load.record_peer_report(in_an_hour);
        }
        if has_commands {
            (0..1_000).for_each(|_| rounds.commands.record(in_an_hour));
        }
        rounds
    }

    #[tokio::test]
    async fn nothing_waits_without_a_fleet_many_commands_and_an_interval() {
        for (has_fleet, has_commands, interval) in
            [(false, true, INTERVAL), (true, false, INTERVAL), (true, true, Duration::ZERO)]
        {
            let rounds = rounds_under(has_fleet, has_commands, interval);
            assert_eq!((rounds.next_round(), rounds.sync_delay()), (None, Duration::ZERO));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn all_shards_get_the_same_round_within_one_interval() {
        let rounds = rounds_under(true, true, INTERVAL);
        for _ in 0..3 {
            let round = rounds.next_round().unwrap();
            assert!(round.starts_at > Instant::now() && round.starts_at <= Instant::now() + INTERVAL);
            assert_eq!(rounds.next_round(), Some(round));
            tokio::time::sleep_until(round.starts_at).await;
        }
    }
}
