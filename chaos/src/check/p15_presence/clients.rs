//! Compares the intervals of the event log with the connections that the clients recorded.

use std::collections::HashMap;
use std::time::Duration;

use crate::check::p15_presence::positions::LogPositions;
use crate::check::p15_presence::timeline::ClientTimelines;
use crate::check::verdict::Verdict;
use crate::history::presence::{PresenceEvent, PresenceHistory};
use crate::history::{ConnectionRecord, RunHistory, RunTime};
use crate::run::schedule::FaultKind;

/// How far an event's time may be from the real time, because the leader estimates the other nodes' clocks.
const TIMESTAMP_TOLERANCE: Duration = Duration::from_secs(1);
/// For how long event times stand still after the cluster's clock has stepped back by less than this.
const MAX_CLOCK_STANDSTILL: Duration = Duration::from_secs(10);
/// How long after a client has closed its connection the disconnect may be logged, excluding time under faults.
const MAX_DISCONNECT_DELAY: Duration = Duration::from_secs(15);

/// A connection that got a CONNACK, with its events.
pub struct MatchedConnection<'a> {
    pub record: &'a ConnectionRecord,
    pub granted_at: RunTime,
    pub connect: &'a PresenceEvent,
    pub disconnect: Option<&'a PresenceEvent>,
}

/// Checks that each CONNACK has an interval, and that a client has no more intervals from an address than attempts.
/// Returns the connections whose interval is unambiguous, in log order.
pub fn match_connections<'a>(
    history: &'a RunHistory,
    timelines: &ClientTimelines<'a>,
    verdict: &mut Verdict,
) -> Vec<MatchedConnection<'a>> {
    // A long run reuses addresses.
    let mut attempts_by_address: HashMap<(&str, &str), Vec<&ConnectionRecord>> = HashMap::new();
    for record in &history.connections {
        attempts_by_address.entry((&record.client_id, &record.peer)).or_default().push(record);
    }
    let mut intervals_by_address: HashMap<(&str, &str), Vec<&[&PresenceEvent]>> = HashMap::new();
    for pair in timelines.values().flat_map(|timeline| timeline.transitions.chunks(2)) {
        intervals_by_address.entry((&pair[0].logged.client, &pair[0].logged.peer)).or_default().push(pair);
    }
    let mut matched = Vec::new();
    for ((client, peer), attempts) in attempts_by_address {
        let intervals = intervals_by_address.remove(&(client, peer)).unwrap_or_default();
        let mut granted: Vec<(RunTime, &ConnectionRecord)> =
            attempts.iter().filter_map(|record| Some((record.granted_at?, *record))).collect();
        verdict.expect((granted.len()..=attempts.len()).contains(&intervals.len()), || {
            format!("{client} from {peer} got {} CONNACKs, and has {} intervals", granted.len(), intervals.len())
        });
        if granted.len() != intervals.len() {
            continue;
        }
        granted.sort_by_key(|(granted_at, _)| *granted_at);
        for ((granted_at, record), pair) in granted.into_iter().zip(intervals) {
            matched.push(MatchedConnection { record, granted_at, connect: pair[0], disconnect: pair.get(1).copied() });
        }
    }
    matched.sort_by_key(|connection| connection.connect.logged.seq);
    matched
}

/// Checks each interval's node, its place in the log, and its times.
pub fn check_times(
    history: &RunHistory,
    presence: &PresenceHistory,
    connections: &[MatchedConnection<'_>],
    positions: &LogPositions,
    verdict: &mut Verdict,
) {
    let mut timestamps = 0;
    for &MatchedConnection { record, granted_at, connect, disconnect } in connections {
        verdict.expect(presence.node_of(connect) == Some(record.node), || {
            format!("{connect:?} has the wrong node for {record:?}")
        });
        verdict.expect(positions.earliest(connect.logged.seq) <= granted_at, || {
            format!("{connect:?} follows a connect that was requested after the CONNACK of {record:?}")
        });
        if let Some(disconnect) = disconnect {
            check_disconnect_position(history, record, disconnect, positions, verdict);
        }
        for event in [Some(connect), disconnect].into_iter().flatten() {
            let Some(latest) = positions.latest(event.logged.seq) else { continue };
            let earliest = positions.earliest(event.logged.seq);
            let Some(tolerance) = timestamp_tolerance(history, earliest, latest) else { continue };
            timestamps += 1;
            verdict.expect(is_between(presence, event, earliest, latest, tolerance), || {
                let started_at_ms = presence.started_at_ms;
                format!("{event:?} was logged {earliest:.3?} to {latest:.3?} after {started_at_ms}")
            });
        }
    }
    verdict.notes.push(format!("{} CONNACKs with their intervals, {timestamps} timestamps", connections.len()));
}

/// Checks that an interval ends neither while its connection was provably open, nor long after it was closed.
fn check_disconnect_position(
    history: &RunHistory,
    record: &ConnectionRecord,
    disconnect: &PresenceEvent,
    positions: &LogPositions,
    verdict: &mut Verdict,
) {
    let seq = disconnect.logged.seq;
    let is_early = positions.latest(seq).is_some_and(|latest| latest < record.last_alive_at);
    // The cluster decides these ends first, and the node may respond to a ping until it learns of them.
    let was_ended_by_cluster = || {
        !matches!(disconnect.logged.reason.as_str(), "normal" | "tcp_closed")
            || history.had_fault(record.node, record.requested_at, record.ended_at, FaultKind::may_lose_client_packets)
    };
    verdict.expect(!is_early || was_ended_by_cluster(), || format!("{disconnect:?} is too early for {record:?}"));
    let earliest = positions.earliest(seq);
    let is_late = earliest > record.ended_at + MAX_DISCONNECT_DELAY
        && earliest > history.deadline_excluding_faults(record.ended_at, MAX_DISCONNECT_DELAY);
    verdict.expect(!is_late, || format!("{disconnect:?} was logged after {earliest:.3?}, too late for {record:?}"));
}

/// Returns how wrong the time of an event may be that was logged between two times, or `None` if it may be anything.
fn timestamp_tolerance(history: &RunHistory, earliest: RunTime, latest: RunTime) -> Option<Duration> {
    let past_spans = || history.spans.iter().filter(|span| span.started_at <= latest);
    if !past_spans().any(|span| span.fault == FaultKind::ClockJump) {
        return Some(TIMESTAMP_TOLERANCE);
    }
    // From then on, any fault can change the median of the clocks, or elect a leader with an outdated one.
    let is_during_fault = past_spans().any(|span| span.recovered_at + TIMESTAMP_TOLERANCE >= earliest);
    (!is_during_fault).then_some(TIMESTAMP_TOLERANCE + MAX_CLOCK_STANDSTILL)
}

/// Returns whether an event's time is in a range, by a correct clock or by one that still has its initial offset.
fn is_between(
    presence: &PresenceHistory,
    event: &PresenceEvent,
    earliest: RunTime,
    latest: RunTime,
    tolerance: Duration,
) -> bool {
    let millis = |duration: Duration| duration.as_millis() as i64;
    let allowed = millis(earliest) - millis(tolerance)..=millis(latest + tolerance);
    let since_start_ms = event.time_ms as i64 - presence.started_at_ms as i64;
    allowed.contains(&since_start_ms) || allowed.contains(&(since_start_ms - presence.initial_clock_offset_ms))
}
