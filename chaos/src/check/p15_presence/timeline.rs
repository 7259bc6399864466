//! The reference model of presence: what the event log implies for one client.
//!
//! Event times can step backwards when a clock is corrected. A client's state at a time is that after its last connect
//! or disconnect, in log order, that is not later than this time.

use std::collections::BTreeMap;

use crate::history::presence::{PresenceEvent, PresenceHistory, PresenceInterval, PresenceRecord, TimeRange};

/// The timelines of all clients that have ever connected, by client id.
pub type ClientTimelines<'a> = BTreeMap<&'a str, ClientTimeline<'a>>;

/// One client's events.
pub struct ClientTimeline<'a> {
    presence: &'a PresenceHistory,
    /// Connects and disconnects in log order. They alternate and start with a connect, which P1 checks.
    pub transitions: Vec<&'a PresenceEvent>,
    refusals: Vec<&'a PresenceEvent>,
}

pub fn build_timelines(presence: &PresenceHistory) -> ClientTimelines<'_> {
    let mut timelines = ClientTimelines::new();
    for event in &presence.events {
        let empty = || ClientTimeline { presence, transitions: Vec::new(), refusals: Vec::new() };
        let timeline = timelines.entry(&event.logged.client).or_insert_with(empty);
        if event.is_transition() {
            timeline.transitions.push(event);
        } else if event.is_refusal() {
            timeline.refusals.push(event);
        }
    }
    timelines.retain(|_, timeline| !timeline.transitions.is_empty());
    timelines
}

impl ClientTimeline<'_> {
    /// Returns the index of the transition that determines the state at `seq`, or at an earlier time as seen from there.
    fn index_at(&self, seq: u64, at_ms: Option<u64>) -> Option<usize> {
        let known = &self.transitions[..self.transitions.partition_point(|event| event.logged.seq <= seq)];
        known.iter().rposition(|event| at_ms.is_none_or(|at_ms| event.history_time_ms() <= at_ms))
    }

    /// Returns whether the client is online, or `None` if it has not connected yet.
    pub fn is_online(&self, seq: u64, at_ms: Option<u64>) -> Option<bool> {
        self.index_at(seq, at_ms).map(|index| index % 2 == 0)
    }

    /// Returns the client's record without `last_refusal`, or `None` if it has not connected yet.
    pub fn record(&self, seq: u64, at_ms: Option<u64>) -> Option<PresenceRecord> {
        let index = self.index_at(seq, at_ms)?;
        let online = index % 2 == 0;
        let connect = self.transitions[index - index % 2];
        let mut disconnects = self.transitions[..=index].iter().skip(1).step_by(2);
        let last_disconnect = disconnects.rfind(|event| at_ms.is_none_or(|at_ms| event.history_time_ms() <= at_ms));
        Some(PresenceRecord {
            client_id: connect.logged.client.clone(),
            online,
            since_ms: Some(self.transitions[index].history_time_ms()),
            reason: last_disconnect.map(|event| event.logged.reason.clone()).unwrap_or_default(),
            username: connect.username.clone(),
            peer: connect.logged.peer.clone(),
            node: self.node_name(connect),
            groups: self.presence.group_names_of(connect),
            last_refusal: None,
        })
    }

    /// Returns the last refusal up to `seq`.
    pub fn last_refusal(&self, seq: u64) -> Option<&PresenceEvent> {
        self.refusals.iter().rev().find(|event| event.logged.seq <= seq).copied()
    }

    /// Returns all connections, oldest first.
    pub fn intervals(&self) -> impl Iterator<Item = PresenceInterval> {
        self.transitions.chunks(2).map(|pair| PresenceInterval {
            connected_at_ms: pair[0].history_time_ms(),
            disconnected_at_ms: pair.get(1).map(|end| end.history_time_ms()),
            reason: pair.get(1).map(|end| end.logged.reason.clone()).unwrap_or_default(),
            node: self.node_name(pair[0]),
            peer: pair[0].logged.peer.clone(),
        })
    }

    /// Returns for how long the client was online within `range`.
    pub fn online_ms(&self, range: TimeRange) -> u64 {
        let mut until_ms = range.until_ms;
        let length_ms = |pair: &[&PresenceEvent]| {
            let end_ms = pair.get(1).map_or(u64::MAX, |end| end.history_time_ms()).min(until_ms);
            until_ms = until_ms.min(pair[0].time_ms);
            end_ms.saturating_sub(pair[0].time_ms.max(range.since_ms))
        };
        self.transitions.chunks(2).rev().map(length_ms).sum()
    }

    /// Returns the share of `range` after its first connect in which the client was online.
    pub fn uptime(&self, range: TimeRange) -> Option<f64> {
        let first_ms = self.transitions.iter().step_by(2).map(|connect| connect.time_ms).min()?;
        let tracked_ms = range.until_ms.saturating_sub(first_ms.max(range.since_ms));
        (tracked_ms > 0).then(|| self.online_ms(range) as f64 / tracked_ms as f64)
    }

    fn node_name(&self, connect: &PresenceEvent) -> String {
        self.presence.node_of(connect).map(|node| format!("node-{node}")).unwrap_or_default()
    }
}
