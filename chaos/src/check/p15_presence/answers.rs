//! Compares the nodes' presence answers with what the event log implies.

use std::collections::BTreeSet;
use std::fmt::Debug;

use crate::check::p15_presence::timeline::{ClientTimeline, ClientTimelines};
use crate::check::verdict::Verdict;
use crate::history::presence::{
    AnswerContent, GroupUptime, ListFilter, PresenceAnswer, PresenceHistory, PresenceInterval, PresenceRecord,
    TimeRange,
};

/// Allows for the rounding of floating-point sums. A millisecond within a minute is more than this.
const RATIO_TOLERANCE: f64 = 1e-6;

/// How much was compared, over all nodes.
#[derive(Default)]
struct AnswerCounts {
    records: usize,
    lists: usize,
    histories: usize,
    intervals: usize,
    group_uptimes: usize,
}

pub fn check(presence: &PresenceHistory, timelines: &ClientTimelines<'_>, verdict: &mut Verdict) {
    let mut counts = AnswerCounts::default();
    for answer in &presence.answers {
        let mut comparison = AnswerComparison { presence, timelines, answer, verdict };
        match &answer.content {
            AnswerContent::Record { client_id, at_ms, record } => {
                counts.records += 1;
                comparison.check_record(client_id, *at_ms, record);
            }
            AnswerContent::List { filter, items, count } => {
                counts.lists += 1;
                counts.records += items.len();
                comparison.check_list(*filter, items, *count);
            }
            AnswerContent::History { client_id, requested, range, intervals, uptime } => {
                counts.histories += 1;
                counts.intervals += intervals.len();
                comparison.check_history(client_id, *requested, *range, intervals, *uptime);
            }
            AnswerContent::GroupUptime { group, requested, uptime } => {
                counts.group_uptimes += 1;
                comparison.check_group_uptime(group, *requested, uptime);
            }
        }
    }
    let nodes: BTreeSet<usize> = presence.answers.iter().map(|answer| answer.node).collect();
    let times: Vec<u64> =
        presence.events.iter().filter(|event| event.is_transition()).map(|event| event.time_ms).collect();
    let backward_steps = times.windows(2).filter(|pair| pair[1] < pair[0]).count();
    let AnswerCounts { records, lists, histories, intervals, group_uptimes } = counts;
    verdict.notes.extend([
        format!(
            "{} clients, {} connects and disconnects, {backward_steps} backward time steps",
            timelines.len(),
            times.len()
        ),
        format!(
            "from {} nodes: {histories} histories with {intervals} intervals, {lists} lists, {records} records, \
             {group_uptimes} group uptimes",
            nodes.len()
        ),
    ]);
}

/// The comparison of one answer.
struct AnswerComparison<'a> {
    presence: &'a PresenceHistory,
    timelines: &'a ClientTimelines<'a>,
    answer: &'a PresenceAnswer,
    verdict: &'a mut Verdict,
}

