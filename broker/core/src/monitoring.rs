//! What a node records for the admin API and the live page. Nothing here affects how a message is handled.

mod ack_timer;
mod presence_metrics;
pub mod problems;
pub mod recordings;

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use arc_swap::ArcSwap;
use rollcall_cluster::Cluster;
use rollcall_schema::node::ActivitySample;
use rollcall_telemetry::activity::ActivityHistory;

use crate::accounting::TrafficAccounting;
use ack_timer::AckTimer;
pub use presence_metrics::PresenceGroupMetrics;
use problems::ProblemScan;
use recordings::PacketRecordings;

/// The figures and recordings of one node.
pub struct NodeMonitoring {
    /// The open sockets of all listeners.
    pub open_sockets: Arc<AtomicUsize>,
    /// The samples for the charts.
    pub history: ActivityHistory,
    pub accounting: Arc<TrafficAccounting>,
    pub recordings: PacketRecordings,
    pub presence_groups: PresenceGroupMetrics,
    /// The result of the latest scan of the queues and publishers.
    pub problems: ArcSwap<ProblemScan>,
    pub(crate) ack_timer: AckTimer,
}

impl NodeMonitoring {
    pub(crate) fn new(history: ActivityHistory) -> Self {
        NodeMonitoring {
            open_sockets: Arc::default(),
            history,
            accounting: Arc::default(),
            recordings: PacketRecordings::default(),
            presence_groups: PresenceGroupMetrics::default(),
            problems: ArcSwap::default(),
            ack_timer: AckTimer::default(),
        }
    }

    /// Samples this node's activity and persists the history in `file`. Never returns.
    pub(crate) async fn run_activity_sampler(self: Arc<Self>, file: PathBuf, cluster: Cluster) {
        let node_figures = || {
            let (timed_acks, ack_time_us) = self.ack_timer.totals();
            let disk = cluster.disk_space().usage();
            ActivitySample {
                connections: self.open_sockets.load(Ordering::Relaxed) as u64,
                timed_acks,
                ack_time_us,
                queued: self.problems.load().queued,
                disk_used_bytes: disk.total_bytes.saturating_sub(disk.free_bytes),
                ..ActivitySample::default()
            }
        };
        self.history.run_sampler(file, node_figures).await;
    }

    /// Removes what is older than a minute from the traffic by client and topic. Never returns.
    pub(crate) async fn run_accounting(self: Arc<Self>) {
        self.accounting.slide_windows().await;
    }
}
