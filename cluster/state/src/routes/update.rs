//! Copies what has changed about the subscribers of a topic.
//!
//! No entry can be applied while the table is read. So the router only copies from it, and merges the subscriptions
//! afterwards. From a large route it copies just the sessions that have changed since its last copy.

use std::collections::BTreeSet;
use std::sync::Arc;

use rollcall_proto::client_id::SharedClientId;
use rollcall_proto::topic::TopicName;
use rollcall_schema::ids::{Epoch, NodeId};
use rollcall_schema::roster::SubscriptionOptions;
use smallvec::SmallVec;

use super::{FilterRoute, LocalSubscription, RouteTable, ShareGroup};

/// The state of the table that a [`RouteUpdate`] leads to. The next update for the same filters starts from it.
#[derive(Debug, Default)]
pub struct RouteCheckpoint {
    /// As in [`MatchedFilters`](super::MatchedFilters).
    pub version: u64,
    /// The sessions of the matching routes that have no change log. `None` if no route has one.
    unlogged_clients: Option<Vec<SharedClientId>>,
}

/// The subscriptions that match one topic: all of them, or those of the sessions that may have changed.
#[derive(Debug, Default)]
pub struct RouteUpdate {
    pub checkpoint: RouteCheckpoint,
    /// The clients whose earlier subscriptions `local` and `durable` replace. `None` if they replace everybody's.
    pub changed_clients: Option<BTreeSet<SharedClientId>>,
    /// One item for each matching subscription of a session that is connected to this node.
    pub local: Vec<(SharedClientId, LocalSubscription)>,
    /// The same for the durable sessions of the whole cluster, with their incarnation.
    pub durable: Vec<(SharedClientId, Epoch, SubscriptionOptions)>,
    /// The other nodes with a connected subscriber. This and the fields below are always complete.
    pub nodes: BTreeSet<NodeId>,
    /// Those of `nodes` with a subscription that no inbox serves.
    pub live_nodes: BTreeSet<NodeId>,
    /// Whether any subscription on those nodes is not that of a [reader](super::is_reader).
    pub has_remote_recipients: bool,
    pub shared: Vec<(Arc<str>, ShareGroup)>,
    pub has_receipts: bool,
}

impl RouteTable {
    /// Copies the subscriptions that match a topic. `previous` must come from a topic that has matched the same filters.
    pub fn update_since(&self, topic: &TopicName, previous: Option<&RouteCheckpoint>) -> RouteUpdate {
        let mut routes = SmallVec::<[&FilterRoute; 4]>::new();
        self.trie.for_each_match(topic, |route| routes.push(route));
        let unlogged_clients = unlogged_clients(&routes);
        let previous = previous.filter(|previous| previous.version >= self.min_match_version);
        let changed_clients = previous.and_then(|previous| {
            let mut changed = clients_changed_since(&routes, previous)?;
            changed.extend(unlogged_clients.iter().flatten().cloned());
            Some(changed)
        });
        let checkpoint = RouteCheckpoint { version: self.min_match_version, unlogged_clients };
        let mut update = RouteUpdate { checkpoint, changed_clients, ..RouteUpdate::default() };
        routes.iter().for_each(|route| update.add(route));
        update
    }
}

/// Returns the sessions of the routes without a change log, or `None` if those are all routes.
fn unlogged_clients(routes: &[&FilterRoute]) -> Option<Vec<SharedClientId>> {
    let has_log = routes.iter().any(|route| route.change_log.is_some());
    let unlogged = routes.iter().filter(|route| route.change_log.is_none());
    has_log.then(|| unlogged.flat_map(|route| route.local.keys().chain(route.durable.keys())).cloned().collect())
}

/// Returns the clients in the change logs, and those that may have left a route without one. Returns `None` if any
/// client may have changed.
fn clients_changed_since(routes: &[&FilterRoute], previous: &RouteCheckpoint) -> Option<BTreeSet<SharedClientId>> {
    let mut changed: BTreeSet<_> = previous.unlogged_clients.as_ref()?.iter().cloned().collect();
    for log in routes.iter().filter_map(|route| route.change_log.as_ref()) {
        // A log that was started after the checkpoint does not reach back to it either.
        changed.extend(log.clients_after(previous.version)?.cloned());
    }
    Some(changed)
}

impl RouteUpdate {
    fn add(&mut self, route: &FilterRoute) {
        self.checkpoint.version = self.checkpoint.version.max(route.version);
        let local = |(client_id, local): (&SharedClientId, &LocalSubscription)| (client_id.clone(), *local);
        let durable = |(client_id, (incarnation, options)): (&SharedClientId, &(Epoch, SubscriptionOptions))| {
            (client_id.clone(), *incarnation, *options)
        };
        if let Some(changed) = &self.changed_clients {
            self.local.extend(changed.iter().filter_map(|id| route.local.get(id).map(|found| (id, found))).map(local));
            self.durable
                .extend(changed.iter().filter_map(|id| route.durable.get(id).map(|found| (id, found))).map(durable));
        } else {
            self.local.extend(route.local.iter().map(local));
            self.durable.extend(route.durable.iter().map(durable));
        }
        self.nodes.extend(route.remote.keys().copied());
        self.live_nodes.extend(route.remote.iter().filter(|(_, remote)| remote.live_only > 0).map(|(node, _)| *node));
        self.has_remote_recipients |= route.has_remote_recipients();
        self.shared.extend(route.shared.iter().map(|(share, group)| (share.clone(), group.clone())));
        self.has_receipts |= route.has_receipts;
    }
}

#[cfg(test)]
mod tests;
