//! The ordinary subscriptions to `$queue/FILTER` that a session has from a listener without `queue_subscriptions`.

use rollcall_proto::topic::{QUEUE_PREFIX, TopicFilter};

use super::client::ClientState;

/// Notes such a subscription of a resumed session, whose client need not subscribe again.
pub(super) fn record_inherited_queue_filters(client: &ClientState) {
    let listener = &client.listener;
    let client_id = client.session.client_id();
    let roster = listener.cluster.roster();
    for filter in roster.sessions().get(client_id).into_iter().flat_map(|session| session.subscriptions.keys()) {
        listener.monitoring.accounting.unused_prefixes.record_subscription(
            &listener.access.listener,
            client_id,
            filter,
        );
    }
}

/// Removes the ordinary subscription to `$queue/FILTER` when the client names the shared one that this stands for now. The client
/// could not remove it any more.
pub(super) fn remove_ordinary_queue_filter(client: &mut ClientState, full_filter: &str) {
    let Some(ordinary) = ordinary_form(client, full_filter) else { return };
    let roster = client.listener.cluster.roster();
    let session = roster.sessions().get(client.session.client_id());
    let exists = session.is_some_and(|session| session.subscriptions.get(ordinary.as_str()).is_some());
    drop(roster);
    if exists {
        client.revoke_subscriptions(vec![ordinary]);
    }
}

/// Returns the full name that the filter would have on a listener without the setting, if that differs.
fn ordinary_form(client: &ClientState, full_filter: &str) -> Option<String> {
    if !client.listener.session_config.queue_subscriptions {
        return None;
    }
    let full = TopicFilter::parse(full_filter).ok()?;
    let tenant = client.session.tenant();
    let own = tenant.map_or(Some(full), |tenant| tenant.own_filter(full))?;
    let ordinary = (own.group == QUEUE_PREFIX.strip_suffix('/')).then(|| [QUEUE_PREFIX, own.filter].concat())?;
    Some(tenant.map(|tenant| tenant.full_name(&ordinary)).unwrap_or(ordinary))
}
