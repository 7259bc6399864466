//! Publishes the messages that a shared subscription could not deliver on `$dead-letter/GROUP/TOPIC`.

use std::sync::Arc;

use rollcall_proto::client_id::ClientId;
use rollcall_proto::message::Message;
use rollcall_proto::tenant::{self, TENANT_PREFIX};
use rollcall_proto::topic::{DEAD_LETTER_PREFIX, MAX_TOPIC_LEN, TopicNameBuf};
use rollcall_schema::shard::DeadLetterReason;
use rollcall_state::roster::RosterSession;

use super::Router;
use super::shared::SharedSubscriptionGroup;

/// The user property that says why a message became a dead letter.
const REASON_PROPERTY: &str = "dead-letter-reason";

/// Returns the dead letter for a message, or `None` if it is one itself or its topic would be too long.
/// That of a tenant's group stays in the tenant, and has its own names.
pub(super) fn to_dead_letter(
    group: &str,
    message: Message,
    reason: DeadLetterReason,
    has_tenants: bool,
) -> Option<Message> {
    let in_tenant = tenant::split(&message.topic).filter(|_| has_tenants);
    let topic = match in_tenant.zip(tenant::split_group_name(group)) {
        Some(((name, own_topic), (owner, own_group))) if name == owner => {
            format!("{TENANT_PREFIX}{name}/{DEAD_LETTER_PREFIX}{own_group}/{own_topic}")
        }
        Some(_) | None => format!("{DEAD_LETTER_PREFIX}{group}/{}", message.topic),
    };
    let own_topic = in_tenant.map_or(message.topic.as_str(), |(_, own_topic)| own_topic);
    if own_topic.starts_with(DEAD_LETTER_PREFIX) || topic.len() > MAX_TOPIC_LEN {
        return None;
    }
    let mut properties = message.properties.unwrap_or_default();
    properties.user.push(REASON_PROPERTY, reason.as_str());
    let topic = TopicNameBuf::from_validated(topic);
    Some(Message { topic, retain: false, retained_index: 0, properties: Some(properties), ..message })
}

impl Router {
    /// Publishes a dead letter, and returns whether a declared group or a sink has stored it.
    ///
    /// No other subscriber counts: it may lack the permission to read the letter, or end its session without doing so.
    pub(super) async fn send_dead_letter(&self, letter: Arc<Message>) -> bool {
        let had_store = self.has_store_for(&letter);
        let publishing = async { self.publish(None, &letter).await?.unwrap_or_default().wait_for_confirmation().await };
        let published = publishing.await.inspect_err(|error| tracing::debug!(%error, "failed to publish dead letter"));
        // The routes may have changed while the publish was waiting.
        published.is_ok() && had_store && self.has_store_for(&letter)
    }

    fn has_store_for(&self, letter: &Message) -> bool {
        let routes = self.topic_routes(&letter.topic);
        let mut inboxes = routes.inbox_targets.for_message(letter);
        self.evaluate_filters(&routes, letter).unwrap_or_default().apply(&mut inboxes);
        let roster = self.cluster.roster();
        let mut sessions = inboxes
            .iter()
            .flat_map(|shard| &shard.targets)
            .filter_map(|to| roster.sessions().get(ClientId::from_validated(&to.client_id)));
        routes.shared_groups.iter().any(SharedSubscriptionGroup::is_declared)
            || sessions.any(RosterSession::is_internal)
    }
}
