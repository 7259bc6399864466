//! The commands that add and remove a session's subscriptions.

use std::sync::Arc;

use rollcall_proto::client_id::{ClientId, SharedClientId};
use rollcall_proto::tenant;
use rollcall_schema::ids::{Epoch, Seq};
use rollcall_schema::roster::TenantQuota;
use rollcall_schema::roster::{
    SubscribeCommand, SubscribeResult, Subscription, SubscriptionOptions, TooManySubscriptions, UnsubscribeCommand,
    UnsubscribeResult, lifecycle_event, roster_outcome,
};

use super::SessionTable;
use crate::roster::effects::{ProposingNode, RosterEffects, RouteChange, stale};
use crate::roster::event::push_subscription_event;
use crate::roster::session::{RosterSession, SessionEntry, SessionOwner};
use crate::roster::subscription_cost_bytes;
use crate::roster::tenants::quota_reached;

fn is_below_any(filter: &str, roots: &[&str]) -> bool {
    roots.iter().any(|root| filter.strip_prefix(root).is_some_and(|rest| rest.starts_with('/')))
}

impl SessionTable {
    /// Adds subscriptions, or none if they would exceed a limit. Emits an event for each filter that is new or has
    /// different options.
    ///
    /// A new subscription to the events below one of `event_roots` starts after the event `last_seq`.
    pub(in crate::roster) fn subscribe(
        &mut self,
        proposer: &ProposingNode,
        command: &SubscribeCommand,
        last_seq: Seq,
        event_roots: &[&str],
        effects: &mut RosterEffects,
    ) -> roster_outcome::Kind {
        let tenant_bytes = self.subscription_bytes_of_tenant(command);
        let Some(entry) = self.owned_session_mut(proposer, command.client_id(), command.epoch()) else {
            return stale();
        };
        let SessionEntry { key: client_id, value: session } = entry;
        if let Err(refusal) = check_subscription_limits(session, tenant_bytes, command) {
            return refusal;
        }
        let bytes_before = session.subscriptions.cost_bytes();
        let own_bytes_before = session.subscriptions.own_cost_bytes();
        let Some(owner) = session.owner else { return stale() };
        let mut existed = Vec::with_capacity(command.subscriptions.len());
        for subscription in &command.subscriptions {
            let filter = subscription.filter.as_str();
            let before = session.subscriptions.get(filter).copied();
            existed.push(before.is_some());
            // Subscribing again keeps the earlier start, so that no events are missed in between.
            let start_seq = before.map_or(last_seq.0, |before| before.events_after_seq);
            let options = SubscriptionOptions {
                events_after_seq: if is_below_any(filter, event_roots) { start_seq } else { 0 },
                ..subscription.options.unwrap_or_default()
            };
            if before == Some(options) {
                continue;
            }
            let filter: Arc<str> = filter.into();
            session.subscriptions.insert(filter.clone(), options);
            let subscribed = lifecycle_event::Body::Subscribed(subscription_for_event(&filter, options));
            push_subscription_event(client_id, session, proposer, subscribed, effects);
            push_route_changes(session, owner, client_id, filter, options, before, effects);
        }
        let added_bytes = session.subscriptions.cost_bytes() - bytes_before;
        self.counts.subscription_bytes += session.subscriptions.own_cost_bytes() - own_bytes_before;
        self.counts.tenants.update(command.client_id(), |used| used.subscription_bytes += added_bytes);
        roster_outcome::Kind::Subscribed(SubscribeResult { after_seq: last_seq.0, existed })
    }

    /// Returns the cost of the subscriptions that a command would add if it were applied now.
    ///
    /// # Errors
    /// The outcome with which it would be refused.
    pub fn check_subscribe(&self, command: &SubscribeCommand) -> Result<u64, roster_outcome::Kind> {
        let session = self.get(command.client_id()).filter(|session| session.epoch == command.epoch());
        check_subscription_limits(session.ok_or_else(stale)?, self.subscription_bytes_of_tenant(command), command)
    }

    fn subscription_bytes_of_tenant(&self, command: &SubscribeCommand) -> u64 {
        tenant::name_in(&command.client_id).map_or(0, |name| self.of_tenant(name).subscription_bytes)
    }

