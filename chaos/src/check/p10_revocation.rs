//! P10: once a change is answered, whom it concerns is closed within a second on every node that is in touch with the leader,
//! at its fence elsewhere, with an event that says why, and is not let in any more; and nobody else is sent away.

use std::collections::HashMap;
use std::time::Duration;

use crate::check::verdict::Verdict;
use crate::history::{At, Connection, End, History, Kind, Member, Revocation, Span};
use crate::run::schedule::Fault;

/// `cluster.lease`: a node that is cut off keeps its connections for so long.
const LEASE: Duration = Duration::from_secs(7);
/// An end may wait for a leader before it is an event; where its node dies meanwhile, that event says so.
const TOLD: Duration = Duration::from_secs(5);
/// What clients of a node that closes all of them are told.
const FENCED: u8 = 0x80;
const REASONS: [&str; 2] = ["not_authenticated", "not_authorized"];

pub fn check(history: &History) -> Verdict {
    let mut verdict = Verdict::new("P10 revocation is live");
    let cases = cases(history);
    for case in &cases {
        case.ends_in_time(&mut verdict);
        case.is_told_why(&mut verdict);
    }
    let by_client: HashMap<&str, &Case<'_>> = cases.iter().map(|case| (case.it.client_id.as_str(), case)).collect();
    for event in history.events.iter().filter(|event| REASONS.contains(&event.reason.as_str())) {
        // Whoever is no member has nothing that could be revoked.
        let case = by_client.get(event.client.as_str());
        verdict.expect(case.is_some_and(|case| case.has_cause(&event.reason)), || {
            let known = case.map(|case| case.words()).unwrap_or_default();
            format!("{} was sent away without a cause ({}) {known}", event.client, event.reason)
        });
    }
    verdict
}

/// How long after the answer those ended that had to: on nodes that were in touch with the leader, and on others.
pub fn closings(history: &History) -> [Vec<Duration>; 2] {
    let mut closings = [Vec::new(), Vec::new()];
    for case in cases(history) {
        let ended = case.it.ended;
        if let Some(answered) = case.sent_away_by().and_then(|revocation| revocation.answered) {
            let in_touch = case.in_touch(answered.min(ended), ended);
            closings[usize::from(!in_touch)].push(ended.saturating_sub(answered));
        }
    }
    closings
}

/// One connection, and what was entered of the user that it named.
struct Case<'a> {
    history: &'a History,
    it: &'a Connection,
    member: &'a Member,
    revocations: Vec<&'a Revocation>,
    /// Why it ended, as the log has it.
    reason: Option<&'a str>,
}

fn cases(history: &History) -> Vec<Case<'_>> {
    let mut entered: HashMap<&str, Vec<&Revocation>> = HashMap::new();
    for revocation in &history.revocations {
        entered.entry(&revocation.username).or_default().push(revocation);
    }
    let ends = history.events.iter().filter(|event| event.kind == Kind::Disconnected);
    let reasons: HashMap<&str, &str> = ends.map(|event| (event.client.as_str(), event.reason.as_str())).collect();
    let members: HashMap<&str, &Member> = history.members.iter().map(|it| (it.client_id.as_str(), it)).collect();
    let mut cases = Vec::new();
    for it in &history.connections {
        if let Some(&member) = members.get(it.client_id.as_str()) {
            let revocations = entered.get(member.username.as_str()).cloned().unwrap_or_default();
            cases.push(Case { history, it, member, revocations, reason: reasons.get(it.client_id.as_str()).copied() });
        }
    }
    cases
}

