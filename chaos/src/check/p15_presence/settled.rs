//! Checks the settled events: `client.online` and `client.offline` alternate, describe the right connection, and follow
//! the grace.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::check::p15_presence::positions::LogPositions;
use crate::check::verdict::Verdict;
use crate::history::presence::{PresenceEvent, PresenceHistory};
use crate::history::{LoggedEventKind, RunHistory, RunTime, TimeLimit};

/// How far log time, in which the grace is counted, may drift from real time during an absence without faults.
const LOG_TIME_DRIFT: Duration = Duration::from_millis(300);
/// The additional drift for each fault: a new leader's log time may lag by up to a second before it is corrected.
const DRIFT_PER_FAULT: Duration = Duration::from_secs(1);
/// How long after the end of the grace a `client.offline` may be logged, excluding time under faults.
const MAX_OFFLINE_DELAY: TimeLimit = TimeLimit { simulated: Duration::from_millis(1000), real: Duration::from_secs(4) };

/// What the log has said about one client so far.
#[derive(Default)]
struct SettledState<'a> {
    is_online: bool,
    last_transition: Option<&'a PresenceEvent>,
    /// A connect that must be followed by a `client.online`.
    unsettled_connect: Option<&'a PresenceEvent>,
}

struct SettledChecker<'a> {
    history: &'a RunHistory,
    presence: &'a PresenceHistory,
    positions: &'a LogPositions,
    verdict: &'a mut Verdict,
    online_events: u64,
    offline_events: u64,
    /// The numbers of absences that were clearly shorter than the grace, clearly longer, and neither.
    short_absences: u64,
    long_absences: u64,
    borderline_absences: u64,
}

pub fn check(history: &RunHistory, presence: &PresenceHistory, positions: &LogPositions, verdict: &mut Verdict) {
    let mut checker = SettledChecker {
        history,
        presence,
        positions,
        verdict,
        online_events: 0,
        offline_events: 0,
        short_absences: 0,
        long_absences: 0,
        borderline_absences: 0,
    };
    let mut states: BTreeMap<&str, SettledState<'_>> = BTreeMap::new();
    for event in presence.events.iter().filter(|event| !event.is_refusal()) {
        let state = states.entry(&event.logged.client).or_default();
        match event.logged.kind {
            LoggedEventKind::Connected | LoggedEventKind::Disconnected => checker.check_transition(state, event),
            LoggedEventKind::Online => checker.check_online(state, event),
            LoggedEventKind::Offline => checker.check_offline(state, event),
            LoggedEventKind::Subscribed | LoggedEventKind::Unsubscribed => {}
        }
    }
    for (client, state) in states {
        checker.verdict.expect(!state.is_online, || format!("{client} never got its last client.offline"));
    }
    let SettledChecker { online_events, offline_events, short_absences, long_absences, borderline_absences, .. } =
        checker;
    verdict.notes.push(format!(
        "{online_events} online and {offline_events} offline events; returns after {short_absences} short, \
         {long_absences} long and {borderline_absences} borderline absences"
    ));
}

