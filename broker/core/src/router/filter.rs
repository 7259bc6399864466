//! Lets an internal session decline messages by their content, before they are stored or sent to its node.

use std::error::Error;
use std::sync::Arc;

use rollcall_proto::message::Message;
use rollcall_schema::shard::ShardTargets;

use super::Router;
use super::topic_routes::TopicRoutes;

/// The subscription id that marks a message in an internal session's inbox as having passed its filter. Wills and
/// shared subscriptions reach the inbox without it, and the session must filter them itself.
pub const FILTERED_SUBSCRIPTION_ID: u32 = 1;
/// The work of filters after which a task lets others run.
pub(super) const MAX_STEPS_PER_TURN: usize = 2_000;

/// Supplies the filters of internal sessions.
pub trait SessionFilters: Send + Sync {
    /// Returns the session's current filter. It is called for each message that its subscriptions match, and must not
    /// block.
    fn filter_of(&self, client_id: &str) -> Option<Arc<dyn MessageFilter>>;
}

/// Decides which messages one internal session gets.
pub trait MessageFilter: Send + Sync {
    /// Decides about a message, with bounded work and no side effects. It may be called repeatedly, on several nodes.
    fn evaluate(&self, message: &Message) -> FilterResult;

    /// Counts a result. It is called once for each routed message, on the publisher's node.
    fn count(&self, result: FilterResult);
}

/// The decision of a [`MessageFilter`] about one message.
pub struct FilterResult {
    /// The session gets the message only if this is `Ok(true)`.
    pub outcome: Result<bool, Box<dyn Error + Send + Sync>>,
    /// The work that the decision took, in steps of about one allocation each.
    pub steps: usize,
}

impl FilterResult {
    pub fn is_match(&self) -> bool {
        matches!(self.outcome, Ok(true))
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

/// The results of all filters for one message, each with the client id of its session.
pub(super) struct FilterResults<'a>(Vec<(&'a str, Arc<dyn MessageFilter>, FilterResult)>);

impl FilterResults<'_> {
    pub(super) fn declined_count(&self) -> usize {
        self.0.iter().filter(|(.., result)| !result.is_match()).count()
    }

    /// Removes the inboxes that have declined the message, and marks those that have accepted it.
    pub(super) fn apply(&self, inboxes: &mut Vec<ShardTargets>) {
        for (client_id, _, result) in &self.0 {
            inboxes.retain_mut(|ShardTargets { targets, .. }| {
                if !result.is_match() {
                    targets.retain(|target| target.client_id != *client_id);
                } else if let Some(target) = targets.iter_mut().find(|target| target.client_id == *client_id) {
                    target.subscription_ids = vec![FILTERED_SUBSCRIPTION_ID];
                }
                !targets.is_empty()
            });
        }
    }

    /// Passes the results to their counters, and returns the sum of their steps.
    pub(super) fn count(self) -> usize {
        let steps = self.0.iter().map(|(.., result)| result.steps).sum();
        self.0.into_iter().for_each(|(_, filter, result)| filter.count(result));
        steps
    }
}

impl Router {
    /// Installs the filters of internal sessions. Only the first call has an effect.
    pub fn set_session_filters(&self, filters: Arc<dyn SessionFilters>) {
        self.session_filters.get_or_init(|| filters);
    }

    pub(super) fn filter_of(&self, client_id: &str) -> Option<Arc<dyn MessageFilter>> {
        self.session_filters.get()?.filter_of(client_id)
    }

    pub(super) fn evaluate_filters<'a>(&self, routes: &'a TopicRoutes, message: &Message) -> FilterResults<'a> {
        let mut results = Vec::new();
        // A session's own messages are left to No Local and to its loop detection.
        for client_id in routes.internal_sessions.iter().filter(|client_id| ***client_id != *message.publisher) {
            if let Some(filter) = self.filter_of(client_id) {
                let result = filter.evaluate(message);
                results.push((&**client_id, filter, result));
            }
        }
        FilterResults(results)
    }
}
