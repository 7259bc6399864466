//! The largest keys of each past minute, hour and day. They are kept in memory only.

use std::collections::VecDeque;
use std::time::Duration;

use super::ranking::Ranking;

/// The length of a period in minutes, and how many periods are kept.
const TIERS: [(u64, usize); 3] = [(1, 60), (60, 24), (24 * 60, 30)];

#[derive(Default)]
pub(super) struct RankingArchive {
    /// For each tier, newest first. The newest period may be unfinished.
    periods: [VecDeque<Ranking>; TIERS.len()],
    minute_count: u64,
}

impl RankingArchive {
    /// How many keys a period keeps.
    pub const MAX_KEYS: usize = 10;

    pub fn add_minute(&mut self, minute: &Ranking) {
        for (periods, (period_minutes, max_periods)) in self.periods.iter_mut().zip(TIERS) {
            let is_new_period = self.minute_count.is_multiple_of(period_minutes);
            let unfinished = if is_new_period { None } else { periods.pop_front() };
            let mut period = Ranking::merge(unfinished.iter().chain([minute]));
            period.items.truncate(Self::MAX_KEYS);
            periods.push_front(period);
            periods.truncate(max_periods + 1);
        }
        self.minute_count += 1;
    }

    /// Returns the shortest periods that cover `span`, as far as they are kept.
    pub fn periods_within(&self, span: Duration) -> impl Iterator<Item = &Ranking> {
        let minutes = span.as_secs().div_ceil(60);
        let covers = |(period_minutes, max_periods): &(u64, usize)| minutes <= period_minutes * *max_periods as u64;
        let tier = TIERS.iter().position(covers).unwrap_or(TIERS.len() - 1);
        let period_minutes = TIERS[tier].0;
        let missing_minutes = self.minute_count.next_multiple_of(period_minutes) - self.minute_count;
        self.periods[tier].iter().take((minutes + missing_minutes).div_ceil(period_minutes) as usize)
    }
}
