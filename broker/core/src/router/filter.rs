//! Lets an internal session decline messages by their content, before they are stored or sent to its node.

use std::collections::BTreeMap;
use std::error::Error;
use std::sync::Arc;

use rollcall_proto::client_id::ClientId;
use rollcall_proto::message::{Delivery, Message, SubscriptionIds};
use rollcall_proto::packet::QoS;
use rollcall_schema::shard::ShardTargets;

use super::topic_routes::TopicRoutes;
use super::{PublishBatch, Router};

/// The subscription id that marks a message in an internal session's inbox as having passed its filter. The session must
/// filter the others itself: wills, messages of shared subscriptions, and [deferred](FilterOutcome::Deferred) ones.
pub const FILTERED_SUBSCRIPTION_ID: u32 = 1;
/// The subscription id that marks a deferred message in an internal session's mailbox.
pub const DEFERRED_SUBSCRIPTION_ID: u32 = 2;
/// The work of filters after which a task lets others run.
pub(super) const MAX_STEPS_PER_TURN: usize = 2_000;
/// The work on one message after which the remaining filters are deferred.
const MAX_STEPS_PER_MESSAGE: usize = 50_000;
/// The work on one batch of messages after which the remaining filters are deferred. It bounds how long a link's task
/// runs without yielding, and leaves room for a QoS 0 message, which is evaluated twice.
const MAX_STEPS_PER_BATCH: usize = 2 * MAX_STEPS_PER_MESSAGE + MAX_STEPS_PER_TURN;

/// Decides which messages the internal sessions get. No method may block.
pub trait SessionFilters: Send + Sync {
    /// Evaluates the filters of these sessions, and defers the rest once `max_steps` are used. It may be called repeatedly
    /// for a message, on several nodes.
    fn evaluate<'a>(
        &self,
        message: &Message,
        client_ids: &mut dyn Iterator<Item = &'a ClientId>,
        max_steps: usize,
    ) -> FilterResults<'a>;

    /// Counts an outcome. It is called once for each routed message, on the publisher's node.
    fn count(&self, client_id: &ClientId, outcome: FilterOutcome);

    /// Counts QoS 0 messages that the session has missed.
    fn count_missed(&self, client_id: &ClientId, count: usize);
}

/// The decision of a session's filter about one message.
pub enum FilterOutcome {
    Match,
    NoMatch,
    /// The filter has no result, which counts as no match.
    Failed(Box<dyn Error + Send + Sync>),
    /// Other filters have taken too long. The session gets the message, and evaluates the filter in its own task.
    Deferred,
}

impl FilterOutcome {
    pub fn declines(&self) -> bool {
        matches!(self, Self::NoMatch | Self::Failed(_))
    }
}

/// Lets other tasks run at once after an expensive evaluation, and now and then in a series of cheap ones.
pub async fn yield_after_steps(steps: usize) {
    if steps > MAX_STEPS_PER_TURN / 16 {
        tokio::task::yield_now().await;
    } else if steps > 0 {
        tokio::task::consume_budget().await;
    }
}

/// The decisions of all filters about one message.
#[derive(Default)]
pub struct FilterResults<'a> {
    /// By client id. Sessions without a filter are left out.
    pub outcomes: BTreeMap<&'a ClientId, FilterOutcome>,
    /// The work that they took, in steps of about one allocation each.
    pub steps: usize,
}

impl FilterResults<'_> {
    pub(super) fn declined_count(&self) -> usize {
        self.outcomes.values().filter(|outcome| outcome.declines()).count()
    }

    /// Removes the inboxes that have declined the message, and marks those that have accepted it.
    pub(super) fn apply(&self, inboxes: &mut Vec<ShardTargets>) {
        inboxes.retain_mut(|ShardTargets { targets, .. }| {
            targets.retain_mut(|target| {
                let Some(outcome) = self.outcomes.get(ClientId::from_validated(&target.client_id)) else { return true };
                if matches!(outcome, FilterOutcome::Match) {
                    target.subscription_ids = vec![FILTERED_SUBSCRIPTION_ID];
                }
                !outcome.declines()
            });
            !targets.is_empty()
        });
    }

    fn apply_to_delivery(&self, client_id: &ClientId, delivery: Delivery) -> Option<Delivery> {
        match self.outcomes.get(client_id) {
            None | Some(FilterOutcome::Match) => Some(delivery),
            Some(FilterOutcome::NoMatch | FilterOutcome::Failed(_)) => None,
            Some(FilterOutcome::Deferred) => {
                Some(Delivery { subscription_ids: SubscriptionIds::One(DEFERRED_SUBSCRIPTION_ID), ..delivery })
            }
        }
    }
}

