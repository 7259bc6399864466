//! How the roster behaves below today's feature [`level`], where it must give the same results as older versions.
//!
//! This replays the stored logs of earlier releases, so it must never change. Mostly, a command is reduced to the fields
//! that the older version knew, and then takes today's path.

use rollcall_proto::topic::EVENT_TOPIC_ROOTS;
use rollcall_schema::roster::{
    Claim, LifecycleEvent, RosterCommand, SubscribeCommand, TakeoverKind, lifecycle_event, roster_command,
    roster_outcome,
};

use super::admission::CountedConnections;
use super::claim::refuse_claim;
use super::effects::{ProposingNode, RosterEffects, unknown_command};
use super::session::{ConnectionEnd, RosterSession};
use super::{Roster, level};

impl Roster {
    /// Applies a command that has another effect at the cluster's level than at today's. Returns `None` for any other.
    pub(super) fn apply_legacy_command(
        &mut self,
        proposer: &ProposingNode,
        command: &RosterCommand,
        effects: &mut RosterEffects,
    ) -> Option<roster_outcome::Kind> {
        let level = self.level();
        match command.kind.as_ref()? {
            kind if level < first_level_with(kind) => Some(unknown_command()),
            roster_command::Kind::Claim(claim) if level < level::ORDERED_CONNECTS => {
                Some(self.legacy_claim(proposer, &reduce_claim(claim, level), effects))
            }
            roster_command::Kind::Subscribe(subscribe) if level < level::SUBSCRIPTION_BUDGET => {
                let subscribe = SubscribeCommand { max_bytes: 0, ..subscribe.clone() };
                // Alibaba's status topics were added together with its devices.
                let roots =
                    if level < level::REGISTERED_DEVICES { &EVENT_TOPIC_ROOTS[..1] } else { &EVENT_TOPIC_ROOTS };
                Some(self.sessions.subscribe(proposer, &subscribe, self.seq, roots, effects))
            }
            _ => None,
        }
    }

    /// Returns whether a claim replaces a connection without waiting for the report of its end.
    pub(super) fn grants_claims_at_once(&self) -> bool {
        self.level() < level::ORDERED_TAKEOVER
    }

    fn legacy_claim(
        &mut self,
        proposer: &ProposingNode,
        claim: &Claim,
        effects: &mut RosterEffects,
    ) -> roster_outcome::Kind {
        if !self.grants_claims_at_once() {
            return self.claim(proposer, claim, effects);
        }
        let refusal = self.nodes.get(proposer.node).and_then(|node| {
            // Internal connections counted like any other.
            let counted = CountedConnections { in_cluster: self.sessions.all_connections(), on_node: node.connections };
            self.admission().check_with(node, claim, Some(counted))
        });
        match refusal {
            Some(reason) => refuse_claim(proposer, claim, reason, String::new(), effects),
            None => self.grant_claim(proposer, claim, effects),
        }
    }
}

/// Returns the level from which a command exists.
fn first_level_with(command: &roster_command::Kind) -> u32 {
    use roster_command::Kind;
    match command {
        Kind::Claim(_)
        | Kind::Release(_)
        | Kind::Subscribe(_)
        | Kind::Unsubscribe(_)
        | Kind::Kick(_)
        | Kind::Expire(_)
        | Kind::ConnectionRefused(_)
        | Kind::Overflowed(_)
        | Kind::FireWills(_)
        | Kind::MatchWills(_)
        | Kind::DropWills(_)
        | Kind::PlaceShards(_)
        | Kind::SetLimits(_)
        | Kind::NodeUp(_)
        | Kind::NodeDraining(_)
        | Kind::NodeStopped(_)
        | Kind::NodeDown(_)
        | Kind::NodeLeaving(_)
        | Kind::NodeRemoved(_)
        | Kind::Reap(_)
        | Kind::InitCluster(_)
        | Kind::Recovered(_)
        | Kind::RaiseLevel(_) => level::INITIAL_LEVEL,
        Kind::SetRegistryEntry(entry) if entry.client.is_some() => level::REGISTERED_CLIENTS,
        Kind::SetRegistryEntry(_) | Kind::CertificateRejected(_) => level::REGISTRY,
        Kind::DeliveredWills(_) => level::ORDERED_TAKEOVER,
        Kind::SetZone(_) => level::ZONES,
        Kind::SetPresence(_) | Kind::SettlePresence(_) | Kind::ExpirePresence(_) => level::PRESENCE,
        Kind::ReportAlive(_) | Kind::ErasePresence(_) => level::DEVICE_PRESENCE,
        Kind::RevokeWills(_) => level::WILL_REVOCATION,
        Kind::ReportExpiryLimit(_) => level::SESSION_EXPIRY_LIMIT,
        Kind::SplitShard(_) | Kind::RecordShardBalance(_) | Kind::ResizeShards(_) => level::SHARD_SPLITS,
        Kind::RegistryTransaction(_) => level::REGISTRY_TRANSACTIONS,
    }
}

/// Clears the fields of a claim that versions at this level, which is below [`level::ORDERED_CONNECTS`], ignore.
fn reduce_claim(claim: &Claim, level: u32) -> Claim {
    let has_registered_clients = level >= level::REGISTERED_CLIENTS;
    Claim {
        registered: claim.registered && has_registered_clients,
        is_named_without_proof: claim.is_named_without_proof && has_registered_clients,
        device: claim.device && level >= level::REGISTERED_DEVICES,
        assigned_id: claim.assigned_id && level >= level::DEVICE_PRESENCE,
        received_at_ms: 0,
        ..claim.clone()
    }
}

/// Clears the fields of an event that versions at this level do not know.
pub(super) fn reduce_event(event: &mut LifecycleEvent, level: u32) {
    if level >= level::PRESENCE {
        return;
    }
    if let Some(lifecycle_event::Body::Connected(connected)) = &mut event.body {
        connected.registered = false;
    }
    if let Some(lifecycle_event::Body::Disconnected(disconnected)) = &mut event.body {
        disconnected.registered = false;
        disconnected.registered_name.clear();
    }
}

/// Returns what events say about the end of a connection, if the level is too low for its real times.
pub(super) fn reported_end<'a>(
    session: &RosterSession,
    ending: ConnectionEnd<'a>,
    level: u32,
) -> Option<ConnectionEnd<'a>> {
    (level < level::DEVICE_PRESENCE).then(|| ConnectionEnd {
        last_seen_ms: ending.last_seen_ms.filter(|_| session.device),
        ended_at_ms: None,
        takeover: TakeoverKind::Unspecified,
        ..ending
    })
}
