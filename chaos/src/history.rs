//! What happened in a run: what was done to the cluster, what clients did and saw, and what the cluster tells of it. The
//! checkers read nothing else. All times count from the beginning of the run.

mod connection;
mod event;
mod revocation;
mod value;

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

pub use connection::{RunTime, ConnectionRecord, ObservedEnd};
pub use event::{LoggedEvent, LoggedEventKind, event_digest};
pub use revocation::{RevocationLift, ClientCredentials, Revocation, RevokedAccess};
pub use value::{ValueArrival, ValueComparison, GracefulDisconnect, ExpiryProbe, RejectedLimitChange, RetainedValue};

use crate::durable::check::{ReceivedMessages, SentMessages};
use crate::durable::plan::StreamPlan;
use crate::run::schedule::FaultKind;

/// One fault.
#[derive(Debug, Clone)]
pub struct FaultSpan {
    pub fault: FaultKind,
    /// Those it was done to.
    pub nodes: Vec<usize>,
    pub started_at: RunTime,
    /// When what had been done was undone.
    pub healed_at: RunTime,
    /// When all nodes were ready again.
    pub recovered_at: RunTime,
}

/// What is promised of a message that is published at one node for a subscriber at another.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DeliveryExpectation {
    /// It was published after the SUBACK.
    Live,
    /// It was published at QoS 0, right before its publisher's DISCONNECT.
    BeforeDisconnect,
    /// It was published for a shared subscription, one member of which was stuck, after the SUBACK of the other.
    SharedSubscription,
    /// It was retained, and acknowledged, before the subscriber came.
    Retained,
    /// It was published after the UNSUBACK and must not come.
    AfterUnsubscribe,
}

#[derive(Debug, Clone)]
pub struct DeliveryRound {
    pub expectation: DeliveryExpectation,
    pub topic: String,
    /// Node of the subscriber.
    pub subscriber_node: usize,
    /// Node of the publisher.
    pub publisher_node: usize,
    pub published_at: RunTime,
    /// When the round was over.
    pub ended_at: RunTime,
    pub arrived: bool,
    /// A connection was lost, or an answer did not come: nothing was promised.
    pub interrupted: bool,
}

/// How the connection of a client with a will ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WillDisposition {
    /// The client took the will back by its DISCONNECT; whether that arrived, only the events tell.
    Withdrawn,
    /// Without a DISCONNECT, or with one that asks for the will; also when the broker or its death ended it.
    Ungraceful,
    /// Without a DISCONNECT, and the session was taken up again well within the delay.
    Resumed,
    /// Nobody can say: its CONNACK did not come, or the session was taken up again about when the delay ran out.
    Unknown,
}

/// A session taken up again long before it could have expired.
#[derive(Debug, Clone)]
pub struct SessionResumption {
    pub client_id: String,
    pub disconnected_at: RunTime,
    pub resumed_at: RunTime,
    pub session_present: bool,
}

#[derive(Debug, Clone)]
pub struct WillRecord {
    /// The payload of the will, which no other has.
    pub token: String,
    pub client_id: String,
    pub peer: String,
    pub disposition: WillDisposition,
    pub ended_at: RunTime,
}

/// What one subscriber of `$events/#` or one reader of the stream saw.
#[derive(Debug, Clone, Default)]
pub struct EventWatch {
    pub name: String,
    /// What it had asked to begin after.
    pub after: u64,
    /// It may have some again after a break: QoS 1.
    pub allows_duplicates: bool,
    /// `seq` and digest of each event.
    pub seen: Vec<(u64, u64)>,
}

#[derive(Debug, Clone, Default)]
pub struct SessionPage {
    pub seq: u64,
    /// Client id and epoch.
    pub items: Vec<(String, u64)>,
}

/// What one listing of all who are online told, from its first page to its last.
pub type SessionListing = Vec<SessionPage>;

#[derive(Debug, Clone)]
pub struct DrainRecord {
    pub node: usize,
    pub started_at: RunTime,
    pub exited_at: RunTime,
}