impl SettledChecker<'_> {
    fn check_transition<'a>(&mut self, state: &mut SettledState<'a>, event: &'a PresenceEvent) {
        let unsettled = state.unsettled_connect.take();
        self.verdict.expect(unsettled.is_none(), || format!("no client.online for {unsettled:?}"));
        let previous = state.last_transition.replace(event);
        if event.logged.kind != LoggedEventKind::Connected {
            return;
        }
        if !state.is_online {
            state.unsettled_connect = Some(event);
        }
        let Some(disconnect) = previous else { return };
        // A short absence with a `client.offline` fails in `check_offline`.
        if self.is_clearly_within_grace(disconnect, event) {
            self.short_absences += 1;
        } else if self.is_clearly_after_grace(disconnect, event) {
            self.long_absences += 1;
            self.verdict.expect(!state.is_online, || format!("no client.offline between {disconnect:?} and {event:?}"));
        } else {
            self.borderline_absences += 1;
        }
    }

    fn check_online(&mut self, state: &mut SettledState<'_>, event: &PresenceEvent) {
        self.online_events += 1;
        state.is_online = true;
        let Some(connect) = state.unsettled_connect.take() else {
            return self.verdict.expect(false, || format!("{event:?} follows no first connect or return"));
        };
        // The first client of a run may connect before the leader has applied `presence.grace`.
        let is_adjacent = event.logged.seq == connect.logged.seq + 1 || self.online_events == 1;
        let holds = is_adjacent && self.describes(event, connect);
        self.verdict.expect(holds, || format!("{event:?} does not match {connect:?}"));
    }

    fn check_offline(&mut self, state: &mut SettledState<'_>, event: &PresenceEvent) {
        self.offline_events += 1;
        let was_online = std::mem::take(&mut state.is_online);
        let disconnect = state.last_transition.filter(|last| last.logged.kind == LoggedEventKind::Disconnected);
        let Some(disconnect) = disconnect.filter(|_| was_online) else {
            return self.verdict.expect(false, || format!("{event:?} is for a connected or already offline client"));
        };
        let holds = self.describes(event, disconnect) && event.offline_reason == disconnect.logged.reason;
        self.verdict.expect(holds, || format!("{event:?} does not match {disconnect:?}"));
        let grace = self.grace_of(disconnect);
        let is_early = self.is_clearly_within_grace(disconnect, event);
        self.verdict.expect(!is_early, || format!("{event:?} is less than {grace:?} after {disconnect:?}"));
        let logged_after = self.positions.earliest(event.logged.seq);
        let is_late = self.positions.latest(disconnect.logged.seq).is_some_and(|left_at| {
            let allowed = grace + self.history.time_allowed(MAX_OFFLINE_DELAY);
            logged_after > left_at + allowed && logged_after > self.history.deadline_excluding_faults(left_at, allowed)
        });
        self.verdict.expect(!is_late, || format!("{event:?} is much more than {grace:?} after {disconnect:?}"));
    }

    /// Returns whether a settled event repeats the fields of its connect or disconnect, and names the client's groups.
    fn describes(&self, settled: &PresenceEvent, transition: &PresenceEvent) -> bool {
        settled.logged.epoch == transition.logged.epoch
            && settled.logged.peer == transition.logged.peer
            && settled.time_ms == transition.time_ms
            && settled.username == transition.username
            && settled.groups == self.presence.group_names_of(transition)
    }

    fn grace_of(&self, event: &PresenceEvent) -> Duration {
        self.presence.groups_of(event).filter_map(|group| group.grace).max().unwrap_or(self.presence.default_grace)
    }

    fn is_clearly_within_grace(&self, disconnect: &PresenceEvent, later: &PresenceEvent) -> bool {
        let from = self.positions.earliest(disconnect.logged.seq);
        let Some(to) = self.positions.latest(later.logged.seq) else { return false };
        to + self.max_drift(from, to) < from + self.grace_of(disconnect)
    }

    fn is_clearly_after_grace(&self, disconnect: &PresenceEvent, later: &PresenceEvent) -> bool {
        let Some(from) = self.positions.latest(disconnect.logged.seq) else { return false };
        let to = self.positions.earliest(later.logged.seq);
        to > from + self.grace_of(disconnect) + self.max_drift(from, to)
    }

    /// Returns by how much log time may have advanced more or less than real time. Clock jumps excuse nothing.
    fn max_drift(&self, from: RunTime, to: RunTime) -> Duration {
        let overlapping = self.history.spans.iter().filter(|span| span.started_at <= to && span.recovered_at >= from);
        let faults = overlapping.filter(|span| !span.fault.is_harmless_to_nodes()).count();
        LOG_TIME_DRIFT + DRIFT_PER_FAULT * faults as u32
    }
}
