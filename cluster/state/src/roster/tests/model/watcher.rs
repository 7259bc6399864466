//! Checks that the roster's events and route changes are enough to reconstruct its state.

use std::collections::BTreeMap;
use std::sync::Arc;

use rollcall_proto::topic::TopicName;
use rollcall_schema::ids::Seq;

use super::*;
use crate::roster::{RouteChange, SessionOwner};
use crate::routes::{FilterRoute, RouteTable};

/// The epoch of a client's open connection, if any, and of its latest one.
#[derive(Debug, Clone, Copy, Default)]
struct ClientPresence {
    online: Option<u64>,
    last: u64,
}

/// The live routes, by filter and client id.
type LiveRoutes = BTreeMap<(Arc<str>, Arc<str>), (SessionOwner, bool, SubscriptionOptions)>;
type DurableRoutes = BTreeMap<(Arc<str>, Arc<str>), (u64, SubscriptionOptions)>;

/// The state of sessions and routes, reconstructed from effects alone.
pub(super) struct EffectsWatcher {
    seq: u64,
    clients: BTreeMap<String, ClientPresence>,
    live: LiveRoutes,
    durable: DurableRoutes,
    routes: Vec<RouteTable>,
}

impl EffectsWatcher {
    pub(super) fn new() -> Self {
        EffectsWatcher {
            seq: 0,
            clients: BTreeMap::new(),
            live: LiveRoutes::new(),
            durable: DurableRoutes::new(),
            routes: NODES.iter().map(|node| RouteTable::new(*node)).collect(),
        }
    }

    pub(super) fn observe(&mut self, effects: &RosterEffects) {
        for event in &effects.events {
            self.observe_event(event);
        }
        for change in &effects.route_changes {
            self.observe_route_change(change);
            for routes in &mut self.routes {
                routes.apply_change(change);
            }
        }
        let ends = effects
            .events
            .iter()
            .filter(|event| event.epoch != 0 && matches!(event.body, Some(lifecycle_event::Body::Disconnected(_))));
        let ends: Vec<_> = ends.map(|event| (event.client_id.clone(), event.epoch())).collect();
        let lost: Vec<_> =
            effects.lost_connections.iter().map(|lost| (lost.client_id.to_string(), lost.epoch)).collect();
        assert_eq!(ends, lost, "disconnected events and lost connections differ");
    }

    fn observe_event(&mut self, event: &LifecycleEvent) {
        assert_eq!(event.seq, self.seq + 1, "gap in event sequence numbers");
        self.seq = event.seq;
        let client = self.clients.entry(event.client_id.clone()).or_default();
        match event.body.as_ref().unwrap() {
            lifecycle_event::Body::Connected(_) => {
                assert_eq!(client.online, None, "connected twice: {event:?}");
                assert!(event.epoch > client.last, "epoch did not increase: {event:?} after {client:?}");
                *client = ClientPresence { online: Some(event.epoch), last: event.epoch };
            }
            lifecycle_event::Body::Disconnected(_) if event.epoch == 0 => {}
            lifecycle_event::Body::Disconnected(_) => {
                assert_eq!(client.online.take(), Some(event.epoch), "{event:?}");
            }
            lifecycle_event::Body::Subscribed(_) | lifecycle_event::Body::Unsubscribed(_) => {
                assert_eq!(client.online, Some(event.epoch), "{event:?}");
            }
            lifecycle_event::Body::Certificate(_)
            | lifecycle_event::Body::Client(_)
            | lifecycle_event::Body::Erased(_)
            | lifecycle_event::Body::Online(_)
            | lifecycle_event::Body::Offline(_) => {
                panic!("the model has no registry and no grace time: {event:?}")
            }
        }
    }

    fn observe_route_change(&mut self, change: &RouteChange) {
        match change.clone() {
            RouteChange::AddLive { filter, client_id, owner, options, durable, before } => {
                let known = self.live.insert((filter, client_id.into_inner()), (owner, durable, options));
                assert_eq!(known, before.map(|before| (owner, durable, before)), "{change:?}");
            }
            RouteChange::RemoveLive { filter, client_id, owner, options, durable } => {
                let known = self.live.remove(&(filter, client_id.into_inner()));
                assert_eq!(known, Some((owner, durable, options)), "{change:?}");
            }
            RouteChange::AddDurable { filter, client_id, incarnation, options } => {
                let known = self.durable.insert((filter, client_id.into_inner()), (incarnation.0, options));
                assert!(
                    known.is_none_or(|known| known.0 == incarnation.0),
                    "{change:?} replaces the route of another incarnation"
                );
                assert_ne!(known, Some((incarnation.0, options)), "{change:?} changes nothing");
            }
            RouteChange::RemoveDurable { filter, client_id } => {
                assert!(self.durable.remove(&(filter, client_id.into_inner())).is_some(), "{change:?}");
            }
        }
    }

    pub(super) fn assert_matches(&self, roster: &Roster) {
        assert_eq!(roster.seq(), Seq(self.seq));
        let mut live = LiveRoutes::new();
        let mut durable = DurableRoutes::new();
        for id in CLIENT_IDS {
            let session = roster.sessions().get(ClientId::from_validated(id));
            let online = session.filter(|session| session.owner.is_some()).map(|session| session.epoch.0);
            assert_eq!(self.clients.get(id).copied().unwrap_or_default().online, online, "{id}");
            assert!(session.is_none_or(|session| session.subscriptions.len() <= MAX_FILTERS as usize));
            let Some(session) = session else { continue };
            assert!(session.durable || session.owner.is_some(), "{id} has outlived its connection");
            for (filter, options) in session.subscriptions.iter() {
                let key = (filter.clone(), id.into());
                if let Some(owner) = session.owner {
                    live.insert(key.clone(), (owner, session.durable, *options));
                }
                if session.durable {
                    durable.insert(key, (session.incarnation.0, *options));
                }
            }
        }
        assert_eq!(self.live, live);
        assert_eq!(self.durable, durable);
    }

    pub(super) fn assert_routes_match(&self, roster: &Roster) {
        for (routes, node) in self.routes.iter().zip(NODES) {
            let mut rebuilt = RouteTable::new(node);
            for change in roster.sessions().initial_route_changes() {
                rebuilt.apply_change(&change);
            }
            for topic in TOPICS {
                assert_eq!(matching_routes(routes, topic), matching_routes(&rebuilt, topic), "{topic} on {node}");
            }
        }
    }
}

/// Describes every route that matches the topic. Two of them may have the same subscribers.
fn matching_routes(routes: &RouteTable, topic: &str) -> Vec<String> {
    let mut found = Vec::new();
    routes.for_each_match(TopicName::from_validated(topic), |route| {
        // The id, the version and the log depend on the order of the changes.
        let FilterRoute { id: _, version: _, local, remote, durable, shared, has_receipts: _, change_log: _ } = route;
        // So does the division of a map into chunks.
        let local = Vec::from_iter(local.iter());
        let durable = Vec::from_iter(durable.iter());
        found.push(format!("{local:?} {remote:?} {durable:?} {shared:?}"));
    });
    found.sort();
    found
}
