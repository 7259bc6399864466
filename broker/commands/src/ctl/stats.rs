//! The cluster's totals, under the labels of the live page. `ctl status` and `rollcall top` show them.

use serde_json::Value;

use crate::terminal::{format_bytes, format_value};

/// Not "Offline", which in presence also counts the clients that have no session.
const DISCONNECTED_LABEL: &str = "Disconnected sessions";

/// Returns the label and the formatted value of each total.
///
/// `stats` is the response of `GET /api/v1/stats`. If it is null, because the node is too old to have that route, only
/// the numbers of clients are returned, from the response `cluster`.
pub(crate) fn cluster_totals(stats: &Value, cluster: &Value) -> Vec<(&'static str, String)> {
    if stats.is_null() {
        let [online, sessions] = ["connections", "sessions"].map(|name| cluster[name].as_u64().unwrap_or_default());
        return vec![("Online", online.to_string()), (DISCONNECTED_LABEL, sessions.saturating_sub(online).to_string())];
    }
    let count = |name: &str| if stats["stale"] == true { "unknown".to_owned() } else { format_value(&stats[name]) };
    let rate = |name: &str| stats[name].as_f64().unwrap_or_default();
    let byte_rate = |name: &str| format!("{}/s", format_bytes(rate(name).round() as u64));
    vec![
        ("Online", count("online")),
        (DISCONNECTED_LABEL, count("offline")),
        ("Subscriptions", count("subscriptions")),
        ("Retained", count("retained")),
        ("Messages in", format_rate(rate("messages_in_per_second"))),
        ("Messages out", format_rate(rate("messages_out_per_second"))),
        ("Bytes in", byte_rate("bytes_in_per_second")),
        ("Bytes out", byte_rate("bytes_out_per_second")),
        ("Queued", count("queued")),
        ("Dropped", format!("{}/min", stats["dropped_last_minute"])),
    ]
}

/// Formats a number of messages per second. Low rates have a decimal place, so that they do not look like zero.
pub(crate) fn format_rate(per_second: f64) -> String {
    let decimals = usize::from(per_second > 0.0 && per_second < 10.0);
    format!("{per_second:.decimals$}/s")
}

/// Returns a warning if a response lacks the numbers of nodes that did not respond.
pub(crate) fn missing_nodes_warning(response: &Value) -> Option<String> {
    let nodes = &response["missing_nodes"];
    nodes.get(0).map(|_| format!("warning: the numbers are incomplete: no response from {}", format_value(nodes)))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn older_node_has_only_the_numbers_of_clients() {
        let totals = cluster_totals(&Value::Null, &json!({ "connections": 3, "sessions": 4 }));
        assert_eq!(totals, [("Online", "3".to_owned()), ("Disconnected sessions", "1".to_owned())]);
    }

    #[test]
    fn low_rate_is_not_rounded_to_zero() {
        assert_eq!([0.0, 0.2, 1234.4].map(format_rate), ["0/s", "0.2/s", "1234/s"]);
    }
}
