//! The record of a run: the injected faults, what the clients did and observed, and the cluster's event logs.
//!
//! It is the only input of the checkers. All times are relative to the start of the run.

pub mod command;
mod connection;
pub mod delayed;
mod event;
pub mod pipeline;
pub mod presence;
mod revocation;
pub mod shared_group;
pub mod tenant;
mod value;
mod will;

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::sync::broadcast;

pub use connection::{ConnectionRecord, ObservedEnd, RunTime};
pub use event::{InvalidEvent, LoggedEvent, LoggedEventKind, event_digest};
pub use revocation::{ClientCredentials, Revocation, RevocationLift, RevokedAccess};
pub use value::{ExpiryProbe, GracefulDisconnect, RejectedLimitChange, RetainedValue, ValueArrival, ValueComparison};
pub use will::{LiveWillWatch, RegisteredWill, WillDisposition};

use crate::durable::check::{ReceivedMessages, SentMessages};
use crate::durable::plan::StreamPlan;
use crate::history::command::CommandRecord;
use crate::history::delayed::DelayedHistory;
use crate::history::pipeline::PipelineRound;
use crate::history::presence::PresenceHistory;
use crate::history::shared_group::SharedGroupHistory;
use crate::history::tenant::TenantObservation;
use crate::load::rule::RuleHistory;
use crate::load::state_rule::StateRuleHistory;
use crate::run::schedule::{CriticalMoment, FaultKind};

/// How many moments can wait for the fault injector. It misses older ones.
const MOMENT_BACKLOG: usize = 64;

/// One injected fault, with its target nodes and times.
#[derive(Debug, Clone)]
pub struct FaultSpan {
    pub fault: FaultKind,
    /// The indexes of the target nodes.
    pub nodes: Vec<usize>,
    /// The node at the other end, if the fault cuts a single link of its target.
    pub cut_peer: Option<usize>,
    pub started_at: RunTime,
    /// When the injection ended.
    pub healed_at: RunTime,
    /// When all nodes were ready again.
    pub recovered_at: RunTime,
}

/// What is promised for a message that is published on one node for a subscriber on another.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DeliveryExpectation {
    /// It was published after the SUBACK, and must arrive.
    Live,
    /// It was published at QoS 0, right before its publisher's DISCONNECT, and must arrive.
    BeforeDisconnect,
    /// It was retained before or while the subscription was made, and must arrive as the retained or as a live message.
    RetainedAroundSubscribe,
    /// It was published to a shared subscription without a queue, and must reach the member that is not stuck.
    SharedSubscription,
    /// It was retained and acknowledged before the subscriber subscribed, and must arrive.
    Retained,
    /// Like [`Self::Retained`], for a persistent session that reconnects while the messages are being sent.
    RetainedAcrossReconnects,
    /// It was published after the UNSUBACK, and must not arrive.
    AfterUnsubscribe,
}

/// One test of whether a published message reaches a subscriber (P3).
#[derive(Debug, Clone)]
pub struct DeliveryRound {
    pub expectation: DeliveryExpectation,
    /// The topic, or a description of the messages, for reports.
    pub topic: String,
    pub subscriber_node: usize,
    pub publisher_node: usize,
    pub published_at: RunTime,
    pub ended_at: RunTime,
    pub arrived: bool,
    /// A connection was lost or a response timed out, so no delivery was promised.
    pub interrupted: bool,
}

/// A reconnect long before the session could have expired, so the session must be present (P8).
#[derive(Debug, Clone)]
pub struct SessionResumption {
    pub client_id: String,
    pub disconnected_at: RunTime,
    pub resumed_at: RunTime,
    pub session_present: bool,
}

/// The events that one subscriber of `$events/#` or one reader of the HTTP event stream received.
#[derive(Debug, Clone, Default)]
pub struct EventWatch {
    pub name: String,
    /// The `seq` after which the watch started.
    pub after: u64,
    /// Whether events may be redelivered after a reconnect, as at QoS 1.
    pub allows_duplicates: bool,
    /// `seq` and digest of each event.
    pub seen: Vec<(u64, u64)>,
}

/// One page of the list of online sessions.
#[derive(Debug, Clone, Default)]
pub struct SessionPage {
    /// The position in the event log that the page reflects.
    pub seq: u64,
    /// Client id and epoch.
    pub items: Vec<(String, u64)>,
}

