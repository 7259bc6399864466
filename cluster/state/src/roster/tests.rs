//! Tests of the roster state machine, one module per topic, and their helpers. `model` checks its invariants under
//! random commands.

mod batches;
mod capacity;
mod claims;
mod clients;
mod connect_order;
mod devices;
mod durable;
mod expiry;
mod level;
mod limits;
mod model;
mod nodes;
mod overflow;
mod placement;
mod plan;
mod presence;
mod registry;
mod releases;
mod shared_groups;
mod sorted;
mod subscriptions;
mod upgrade;
mod wills;

use std::collections::BTreeMap;

use rollcall_proto::client_id::ClientId;
use rollcall_schema::ids::{Epoch, LogTime, NodeEpoch, NodeId};
use rollcall_schema::roster::{
    Claim, ClaimGranted, ConnectionLimits, InitCluster, LifecycleEvent, NodeUp, RaiseLevel, Reason, Release,
    RosterBatch, RosterCommand, SubscribeCommand, Subscription, SubscriptionOptions, lifecycle_event, roster_command,
    roster_outcome,
};

use super::level::INITIAL_LEVEL;
use super::{Roster, RosterEffects, RouteChange};

/// The id of the first test node, `node-1`.
pub(super) const A: NodeId = NodeId(1);
/// The id of the second test node, `node-2`.
pub(super) const B: NodeId = NodeId(2);
/// The id of the third test node, `node-3`.
pub(super) const C: NodeId = NodeId(3);

/// A roster under test, with a manual clock and the batch numbers of the nodes that propose to it.
#[derive(Default)]
pub(super) struct RosterHarness {
    pub roster: Roster,
    pub now: u64,
    numbers: BTreeMap<(NodeId, u64), u64>,
}

impl RosterHarness {
    /// Creates a roster in which nodes A, B and C are up, all with epoch 1.
    pub fn new() -> Self {
        let mut harness = RosterHarness { now: 1_000_000, ..RosterHarness::default() };
        for node in [A, B, C] {
            assert_eq!(harness.start_node(node, 77).0, 1);
        }
        harness
    }

    /// Like [`Self::new`], with the feature level raised to `level`.
    pub fn at_level(level: u32) -> Self {
        let mut harness = RosterHarness::new();
        for level in INITIAL_LEVEL + 1..=level {
            harness.run(A, roster_command::Kind::RaiseLevel(RaiseLevel { level }));
        }
        harness
    }

    pub fn with_limits(limits: ConnectionLimits) -> Self {
        let mut harness = RosterHarness::new();
        harness.run(A, roster_command::Kind::SetLimits(limits));
        harness
    }

    /// Brings a node up, and returns its epoch and the effects.
    pub fn start_node(&mut self, node: NodeId, boot: u64) -> (u64, RosterEffects) {
        let kinds = [
            roster_command::Kind::InitCluster(InitCluster { cluster_id: 9, ..InitCluster::default() }),
            roster_command::Kind::NodeUp(node_up_command(node, boot)),
        ];
        let mut effects = self.apply(&batch(node, Epoch(0), boot, kinds));
        match effects.outcomes.pop().and_then(|outcome| outcome.kind) {
            Some(roster_outcome::Kind::NodeEpoch(granted)) => (granted.epoch, effects),
            other => panic!("not up: {other:?}"),
        }
    }

    pub fn epoch_of(&self, node: NodeId) -> u64 {
        self.roster.nodes().get(node).unwrap().epoch
    }

    pub fn apply(&mut self, batch: &RosterBatch) -> RosterEffects {
        self.roster.apply(LogTime(self.now), batch)
    }

    /// Builds the next batch of the node's current epoch.
    pub fn next_batch(&mut self, node: NodeId, kinds: impl IntoIterator<Item = roster_command::Kind>) -> RosterBatch {
        let epoch = self.epoch_of(node);
        let number = self.numbers.entry((node, epoch)).or_default();
        *number += 1;
        batch(node, Epoch(epoch), *number, kinds)
    }

    /// Applies one command of a node in a batch of its own.
    pub fn run(&mut self, node: NodeId, kind: roster_command::Kind) -> (roster_outcome::Kind, RosterEffects) {
        let batch = self.next_batch(node, [kind]);
        let effects = self.apply(&batch);
        assert_eq!(effects.outcomes.len(), 1);
        (effects.outcomes[0].kind.clone().unwrap(), effects)
    }

    pub fn claim(&mut self, node: NodeId, claim: Claim) -> (roster_outcome::Kind, RosterEffects) {
        self.run(node, roster_command::Kind::Claim(claim))
    }

    /// Applies a claim that must be granted, and returns its epoch.
    pub fn claim_granted(&mut self, node: NodeId, claim: Claim) -> Epoch {
        match self.claim(node, claim).0 {
            roster_outcome::Kind::Granted(ClaimGranted { epoch, .. }) => Epoch(epoch),
            other => panic!("not granted: {other:?}"),
        }
    }

    pub fn release(&mut self, node: NodeId, client_id: &str, epoch: Epoch) -> (roster_outcome::Kind, RosterEffects) {
        self.run(node, roster_command::Kind::Release(release(client_id, epoch)))
    }

