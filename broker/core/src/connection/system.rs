//! A connection's subscriptions to `$SYS`.
//!
//! They are routed like any other subscription, because bridges publish there. The node's own `$SYS` messages come from
//! a [`SystemCursor`] instead.

use rollcall_proto::packet::{RetainHandling, SubscribeOptions};
use rollcall_proto::topic::TopicFilter;
use rollcall_schema::ids::Seq;

use super::client::ClientState;
use super::deliver::DeliveryState;
use super::events::EventCursor;
use crate::system_topics::cursor::{SystemCursor, SystemSubscription};

/// Adds a subscription to the `$SYS` cursor, if the filter can match a system topic. `since` is the newest event at
/// the time of the subscription.
pub(super) fn subscribe_system_topics(
    client: &ClientState,
    deliveries: &mut DeliveryState,
    filter: &str,
    options: SubscribeOptions,
    subscription_id: Option<u32>,
    since: Seq,
) {
    if !filter.starts_with('$') {
        return;
    }
    let system = &client.listener.system_topics;
    let cluster = &client.listener.cluster;
    let Ok(TopicFilter { filter: topics, .. }) = TopicFilter::parse(filter) else { return };
    if system.overlaps_stats(topics) || system.overlaps_client_events(topics) {
        let new = || SystemCursor::new(system.clone(), cluster.clone(), client.session.client_id().clone());
        let cursor =
            EventCursor::get_or_insert(&mut deliveries.events, cluster.events()).system_cursor_or_insert_with(new);
        cursor.subscribe(SystemSubscription {
            filter: filter.into(),
            topic_filter: topics.into(),
            options,
            subscription_id,
            since,
        });
    }
}

/// Restores the `$SYS` subscriptions of a resumed session. They continue after the event `since`.
pub(super) fn resume_system_topics(client: &ClientState, deliveries: &mut DeliveryState, since: Seq) {
    let roster = client.listener.cluster.roster();
    let Some(session) = roster.sessions().get(client.session.client_id()) else { return };
    let kept = session.subscriptions.iter().filter(|(filter, _)| filter.starts_with('$'));
    let kept: Vec<_> = kept.map(|(filter, options)| (filter.clone(), *options)).collect();
    drop(roster);
    for (filter, stored) in kept {
        let options = SubscribeOptions {
            retain_as_published: stored.retain_as_published,
            retain_handling: RetainHandling::DoNotSend,
            ..SubscribeOptions::default()
        };
        subscribe_system_topics(
            client,
            deliveries,
            &filter,
            options,
            Some(stored.subscription_id).filter(|id| *id > 0),
            since,
        );
    }
}