/// All pages of one listing of the online sessions.
pub type SessionListing = Vec<SessionPage>;

/// One drain of a node, from the shutdown request to its exit.
#[derive(Debug, Clone)]
pub struct DrainRecord {
    pub node: usize,
    pub started_at: RunTime,
    pub exited_at: RunTime,
}

/// The result of one health probe, which connects, subscribes, publishes and receives on one node.
#[derive(Debug, Clone, Copy)]
pub struct ProbeRecord {
    pub node: usize,
    pub started_at: RunTime,
    pub ended_at: RunTime,
    pub succeeded: bool,
}

/// How long a client that stayed connected to `node` has waited for a message (P14).
#[derive(Debug, Clone, Copy)]
pub struct BystanderWait {
    pub node: usize,
    /// The node whose next live message it waited for, or `None` for the PUBACK of a stored message.
    pub source: Option<usize>,
    pub started_at: RunTime,
    pub ended_at: RunTime,
}

/// The kinds of client operations whose latency is reported.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum OperationKind {
    Connect,
    Subscribe,
    Publish,
    Retain,
    /// A publish to persistent sessions.
    Queue,
}

/// One client operation, for the latency report and the timeline.
#[derive(Debug, Clone, Copy)]
pub struct OperationRecord {
    pub kind: OperationKind,
    pub ended_at: RunTime,
    /// The time from request to acknowledgement, or `None` if the operation failed.
    pub latency: Option<Duration>,
}

/// What the publishers and subscribers with persistent sessions sent and received (P4).
#[derive(Debug)]
pub struct DurableHistory {
    /// The origin of the acknowledgement times in `sent`.
    pub started_at: RunTime,
    pub plan: StreamPlan,
    pub sent: SentMessages,
    /// What each subscriber has received.
    pub received: Vec<ReceivedMessages>,
    /// How many messages were still unacknowledged at the end, although all nodes were up.
    pub unacknowledged: usize,
}

/// A setting that the cluster acknowledged, with the value that it reports at the end of the run (P8).
#[derive(Debug, Clone)]
pub struct PersistedSetting {
    pub description: String,
    pub expected: String,
    pub actual: String,
}

/// What a client does while one of its publishes is held back.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum HeldClientSignal {
    /// A PUBREC, which is answered with a PUBREL.
    Acknowledgement,
    Ping,
    /// The socket is closed, which publishes the will.
    Close,
}

/// How long the broker took to react to a client whose publish it may be holding back (P13).
#[derive(Debug, Clone)]
pub struct HeldClientReaction {
    pub client_id: String,
    pub signal: HeldClientSignal,
    pub sent_at: RunTime,
    /// The time until the reaction came, the wait timed out, or the connection was lost.
    pub waited: Duration,
}