impl Case<'_> {
    fn ends_in_time(&self, verdict: &mut Verdict) {
        let it = self.it;
        let Some(granted) = it.granted else { return };
        for revocation in self.revocations.iter().filter(|revocation| revocation.ends(it, self.member)) {
            let Some(answered) = revocation.answered.filter(|answered| *answered <= it.ended) else { continue };
            let lifted = revocation.lifted.map(|lifted| lifted.asked);
            let still_there = |at: At| lifted.is_none_or(|lifted| lifted > at);
            if it.asked > self.deadline(answered) {
                if still_there(granted) {
                    verdict.expect(false, || format!("{} was let in in spite of {revocation:?}", self.words()));
                }
                continue;
            }
            let deadline = self.deadline(answered.max(granted));
            if still_there(deadline) {
                verdict.expect(it.ended <= deadline, || {
                    format!("{} had to be gone by {deadline:.1?} because of {revocation:?}", self.words())
                });
            }
        }
    }

    fn is_told_why(&self, verdict: &mut Verdict) {
        let by_broker = matches!(self.it.end, End::Closed | End::Disconnected(_));
        let Some(revocation) = self.sent_away_by().filter(|_| by_broker) else { return };
        if self.in_touch(revocation.asked, self.it.ended + TOLD) && !self.was_fenced() {
            verdict.expect(self.reason.is_some_and(|reason| REASONS.contains(&reason)), || {
                format!("{} was sent away by {revocation:?}, its event says {:?}", self.words(), self.reason)
            });
        }
    }

    /// Whether its node had lost touch with the leader, which may have been the one that was hurt: then all its clients go, and the
    /// events say no more than that.
    fn was_fenced(&self) -> bool {
        let hurt = |span: &Span| !span.fault.spares_nodes() && span.from <= self.it.ended && span.over >= self.it.ended;
        self.it.end == End::Disconnected(FENCED) && self.history.spans.iter().any(hurt)
    }

    /// What was in force against it when it ended.
    fn sent_away_by(&self) -> Option<&Revocation> {
        let it = self.it;
        let granted = self.it.granted?;
        let in_force = |revocation: &&&Revocation| {
            let there = granted.max(revocation.asked) <= it.ended;
            there && revocation.ends(it, self.member) && revocation.lifted.is_none_or(|lifted| lifted.asked > it.ended)
        };
        self.revocations.iter().find(in_force).copied()
    }

    fn has_cause(&self, reason: &str) -> bool {
        let it = self.it;
        self.revocations.iter().filter(|revocation| revocation.revoked.reason() == reason).any(|revocation| {
            let over = revocation.lifted.and_then(|lifted| lifted.answered);
            revocation.asked <= it.ended
                && over.is_none_or(|over| it.asked <= over + self.history.revoked_within)
                && revocation.may_end(it, self.member)
        })
    }

    /// When the node must have carried out what was answered then.
    fn deadline(&self, answered: At) -> At {
        let within = self.history.revoked_within;
        let mut deadline = answered + within;
        for span in self.history.spans.iter().filter(|span| span.over > answered && touches(span, self.it.node)) {
            if span.from < deadline {
                deadline = deadline.max(answered + LEASE + within);
                // Until it goes on it cannot know that its lease has run out.
                let stands_still = matches!(span.fault, Fault::Pause | Fault::LongPause);
                deadline = deadline.max(if stands_still { span.healed + within } else { At::ZERO });
            }
        }
        deadline
    }

    fn in_touch(&self, from: At, to: At) -> bool {
        let overlaps = |span: &Span| span.from <= to && span.over >= from;
        !self.history.spans.iter().any(|span| overlaps(span) && touches(span, self.it.node))
    }

    fn words(&self) -> String {
        let Connection { client_id, node, asked, granted, ended, end, .. } = self.it;
        format!("{client_id} at node-{node}, {asked:.2?} ({granted:.2?}) to {ended:.2?} ({end:?})")
    }
}

