//! Reports a sink's progress for the API, the live page and the metrics. It is read from the registry, so all nodes
//! report the same.

use rollcall_access::registry::parse_value;
use rollcall_cluster::{Cluster, InboxDepth};
use rollcall_core::events;
use rollcall_state::roster::Roster;
use rollcall_util::clock::wall_ms;
use serde::Serialize;
use utoipa::ToSchema;

use super::definition::SinkKind;
use super::entry::{SINKS_SECTION, SinkEntry};
use super::journal::{self, BacklogDepth, InboxPosition, SinkJournal, SinkPosition};
use super::messages::sink_client_id;
use super::outcome::{redact_stored_outcome, strip_sensitive_details};
use super::rule::counts::{ConditionCounts, NodeCounts};
use super::sink::{BacklogKind, Sink};
use super::{placement, pull};

/// How long a sink with a backlog may make no progress before it counts as stalled. This exceeds the interval of a
/// webhook that allows one request per minute.
const STALL_TIMEOUT_MS: u64 = 120_000;
/// The `lag_seconds` from which a sink needs attention.
pub const LAGGING_AFTER_SECONDS: u64 = 60;

/// The delivery progress and backlog of a sink.
#[derive(Debug, Serialize, ToSchema)]
#[schema(as = Progress)]
pub struct SinkProgress {
    /// The node that serves the sink. Omitted for type `pull`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub node: Option<String>,
    pub position: SinkPosition,
    /// Events or QoS 1 and 2 messages that the sink has not been sent yet. For a Kafka source: records that are not
    /// published yet.
    pub lag: u64,
    /// The age in seconds of the oldest undelivered event or message, or 0 if there is none.
    pub lag_seconds: u64,
    /// Events and messages that await a retry, and later events that are queued behind them. For type `pull`: events
    /// that were received but not acknowledged.
    pub waiting: usize,
    /// The number of dead letters: events and messages that are no longer retried.
    pub dead_letters: usize,
    /// The sink's current error, or the last error of its newest waiting item or dead letter. Null if there is none.
    pub last_error: Option<String>,
    /// Only for a sink with a condition.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub matches: Option<ConditionCounts>,
    /// The used fraction of `sinks.max_messages` or `sinks.max_bytes`, from 0 to 1.
    #[serde(skip)]
    pub used_fraction: f64,
}

impl SinkProgress {
    /// Reads a sink's progress from the registry. `last_seq` is the newest event in the log.
    pub fn read(roster: &Roster, last_seq: u64, name: &str, sink: &Sink) -> Self {
        let new = || SinkPosition::starting_after(sink.after.unwrap_or(last_seq));
        let mut position = journal::read_position(roster, name).unwrap_or_else(new);
        let count = journal::count_undelivered(roster, name);
        let depth = journal::read_backlog_depth(roster, name);
        let counts = NodeCounts::read(roster, name, sink.rule.condition.as_deref());
        position.missed += depth.dropped + counts.missed;
        if position.failing_since.is_none()
            && let Some(since) = counts.failing_since()
        {
            let error = counts.condition.last_error.as_deref().unwrap_or_default();
            position.failing_since = Some(since);
            position.error = Some(format!("its condition fails for every message: {error}"));
        }
        if position.failing_since.is_none() && depth.stalled_since.is_some() {
            position.failing_since = depth.stalled_since;
            position.error = Some("it makes no progress: see the log of the node that serves it".into());
        }
        let unsent = || depth.messages.saturating_sub(count.waiting as u64);
        let lag = if sink.receives_events() { last_seq.saturating_sub(position.after) } else { unsent() };
        let oldest =
            count.waiting_since_ms.into_iter().chain(Some(depth.oldest_at_ms).filter(|at| *at > 0 && lag > 0)).min();
        SinkProgress {
            node: placement::assigned_node_name(roster, name),
            lag,
            lag_seconds: oldest.map_or(0, seconds_since),
            waiting: count.waiting + pull::count_unacknowledged(roster, name),
            dead_letters: count.dead_letters,
            last_error: position.error.clone().or(count.last_error),
            matches: sink.rule.condition.is_some().then_some(counts.condition),
            used_fraction: depth.used_fraction,
            position,
        }
    }

