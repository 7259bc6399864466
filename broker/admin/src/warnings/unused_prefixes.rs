//! Warns about clients that use `$delayed/` or `$queue/` on a listener where those are ordinary topics.

use rollcall_api::warnings::WarningKind;
use rollcall_cluster::Cluster;
use rollcall_core::accounting::unused_prefixes::{PrefixUse, UnusedPrefixes};
use rollcall_sinks::template::escape_disallowed_characters;

use super::sources::WarningSources;
use super::warning::ClusterWarning;
use super::{NODE_REPORT_QUERY, NodeReport};

const MAX_SHOWN_CHARS: usize = 200;

/// Returns at most one warning for each prefix, about the clients of this node.
pub(super) async fn unused_prefix_warnings(
    sources: &WarningSources,
    cluster: &Cluster,
    prefixes: &UnusedPrefixes,
) -> Vec<ClusterWarning> {
    let delayed = prefixes.unmatched_delayed().map(|used| {
        let (topic, listener) = describe(&used);
        let text = format!(
            "a message for {topic} has reached nobody, because that is an ordinary topic. To delay such messages, set \
             listeners.{listener}.delayed_publishing = true, and let the client reconnect"
        );
        warning_about(used, text)
    });
    let queue = queue_subscription_without_publisher(sources, cluster, prefixes).await.map(|used| {
        let (filter, listener) = describe(&used);
        let text = format!(
            "the subscription {filter} gets nothing, because that is an ordinary filter and nobody publishes there. To make it \
             a shared subscription, set listeners.{listener}.queue_subscriptions = true, and let the client subscribe again"
        );
        warning_about(used, text)
    });
    delayed.into_iter().chain(queue).collect()
}

async fn queue_subscription_without_publisher(
    sources: &WarningSources,
    cluster: &Cluster,
    prefixes: &UnusedPrefixes,
) -> Option<PrefixUse> {
    let subscription = prefixes.queue_subscription(&cluster.roster()).filter(|_| !prefixes.has_queue_publisher())?;
    // A message for a persistent session is routed only on the node of its publisher.
    let reports = NODE_REPORT_QUERY.send_to_all(cluster, async { NodeReport::local(sources) }).await;
    if reports.is_ok_and(|reports| reports.responses.iter().any(|report| report.has_queue_publisher)) {
        prefixes.record_queue_publisher();
        return None;
    }
    Some(subscription)
}

/// Returns the topic in a form that is safe to show, and the name of the listener.
fn describe(used: &PrefixUse) -> (String, &str) {
    let topic = escape_disallowed_characters(used.topic.chars().take(MAX_SHOWN_CHARS).collect());
    (topic, used.listener.as_deref().unwrap_or("NAME"))
}

fn warning_about(used: PrefixUse, text: String) -> ClusterWarning {
    let clientid = used.listener.map(|_| used.client_id.to_string());
    ClusterWarning { clientid, ..ClusterWarning::new(WarningKind::PrefixOff, text) }
}
