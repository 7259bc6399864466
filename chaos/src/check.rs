//! One checker for each promise (P1, P2, ...) that Rollcall documents.
//!
//! A checker is a pure function of a [`RunHistory`].

#[cfg(test)]
pub mod fixtures;
pub mod p10_revocation;
pub mod p11_last_write_wins;
pub mod p12_no_clock_is_trusted;
pub mod p13_full_disks;
pub mod p14_fault_containment;
pub mod p15_presence;
pub mod p16_group_loses_nothing;
pub mod p17_packets_in_order;
pub mod p18_receipts;
pub mod p19_tenants;
pub mod p1_one_owner;
pub mod p20_delayed;
pub mod p2_exact_limits;
pub mod p3_suback;
pub mod p4_majority_of_disks;
pub mod p5_events_are_the_log;
pub mod p6_watchable;
pub mod p7_wills;
pub mod p8_nothing_acknowledged_is_lost;
pub mod p9_rolling_restart;
mod verdict;

pub use verdict::Verdict;

use crate::history::RunHistory;

/// Runs every checker, and returns the verdicts in the order of the promises.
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
        p13_full_disks::check(history),
        p14_fault_containment::check(history),
        p15_presence::check(history),
        p16_group_loses_nothing::check(history),
        p17_packets_in_order::check(history),
        p18_receipts::check(history),
        p19_tenants::check(history),
        p20_delayed::check(history),
    ]
}

/// Fails with one line per violation, unless there are none.
pub(crate) fn fail_on_violations(violations: &[String]) -> anyhow::Result<()> {
    anyhow::ensure!(violations.is_empty(), "{}", violations.join("\n"));
    Ok(())
}