impl AnswerComparison<'_> {
    fn expect(&mut self, holds: bool, describe: impl FnOnce() -> String) {
        let PresenceAnswer { node, seq, .. } = self.answer;
        self.verdict.expect(holds, || format!("node-{node} at seq {seq}: {}", describe()));
    }

    fn expect_equal<T: PartialEq + Debug>(&mut self, actual: &T, expected: &T, subject: impl FnOnce() -> String) {
        self.expect(actual == expected, || format!("{} is {actual:?} instead of {expected:?}", subject()));
    }

    fn expect_close(&mut self, actual: f64, expected: f64, subject: impl FnOnce() -> String) {
        let is_close = (actual - expected).abs() <= RATIO_TOLERANCE;
        self.expect(is_close, || format!("{} is {actual} instead of {expected}", subject()));
    }

    /// Checks that two sequences are equal, and describes the first difference.
    fn expect_same_items<T: PartialEq + Debug>(
        &mut self,
        actual: &[T],
        expected: &[T],
        subject: impl FnOnce() -> String,
    ) {
        let common = actual.iter().zip(expected).take_while(|(one, other)| one == other).count();
        self.expect_equal(&actual.get(common), &expected.get(common), || {
            format!("{} has {} items, the log {}; item {common}", subject(), actual.len(), expected.len())
        });
    }

    fn check_record(&mut self, client_id: &str, at_ms: Option<u64>, record: &PresenceRecord) {
        let seq = self.answer.seq;
        let timeline = self.timelines.get(client_id);
        // A client that was only refused so far has an otherwise empty record.
        let Some((timeline, mut expected)) =
            timeline.and_then(|timeline| Some((timeline, timeline.record(seq, at_ms)?)))
        else {
            let is_stranger = record.since_ms.is_none() && !record.online && record.last_refusal.is_some();
            return self.expect(is_stranger, || format!("{client_id} had not connected at {at_ms:?}: {record:?}"));
        };
        let refusal = timeline.last_refusal(seq);
        // Refusals have no history, and those before a client's first connect may be dropped.
        let is_refusal_optional = refusal.is_some_and(|refusal| {
            at_ms.is_some()
                || (refusal.logged.seq < timeline.transitions[0].logged.seq && record.last_refusal.is_none())
        });
        expected.last_refusal = if is_refusal_optional {
            record.last_refusal.clone()
        } else {
            refusal.map(|refusal| (refusal.logged.reason.clone(), refusal.time_ms))
        };
        self.expect_equal(record, &expected, || format!("the record at {at_ms:?}"));
    }

    fn check_list(&mut self, filter: ListFilter, items: &[PresenceRecord], count: u64) {
        let seq = self.answer.seq;
        let is_listed = |timeline: &ClientTimeline<'_>| {
            let Some(online) = timeline.is_online(seq, filter.at_ms) else { return false };
            filter.online.is_none_or(|wanted| wanted == online)
                && filter.group.is_none_or(|group| is_member(self.presence, timeline, group))
        };
        let listed = self.timelines.iter().filter(|(_, timeline)| is_listed(timeline));
        let expected: Vec<&str> = listed.map(|(client_id, _)| *client_id).collect();
        let actual: Vec<&str> = items.iter().map(|item| item.client_id.as_str()).collect();
        self.expect_same_items(&actual, &expected, || format!("the list for {filter:?}"));
        self.expect_equal(&count, &(expected.len() as u64), || format!("the count for {filter:?}"));
        for item in items {
            self.check_record(&item.client_id, filter.at_ms, item);
        }
    }

    fn check_history(
        &mut self,
        client_id: &str,
        requested: Option<TimeRange>,
        range: TimeRange,
        intervals: &[PresenceInterval],
        uptime: f64,
    ) {
        let Some(timeline) = self.timelines.get(client_id) else {
            return self.expect(false, || format!("{client_id} has a history, but never connected"));
        };
        let subject = || format!("the history of {client_id} for {requested:?}");
        if let Some(requested) = requested {
            self.expect_equal(&range, &requested, || format!("the range of {}", subject()));
        }
        let overlaps = |interval: &PresenceInterval| {
            requested.is_none()
                || (interval.connected_at_ms <= range.until_ms
                    && interval.disconnected_at_ms.is_none_or(|end_ms| end_ms >= range.since_ms))
        };
        let expected: Vec<PresenceInterval> = timeline.intervals().filter(overlaps).collect();
        self.expect_same_items(intervals, &expected, subject);
        if let Some(expected) = timeline.uptime(range) {
            self.expect_close(uptime, expected, || format!("the uptime of {client_id} in {range:?}"));
        }
    }

    fn check_group_uptime(&mut self, group: &str, requested: TimeRange, actual: &GroupUptime) {
        let range = actual.range;
        let subject = |field: &str| format!("the {field} of the group {group} for {requested:?}");
        self.expect_equal(&range, &requested, || subject("range"));
        let members = self.timelines.values().filter(|timeline| is_member(self.presence, timeline, group));
        let had_connected =
            |timeline: &&ClientTimeline<'_>| timeline.is_online(self.answer.seq, Some(range.until_ms)).is_some();
        let members: Vec<&ClientTimeline<'_>> = members.filter(had_connected).collect();
        self.expect_equal(&actual.clients, &(members.len() as u64), || subject("size"));
        if range.until_ms <= range.since_ms {
            return;
        }
        let uptimes: Vec<f64> = members.iter().filter_map(|member| member.uptime(range)).collect();
        self.expect_equal(&actual.uptime.is_some(), &!uptimes.is_empty(), || subject("presence of the uptime"));
        if let Some(uptime) = actual.uptime {
            self.expect_close(uptime, uptimes.iter().sum::<f64>() / uptimes.len() as f64, || subject("uptime"));
        }
        let starts: Vec<u64> = actual.curve.iter().map(|(at_ms, _)| *at_ms).collect();
        let expected_starts: Vec<u64> =
            (range.since_ms..range.until_ms).step_by(actual.step_ms.max(1) as usize).collect();
        self.expect_same_items(&starts, &expected_starts, || subject("curve"));
        for &(since_ms, online) in &actual.curve {
            let step = TimeRange { since_ms, until_ms: range.until_ms.min(since_ms + actual.step_ms) };
            self.expect_close(online, mean_online(&members, step), || subject(&format!("curve at {since_ms}")));
        }
    }
}

fn is_member(presence: &PresenceHistory, timeline: &ClientTimeline<'_>, group: &str) -> bool {
    presence.groups_of(timeline.transitions[0]).any(|candidate| candidate.name == group)
}

/// Returns how many of these clients were online on average during `range`.
fn mean_online(timelines: &[&ClientTimeline<'_>], range: TimeRange) -> f64 {
    let online_ms: u64 = timelines.iter().map(|timeline| timeline.online_ms(range)).sum();
    online_ms as f64 / range.until_ms.saturating_sub(range.since_ms) as f64
}
