//! Compares the end of each interval with the time at which the client's socket really ended.
//!
//! The event of a disconnect can be logged long after that, when a node or the majority was lost.

use std::time::Duration;

use crate::check::p15_presence::clients::MatchedConnection;
use crate::check::verdict::Verdict;
use crate::history::presence::PresenceHistory;
use crate::history::{FaultSpan, ObservedEnd, RunHistory};
use crate::run::schedule::FaultKind;

/// How long after the broker has closed a socket its interval may end. A release that is less than a second late keeps
/// the time of its event, and that may be off by another second.
const MAX_LATENESS: Duration = Duration::from_secs(2);
/// How long before a socket's last sign of life its interval may end, excluding time under faults. It is
/// `presence.precision`, and the error of timestamps.
const MAX_EARLINESS: Duration = Duration::from_secs(7);

pub fn check(
    history: &RunHistory,
    presence: &PresenceHistory,
    connections: &[MatchedConnection<'_>],
    verdict: &mut Verdict,
) {
    // From the first jump on, the cluster's clock may be wrong by any amount.
    let jumps = history.spans.iter().filter(|span| span.fault == FaultKind::ClockJump);
    let skewed_from = jumps.map(|span| span.started_at).min();
    let clock_start_ms = presence.started_at_ms.saturating_add_signed(presence.initial_clock_offset_ms);
    let mut compared = 0;
    let mut backdated = 0;
    for &MatchedConnection { record, granted_at, disconnect, .. } in connections {
        let Some(disconnect) = disconnect else { continue };
        let logged_at = Duration::from_millis(disconnect.time_ms.saturating_sub(clock_start_ms));
        if skewed_from.is_some_and(|from| from <= logged_at.max(record.ended_at) + MAX_EARLINESS) {
            continue;
        }
        let end = Duration::from_millis(disconnect.history_time_ms().saturating_sub(clock_start_ms));
        compared += 1;
        backdated += usize::from(disconnect.ended_at_ms.is_some());
        // The broker may not read a client's close while it holds that client's publishes.
        let was_closed_by_broker = matches!(record.end, ObservedEnd::BrokerClosed | ObservedEnd::BrokerDisconnect(_));
        verdict.expect(!was_closed_by_broker || end <= record.ended_at + MAX_LATENESS, || {
            format!("the history has {} online until {end:.3?}: {disconnect:?} for {record:?}", record.client_id)
        });
        // A socket stays open while its node is paused, but no connection outlasts a pause beyond the node lease.
        let is_long_pause = |span: &&FaultSpan| span.fault == FaultKind::LongPause && span.nodes.contains(&record.node);
        // Only a single server keeps those that are still open when it resumes.
        let ends_connection = |span: &&FaultSpan| presence.mqtt_ports.len() > 1 || record.ended_at < span.healed_at;
        let pauses = history.spans.iter().filter(is_long_pause).filter(ends_connection).map(|span| span.started_at);
        if let Some(paused_at) = pauses.filter(|paused_at| *paused_at >= granted_at).min() {
            verdict.expect(end <= paused_at + MAX_LATENESS, || {
                format!("online until {end:.3?} on a node that was paused at {paused_at:.3?}: {disconnect:?}")
            });
        }
        verdict.expect(history.deadline_excluding_faults(end, MAX_EARLINESS) >= record.last_alive_at, || {
            format!("the history has {} offline from {end:.3?}: {disconnect:?} for {record:?}", record.client_id)
        });
    }
    verdict.notes.push(format!("{compared} ends of sockets, of which {backdated} precede their events"));
}