fn touches(span: &Span, node: usize) -> bool {
    match span.fault {
        Fault::Storm | Fault::ClockJump => false,
        Fault::Kill
        | Fault::KillAll
        | Fault::Pause
        | Fault::LongPause
        | Fault::Partition
        | Fault::PartitionLeader
        | Fault::OneWay
        | Fault::CutPair
        | Fault::Flap
        | Fault::Slow
        | Fault::Lossy
        | Fault::RollingRestart
        | Fault::DiskFull
        | Fault::Join
        | Fault::Drain
        | Fault::SlowDisk
        | Fault::HangingDisk
        | Fault::SyncError
        | Fault::FlippedBit
        | Fault::TruncatedLog
        | Fault::RolledBack
        | Fault::Distance
        | Fault::ZoneLoss
        | Fault::Replace => span.nodes.contains(&node),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::check::sample::{connection, event, s, span};
    use crate::history::{Event, Lifted, Revoked};

    /// A change that was asked for at 10 s and answered at 11 s, and a client that was there from 5 s on.
    fn history(revoked: Revoked, ended: u64, reason: &str) -> History {
        let revocation =
            Revocation { username: "u".into(), revoked, asked: s(10), answered: Some(s(11)), lifted: None };
        let member = Member { client_id: "a".into(), username: "u".into(), password: "old".into() };
        let ends = Event { reason: reason.into(), ..event(1, Kind::Disconnected, "a", 1) };
        History {
            revocations: vec![revocation],
            members: vec![member],
            connections: vec![Connection { end: End::Disconnected(0x87), ..connection("a", 5, ended) }],
            events: vec![ends],
            revoked_within: s(1),
            ..History::default()
        }
    }

    fn new_password() -> Revoked {
        Revoked::Login { password: Some("new".into()) }
    }

    #[test]
    fn whoever_is_closed_in_time_with_the_reason_that_fits_passes() {
        assert_eq!(check(&history(new_password(), 12, "not_authenticated")).broken, 0);
        assert_eq!(check(&history(Revoked::Presence, 12, "not_authorized")).broken, 0);
        assert_eq!(closings(&history(Revoked::Presence, 12, "not_authorized")), [vec![s(1)], vec![]]);
        assert_eq!(check(&history(Revoked::Subscriptions, 30, "normal")).broken, 0, "it follows nothing");
    }

    #[test]
    fn a_connection_that_stays_is_found_unless_the_change_was_taken_back_or_never_answered() {
        for revoked in [new_password(), Revoked::Login { password: None }, Revoked::Presence] {
            let mut history = history(revoked, 13, "normal");
            history.connections[0].end = End::Left;
            assert_eq!(check(&history).broken, 1);
            history.revocations[0].lifted = Some(Lifted { asked: s(12), answered: None });
            assert_eq!(check(&history).broken, 0);
            history.revocations[0].lifted = None;
            history.revocations[0].answered = None;
            assert_eq!(check(&history).broken, 0);
        }
        let mut follower = history(Revoked::Subscriptions, 13, "not_authorized");
        follower.connections[0].subscribed = vec![("t".into(), true)];
        assert_eq!(check(&follower).broken, 1);
    }

    #[test]
    fn a_node_that_is_cut_off_may_wait_for_its_fence_and_one_that_stands_still_until_it_goes_on() {
        let broken = |fault, node, ended| {
            let spans = vec![span(fault, &[node], 9, 30)];
            check(&History { spans, ..history(Revoked::Presence, ended, "not_authorized") }).broken
        };
        assert_eq!((broken(Fault::Partition, 0, 19), broken(Fault::Partition, 0, 20)), (0, 1));
        assert_eq!((broken(Fault::LongPause, 0, 31), broken(Fault::LongPause, 0, 32)), (0, 1));
        assert_eq!(broken(Fault::Partition, 1, 19), 1, "another node was cut off");
    }

    #[test]
    fn a_client_that_is_let_in_afterwards_is_found() {
        for (revoked, password, broken) in
            [(new_password(), "old", 1), (new_password(), "new", 0), (Revoked::Presence, "new", 1)]
        {
            let mut history = history(revoked, 14, "normal");
            history.connections[0] = connection("a", 13, 14);
            history.members[0].password = password.into();
            assert_eq!(check(&history).broken, broken);
        }
    }

    #[test]
    fn an_event_with_another_reason_is_found() {
        assert_eq!(check(&history(Revoked::Presence, 12, "go_away")).broken, 1);
        assert_eq!(check(&history(Revoked::Presence, 12, "not_authenticated")).broken, 1);
    }

    #[test]
    fn a_node_that_closes_all_its_clients_says_no_more_than_that() {
        let told = |code, from| {
            let mut history = history(Revoked::Presence, 12, "server_internal_error");
            history.connections[0].end = End::Disconnected(code);
            let spans = vec![span(Fault::Slow, &[1], from, 20)];
            check(&History { spans, ..history }).broken
        };
        assert_eq!((told(FENCED, 5), told(0x87, 5), told(FENCED, 15)), (0, 1, 1), "only while some node is hurt");
    }

    #[test]
    fn a_client_that_nothing_concerned_and_that_is_closed_is_found() {
        let mut early = history(Revoked::Presence, 9, "not_authorized");
        assert_eq!(check(&early).broken, 1, "before anybody asked");
        early.revocations.clear();
        assert_eq!(check(&early).broken, 1);
        early.members.clear();
        assert_eq!(check(&early).broken, 1, "no member at all");
        let mut late = history(Revoked::Presence, 20, "not_authorized");
        late.connections[0] = connection("a", 18, 20);
        late.revocations[0].lifted = Some(Lifted { asked: s(15), answered: Some(s(16)) });
        assert_eq!(check(&late).broken, 1, "long after it was taken back");
        late.connections[0].granted = None;
        assert_eq!(check(&late).broken, 1);
    }
}
