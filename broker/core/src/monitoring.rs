//! What a node records for the admin API and the live page. Nothing here affects how a message is handled.

mod presence_metrics;
pub mod recordings;

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use rollcall_telemetry::activity::ActivityHistory;

use crate::accounting::TrafficAccounting;
pub use presence_metrics::PresenceGroupMetrics;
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
}

impl NodeMonitoring {
    pub(crate) fn new(history: ActivityHistory) -> Self {
        NodeMonitoring {
            open_sockets: Arc::default(),
            history,
            accounting: Arc::default(),
            recordings: PacketRecordings::default(),
            presence_groups: PresenceGroupMetrics::default(),
        }
    }

    /// Samples this node's activity and persists the history in `file`. Never returns.
    pub(crate) async fn run_activity_sampler(self: Arc<Self>, file: PathBuf) {
        self.history.run_sampler(file, || self.open_sockets.load(Ordering::Relaxed)).await;
    }

    /// Removes what is older than a minute from the traffic by client and topic. Never returns.
    pub(crate) async fn run_accounting(self: Arc<Self>) {
        self.accounting.slide_windows().await;
    }
}