/// Everything that was recorded during one run.
#[derive(Debug, Default)]
pub struct RunHistory {
    /// Whether all times are virtual, so that no busy machine excuses a delay.
    pub is_simulated: bool,
    /// The injected faults.
    pub spans: Vec<FaultSpan>,
    pub operations: Vec<OperationRecord>,
    pub connections: Vec<ConnectionRecord>,
    /// The tests of whether a published message reaches a subscriber (P3).
    pub rounds: Vec<DeliveryRound>,
    pub durable: Option<DurableHistory>,
    pub wills: Vec<RegisteredWill>,
    pub resumptions: Vec<SessionResumption>,
    /// The payloads of the wills that a persistent session has received, in order of arrival.
    pub will_arrivals: Vec<String>,
    pub live_will_watches: Vec<LiveWillWatch>,
    pub watches: Vec<EventWatch>,
    pub listings: Vec<SessionListing>,
    pub drains: Vec<DrainRecord>,
    pub probes: Vec<ProbeRecord>,
    pub bystander_waits: Vec<BystanderWait>,
    /// The node and the time at which a client that wanted to stay connected was closed.
    pub bystander_closes: Vec<(usize, RunTime)>,
    /// The cluster-wide connection limit.
    pub connection_limit: u64,
    /// How many connects were refused because of the connection limit.
    pub refused_by_limit: u64,
    /// How many times a retained message was rejected because the disks were full.
    pub disk_full_count: u64,
    pub held_client_reactions: Vec<HeldClientReaction>,
    pub persisted_settings: Vec<PersistedSetting>,
    /// The credentials of the clients whose access may be revoked (P10).
    pub credentials: Vec<ClientCredentials>,
    pub revocations: Vec<Revocation>,
    /// How soon a revocation must take effect on a node that can reach the leader.
    pub max_revocation_delay: Duration,
    /// The retained values and retained wills that clients have sent (P11).
    pub values: Vec<RetainedValue>,
    /// The values that each node's observer received, in order of arrival.
    pub arrivals: Vec<ValueArrival>,
    pub comparisons: Vec<ValueComparison>,
    pub graceful_disconnects: Vec<GracefulDisconnect>,
    pub expiry_probes: Vec<ExpiryProbe>,
    pub rejected_limit_changes: Vec<RejectedLimitChange>,
    /// The per-node connection limits that were observed in force, each with the time and node of its first
    /// observation.
    pub limits_seen: BTreeMap<u64, (RunTime, usize)>,
    /// The presence events and answers, unless the run leaves out P15.
    pub presence: Option<PresenceHistory>,
    /// The shared subscriptions with a queue (P16).
    pub shared_groups: Vec<SharedGroupHistory>,
    /// The packets that clients sent without waiting (P17).
    pub pipelines: Vec<PipelineRound>,
    /// The messages that have receipts, by their unique topics (P18).
    pub commands: BTreeMap<String, CommandRecord>,
    /// What the clients of tenants, and strangers to them, have observed (P19).
    pub tenants: Vec<TenantObservation>,
    /// The delayed messages and their deliveries (P20).
    pub delayed: DelayedHistory,
    /// Descriptions of violations that clients detected on their own.
    pub findings: Vec<String>,
    /// The `seq` of each event that the file sink has written, if the run has one.
    pub sink_seqs: Option<BTreeSet<u64>>,
    pub rule: RuleHistory,
    pub state_rule: StateRuleHistory,
    /// The event log of the first node.
    pub events: Vec<LoggedEvent>,
    /// For each node, the `seq` and digest of every event in its log.
    pub logs: Vec<Vec<(u64, u64)>>,
}

/// How long something may take.
#[derive(Debug, Clone, Copy)]
pub struct TimeLimit {
    pub simulated: Duration,
    /// The limit on real processes, which share their machine with all clients.
    pub real: Duration,
}

impl RunHistory {
    /// Returns the part of `limit` that applies to this run.
    pub fn time_allowed(&self, limit: TimeLimit) -> Duration {
        if self.is_simulated { limit.simulated } else { limit.real }
    }

    /// Returns the time at which `allowed` has passed since `from`, not counting time under faults.
    ///
    /// Clock jumps do count, because the cluster needs no time to recover from them.
    pub fn deadline_excluding_faults(&self, from: RunTime, allowed: Duration) -> RunTime {
        self.deadline_excluding(from, allowed, |_| true)
    }

    /// Like [`Self::deadline_excluding_faults`], but only faults of `nodes` extend the deadline.
    pub fn deadline_on_nodes(&self, nodes: &[usize], from: RunTime, allowed: Duration) -> RunTime {
        self.deadline_excluding(from, allowed, |span| nodes.iter().any(|node| span.nodes.contains(node)))
    }

    fn deadline_excluding(&self, from: RunTime, allowed: Duration, is_excuse: impl Fn(&FaultSpan) -> bool) -> RunTime {
        let mut deadline = from + allowed;
        let mut spans: Vec<&FaultSpan> =
            self.spans.iter().filter(|span| span.fault != FaultKind::ClockJump && is_excuse(span)).collect();
        spans.sort_by_key(|span| span.started_at);
        // Spans may overlap, and their common time counts once.
        let mut counted_until = from;
        for span in spans {
            if span.recovered_at > counted_until && span.started_at < deadline {
                deadline += span.recovered_at - span.started_at.max(counted_until);
                counted_until = span.recovered_at;
            }
        }
        deadline
    }

    /// Returns whether any node had a fault between `from` and `to`. Clock jumps do not count.
    pub fn had_any_fault(&self, from: RunTime, to: RunTime) -> bool {
        self.deadline_excluding_faults(from, to.saturating_sub(from)) > to.max(from)
    }

