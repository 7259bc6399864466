//! Checks P10: revoking access disconnects the affected clients, and only those.
//!
//! Once a change is acknowledged, an affected connection is closed within a second on every node that can reach the
//! leader, and when the node fences itself otherwise. Its event names the reason, and the client is not accepted again.

use std::collections::HashMap;
use std::time::Duration;

use crate::check::verdict::Verdict;
use crate::history::{
    ClientCredentials, ConnectionRecord, FaultSpan, LoggedEventKind, ObservedEnd, Revocation, RunHistory, RunTime,
};
use crate::run::schedule::FaultKind;

/// The default of `cluster.lease`: a partitioned node keeps its connections for this long.
const NODE_LEASE: Duration = Duration::from_secs(7);
/// How long a disconnect may wait for a leader before it is logged. If its node dies meanwhile, the event names that
/// death instead.
const MAX_EVENT_DELAY: Duration = Duration::from_secs(5);
/// The DISCONNECT reason code that a node sends to all its clients when it fences itself.
const FENCED_REASON_CODE: u8 = 0x80;
/// The disconnect reasons that only a revocation may cause.
const REVOCATION_REASONS: [&str; 2] = ["not_authenticated", "not_authorized"];

/// Checks the deadline and the reason of every revocation, and that no client is disconnected without one.
pub fn check(history: &RunHistory) -> Verdict {
    let mut verdict = Verdict::new("P10 revocation is live");
    let cases = collect_cases(history);
    for case in &cases {
        case.check_disconnect_deadline(&mut verdict);
        case.check_event_reason(&mut verdict);
    }
    let by_client: HashMap<&str, &RevocationCase<'_>> =
        cases.iter().map(|case| (case.connection.client_id.as_str(), case)).collect();
    for event in history.events.iter().filter(|event| REVOCATION_REASONS.contains(&event.reason.as_str())) {
        // A client without recorded credentials has no access that could be revoked.
        let case = by_client.get(event.client.as_str());
        verdict.expect(case.is_some_and(|case| case.has_cause(&event.reason)), || {
            let known = case.map(|case| case.describe()).unwrap_or_default();
            format!("{} was disconnected without a revocation ({}) {known}", event.client, event.reason)
        });
    }
    verdict
}

/// Returns the times from the acknowledgement of a revocation to the resulting disconnects: first on nodes that could
/// reach the leader, then on all others.
pub fn disconnect_latencies(history: &RunHistory) -> [Vec<Duration>; 2] {
    let mut disconnect_latencies = [Vec::new(), Vec::new()];
    for case in collect_cases(history) {
        let ended_at = case.connection.ended_at;
        if let Some(acknowledged_at) = case.revocation_in_force().and_then(|revocation| revocation.acknowledged_at) {
            let had_leader_contact = case.had_leader_contact(acknowledged_at.min(ended_at), ended_at);
            disconnect_latencies[usize::from(!had_leader_contact)].push(ended_at.saturating_sub(acknowledged_at));
        }
    }
    disconnect_latencies
}

/// One connection, with all revocations of the user that it logged in as.
struct RevocationCase<'a> {
    history: &'a RunHistory,
    connection: &'a ConnectionRecord,
    credentials: &'a ClientCredentials,
    revocations: Vec<&'a Revocation>,
    /// The reason that the event log actually gives for this connection's end, or `None` if it has no disconnect event.
    logged_reason: Option<&'a str>,
}

fn collect_cases(history: &RunHistory) -> Vec<RevocationCase<'_>> {
    let mut revocations_by_user: HashMap<&str, Vec<&Revocation>> = HashMap::new();
    for revocation in &history.revocations {
        revocations_by_user.entry(&revocation.username).or_default().push(revocation);
    }
    let disconnects = history.events.iter().filter(|event| event.kind == LoggedEventKind::Disconnected);
    let reasons: HashMap<&str, &str> =
        disconnects.map(|event| (event.client.as_str(), event.reason.as_str())).collect();
    let credentials_by_client: HashMap<&str, &ClientCredentials> =
        history.credentials.iter().map(|member| (member.client_id.as_str(), member)).collect();
    let mut cases = Vec::new();
    for connection in &history.connections {
        if let Some(&credentials) = credentials_by_client.get(connection.client_id.as_str()) {
            let revocations = revocations_by_user.get(credentials.username.as_str()).cloned().unwrap_or_default();
            cases.push(RevocationCase {
                history,
                connection,
                credentials,
                revocations,
                logged_reason: reasons.get(connection.client_id.as_str()).copied(),
            });
        }
    }
    cases
}

