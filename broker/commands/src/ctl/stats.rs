//! The cluster's totals, under the labels of the live page. `ctl status` and `rollcall top` show them.

use rollcall_api::cluster::ClusterStatusView;
use rollcall_api::stats::ClusterTotals;

use crate::terminal::{format_bytes, format_value};

/// Not "Offline", which in presence also counts the clients that have no session.
const DISCONNECTED_LABEL: &str = "Disconnected sessions";

/// Returns the label and the formatted value of each total.
///
/// Without `stats`, which the node may be unable to collect, only the numbers of clients are returned.
pub(crate) fn cluster_totals(
    stats: Option<&ClusterTotals>,
    cluster: &ClusterStatusView,
) -> Vec<(&'static str, String)> {
    let Some(stats) = stats else {
        let disconnected = (cluster.sessions as u64).saturating_sub(cluster.connections);
        return vec![("Online", cluster.connections.to_string()), (DISCONNECTED_LABEL, disconnected.to_string())];
    };
    let count = |count: u64| if stats.stale { "unknown".to_owned() } else { count.to_string() };
    let byte_rate = |per_second: f64| format!("{}/s", format_bytes(per_second.round() as u64));
    vec![
        ("Online", count(stats.online)),
        (DISCONNECTED_LABEL, count(stats.offline)),
        ("Subscriptions", count(stats.subscriptions)),
        ("Retained", count(stats.retained)),
        ("Messages in", format_rate(stats.messages_in_per_second)),
        ("Messages out", format_rate(stats.messages_out_per_second)),
        ("Bytes in", byte_rate(stats.bytes_in_per_second)),
        ("Bytes out", byte_rate(stats.bytes_out_per_second)),
        ("Queued", count(stats.queued)),
        ("Dropped", format!("{}/min", stats.dropped_last_minute)),
    ]
}

/// Formats a number of messages per second. Low rates have a decimal place, so that they do not look like zero.
pub(crate) fn format_rate(per_second: f64) -> String {
    let decimals = usize::from(per_second > 0.0 && per_second < 10.0);
    format!("{per_second:.decimals$}/s")
}

/// Returns a warning if a response lacks the numbers of nodes that did not respond.
pub(crate) fn missing_nodes_warning(nodes: &[String]) -> Option<String> {
    (!nodes.is_empty())
        .then(|| format!("warning: the numbers are incomplete: no response from {}", format_value(nodes)))
}

#[cfg(test)]
mod tests {
    use rollcall_api::lenient::from_value;
    use serde_json::json;

    use super::*;

    #[test]
    fn totals_without_stats_are_the_numbers_of_clients() {
        let totals = cluster_totals(None, &from_value(&json!({ "connections": 3, "sessions": 4 })).unwrap());
        assert_eq!(totals, [("Online", "3".to_owned()), ("Disconnected sessions", "1".to_owned())]);
    }

    #[test]
    fn low_rate_is_not_rounded_to_zero() {
        assert_eq!([0.0, 0.2, 1234.4].map(format_rate), ["0/s", "0.2/s", "1234/s"]);
    }
}