impl Router {
    /// Installs the filters of internal sessions. Only the first call has an effect.
    pub fn set_session_filters(&self, filters: Arc<dyn SessionFilters>) {
        self.session_filters.get_or_init(|| filters);
    }

    /// Returns `None` if no internal session is subscribed.
    pub(super) fn evaluate_filters<'a>(&self, routes: &'a TopicRoutes, message: &Message) -> Option<FilterResults<'a>> {
        if routes.internal_sessions.is_empty() {
            return None;
        }
        Some(self.session_filters.get()?.evaluate(message, &mut other_sessions(routes, message), MAX_STEPS_PER_MESSAGE))
    }

    /// Counts the outcomes for a message that has been routed, and the sessions that miss it because no node serves them.
    pub(super) fn count_filter_results(&self, routes: &TopicRoutes, message: &Message, results: FilterResults<'_>) {
        let Some(filters) = self.session_filters.get() else { return };
        if message.qos == QoS::AtMostOnce {
            let inboxes = routes.inbox_targets.for_message(message);
            for client_id in other_sessions(routes, message) {
                let is_missed = !results.outcomes.get(client_id).is_some_and(FilterOutcome::declines)
                    && !self.is_served(client_id)
                    && inboxes.iter().flat_map(|shard| &shard.targets).all(|target| target.client_id != client_id);
                self.count_missed(client_id, is_missed.into());
            }
        }
        results.outcomes.into_iter().for_each(|(client_id, outcome)| filters.count(client_id, outcome));
    }

    fn is_served(&self, client_id: &ClientId) -> bool {
        self.cluster.roster().sessions().get(client_id).is_some_and(|session| session.owner.is_some())
    }

    pub(super) fn count_missed(&self, client_id: &ClientId, count: usize) {
        if let Some(filters) = self.session_filters.get().filter(|_| count > 0) {
            filters.count_missed(client_id, count);
        }
    }

    /// Passes a batch's messages to the mailboxes of the internal sessions that do not decline them.
    pub(super) fn flush_to_internal_sessions(&self, routes: &TopicRoutes, batch: &mut PublishBatch) {
        let Some(filters) = self.session_filters.get().filter(|_| !batch.messages.is_empty()) else { return };
        let chosen = batch.qos0_connections.as_ref();
        let sessions: Vec<_> =
            routes.local_subscribers.values().filter(|subscriber| subscriber.is_internal()).collect();
        for message in &batch.messages {
            let receivers = sessions.iter().filter(|session| session.receives_live(message, chosen));
            let max_steps = MAX_STEPS_PER_BATCH.saturating_sub(batch.filter_steps);
            let results = filters.evaluate(message, &mut receivers.map(|session| &*session.client_id), max_steps);
            batch.filter_steps += results.steps;
            for session in &sessions {
                let Some(delivery) = session.delivery(message, chosen) else { continue };
                let Some(delivery) = results.apply_to_delivery(&session.client_id, delivery) else { continue };
                let dropped = session.mailbox.deliver(delivery);
                if let Ok(count @ 1..) = dropped {
                    self.meters.dropped.mailbox_full.increment(count as u64);
                }
                // The mailbox is closed while the session is being released.
                self.count_missed(&session.client_id, dropped.unwrap_or(1));
            }
        }
    }
}

/// Iterates over the internal sessions except the publisher, whose own messages are left to No Local and loop detection.
fn other_sessions<'a>(routes: &'a TopicRoutes, message: &Message) -> impl Iterator<Item = &'a ClientId> {
    routes.internal_sessions.iter().map(|client_id| &**client_id).filter(|client_id| **client_id != *message.publisher)
}