    /// Returns whether a fault that `is_relevant` accepts affected `node` between `from` and `to`.
    pub fn had_fault(&self, node: usize, from: RunTime, to: RunTime, is_relevant: impl Fn(FaultKind) -> bool) -> bool {
        let overlaps =
            |span: &&FaultSpan| span.started_at <= to && span.recovered_at >= from && span.nodes.contains(&node);
        self.spans.iter().filter(overlaps).any(|span| is_relevant(span.fault))
    }
}

/// The shared, thread-safe [`RunHistory`] of a run in progress, with the run's clock.
pub struct RunRecorder {
    started: Instant,
    history: Mutex<RunHistory>,
    moments: broadcast::Sender<(CriticalMoment, usize)>,
    last_awaited_moment: Mutex<Option<CriticalMoment>>,
}

impl Default for RunRecorder {
    fn default() -> Self {
        Self {
            started: Instant::now(),
            history: Mutex::default(),
            moments: broadcast::Sender::new(MOMENT_BACKLOG),
            last_awaited_moment: Mutex::default(),
        }
    }
}

impl RunRecorder {
    /// Returns the time since the start of the run.
    pub fn now(&self) -> RunTime {
        self.started.elapsed()
    }

    /// Converts an `Instant` to the time since the start of the run.
    pub fn to_run_time(&self, instant: Instant) -> RunTime {
        instant.saturating_duration_since(self.started)
    }

    /// Modifies the history under its lock.
    pub fn update(&self, write: impl FnOnce(&mut RunHistory)) {
        write(&mut self.history.lock());
    }

    /// Reads the history under its lock.
    pub fn read<T>(&self, reader: impl FnOnce(&RunHistory) -> T) -> T {
        reader(&self.history.lock())
    }

    /// Records an operation that has just ended.
    pub fn record_operation(&self, kind: OperationKind, started_at: RunTime, acknowledged: bool) {
        let ended_at = self.now();
        let latency = acknowledged.then(|| ended_at - started_at);
        self.update(|history| history.operations.push(OperationRecord { kind, ended_at, latency }));
    }

    /// Lets the fault injector know that a fault of `node` would matter now.
    pub fn announce_moment(&self, moment: CriticalMoment, node: usize) {
        // Most of the time, nobody waits for one.
        let _ = self.moments.send((moment, node));
    }

    /// Returns the moment for which a fault is waiting.
    pub fn awaited_moment(&self) -> Option<CriticalMoment> {
        self.last_awaited_moment.lock().filter(|_| self.moments.receiver_count() > 0)
    }

    /// Waits until a client announces `wanted`, and returns the node.
    pub async fn wait_for_moment(&self, wanted: CriticalMoment) -> usize {
        *self.last_awaited_moment.lock() = Some(wanted);
        let mut moments = self.moments.subscribe();
        loop {
            if let Ok((moment, node)) = moments.recv().await
                && moment == wanted
            {
                return node;
            }
        }
    }

    /// Prints and records a violation that a client detected.
    pub fn record_finding(&self, finding: String) {
        eprintln!("chaos: {finding}");
        self.update(|history| history.findings.push(finding));
    }

    /// Returns the history, and leaves an empty one.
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
        let span = |from, recovered_at| FaultSpan {
            fault: FaultKind::Kill,
            nodes: vec![1],
            cut_peer: None,
            started_at: secs(from),
            healed_at: secs(recovered_at),
            recovered_at: secs(recovered_at),
        };
        let history = RunHistory { spans: vec![span(10, 20), span(22, 25)], ..RunHistory::default() };
        assert_eq!(history.deadline_excluding_faults(secs(1), secs(5)), secs(6));
        assert_eq!(history.deadline_excluding_faults(secs(8), secs(3)), secs(21));
        assert_eq!(history.deadline_excluding_faults(secs(8), secs(5)), secs(26));
        assert_eq!(history.deadline_excluding_faults(secs(15), secs(1)), secs(21));
        let clock_jump = FaultSpan { fault: FaultKind::ClockJump, ..span(10, 20) };
        assert_eq!(
            RunHistory { spans: vec![clock_jump], ..RunHistory::default() }.deadline_excluding_faults(secs(8), secs(3)),
            secs(11)
        );
        assert!(history.had_fault(1, secs(0), secs(11), |fault| fault == FaultKind::Kill));
        assert!(
            !history.had_fault(0, secs(0), secs(11), |_| true) && !history.had_fault(1, secs(0), secs(9), |_| true)
        );
    }
}
