//! Subscriptions below `$SYS`. They are routed like any other, for what bridges publish there. The node's own messages come
//! from a cursor.

use rollcall_proto::ids::Seq;
use rollcall_proto::packet::{RetainHandling, SubscribeOptions};
use rollcall_proto::topic::Filter;

use super::Connection;
use super::events::EventCursor;
use crate::system_topics::cursor::{Subscription, SystemCursor};

impl Connection {
    /// Does nothing for a filter that matches no system topic. `since` is the last event before the subscription.
    pub(super) fn follow_system_topics(
        &mut self,
        filter: &str,
        options: SubscribeOptions,
        id: Option<u32>,
        since: Seq,
    ) {
        if !filter.starts_with('$') {
            return;
        }
        let system = &self.shared.system_topics;
        let cluster = &self.shared.cluster;
        let Ok(Filter { filter: topics, .. }) = Filter::parse(filter) else { return };
        if system.has_values_for(topics) || system.has_events_for(topics) {
            let new = || SystemCursor::new(system.clone(), cluster.clone(), self.session.client_id().clone());
            let cursor = EventCursor::get_or_new(&mut self.events, cluster.events()).system_or(new);
            cursor.follow(Subscription { filter: filter.into(), topics: topics.into(), options, id, since });
        }
    }

    /// The subscriptions of a resumed session continue with the next message.
    pub(super) fn resume_system_topics(&mut self) {
        let roster = self.shared.cluster.roster();
        let Some(session) = roster.session(self.session.client_id()) else { return };
        let kept = session.subscriptions.iter().filter(|(filter, _)| filter.starts_with('$'));
        let kept: Vec<_> = kept.map(|(filter, options)| (filter.clone(), *options)).collect();
        let since = roster.seq();
        drop(roster);
        for (filter, logged) in kept {
            let options = SubscribeOptions {
                retain_as_published: logged.retain_as_published,
                retain_handling: RetainHandling::DoNotSend,
                ..SubscribeOptions::default()
            };
            self.follow_system_topics(&filter, options, Some(logged.subscription_id).filter(|id| *id > 0), since);
        }
    }
}
