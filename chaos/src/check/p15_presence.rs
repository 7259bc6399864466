//! Checks P15: every node's presence answers agree with the event log and with what the clients recorded, settled
//! events alternate and follow the grace, and no group exceeds its limit.
//!
//! The answers must equal what the log implies, and the log must match the clients' records. Together, that compares
//! each answer with what the clients' sockets did.

mod answers;
mod clients;
mod ends;
mod positions;
mod settled;
#[cfg(test)]
mod tests;
mod timeline;

use std::collections::BTreeSet;

use crate::check::verdict::Verdict;
use crate::history::presence::PresenceHistory;
use crate::history::{LoggedEventKind, RunHistory};

/// Checks presence, if the run has recorded it. The verdict's notes say how much was compared.
pub fn check(history: &RunHistory) -> Verdict {
    let mut verdict = Verdict::new("P15 presence has a memory");
    let Some(presence) = &history.presence else { return verdict };
    for failure in &presence.failed_queries {
        verdict.add_violations(1, || failure.clone());
    }
    let timelines = timeline::build_timelines(presence);
    answers::check(presence, &timelines, &mut verdict);
    let matched = clients::match_connections(history, &timelines, &mut verdict);
    let positions = positions::LogPositions::new(&matched);
    clients::check_times(history, presence, &matched, &positions, &mut verdict);
    ends::check(history, presence, &matched, &mut verdict);
    settled::check(history, presence, &positions, &mut verdict);
    check_group_limits(presence, &mut verdict);
    verdict
}

/// Checks the number of connections of each limited group after each of its connects.
fn check_group_limits(presence: &PresenceHistory, verdict: &mut Verdict) {
    for group in &presence.groups {
        let Some(limit) = group.max_connections else { continue };
        let name = group.name;
        let mut online = BTreeSet::new();
        let mut peak = 0;
        let mut refusals = 0;
        for event in presence.events.iter().filter(|event| group.contains(event)) {
            let logged = &event.logged;
            if event.is_refusal() {
                refusals += u64::from(logged.reason == "too_many_connection");
            } else if logged.kind == LoggedEventKind::Disconnected {
                online.remove(&logged.client);
            } else if logged.kind == LoggedEventKind::Connected {
                online.insert(&logged.client);
                let count = online.len() as u64;
                peak = peak.max(count);
                verdict.expect(count <= limit, || format!("{count} connections in {name}, not {limit}: {logged:?}"));
            }
        }
        verdict.notes.push(format!("group {name}: at most {peak} of {limit} connections, {refusals} refusals"));
    }
}
