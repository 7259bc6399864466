//! What a session is subscribed to.

use std::sync::Arc;

use rollcall_proto::ids::Epoch;
use rollcall_proto::schema::roster::{
    Event, Subscribe, Subscribed, Subscription, SubscriptionOptions, TooMany, Unsubscribe, Unsubscribed, event, outcome,
};
use rollcall_proto::topic::EVENTS;

use super::effects::{Effects, Proposer, RouteChange, stale};
use super::event::of_session;
use super::session::{Owner, Session};
use super::{Roster, level, subscription_cost};
use crate::pages::Entry;

/// Whether a filter is to events alone: they are read from the log by each subscriber, and never routed.
pub fn is_to_events(filter: &str) -> bool {
    EVENTS.into_iter().any(|events| filter.strip_prefix(events).is_some_and(|rest| rest.starts_with('/')))
}

impl Roster {
    /// An event for each filter that is new or has other options; a repeated one changes nothing.
    pub(super) fn subscribe(
        &mut self,
        proposer: &Proposer,
        command: &Subscribe,
        effects: &mut Effects,
    ) -> outcome::Kind {
        let after = self.seq;
        let level = self.level();
        let Some(entry) = self.owned(proposer, &command.client_id, command.epoch()) else { return stale() };
        let Entry { key: client_id, value: session } = entry;
        if exceeds_limits(session, command, level) {
            return outcome::Kind::TooMany(TooMany {});
        }
        let Some(owner) = session.owner else { return stale() };
        let mut existed = Vec::with_capacity(command.subscriptions.len());
        let mut events = Vec::with_capacity(command.subscriptions.len());
        for subscription in &command.subscriptions {
            let filter = subscription.filter.as_str();
            let before = session.subscriptions.get(filter).copied();
            existed.push(before.is_some());
            let options = SubscriptionOptions {
                since: since(filter, before, after.0, level),
                ..subscription.options.unwrap_or_default()
            };
            if before == Some(options) {
                continue;
            }
            let filter: Arc<str> = filter.into();
            session.subscriptions.insert(filter.clone(), options);
            let subscribed = event::Body::Subscribed(told(&filter, options));
            events.push(of_session(client_id, session, proposer.into(), subscribed));
            route(session, owner, client_id, filter, options, before, effects);
        }
        self.emit_all(events, effects);
        outcome::Kind::Subscribed(Subscribed { after: after.0, existed })
    }

    pub(super) fn unsubscribe(
        &mut self,
        proposer: &Proposer,
        command: &Unsubscribe,
        effects: &mut Effects,
    ) -> outcome::Kind {
        let Some(entry) = self.owned(proposer, &command.client_id, command.epoch()) else { return stale() };
        let Entry { key: client_id, value: session } = entry;
        let Some(owner) = session.owner else { return stale() };
        let mut existed = Vec::with_capacity(command.filters.len());
        let mut events = Vec::with_capacity(command.filters.len());
        for filter in &command.filters {
            let removed = session.subscriptions.remove(filter.as_str());
            existed.push(removed.is_some());
            let Some(options) = removed else { continue };
            let filter: Arc<str> = filter.as_str().into();
            let unsubscribed = event::Body::Unsubscribed(told(&filter, options));
            events.push(of_session(client_id, session, proposer.into(), unsubscribed));
            effects.routes.push(RouteChange::Remove {
                filter: filter.clone(),
                client_id: client_id.clone(),
                owner,
                options,
                durable: session.durable,
            });
            if session.durable {
                effects.routes.push(RouteChange::Unkeep { filter, client_id: client_id.clone() });
            }
        }
        self.emit_all(events, effects);
        outcome::Kind::Unsubscribed(Unsubscribed { existed })
    }

    /// The session, if this very connection of the proposer has it.
    fn owned(&mut self, proposer: &Proposer, client_id: &str, epoch: Epoch) -> Option<&mut Entry<Session>> {
        self.sessions.entry_mut_if(client_id, |session| session.is_owned(proposer, epoch))
    }

    fn emit_all(&mut self, events: Vec<Event>, effects: &mut Effects) {
        for event in events {
            self.emit(effects, event);
        }
    }
}

/// As events have it: where the subscriber goes on reading is no part of what happened.
fn told(filter: &str, options: SubscriptionOptions) -> Subscription {
    Subscription { filter: filter.into(), options: Some(SubscriptionOptions { since: 0, ..options }) }
}

/// Whether the session would have too many subscriptions after the command, or too costly ones.
fn exceeds_limits(session: &Session, command: &Subscribe, level: u32) -> bool {
    let mut new: Vec<&str> = command.subscriptions.iter().map(|subscription| &*subscription.filter).collect();
    new.retain(|filter| !session.subscriptions.contains_key(filter));
    new.sort_unstable();
    new.dedup();
    if command.max_filters > 0 && session.subscriptions.len() + new.len() > command.max_filters as usize {
        return true;
    }
    // A session that is over the budget already may repeat the subscriptions that it has.
    let has_budget = level >= level::SUBSCRIPTION_BUDGET && command.max_bytes > 0 && !new.is_empty();
    has_budget && session.subscriptions.cost() + new.into_iter().map(subscription_cost).sum::<u64>() > command.max_bytes
}

/// From where a subscription to events reads on: whoever subscribes again misses nothing in between.
fn since(filter: &str, before: Option<SubscriptionOptions>, last: u64, level: u32) -> u64 {
    let is_known = level >= level::DEVICES || filter.starts_with(EVENTS[0]);
    if is_to_events(filter) && is_known { before.map_or(last, |before| before.since) } else { 0 }
}

fn route(
    session: &Session,
    owner: Owner,
    client_id: &Arc<str>,
    filter: Arc<str>,
    options: SubscriptionOptions,
    before: Option<SubscriptionOptions>,
    effects: &mut Effects,
) {
    let client_id = client_id.clone();
    if session.durable {
        let filter = filter.clone();
        let client_id = client_id.clone();
        effects.routes.push(RouteChange::Keep { filter, client_id, incarnation: session.incarnation, options });
    }
    effects.routes.push(RouteChange::Add { filter, client_id, owner, options, durable: session.durable, before });
}
