//! P11: the last word stands. The end of a connection is decided before the next one's CONNACK, old values never follow newer ones,
//! and what everybody received last is what is retained, on every node. What was refused never comes into force.

use std::collections::{HashMap, HashSet};
use std::time::Duration;

use crate::check::p9_rolling_restart::reasons;
use crate::check::verdict::Verdict;
use crate::history::{At, Comparison, Goodbye, History};
use crate::run::schedule::Fault;

/// Until a value that was acknowledged has come to everybody, time under faults not counted.
const ARRIVED: Duration = Duration::from_secs(5);
/// Violations of one kind that are told in words, so that there is room for the other kinds.
const EXAMPLES_EACH: usize = 3;

pub fn check(history: &History) -> Verdict {
    let mut verdict = Verdict::new("P11 the last word stands");
    for part in [reasons_of_ends, wills_taken_back, sessions_ended, order, comparisons, refusals] {
        let mut found = Verdict::new(verdict.promise);
        part(history, &mut found);
        found.examples.truncate(EXAMPLES_EACH);
        verdict.checked += found.checked;
        verdict.broken += found.broken;
        verdict.examples.append(&mut found.examples);
    }
    verdict
}

/// Those whose DISCONNECT must have been heard, also by the node of the next connection.
fn goodbyes(history: &History) -> impl Iterator<Item = &Goodbye> {
    let is_hurt = |it: &Goodbye, node| history.hurt(node, it.said, it.next, Fault::silences_nodes);
    history.goodbyes.iter().filter(move |it| !is_hurt(it, it.node) && !is_hurt(it, it.next_node))
}

fn words(Goodbye { client_id, peer, node, said, .. }: &Goodbye) -> String {
    format!("{client_id} from {peer} said DISCONNECT to node-{node} at {said:.2?}")
}

/// A DISCONNECT is no death, however soon the client is back.
fn reasons_of_ends(history: &History, verdict: &mut Verdict) {
    let reasons = reasons(history);
    for it in goodbyes(history) {
        let logged = reasons.get(&(it.client_id.as_str(), it.peer.as_str()));
        // A client may come from the same address again.
        let is_normal = logged.is_some_and(|reasons| reasons.contains(&"normal"));
        verdict.expect(is_normal, || format!("{}, its events say {logged:?}", words(it)));
    }
}

fn wills_taken_back(history: &History, verdict: &mut Verdict) {
    let seen: HashSet<(&str, &str)> = history.arrivals.iter().map(|it| (&*it.topic, &*it.text)).collect();
    for it in goodbyes(history) {
        let came = seen.contains(&(&*it.topic, &*it.will));
        verdict.expect(!came, || format!("{}, and its will «{}» came", words(it), it.will));
    }
}

fn sessions_ended(history: &History, verdict: &mut Verdict) {
    for it in goodbyes(history) {
        verdict.expect(!it.outlived, || format!("{} with expiry 0, and its session was there afterwards", words(it)));
    }
}

/// What came to the subscriber at each node never goes back behind a value that was sent when the older one was settled already.
fn order(history: &History, verdict: &mut Verdict) {
    let values: HashMap<(&str, &str), (At, Option<At>)> =
        history.values.iter().map(|it| ((&*it.topic, &*it.text), (it.sent, it.settled))).collect();
    let mut newest: HashMap<(usize, &str), (At, &str)> = HashMap::new();
    for it in &history.arrivals {
        let Some(&(sent, settled)) = values.get(&(&*it.topic, &*it.text)) else {
            verdict.expect(false, || format!("{}: «{}» came, which nobody published", it.topic, it.text));
            continue;
        };
        let topic = &it.topic;
        let text = &it.text;
        let node = it.node;
        let at = it.at;
        let newest = newest.entry((node, topic)).or_insert((sent, text));
        verdict.expect(settled.is_none_or(|settled| settled >= newest.0), || {
            format!("{topic}: «{text}» came to node-{node} at {at:.2?}, after «{}», which is newer", newest.1)
        });
        *newest = (*newest).max((sent, text));
    }
}

fn comparisons(history: &History, verdict: &mut Verdict) {
    for it in &history.comparisons {
        let Comparison { topic, promised, from, to, retained, received } = it;
        let last = promised.as_ref().or_else(|| retained.iter().find_map(|(_, value)| value.as_ref()));
        let differ = |values: &[(usize, Option<String>)]| values.iter().any(|(_, value)| value.as_ref() != last);
        let words = |what: &str, values: &[(usize, Option<String>)]| {
            let told =
                values.iter().map(|(node, value)| format!("{} at node-{node}", value.as_deref().unwrap_or("nothing")));
            let wanted = promised.as_ref().or(last).map_or("some value", String::as_str);
            let told = told.collect::<Vec<_>>().join(", ");
            format!("{topic}: acknowledged at {from:.2?}, and silent until {to:.2?}: «{wanted}», but {what} {told}")
        };
        verdict.expect(!differ(retained), || words("retained is", retained));
        // Who stays at a node may have to hear of it yet, as long as there was a fault.
        if !differ(received) || *to >= history.calm(*from, ARRIVED) {
            verdict.expect(!differ(received), || words("last received was", received));
        }
    }
}

