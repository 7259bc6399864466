//! Counts how often a sink's condition has matched, and how often it could not be evaluated.
//!
//! Every node evaluates conditions, so each keeps its own totals in the registry, and a reader adds them up.

use std::error::Error;

use bytes::Bytes;
use metrics::Counter;
use parking_lot::Mutex;
use rollcall_access::registry::{entries_with_prefix, parse_value};
use rollcall_cluster::Cluster;
use rollcall_core::router::filter::FilterResult;
use rollcall_state::roster::Roster;
use rollcall_telemetry::table;
use rollcall_util::clock::wall_ms;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The registry section with [`ConditionCounts`]. Names are `SINK/NODE`.
pub const CONDITION_COUNTS_SECTION: &str = "sink-matches";

/// The results of a sink's condition on all nodes, up to 2 s ago.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct ConditionCounts {
    /// How many messages or events have matched.
    pub matched: u64,
    /// For how many the condition could not be evaluated. They were not sent.
    pub errors: u64,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_error: Option<String>,
    /// The time of that error, in milliseconds since 1970.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_error_at: Option<u64>,
}

impl ConditionCounts {
    /// Returns the sum over all nodes.
    pub(crate) fn read(roster: &Roster, sink: &str) -> Self {
        let names = entry_names(roster, sink).into_iter();
        let of_nodes = names.filter_map(|name| parse_value(roster.registry_entry(CONDITION_COUNTS_SECTION, &name)?));
        of_nodes.fold(Self::default(), Self::merge)
    }

    fn merge(self, other: Self) -> Self {
        let matched = self.matched + other.matched;
        let errors = self.errors + other.errors;
        let newest = if self.last_error_at > other.last_error_at { self } else { other };
        ConditionCounts { matched, errors, ..newest }
    }
}

/// Returns the names of a sink's entries in [`CONDITION_COUNTS_SECTION`].
pub fn entry_names(roster: &Roster, sink: &str) -> Vec<String> {
    let prefix = format!("{sink}/");
    let entries = entries_with_prefix(roster, CONDITION_COUNTS_SECTION, &prefix, None);
    entries.map(|(node, _)| format!("{prefix}{node}")).collect()
}

/// Counts the results of one condition on this node.
pub(super) struct ConditionCounter {
    unstored: Mutex<UnstoredCounts>,
    matched: Counter,
    errors: Counter,
}

#[derive(Default)]
struct UnstoredCounts {
    matched: u64,
    errors: u64,
    /// The last error and its time. It is formatted only when it is stored.
    last_error: Option<(Box<dyn Error + Send + Sync>, u64)>,
}

impl ConditionCounter {
    pub(super) fn new(sink: &str) -> Self {
        ConditionCounter {
            unstored: Mutex::default(),
            matched: table::SINK_MATCHED.counter(&[sink]),
            errors: table::SINK_CONDITION_ERRORS.counter(&[sink]),
        }
    }

    pub(super) fn add(&self, result: FilterResult) {
        match result.outcome {
            Ok(false) => {}
            Ok(true) => {
                self.matched.increment(1);
                self.unstored.lock().matched += 1;
            }
            Err(error) => {
                self.errors.increment(1);
                let mut unstored = self.unstored.lock();
                unstored.errors += 1;
                unstored.last_error = Some((error, wall_ms()));
            }
        }
    }

    /// Adds the new counts to this node's entry in the registry. If that fails, the next call does it.
    pub(super) async fn store(&self, cluster: &Cluster, sink: &str) {
        let new = {
            let UnstoredCounts { matched, errors, last_error } = &*self.unstored.lock();
            if *matched == 0 && *errors == 0 {
                return;
            }
            let (last_error, last_error_at) = last_error.as_ref().map(|(error, at)| (error.to_string(), *at)).unzip();
            ConditionCounts { matched: *matched, errors: *errors, last_error, last_error_at }
        };
        let name = format!("{sink}/{}", cluster.config().node_name);
        let before = cluster.roster().registry_entry(CONDITION_COUNTS_SECTION, &name).cloned();
        let stored: ConditionCounts = before.as_ref().and_then(parse_value).unwrap_or_default();
        let value = serde_json::to_vec(&stored.merge(new.clone())).ok().map(Bytes::from);
        if cluster.registry().compare_and_swap(CONDITION_COUNTS_SECTION, &name, before, value).await.is_ok() {
            let mut unstored = self.unstored.lock();
            unstored.matched -= new.matched;
            unstored.errors -= new.errors;
        }
    }
}