impl RevocationCase<'_> {
    fn check_disconnect_deadline(&self, verdict: &mut Verdict) {
        let connection = self.connection;
        let Some(granted_at) = connection.granted_at else { return };
        for revocation in
            self.revocations.iter().filter(|revocation| revocation.must_disconnect(connection, self.credentials))
        {
            let Some(acknowledged_at) =
                revocation.acknowledged_at.filter(|acknowledged_at| *acknowledged_at <= connection.ended_at)
            else {
                continue;
            };
            let lifted = revocation.lifted.map(|lifted| lifted.requested_at);
            let is_in_force_at = |at: RunTime| lifted.is_none_or(|lifted| lifted > at);
            if connection.requested_at > self.deadline(acknowledged_at) {
                if is_in_force_at(granted_at) {
                    verdict.expect(false, || format!("{} was accepted despite {revocation:?}", self.describe()));
                }
                continue;
            }
            let deadline = self.deadline(acknowledged_at.max(granted_at));
            if is_in_force_at(deadline) {
                verdict.expect(connection.ended_at <= deadline, || {
                    format!(
                        "{} should have been disconnected by {deadline:.1?} because of {revocation:?}",
                        self.describe()
                    )
                });
            }
        }
    }

    fn check_event_reason(&self, verdict: &mut Verdict) {
        let by_broker = matches!(self.connection.end, ObservedEnd::BrokerClosed | ObservedEnd::BrokerDisconnect(_));
        let Some(revocation) = self.revocation_in_force().filter(|_| by_broker) else { return };
        if self.had_leader_contact(revocation.requested_at, self.connection.ended_at + MAX_EVENT_DELAY)
            && !self.was_fenced()
        {
            verdict.expect(self.logged_reason.is_some_and(|reason| REVOCATION_REASONS.contains(&reason)), || {
                format!(
                    "{} was disconnected by {revocation:?}, but its event has the reason {:?}",
                    self.describe(),
                    self.logged_reason
                )
            });
        }
    }

    /// Returns whether the node fenced itself, possibly because the leader was the faulty node. It then closes all
    /// connections, and their events name no revocation.
    fn was_fenced(&self) -> bool {
        let overlaps_end = |span: &FaultSpan| {
            !span.fault.is_harmless_to_nodes()
                && span.started_at <= self.connection.ended_at
                && span.recovered_at >= self.connection.ended_at
        };
        self.connection.end == ObservedEnd::BrokerDisconnect(FENCED_REASON_CODE)
            && self.history.spans.iter().any(overlaps_end)
    }

    /// Returns the revocation that applied to this connection when it ended.
    fn revocation_in_force(&self) -> Option<&Revocation> {
        let connection = self.connection;
        let granted_at = self.connection.granted_at?;
        let in_force = |revocation: &&&Revocation| {
            let was_connected = granted_at.max(revocation.requested_at) <= connection.ended_at;
            was_connected
                && revocation.must_disconnect(connection, self.credentials)
                && revocation.lifted.is_none_or(|lifted| lifted.requested_at > connection.ended_at)
        };
        self.revocations.iter().find(in_force).copied()
    }

    /// Returns whether some revocation justifies a disconnect or refusal with `reason`.
    fn has_cause(&self, reason: &str) -> bool {
        let connection = self.connection;
        self.revocations.iter().filter(|revocation| revocation.revoked.disconnect_reason() == reason).any(
            |revocation| {
                let lifted_at = revocation.lifted.and_then(|lifted| lifted.acknowledged_at);
                revocation.requested_at <= connection.ended_at
                    && lifted_at.is_none_or(|lifted_at| {
                        connection.requested_at <= lifted_at + self.history.max_revocation_delay
                    })
                    && revocation.may_disconnect(connection, self.credentials)
            },
        )
    }

    /// Returns the time by which this connection's node must have enforced a change that was acknowledged at
    /// `acknowledged_at`.
    fn deadline(&self, acknowledged_at: RunTime) -> RunTime {
        let within = self.history.max_revocation_delay;
        let mut deadline = acknowledged_at + within;
        for span in self
            .history
            .spans
            .iter()
            .filter(|span| span.recovered_at > acknowledged_at && affects_node(span, self.connection.node))
        {
            if span.started_at < deadline {
                deadline = deadline.max(acknowledged_at + NODE_LEASE + within);
                // A paused node cannot notice that its lease has expired until it resumes.
                let is_paused = matches!(span.fault, FaultKind::Pause | FaultKind::LongPause);
                deadline = deadline.max(if is_paused { span.healed_at + within } else { RunTime::ZERO });
            }
        }
        deadline
    }

    /// Returns whether no fault affected this connection's node between `from` and `to`.
    fn had_leader_contact(&self, from: RunTime, to: RunTime) -> bool {
        let overlaps = |span: &FaultSpan| span.started_at <= to && span.recovered_at >= from;
        !self.history.spans.iter().any(|span| overlaps(span) && affects_node(span, self.connection.node))
    }

    fn describe(&self) -> String {
        let ConnectionRecord { client_id, node, requested_at, granted_at, ended_at, end, .. } = self.connection;
        format!("{client_id} at node-{node}, {requested_at:.2?} ({granted_at:.2?}) to {ended_at:.2?} ({end:?})")
    }
}