fn refusals(history: &History, verdict: &mut Verdict) {
    for it in &history.refusals {
        let seen = history.limits_seen.get(&it.limit);
        verdict.expect(seen.is_none(), || {
            format!(
                "node-{} refused the limit {} at {:.2?}, and it was in force (when and where): {seen:.2?}",
                it.node, it.limit, it.answered
            )
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::check::sample::{event, s, span};
    use crate::history::{Arrival, Event, Kind, Refusal, Value};

    /// Broken by what the log says of a goodbye, by its will, and by its session.
    fn said_goodbye(reason: &str, will_came: bool, outlived: bool, fault: Option<Fault>) -> u64 {
        let client_id = "a".to_owned();
        let peer = "a".to_owned();
        let topic = "t".to_owned();
        let will = "offline 1".to_owned();
        let values = vec![value("offline 1", 5, Some(11))];
        let arrivals = if will_came { vec![arrival(0, "offline 1", 11)] } else { Vec::new() };
        let goodbyes =
            vec![Goodbye { client_id, peer, node: 0, said: s(10), next_node: 1, next: s(11), topic, will, outlived }];
        let events = vec![Event { reason: reason.into(), ..event(1, Kind::Disconnected, "a", 1) }];
        let spans = fault.map(|fault| span(fault, &[0], 9, 12)).into_iter().collect();
        check(&History { goodbyes, values, arrivals, events, spans, ..History::default() }).broken
    }

    fn value(text: &str, sent: u64, settled: Option<u64>) -> Value {
        Value { topic: "t".into(), text: text.into(), sent: s(sent), settled: settled.map(s) }
    }

    fn arrival(node: usize, text: &str, at: u64) -> Arrival {
        Arrival { node, topic: "t".into(), text: text.into(), at: s(at) }
    }

    #[test]
    fn a_disconnect_that_is_reported_as_a_death_is_found_whatever_the_clocks_say() {
        assert_eq!(said_goodbye("normal", false, false, None), 0);
        assert_eq!(said_goodbye("takeovered", false, false, None), 1);
        assert_eq!(said_goodbye("normal", true, false, None), 1);
        assert_eq!(said_goodbye("normal", false, true, None), 1);
        assert_eq!(said_goodbye("tcp_closed", true, true, Some(Fault::ClockJump)), 3);
        assert_eq!(said_goodbye("tcp_closed", true, false, Some(Fault::Kill)), 0, "nobody may have heard it");
    }

    fn ordered(arrivals: &[(usize, &str)]) -> u64 {
        let values = vec![value("online 1", 1, Some(2)), value("offline 1", 3, Some(5)), value("online 2", 6, Some(7))];
        let arrivals = arrivals.iter().map(|(node, text)| arrival(*node, text, 8)).collect();
        check(&History { values, arrivals, ..History::default() }).broken
    }

    #[test]
    fn an_old_will_that_follows_a_new_online_is_found() {
        assert_eq!(ordered(&[(0, "online 1"), (0, "offline 1"), (0, "online 2")]), 0);
        assert_eq!(ordered(&[(0, "online 1"), (0, "online 2"), (0, "offline 1")]), 1);
        assert_eq!(ordered(&[(0, "online 2"), (1, "offline 1")]), 0, "another node may be behind");
        assert_eq!(ordered(&[(0, "online 3")]), 1, "nobody published it");
    }

    #[test]
    fn values_that_were_written_at_the_same_time_may_come_in_any_order() {
        let values = vec![value("a", 1, Some(4)), value("b", 2, Some(3)), value("never answered", 0, None)];
        let arrivals = ["b", "a", "b", "never answered"].map(|text| arrival(0, text, 5)).to_vec();
        assert_eq!(check(&History { values, arrivals, ..History::default() }).broken, 0);
    }

    fn compared(promised: Option<&str>, retained: [&str; 2], received: [&str; 2], faulty: bool) -> u64 {
        let each = |values: [&str; 2]| (0..).zip(values.map(|value| Some(value.to_owned()))).collect();
        let topic = "t".to_owned();
        let promised = promised.map(str::to_owned);
        let retained = each(retained);
        let received = each(received);
        let comparisons = vec![Comparison { topic, promised, from: s(10), to: s(16), retained, received }];
        let spans = if faulty { vec![span(Fault::Partition, &[1], 11, 15)] } else { Vec::new() };
        check(&History { comparisons, spans, ..History::default() }).broken
    }

    #[test]
    fn a_node_that_has_another_last_value_than_the_one_that_was_acknowledged_is_found() {
        assert_eq!(compared(Some("2"), ["2", "2"], ["2", "2"], false), 0);
        assert_eq!(compared(Some("2"), ["2", "1"], ["2", "2"], false), 1);
        assert_eq!(compared(Some("2"), ["2", "2"], ["2", "1"], false), 1);
        assert_eq!(compared(Some("2"), ["2", "2"], ["2", "1"], true), 0, "it may not have come yet");
        assert_eq!(compared(Some("2"), ["2", "1"], ["2", "2"], true), 1, "what is retained was decided before");
        assert_eq!(compared(None, ["1", "1"], ["1", "1"], false), 0);
        assert_eq!(compared(None, ["1", "1"], ["1", "2"], false), 1);
        assert_eq!(compared(None, ["1", "2"], ["1", "1"], false), 1);
    }

    #[test]
    fn a_refused_change_that_comes_into_force_is_found() {
        let refused = |limit| {
            let refusals = vec![Refusal { node: 0, answered: s(5), limit: 7 }];
            check(&History { refusals, limits_seen: [(limit, (s(9), 1))].into(), ..History::default() }).broken
        };
        assert_eq!((refused(8), refused(7)), (0, 1));
    }
}
