//! The subscriptions that belong to no client: those of sinks, rules and bridges, and the queues of shared subscriptions.

use rollcall_access::registry::parse_value;
use rollcall_api::sessions::{ListedSubscription, SubscriberKind};
use rollcall_proto::packet::QoS;
use rollcall_schema::roster::SubscriptionOptions;
use rollcall_sinks::definition::SinkKind;
use rollcall_sinks::messages::sink_client_id;
use rollcall_sinks::{SINKS_SECTION, SinkEntry};
use rollcall_state::roster::Roster;

use super::listed_subscription;
use crate::sessions::subscription_view;

pub(super) fn list(roster: &Roster) -> Vec<ListedSubscription> {
    let mut routes = Vec::new();
    for (name, stored) in roster.registry().entries(SINKS_SECTION, None) {
        let client_id = sink_client_id(name);
        let Some((entry, session)) = parse_value::<SinkEntry>(stored).zip(roster.sessions().get(&client_id)) else {
            continue;
        };
        let kind = match entry.sink().kind() {
            SinkKind::Bridge => SubscriberKind::Bridge,
            SinkKind::Topic => SubscriberKind::Rule,
            SinkKind::Webhook
            | SinkKind::File
            | SinkKind::Pull
            | SinkKind::Kafka
            | SinkKind::KafkaSource
            | SinkKind::Postgres => SubscriberKind::Sink,
        };
        routes.extend(session.subscriptions.iter().map(|(filter, options)| ListedSubscription {
            online: entry.is_active(),
            kind: Some(kind.into()),
            name: Some(name.to_owned()),
            ..listed_subscription(roster, &client_id, session, filter, options)
        }));
    }
    let options = SubscriptionOptions { qos: QoS::ExactlyOnce as u32, ..SubscriptionOptions::default() };
    routes.extend(roster.shared_groups().iter().filter_map(|group| group.queue()).map(|queue| ListedSubscription {
        clientid: String::new(),
        subscription: subscription_view(&queue.subscription, &options),
        group: Some(queue.name().to_owned()),
        online: true,
        node: None,
        kind: Some(SubscriberKind::Group.into()),
        name: Some(queue.name().to_owned()),
    }));
    routes
}