/// Returns whether the fault may have cut `node` off from the leader.
fn affects_node(span: &FaultSpan, node: usize) -> bool {
    let keeps_contact =
        span.fault.is_harmless_to_nodes() || matches!(span.fault, FaultKind::Slow | FaultKind::Distance);
    !keeps_contact && (span.nodes.contains(&node) || span.cut_peer == Some(node))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::check::fixtures::{connection, event, fault_span, secs};
    use crate::history::{LoggedEvent, RevocationLift, RevokedAccess};

    /// Builds a history with a revocation that was requested at 10 s and acknowledged at 11 s, and a client that
    /// connected at 5 s.
    fn history(revoked: RevokedAccess, ended_at: u64, reason: &str) -> RunHistory {
        let revocation = Revocation {
            username: "u".into(),
            revoked,
            requested_at: secs(10),
            acknowledged_at: Some(secs(11)),
            lifted: None,
        };
        let member = ClientCredentials { client_id: "a".into(), username: "u".into(), password: "old".into() };
        let disconnect = LoggedEvent { reason: reason.into(), ..event(1, LoggedEventKind::Disconnected, "a", 1) };
        RunHistory {
            revocations: vec![revocation],
            credentials: vec![member],
            connections: vec![ConnectionRecord {
                end: ObservedEnd::BrokerDisconnect(0x87),
                ..connection("a", 5, ended_at)
            }],
            events: vec![disconnect],
            max_revocation_delay: secs(1),
            ..RunHistory::default()
        }
    }

    fn password_change() -> RevokedAccess {
        RevokedAccess::Login { password: Some("new".into()) }
    }

    #[test]
    fn timely_disconnect_with_matching_reason_passes() {
        assert_eq!(check(&history(password_change(), 12, "not_authenticated")).violations, 0);
        assert_eq!(check(&history(RevokedAccess::Connect, 12, "not_authorized")).violations, 0);
        assert_eq!(
            disconnect_latencies(&history(RevokedAccess::Connect, 12, "not_authorized")),
            [vec![secs(1)], vec![]]
        );
        assert_eq!(check(&history(RevokedAccess::Subscriptions, 30, "normal")).violations, 0, "it has no subscription");
    }

    #[test]
    fn surviving_connection_is_a_violation_unless_revocation_was_lifted_or_unacknowledged() {
        for revoked in [password_change(), RevokedAccess::Login { password: None }, RevokedAccess::Connect] {
            let mut history = history(revoked, 13, "normal");
            history.connections[0].end = ObservedEnd::ClientDisconnect;
            assert_eq!(check(&history).violations, 1);
            history.revocations[0].lifted = Some(RevocationLift { requested_at: secs(12), acknowledged_at: None });
            assert_eq!(check(&history).violations, 0);
            history.revocations[0].lifted = None;
            history.revocations[0].acknowledged_at = None;
            assert_eq!(check(&history).violations, 0);
        }
        let mut follower = history(RevokedAccess::Subscriptions, 13, "not_authorized");
        follower.connections[0].subscribed = vec![("t".into(), true)];
        assert_eq!(check(&follower).violations, 1);
    }

    #[test]
    fn deadline_is_extended_for_partitioned_and_paused_nodes() {
        let violations = |fault, node, ended_at| {
            let spans = vec![fault_span(fault, &[node], 9, 30)];
            check(&RunHistory { spans, ..history(RevokedAccess::Connect, ended_at, "not_authorized") }).violations
        };
        assert_eq!((violations(FaultKind::Partition, 0, 19), violations(FaultKind::Partition, 0, 20)), (0, 1));
        assert_eq!((violations(FaultKind::LongPause, 0, 31), violations(FaultKind::LongPause, 0, 32)), (0, 1));
        assert_eq!(violations(FaultKind::Partition, 1, 19), 1, "another node was cut off");
    }

    #[test]
    fn deadline_is_extended_only_for_the_ends_of_a_cut_link() {
        let violations = |peer| {
            let spans = vec![FaultSpan { cut_peer: Some(peer), ..fault_span(FaultKind::CutFromLeader, &[1], 9, 30) }];
            check(&RunHistory { spans, ..history(RevokedAccess::Connect, 13, "not_authorized") }).violations
        };
        assert_eq!((violations(0), violations(2)), (0, 1));
    }

    #[test]
    fn connect_accepted_after_revocation_is_a_violation() {
        for (revoked, password, violations) in
            [(password_change(), "old", 1), (password_change(), "new", 0), (RevokedAccess::Connect, "new", 1)]
        {
            let mut history = history(revoked, 14, "normal");
            history.connections[0] = connection("a", 13, 14);
            history.credentials[0].password = password.into();
            assert_eq!(check(&history).violations, violations);
        }
    }

    #[test]
    fn event_with_wrong_reason_is_a_violation() {
        assert_eq!(check(&history(RevokedAccess::Connect, 12, "go_away")).violations, 1);
        assert_eq!(check(&history(RevokedAccess::Connect, 12, "not_authenticated")).violations, 1);
    }

    #[test]
    fn fenced_node_need_not_report_the_revocation_reason() {
        let violations = |code, from| {
            let mut history = history(RevokedAccess::Connect, 12, "server_internal_error");
            history.connections[0].end = ObservedEnd::BrokerDisconnect(code);
            let spans = vec![fault_span(FaultKind::Slow, &[1], from, 20)];
            check(&RunHistory { spans, ..history }).violations
        };
        assert_eq!(
            (violations(FENCED_REASON_CODE, 5), violations(0x87, 5), violations(FENCED_REASON_CODE, 15)),
            (0, 1, 1),
            "only while some node has a fault"
        );
    }

    #[test]
    fn disconnect_without_matching_revocation_is_a_violation() {
        let mut early = history(RevokedAccess::Connect, 9, "not_authorized");
        assert_eq!(check(&early).violations, 1, "before the revocation was requested");
        early.revocations.clear();
        assert_eq!(check(&early).violations, 1);
        early.credentials.clear();
        assert_eq!(check(&early).violations, 1, "no credentials were recorded");
        let mut late = history(RevokedAccess::Connect, 20, "not_authorized");
        late.connections[0] = connection("a", 18, 20);
        late.revocations[0].lifted = Some(RevocationLift { requested_at: secs(15), acknowledged_at: Some(secs(16)) });
        assert_eq!(check(&late).violations, 1, "long after it was lifted");
        late.connections[0].granted_at = None;
        assert_eq!(check(&late).violations, 1);
    }
}