    /// Removes subscriptions, and emits an event for each one that existed.
    pub(in crate::roster) fn unsubscribe(
        &mut self,
        proposer: &ProposingNode,
        command: &UnsubscribeCommand,
        effects: &mut RosterEffects,
    ) -> roster_outcome::Kind {
        let Some(entry) = self.owned_session_mut(proposer, command.client_id(), command.epoch()) else {
            return stale();
        };
        let SessionEntry { key: client_id, value: session } = entry;
        let Some(owner) = session.owner else { return stale() };
        let bytes_before = session.subscriptions.cost_bytes();
        let own_bytes_before = session.subscriptions.own_cost_bytes();
        let mut existed = Vec::with_capacity(command.filters.len());
        for filter in &command.filters {
            let removed = session.subscriptions.remove(filter.as_str());
            existed.push(removed.is_some());
            let Some(options) = removed else { continue };
            let filter: Arc<str> = filter.as_str().into();
            let unsubscribed = lifecycle_event::Body::Unsubscribed(subscription_for_event(&filter, options));
            push_subscription_event(client_id, session, proposer, unsubscribed, effects);
            effects.route_changes.push(RouteChange::RemoveLive {
                filter: filter.clone(),
                client_id: client_id.clone(),
                owner,
                options,
                durable: session.durable,
            });
            if session.durable {
                effects.route_changes.push(RouteChange::RemoveDurable { filter, client_id: client_id.clone() });
            }
        }
        let freed_bytes = bytes_before - session.subscriptions.cost_bytes();
        self.counts.subscription_bytes -= own_bytes_before - session.subscriptions.own_cost_bytes();
        self.counts.tenants.update(command.client_id(), |used| used.subscription_bytes -= freed_bytes);
        roster_outcome::Kind::Unsubscribed(UnsubscribeResult { existed })
    }

    /// Returns the session for modification, if the proposer's connection with this epoch owns it.
    fn owned_session_mut(
        &mut self,
        proposer: &ProposingNode,
        client_id: &ClientId,
        epoch: Epoch,
    ) -> Option<&mut SessionEntry> {
        self.by_client_id.entry_mut_if(client_id, |session| session.is_owned_by(proposer, epoch))
    }
}

/// Returns a subscription as events report it, without its position in the event log.
fn subscription_for_event(filter: &str, options: SubscriptionOptions) -> Subscription {
    Subscription { filter: filter.into(), options: Some(SubscriptionOptions { events_after_seq: 0, ..options }) }
}

/// Refuses a command that would take the session over its limit on the number or the memory of subscriptions, or its tenant,
/// which has `tenant_bytes` of them, over its quota. Otherwise returns the cost of its new subscriptions.
fn check_subscription_limits(
    session: &RosterSession,
    tenant_bytes: u64,
    command: &SubscribeCommand,
) -> Result<u64, roster_outcome::Kind> {
    let mut new: Vec<&str> = command.subscriptions.iter().map(|subscription| &*subscription.filter).collect();
    new.retain(|filter| !session.subscriptions.contains_key(filter));
    new.sort_unstable();
    new.dedup();
    let has_too_many =
        command.max_filters > 0 && session.subscriptions.len() + new.len() > command.max_filters as usize;
    let new_bytes: u64 = new.iter().copied().map(subscription_cost_bytes).sum();
    // A session that is already over a budget may still repeat its existing subscriptions.
    let exceeds = |used_bytes: u64, max_bytes| !new.is_empty() && used_bytes + new_bytes > max_bytes;
    if has_too_many || (command.max_bytes > 0 && exceeds(session.subscriptions.cost_bytes(), command.max_bytes)) {
        return Err(roster_outcome::Kind::TooManySubscriptions(TooManySubscriptions {}));
    }
    let is_over_quota = command.max_tenant_bytes.is_some_and(|max_bytes| exceeds(tenant_bytes, max_bytes));
    if is_over_quota { Err(quota_reached(TenantQuota::SubscriptionBytes)) } else { Ok(new_bytes) }
}

/// Adds the live route of a subscription to the effects, and its durable route if the session has an inbox.
fn push_route_changes(
    session: &RosterSession,
    owner: SessionOwner,
    client_id: &SharedClientId,
    filter: Arc<str>,
    options: SubscriptionOptions,
    before: Option<SubscriptionOptions>,
    effects: &mut RosterEffects,
) {
    let client_id = client_id.clone();
    if session.durable {
        let filter = filter.clone();
        let client_id = client_id.clone();
        effects.route_changes.push(RouteChange::AddDurable {
            filter,
            client_id,
            incarnation: session.incarnation,
            options,
        });
    }
    effects.route_changes.push(RouteChange::AddLive {
        filter,
        client_id,
        owner,
        options,
        durable: session.durable,
        before,
    });
}
