//! One checker per promise: each a function of the history of a run alone, and nothing of what it says depends on when or
//! where it is asked.

pub mod p10_revocation;
pub mod p11_last_write_wins;
pub mod p12_no_clock_is_trusted;
pub mod p14_fault_containment;
pub mod p1_one_owner;
pub mod p2_exact_limits;
pub mod p3_suback;
pub mod p4_majority_of_disks;
pub mod p5_events_are_the_log;
pub mod p6_watchable;
pub mod p7_wills;
pub mod p8_nothing_acknowledged_is_lost;
pub mod p9_rolling_restart;
#[cfg(test)]
pub mod fixtures;
mod verdict;

pub use verdict::Verdict;

use crate::history::RunHistory;

pub fn check_all(history: &RunHistory) -> Vec<Verdict> {
    vec![
        p1_one_owner::check(history),
        p2_exact_limits::check(history),
        p3_suback::check(history),
        p4_majority_of_disks::check(history),
        p5_events_are_the_log::check(history),
        p6_watchable::check(history),
        p7_wills::check(history),
        p8_nothing_acknowledged_is_lost::check(history),
        p9_rolling_restart::check(history),
        p10_revocation::check(history),
        p11_last_write_wins::check(history),
        p12_no_clock_is_trusted::check(history),
        p14_fault_containment::check(history),
    ]
}
