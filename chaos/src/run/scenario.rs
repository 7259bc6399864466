//! What one run does, on real processes or in the simulator: its nodes, clients and faults.

use std::time::Duration;

use crate::check::Verdict;
use crate::cluster::{ClusterLayout, DiskMode};
use crate::durable::plan::StreamPlan;
use crate::load::delayed;
use crate::run::clients::ClientKind;
use crate::run::schedule::FaultKind;
use crate::{presence, shared_groups};

/// Node settings with inbox limits so high that a full inbox cannot explain a lost message, even for subscribers that
/// are offline until the end.
pub const LARGE_INBOX_SETTINGS: [&str; 2] = ["inbox.max_messages=1000000", "inbox.max_bytes=1GiB"];
/// Raises the event retention and the rate limits, so that they cannot explain a missing event or a refused valid
/// login.
pub const BASE_SETTINGS: [&str; 5] = [
    "events.max_stored=100000000",
    "events.refusal_burst=1000000",
    "events.refusal_rate=1000000",
    "access.failed_login_burst=1000000",
    "access.failed_login_rate=1000000",
];
/// Less than a command takes, so that the Raft log covers fewer events than [`Scenario::max_stored_events`].
const RAFT_LOG_BYTES_PER_STORED_EVENT: u64 = 70;
/// The promises that the probes and watchers of every run give something to compare.
const ALWAYS_REQUIRED_PROMISES: [&str; 5] = ["P1", "P2", "P5", "P6", "P8"];
/// One comparison for these takes seconds without a fault, so only a [`LONG_RUN`] is sure to make any.
const SLOWLY_CHECKED_PROMISES: [&str; 2] = ["P10", "P12"];
const LONG_RUN: Duration = Duration::from_secs(60);

/// The size of the workload between persistent sessions.
#[derive(Debug)]
pub struct StreamLoad {
    pub plan: StreamPlan,
    /// Messages per second of all publishers together.
    pub rate: u32,
    pub max_in_flight: u16,
}

/// What one run does.
#[derive(Debug)]
pub struct Scenario {
    pub duration: Duration,
    pub nodes: usize,
    pub faults: Vec<FaultKind>,
    pub clients: Vec<ClientKind>,
    pub disks: DiskMode,
    /// The factor by which there are fewer clients than in a full run.
    pub load_divisor: usize,
    /// How much later than promised a revocation may take effect, or a delayed message may arrive.
    pub slack: Duration,
    /// How many events each node keeps, if it deletes older ones.
    pub max_stored_events: Option<u64>,
    pub is_simulated: bool,
    pub streams: StreamLoad,
    /// The run fails if fewer messages of the streams are acknowledged.
    pub min_acknowledged: u64,
    /// Whether presence is configured and checked (P15).
    pub checks_presence: bool,
    /// Whether the consumers (P16) also get a declared group, and the `shared` settings.
    pub declares_shared_group: bool,
}

impl Scenario {
    /// Returns the cluster that the clients and faults need.
    pub fn layout(&self) -> ClusterLayout {
        let mut settings = BASE_SETTINGS.map(String::from).to_vec();
        if self.clients.contains(&ClientKind::Streams) || self.clients.contains(&ClientKind::Consumers) {
            settings.extend(LARGE_INBOX_SETTINGS.map(String::from));
        }
        if self.declares_shared_group {
            settings.push(shared_groups::node_setting());
        }
        if self.checks_presence {
            settings.extend(presence::node_settings());
        }
        if self.clients.contains(&ClientKind::Delayed) {
            settings.push(delayed::NODE_SETTING.to_owned());
        }
        // Later settings win.
        if let Some(max_stored) = self.max_stored_events {
            settings.push(format!("events.max_stored={max_stored}"));
            // The Raft log must be short too, or a new node would recreate all events by replaying it.
            settings.push(format!("cluster.snapshot_threshold={}B", max_stored * RAFT_LOG_BYTES_PER_STORED_EVENT));
        }
        ClusterLayout {
            size: self.nodes,
            settings,
            skewed_clocks: self.faults.contains(&FaultKind::ClockJump),
            spare_node: self.faults.contains(&FaultKind::Join),
            zones: self.faults.contains(&FaultKind::ZoneLoss),
        }
    }

    /// Returns the promises that this scenario's clients are there to test, but whose checkers compared nothing.
    pub fn unchecked_promises(&self, verdicts: &[Verdict]) -> Vec<&'static str> {
        let of_clients = self.clients.iter().filter_map(|kind| kind.required_promise());
        let mut required: Vec<&str> = of_clients.chain(ALWAYS_REQUIRED_PROMISES).collect();
        required.retain(|promise| self.duration >= LONG_RUN || !SLOWLY_CHECKED_PROMISES.contains(promise));
        let unchecked = verdicts.iter().filter(|verdict| verdict.checked == 0 && required.contains(&verdict.number()));
        unchecked.map(|verdict| verdict.promise).collect()
    }
}