/// One round of a client that does a little of everything at one node.
#[derive(Debug, Clone, Copy)]
pub struct ProbeRecord {
    pub node: usize,
    pub started_at: RunTime,
    pub ended_at: RunTime,
    pub succeeded: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum OperationKind {
    Connect,
    Subscribe,
    Publish,
    Retain,
    Queue,
}

#[derive(Debug, Clone, Copy)]
pub struct OperationRecord {
    pub kind: OperationKind,
    pub ended_at: RunTime,
    /// From asking to the answer; `None` if none came.
    pub latency: Option<Duration>,
}

/// The streams between persistent sessions.
#[derive(Debug)]
pub struct DurableHistory {
    /// What the times of acknowledgements count from.
    pub started_at: RunTime,
    pub plan: StreamPlan,
    pub sent: SentMessages,
    /// What each subscriber has received.
    pub received: Vec<ReceivedMessages>,
    /// Messages that publishers waited for in vain, all nodes being there.
    pub unacknowledged: usize,
}

/// What the cluster has promised to remember, and what it says of it in the end.
#[derive(Debug, Clone)]
pub struct PersistedSetting {
    pub description: String,
    pub expected: String,
    pub actual: String,
}

#[derive(Debug, Default)]
pub struct RunHistory {
    pub spans: Vec<FaultSpan>,
    pub operations: Vec<OperationRecord>,
    pub connections: Vec<ConnectionRecord>,
    pub rounds: Vec<DeliveryRound>,
    pub durable: Option<DurableHistory>,
    pub wills: Vec<WillRecord>,
    pub resumptions: Vec<SessionResumption>,
    /// The payloads of the wills that came, in their order.
    pub will_arrivals: Vec<String>,
    pub watches: Vec<EventWatch>,
    pub listings: Vec<SessionListing>,
    pub drains: Vec<DrainRecord>,
    pub probes: Vec<ProbeRecord>,
    /// The cluster's limit of connections.
    pub connection_limit: u64,
    pub refused_by_limit: u64,
    /// How often somebody had retained as much as the disks would take.
    pub disk_full_count: u64,
    pub persisted_settings: Vec<PersistedSetting>,
    pub members: Vec<ClientCredentials>,
    pub revocations: Vec<Revocation>,
    /// How soon a revocation has its effect on a node that is in touch with the leader.
    pub max_revocation_delay: Duration,
    pub values: Vec<RetainedValue>,
    /// What came to the subscribers that stay at their nodes.
    pub arrivals: Vec<ValueArrival>,
    pub comparisons: Vec<ValueComparison>,
    pub graceful_disconnects: Vec<GracefulDisconnect>,
    pub expiry_probes: Vec<ExpiryProbe>,
    pub rejected_limit_changes: Vec<RejectedLimitChange>,
    /// The limits for each node that were seen in force, each with when and where it was first.
    pub limits_seen: BTreeMap<u64, (RunTime, usize)>,
    /// What clients saw that no broker may do, in words.
    pub findings: Vec<String>,
    /// The log as the first node tells it.
    pub events: Vec<LoggedEvent>,
    /// `seq` and digest of each event, as each node tells them.
    pub logs: Vec<Vec<(u64, u64)>>,
}

impl RunHistory {
    /// When so much time without a fault has passed. A wrong clock is nothing that a cluster needs time for.
    pub fn deadline_excluding_faults(&self, from: RunTime, allowed: Duration) -> RunTime {
        let mut deadline = from + allowed;
        let mut spans: Vec<&FaultSpan> = self.spans.iter().filter(|span| span.fault != FaultKind::ClockJump).collect();
        spans.sort_by_key(|span| span.started_at);
        for span in spans {
            if span.recovered_at > from && span.started_at < deadline {
                deadline += span.recovered_at - span.started_at.max(from);
            }
        }
        deadline
    }

    /// Whether a fault of one of these kinds was done to the node in between.
    pub fn had_fault(&self, node: usize, from: RunTime, to: RunTime, is_relevant: impl Fn(FaultKind) -> bool) -> bool {
        let overlaps = |span: &&FaultSpan| span.started_at <= to && span.recovered_at >= from && span.nodes.contains(&node);
        self.spans.iter().filter(overlaps).any(|span| is_relevant(span.fault))
    }
}

/// Where everybody writes down what happens.
pub struct RunRecorder {
    started: Instant,
    history: Mutex<RunHistory>,
}

impl Default for RunRecorder {
    fn default() -> Self {
        Self { started: Instant::now(), history: Mutex::default() }
    }
}

impl RunRecorder {
    pub fn now(&self) -> RunTime {
        self.started.elapsed()
    }

    pub fn to_run_time(&self, instant: Instant) -> RunTime {
        instant.saturating_duration_since(self.started)
    }

    pub fn update(&self, write: impl FnOnce(&mut RunHistory)) {
        write(&mut self.history.lock());
    }

    pub fn read<T>(&self, read: impl FnOnce(&RunHistory) -> T) -> T {
        read(&self.history.lock())
    }

    /// An operation that was begun then and has ended now.
    pub fn record_operation(&self, kind: OperationKind, started_at: RunTime, acknowledged: bool) {
        let ended_at = self.now();
        let latency = acknowledged.then(|| ended_at - started_at);
        self.update(|history| history.operations.push(OperationRecord { kind, ended_at, latency }));
    }

    pub fn record_finding(&self, finding: String) {
        eprintln!("chaos: {finding}");
        self.update(|history| history.findings.push(finding));
    }

    pub fn take(&self) -> RunHistory {
        std::mem::take(&mut self.history.lock())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn deadline_is_extended_by_time_under_faults() {
        let secs = Duration::from_secs;
        let span =
            |from, over| FaultSpan { fault: FaultKind::Kill, nodes: vec![1], started_at: secs(from), healed_at: secs(over), recovered_at: secs(over) };
        let history = RunHistory { spans: vec![span(10, 20), span(22, 25)], ..RunHistory::default() };
        assert_eq!(history.deadline_excluding_faults(secs(1), secs(5)), secs(6));
        assert_eq!(history.deadline_excluding_faults(secs(8), secs(3)), secs(21));
        assert_eq!(history.deadline_excluding_faults(secs(8), secs(5)), secs(26));
        assert_eq!(history.deadline_excluding_faults(secs(15), secs(1)), secs(21));
        let clock_jump = FaultSpan { fault: FaultKind::ClockJump, ..span(10, 20) };
        assert_eq!(RunHistory { spans: vec![clock_jump], ..RunHistory::default() }.deadline_excluding_faults(secs(8), secs(3)), secs(11));
        assert!(history.had_fault(1, secs(0), secs(11), |fault| fault == FaultKind::Kill));
        assert!(!history.had_fault(0, secs(0), secs(11), |_| true) && !history.had_fault(1, secs(0), secs(9), |_| true));
    }
}