    pub fn subscribe(
        &mut self,
        node: NodeId,
        client_id: &str,
        epoch: Epoch,
        filters: &[&str],
    ) -> (roster_outcome::Kind, RosterEffects) {
        let subscriptions = filters.iter().map(|filter| subscription(filter, 1)).collect();
        let client_id = client_id.into();
        self.run(
            node,
            roster_command::Kind::Subscribe(SubscribeCommand {
                client_id,
                epoch: epoch.0,
                subscriptions,
                max_filters: 0,
                max_bytes: 0,
                ..SubscribeCommand::default()
            }),
        )
    }

    pub fn is_online(&self, client_id: &str) -> bool {
        self.roster.sessions().get(ClientId::from_validated(client_id)).is_some_and(|session| session.owner.is_some())
    }
}

/// Returns the outcome of a granted claim.
pub(super) fn granted_outcome(
    epoch: Epoch,
    session_present: bool,
    incarnation: Epoch,
    durable: bool,
) -> roster_outcome::Kind {
    roster_outcome::Kind::Granted(ClaimGranted {
        epoch: epoch.0,
        session_present,
        incarnation: incarnation.0,
        durable,
        settled_epoch: 0,
    })
}

/// Writes a snapshot of the roster and reads it back.
pub(super) fn snapshot_round_trip(roster: &Roster) -> Roster {
    let mut bytes = Vec::new();
    roster.write_to(&mut bytes).unwrap();
    Roster::read_from(&mut bytes.as_slice()).unwrap()
}

pub(super) fn batch(
    node: NodeId,
    epoch: Epoch,
    number: u64,
    kinds: impl IntoIterator<Item = roster_command::Kind>,
) -> RosterBatch {
    let commands = kinds.into_iter().map(|kind| RosterCommand { kind: Some(kind) }).collect();
    RosterBatch { node: node.0, node_epoch: epoch.0, number, commands, ..RosterBatch::default() }
}

pub(super) fn node_up_command(node: NodeId, boot_id: u64) -> NodeUp {
    NodeUp {
        boot_id,
        name: format!("node-{node}"),
        mqtt_address: format!("10.0.0.{node}:1883"),
        rpc_address: format!("10.0.0.{node}:7000"),
        http_address: format!("10.0.0.{node}:8080"),
        version: "0.1.0".into(),
    }
}

pub(super) fn mqtt_address_of(node: NodeId) -> String {
    node_up_command(node, 0).mqtt_address
}

/// Returns a claim with clean start and expiry 0.
pub(super) fn clean_claim(client_id: &str) -> Claim {
    Claim {
        client_id: client_id.into(),
        connection: 5,
        protocol_level: 5,
        clean_start: true,
        keep_alive_secs: 60,
        session_expiry_secs: 0,
        username: Some("ann".into()),
        peername: "192.0.2.7:50000".into(),
        sockname: "192.0.2.1:1883".into(),
        ..Claim::default()
    }
}

/// Returns a claim that resumes its session, which expires an hour after the disconnect.
pub(super) fn persistent_claim(client_id: &str) -> Claim {
    Claim { clean_start: false, session_expiry_secs: 3600, ..clean_claim(client_id) }
}

pub(super) fn release(client_id: &str, epoch: Epoch) -> Release {
    Release { client_id: client_id.into(), epoch: epoch.0, reason: Reason::Normal.into(), ..Release::default() }
}

pub(super) fn subscription(filter: &str, qos: u32) -> Subscription {
    Subscription { filter: filter.into(), options: Some(SubscriptionOptions { qos, ..SubscriptionOptions::default() }) }
}

/// Describes each event as `CLIENT_ID EPOCH KIND on NODE`.
pub(super) fn describe_events(effects: &RosterEffects) -> Vec<String> {
    effects.events.iter().map(describe_event).collect()
}

fn describe_event(event: &LifecycleEvent) -> String {
    let description = match event.body.as_ref().unwrap() {
        lifecycle_event::Body::Connected(_) => "connected".into(),
        lifecycle_event::Body::Disconnected(end) => format!("disconnected {:?}", end.reason()),
        lifecycle_event::Body::Subscribed(to) => format!("subscribed {}", to.filter),
        lifecycle_event::Body::Unsubscribed(from) => format!("unsubscribed {}", from.filter),
        lifecycle_event::Body::Certificate(certificate) => format!("certificate {}", certificate.sn),
        lifecycle_event::Body::Client(client) => format!("client {}", client.name),
        lifecycle_event::Body::Online(_) => "online".into(),
        lifecycle_event::Body::Offline(end) => format!("offline {:?}", end.reason()),
        lifecycle_event::Body::Erased(_) => "erased".into(),
    };
    format!("{} {} {description} on {}", event.client_id, event.epoch, event.node_name)
}

/// Describes each route change by its kind, its filter, and its node or incarnation. Durable routes appear as `keep`
/// and `unkeep`.
pub(super) fn describe_routes(changes: &[RouteChange]) -> Vec<String> {
    let describe = |change: &RouteChange| match change {
        RouteChange::AddLive { filter, owner, .. } => format!("add {filter} {}", owner.node),
        RouteChange::RemoveLive { filter, owner, .. } => format!("remove {filter} {}", owner.node),
        RouteChange::AddDurable { filter, incarnation, .. } => format!("keep {filter} of {incarnation}"),
        RouteChange::RemoveDurable { filter, .. } => format!("unkeep {filter}"),
    };
    changes.iter().map(describe).collect()
}
