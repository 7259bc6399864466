//! Tests that the presence checker accepts a correct run, and fails on each kind of wrong answer or event.

use super::check;
use crate::check::fixtures::{connection, event, fault_span, secs};
use crate::history::LoggedEventKind::{Connected, Disconnected, Offline, Online};
use crate::history::presence::{
    AnswerContent, GroupMembers, GroupUptime, ListFilter, PresenceAnswer, PresenceEvent, PresenceGroup,
    PresenceHistory, PresenceInterval, PresenceRecord, TimeRange,
};
use crate::history::{ConnectionRecord, LoggedEventKind, ObservedEnd, RunHistory};
use crate::run::schedule::FaultKind;

const PORT: u16 = 1883;
const FIRST_100_SECONDS: TimeRange = TimeRange { since_ms: 0, until_ms: 100_000 };

/// Client `a` is online for 28 of the 90 seconds after its first connect.
const UPTIME_OF_A: f64 = 28.0 / 90.0;

/// The type of an event, its client id, and the second at which it is logged.
type Step = (LoggedEventKind, &'static str, u64);

/// Client `a` returns once within the grace of 5 s, and once after it. `b` dates the events in between.
const CORRECT_STEPS: [Step; 14] = [
    (Connected, "a", 10),
    (Online, "a", 10),
    (Disconnected, "a", 20),
    (Connected, "b", 20),
    (Online, "b", 20),
    (Connected, "a", 22),
    (Disconnected, "b", 30),
    (Disconnected, "a", 30),
    (Offline, "b", 35),
    (Offline, "a", 35),
    (Connected, "a", 50),
    (Online, "a", 50),
    (Disconnected, "a", 60),
    (Offline, "a", 65),
];

/// Builds a run in which the clients recorded exactly what the log says. `a` is the only member of the group `g`.
fn run_of(steps: &[Step]) -> RunHistory {
    let group =
        PresenceGroup { name: "g", members: GroupMembers::ClientIdPrefix("a"), grace: None, max_connections: None };
    let mut events: Vec<PresenceEvent> = Vec::new();
    let mut connections: Vec<ConnectionRecord> = Vec::new();
    for (seq, &(kind, client, second)) in (1..).zip(steps) {
        let is_settled = matches!(kind, Online | Offline);
        let transition = events.iter().rfind(|event| event.logged.client == client && event.is_transition());
        let time_ms = transition.filter(|_| is_settled).map_or(second * 1000, |transition| transition.time_ms);
        events.push(PresenceEvent {
            logged: event(seq, kind, client, 1),
            time_ms,
            ended_at_ms: None,
            username: String::new(),
            listener_port: PORT,
            offline_reason: if kind == Offline { "normal".into() } else { String::new() },
            groups: if is_settled && client == "a" { vec!["g".into()] } else { Vec::new() },
        });
        if kind == Connected {
            connections.push(connection(client, second, 100));
        } else if kind == Disconnected {
            connections.iter_mut().rfind(|record| record.client_id == client).unwrap().ended_at = secs(second);
        }
    }
    let presence = PresenceHistory {
        default_grace: secs(5),
        groups: vec![group],
        mqtt_ports: vec![PORT],
        events,
        ..PresenceHistory::default()
    };
    RunHistory { connections, presence: Some(presence), ..RunHistory::default() }
}

fn presence(history: &mut RunHistory) -> &mut PresenceHistory {
    history.presence.as_mut().unwrap()
}

fn passes_with(change: impl FnOnce(&mut RunHistory)) -> bool {
    let mut history = run_of(&CORRECT_STEPS);
    change(&mut history);
    check(&history).violations == 0
}

fn steps_pass_with(change: impl FnOnce(&mut Vec<Step>)) -> bool {
    let mut steps = CORRECT_STEPS.to_vec();
    change(&mut steps);
    check(&run_of(&steps)).violations == 0
}

fn answer_passes_at(seq: u64, content: AnswerContent) -> bool {
    passes_with(|history| presence(history).answers.push(PresenceAnswer { node: 0, seq, content }))
}

fn answer_passes(content: AnswerContent) -> bool {
    answer_passes_at(CORRECT_STEPS.len() as u64, content)
}

fn record_of_a(online: bool, since_second: u64, reason: &str) -> PresenceRecord {
    PresenceRecord {
        client_id: "a".into(),
        online,
        since_ms: Some(since_second * 1000),
        reason: reason.into(),
        peer: "a".into(),
        node: "node-0".into(),
        groups: vec!["g".into()],
        ..PresenceRecord::default()
    }
}

fn record_answer(at_ms: Option<u64>, record: PresenceRecord) -> AnswerContent {
    AnswerContent::Record { client_id: "a".into(), at_ms, record }
}

fn history_answer(range: TimeRange, seconds: &[(u64, u64)], uptime: f64) -> AnswerContent {
    let interval = |(from, to): &(u64, u64)| PresenceInterval {
        connected_at_ms: from * 1000,
        disconnected_at_ms: Some(to * 1000),
        reason: "normal".into(),
        node: "node-0".into(),
        peer: "a".into(),
    };
    let intervals = seconds.iter().map(interval).collect();
    AnswerContent::History { client_id: "a".into(), requested: Some(range), range, intervals, uptime }
}

#[test]
fn correct_run_passes_and_reports_what_was_compared() {
    let verdict = check(&run_of(&CORRECT_STEPS));
    assert_eq!(verdict.examples, Vec::<String>::new());
    assert!(verdict.notes.iter().any(|note| note.starts_with("4 CONNACKs")), "{:?}", verdict.notes);
}

#[test]
fn failed_query_is_a_violation() {
    assert!(!passes_with(|history| presence(history).failed_queries.push("status 500".into())));
}

#[test]
fn change_at_exactly_the_requested_time_has_happened() {
    assert!(answer_passes(record_answer(Some(19_999), record_of_a(true, 10, ""))));
    assert!(answer_passes(record_answer(Some(20_000), record_of_a(false, 20, "normal"))));
    assert!(!answer_passes(record_answer(Some(20_000), record_of_a(true, 10, ""))));
    assert!(!answer_passes(record_answer(Some(9_999), record_of_a(true, 10, ""))));
}

#[test]
fn current_record_must_be_true_at_its_seq() {
    let current = record_of_a(false, 60, "normal");
    assert!(answer_passes(record_answer(None, current.clone())));
    assert!(answer_passes_at(6, record_answer(None, record_of_a(true, 22, "normal"))));
    assert!(!answer_passes_at(6, record_answer(None, current.clone())));
    assert!(!answer_passes(record_answer(None, PresenceRecord { node: "node-1".into(), ..current.clone() })));
    assert!(!answer_passes(record_answer(None, PresenceRecord { groups: Vec::new(), ..current.clone() })));
    assert!(!answer_passes(record_answer(None, PresenceRecord { last_refusal: Some(("x".into(), 1)), ..current })));
}

#[test]
fn list_with_missing_or_extra_client_or_wrong_count_is_a_violation() {
    let list = |at_ms, items: &[PresenceRecord], count| AnswerContent::List {
        filter: ListFilter { at_ms: Some(at_ms), online: Some(true), group: None },
        items: items.to_vec(),
        count,
    };
    let only_a = [record_of_a(true, 10, "")];
    assert!(answer_passes(list(15_000, &only_a, 1)));
    assert!(!answer_passes(list(15_000, &only_a, 2)));
    assert!(!answer_passes(list(15_000, &[], 1)));
    assert!(!answer_passes(list(40_000, &[record_of_a(false, 30, "normal")], 0)));
}

#[test]
fn history_with_wrong_intervals_or_uptime_is_a_violation() {
    let all = [(10, 20), (22, 30), (50, 60)];
    assert!(answer_passes(history_answer(FIRST_100_SECONDS, &all, UPTIME_OF_A)));
    assert!(!answer_passes(history_answer(FIRST_100_SECONDS, &all, 0.28)));
    assert!(!answer_passes(history_answer(FIRST_100_SECONDS, &all[1..], UPTIME_OF_A)));
    assert!(!answer_passes(history_answer(FIRST_100_SECONDS, &[(10, 20), (22, 30), (51, 61)], UPTIME_OF_A)));
    let part = TimeRange { since_ms: 25_000, until_ms: 45_000 };
    assert!(answer_passes(history_answer(part, &[(22, 30)], 0.25)));
    assert!(!answer_passes(history_answer(part, &all, 0.25)));
}

#[test]
fn wrong_group_size_uptime_or_curve_is_a_violation() {
    let answer = |clients, uptime, first_point| {
        let curve = vec![(0, first_point), (50_000, 0.2)];
        let uptime = GroupUptime { range: FIRST_100_SECONDS, clients, uptime: Some(uptime), step_ms: 50_000, curve };
        AnswerContent::GroupUptime { group: "g", requested: FIRST_100_SECONDS, uptime }
    };
    assert!(answer_passes(answer(1, UPTIME_OF_A, 0.36)));
    assert!(!answer_passes(answer(2, UPTIME_OF_A, 0.36)));
    assert!(!answer_passes(answer(1, 0.3, 0.36)));
    assert!(!answer_passes(answer(1, UPTIME_OF_A, 0.4)));
}

#[test]
fn later_event_wins_after_a_backward_step_of_the_clock() {
    let passes = |record| {
        passes_with(|history| {
            history.spans.push(fault_span(FaultKind::ClockJump, &[0], 45, 55));
            let presence = presence(history);
            // The last connect and its `client.online`.
            presence.events[10].time_ms = 15_000;
            presence.events[11].time_ms = 15_000;
            presence.answers.push(PresenceAnswer { node: 0, seq: 14, content: record_answer(Some(40_000), record) });
        })
    };
    assert!(passes(record_of_a(true, 15, "normal")));
    assert!(!passes(record_of_a(false, 30, "normal")));
}

#[test]
fn interval_that_contradicts_the_client_is_a_violation() {
    assert!(!passes_with(|history| history.connections.push(connection("c", 70, 71))), "a CONNACK has no interval");
    assert!(!passes_with(|history| history.connections[0].node = 1));
    assert!(!passes_with(|history| history.connections[0].last_alive_at = secs(21)), "it ends too early");
    assert!(!passes_with(|history| history.connections[3].ended_at = secs(30)), "it ends too late");
    assert!(!passes_with(|history| presence(history).started_at_ms = 5_000), "all times are wrong");
}

#[test]
fn interval_must_end_with_a_socket_that_died_with_its_node() {
    let passes = |ended_at_ms| {
        passes_with(|history| {
            let record = &mut history.connections[3];
            (record.last_alive_at, record.ended_at, record.end) = (secs(52), secs(52), ObservedEnd::BrokerClosed);
            presence(history).events[12].ended_at_ms = ended_at_ms;
        })
    };
    assert!(passes(Some(51_000)) && !passes(None) && !passes(Some(40_000)));
}

#[test]
fn interval_that_includes_a_long_pause_of_its_node_is_a_violation() {
    let passes = |node, ended_at_ms| {
        passes_with(|history| {
            history.spans.push(fault_span(FaultKind::LongPause, &[node], 51, 60));
            presence(history).mqtt_ports.push(PORT + 1);
            presence(history).events[12].ended_at_ms = ended_at_ms;
        })
    };
    assert!(passes(0, Some(51_500)) && !passes(0, Some(58_000)) && !passes(0, None) && passes(1, None));
}

#[test]
fn missing_or_repeated_settled_event_is_a_violation() {
    for (index, step) in CORRECT_STEPS.into_iter().enumerate().filter(|(_, step)| matches!(step.0, Online | Offline)) {
        assert!(!steps_pass_with(|steps| _ = steps.remove(index)), "without step {index}");
        assert!(!steps_pass_with(|steps| steps.insert(index, step)), "with step {index} twice");
    }
}

#[test]
fn settled_event_for_another_connection_is_a_violation() {
    assert!(!passes_with(|history| presence(history).events[11].logged.epoch = 7));
    assert!(!passes_with(|history| presence(history).events[13].time_ms = 30_000));
    assert!(!passes_with(|history| presence(history).events[13].offline_reason = "tcp_closed".into()));
    assert!(!passes_with(|history| presence(history).events[13].groups.clear()));
}

/// Builds a run in which `a` is away from second 20 on, with or without settled events. `b` dates its disconnect.
fn absence(seconds: u64, is_reported: bool) -> RunHistory {
    let return_at = 20 + seconds;
    let mut steps = vec![(Connected, "a", 10), (Online, "a", 10), (Connected, "b", 20), (Online, "b", 20)];
    steps.extend([(Disconnected, "a", 20), (Disconnected, "b", 20), (Connected, "b", 20)]);
    if is_reported {
        steps.extend([(Offline, "a", return_at), (Connected, "a", return_at), (Online, "a", return_at)]);
    } else {
        steps.push((Connected, "a", return_at));
    }
    steps.extend([(Disconnected, "a", 90), (Disconnected, "b", 90), (Offline, "a", 95), (Offline, "b", 95)]);
    run_of(&steps)
}

#[test]
fn only_absences_longer_than_the_grace_are_reported() {
    let passes = |seconds, is_reported| check(&absence(seconds, is_reported)).violations == 0;
    assert!(passes(4, false) && !passes(4, true));
    assert!(passes(5, false) && passes(5, true), "too close to the grace");
    assert!(passes(6, true) && !passes(6, false));
}

#[test]
fn group_grace_replaces_the_default() {
    let passes = |is_reported| {
        let mut history = absence(7, is_reported);
        presence(&mut history).groups[0].grace = Some(secs(10));
        check(&history).violations == 0
    };
    assert!(passes(false) && !passes(true));
}

#[test]
fn faults_excuse_a_second_of_the_grace_and_clock_jumps_nothing() {
    let passes = |seconds, fault| {
        let history = RunHistory { spans: vec![fault_span(fault, &[1], 21, 22)], ..absence(seconds, false) };
        check(&history).violations == 0
    };
    assert!(passes(6, FaultKind::Kill) && !passes(7, FaultKind::Kill) && !passes(6, FaultKind::ClockJump));
}

#[test]
fn one_connection_over_the_group_limit_is_a_violation() {
    let passes = |limit| {
        passes_with(|history| {
            let members = GroupMembers::ClientIdPrefix("");
            let presence = presence(history);
            presence.groups.push(PresenceGroup { name: "h", members, grace: None, max_connections: Some(limit) });
            presence.events.iter_mut().for_each(|event| event.groups.push("h".into()));
        })
    };
    assert!(passes(2) && !passes(1));
}