    /// Returns the name, the progress and the registry entry of every sink.
    pub fn read_all(roster: &Roster, last_seq: u64) -> impl Iterator<Item = (&str, Self, SinkEntry)> {
        roster.registry().entries(SINKS_SECTION, None).filter_map(move |(name, value)| {
            let entry: SinkEntry = parse_value(value)?;
            Some((name, Self::read(roster, last_seq, name, entry.sink()), entry))
        })
    }

    /// Removes the parts of the errors that may quote messages.
    pub fn redact(&mut self, kind: SinkKind) {
        let error = self.position.error.as_deref().map(strip_sensitive_details);
        let last_error = error.or_else(|| Some(redact_stored_outcome(kind, self.last_error.as_deref()?)));
        self.last_error = last_error.map(str::to_owned);
        self.position.error = error.map(str::to_owned);
        if let Some(error) = self.matches.as_mut().and_then(|matches| matches.last_error.as_mut()) {
            error.truncate(strip_sensitive_details(error).len());
        }
    }
}

/// Measures a sink's backlog, or returns `None` if that is another node's job. The roster leader measures events,
/// the leader of the inbox's shard measures messages, and a Kafka source measures itself.
pub(super) async fn measure_backlog(cluster: &Cluster, sink: &Sink, journal: &SinkJournal) -> Option<BacklogDepth> {
    match sink.backlog_kind() {
        BacklogKind::EventLog => measure_event_log(cluster, journal).await,
        BacklogKind::Inbox => measure_inbox(cluster, journal),
        BacklogKind::Kafka => None,
    }
}

async fn measure_event_log(cluster: &Cluster, journal: &SinkJournal) -> Option<BacklogDepth> {
    cluster.status().leader_term()?;
    let next = events::read(cluster, journal.position.after, 1).await.ok()?;
    Some(BacklogDepth { oldest_at_ms: next.first().map_or(0, |next| next.event.time_ms), ..BacklogDepth::default() })
}

fn measure_inbox(cluster: &Cluster, journal: &SinkJournal) -> Option<BacklogDepth> {
    let InboxPosition { after, kept, .. } = journal.position.inbox.filter(|inbox| inbox.kept > 0).unwrap_or_default();
    let InboxDepth { messages, bytes, dropped, oldest_queued_at_ms } =
        cluster.inboxes().inbox_depth(&sink_client_id(journal.sink()), after)?;
    let limits = cluster.config().internal_inbox_limits;
    let used_fraction =
        ((messages + kept) as f64 / limits.max_messages as f64).max(bytes as f64 / limits.max_bytes as f64);
    Some(BacklogDepth { messages, oldest_at_ms: oldest_queued_at_ms, dropped, used_fraction, stalled_since: None })
}

/// Detects a sink that makes no progress without reporting an error, for example because its worker cannot start.
#[derive(Default)]
pub(super) struct StallDetector {
    /// The position's counters, and since when they have been unchanged with a backlog.
    last: Option<([u64; 3], u64)>,
}

impl StallDetector {
    /// Records a sample. Returns since when the sink has made no progress, if that is longer ago than
    /// [`STALL_TIMEOUT_MS`].
    pub fn observe(&mut self, position: &SinkPosition, depth: &BacklogDepth, now_ms: u64) -> Option<u64> {
        let counters = [position.after, position.delivered, position.inbox.map_or(0, |inbox| inbox.after)];
        let has_backlog = depth.messages > 0 || depth.oldest_at_ms > 0;
        let unchanged = self.last.filter(|(last, _)| *last == counters);
        self.last = has_backlog.then(|| unchanged.unwrap_or((counters, now_ms)));
        self.last.map(|(_, since)| since).filter(|since| now_ms.saturating_sub(*since) > STALL_TIMEOUT_MS)
    }
}

fn seconds_since(time_ms: u64) -> u64 {
    wall_ms().saturating_sub(time_ms) / 1_000
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sink_is_stalled_only_with_a_backlog_and_no_progress() {
        let backlog = BacklogDepth { messages: 1, ..BacklogDepth::default() };
        let moved = SinkPosition { delivered: 1, ..SinkPosition::default() };
        let mut detector = StallDetector::default();
        assert_eq!(detector.observe(&SinkPosition::default(), &BacklogDepth::default(), 1), None);
        assert_eq!(detector.observe(&SinkPosition::default(), &backlog, 500_000), None);
        assert_eq!(detector.observe(&SinkPosition::default(), &backlog, 700_000), Some(500_000));
        assert_eq!(detector.observe(&moved, &backlog, 900_000), None);
    }
}
