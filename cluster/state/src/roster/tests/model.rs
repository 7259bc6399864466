//! A property test that checks the roster's invariants after each batch of random commands.

mod watcher;
mod wills;

use std::collections::BTreeMap;

use proptest::collection::vec;
use proptest::prelude::*;
use rollcall_schema::roster::{
    Claim, ConnectionLimits, DropWills, ExpireSessions, FireWills, InboxOverflowed, KickSession, MatchWills, NodeDown,
    NodeDraining, NodeStopped, ReapOrphans, SessionWill, UnsubscribeCommand,
};

use super::*;
use rollcall_schema::ids::{Epoch, LogTime, NodeEpoch, NodeId};
use watcher::EffectsWatcher;
use wills::WillTracker;

const NODES: [NodeId; 3] = [A, B, C];
const CLIENT_IDS: [&str; 6] = ["a", "b", "c", "d", "e", "f"];
const FILTERS: [&str; 5] = ["s/1", "s/2", "s/+", "#", "$events/#"];
/// The maximum number of subscriptions per session. It is one less than the number of filters, so that it can be
/// reached.
const MAX_FILTERS: u32 = 4;
const TOPICS: [&str; 3] = ["s/1", "s/2", "t"];

/// A generated roster command, which is resolved against the current state. Ids, filters and nodes index
/// [`CLIENT_IDS`], [`FILTERS`] and [`NODES`], and `lag` is subtracted from the current epoch or incarnation to make the
/// command stale.
#[derive(Debug, Clone)]
enum RosterAction {
    Claim { id: usize, clean_start: bool, expiry: u32, will: Option<(u32, bool)> },
    Release { id: usize, lag: u64, expiry: Option<u32>, discard_will: bool },
    Subscribe { id: usize, lag: u64, filters: Vec<(usize, u32)> },
    Unsubscribe { id: usize, lag: u64, filters: Vec<usize> },
    Kick { id: usize, purge: bool },
    ExpireAll,
    Draining,
    Stopped,
    Down { node: usize },
    Reap { limit: u32 },
    Overflowed { id: usize, lag: u64 },
    FireAll,
    MatchAll,
    DropFirst,
}

/// One step of a generated test case.
#[derive(Debug, Clone)]
enum ModelStep {
    Batch {
        node: usize,
        actions: Vec<RosterAction>,
    },
    /// Logs an earlier batch again.
    Retry {
        back: usize,
    },
    Up {
        node: usize,
        boot: u64,
    },
    Limits {
        all: Option<u64>,
        node: Option<u64>,
    },
    Wait {
        millis: u64,
    },
}

fn any_action() -> impl Strategy<Value = RosterAction> {
    let id = || 0..CLIENT_IDS.len();
    // Mostly use the session's current epoch.
    let lag = || prop_oneof![6 => Just(0_u64), 1 => 1..3_u64];
    let expiry = || prop_oneof![Just(0), Just(10), Just(u32::MAX)];
    let will = || (prop_oneof![Just(0), Just(5), Just(60)], any::<bool>());
    prop_oneof![
        12 => (id(), any::<bool>(), expiry(), proptest::option::of(will()))
            .prop_map(|(id, clean_start, expiry, will)| RosterAction::Claim { id, clean_start, expiry, will }),
        5 => (id(), lag(), proptest::option::of(expiry()), any::<bool>())
            .prop_map(|(id, lag, expiry, discard_will)| RosterAction::Release { id, lag, expiry, discard_will }),
        6 => (id(), lag(), vec((0..FILTERS.len(), 0..3_u32), 0..4))
            .prop_map(|(id, lag, filters)| RosterAction::Subscribe { id, lag, filters }),
        4 => (id(), lag(), vec(0..FILTERS.len(), 0..4))
            .prop_map(|(id, lag, filters)| RosterAction::Unsubscribe { id, lag, filters }),
        3 => (id(), any::<bool>()).prop_map(|(id, purge)| RosterAction::Kick { id, purge }),
        2 => Just(RosterAction::ExpireAll),
        1 => Just(RosterAction::Draining),
        1 => Just(RosterAction::Stopped),
        2 => (0..NODES.len()).prop_map(|node| RosterAction::Down { node }),
        2 => (1..4_u32).prop_map(|limit| RosterAction::Reap { limit }),
        1 => (id(), lag()).prop_map(|(id, lag)| RosterAction::Overflowed { id, lag }),
        3 => Just(RosterAction::FireAll),
        2 => Just(RosterAction::MatchAll),
        1 => Just(RosterAction::DropFirst),
    ]
}

fn any_step() -> impl Strategy<Value = ModelStep> {
    let node = || 0..NODES.len();
    let limit = || proptest::option::of(0..6_u64);
    prop_oneof![
        16 => (node(), vec(any_action(), 1..6)).prop_map(|(node, actions)| ModelStep::Batch { node, actions }),
        3 => (1..4_usize).prop_map(|back| ModelStep::Retry { back }),
        4 => (node(), 1..4_u64).prop_map(|(node, boot)| ModelStep::Up { node, boot }),
        1 => (limit(), limit()).prop_map(|(all, node)| ModelStep::Limits { all, node }),
        2 => (0..20_000_u64).prop_map(|millis| ModelStep::Wait { millis }),
    ]
}

/// Asserts that a batch has not raised a connection count above its limit.
fn assert_limits_hold(before: &Roster, after: &Roster) {
    let limits = after.limits();
    if after.sessions().connections() > before.sessions().connections() {
        assert!(limits.max_connections.is_none_or(|max| after.sessions().connections() <= max));
    }
    for node in after.nodes().iter() {
        let earlier = before.nodes().get(NodeId(node.id)).filter(|earlier| earlier.epoch == node.epoch);
        if node.connections > earlier.map_or(0, |earlier| earlier.connections) {
            assert!(limits.max_connections_per_node.is_none_or(|max| node.connections <= max));
        }
    }
}

/// Turns steps into numbered batches as nodes would, and keeps the resulting log.
struct LogBuilder {
    log: Vec<(u64, RosterBatch)>,
    now: u64,
    numbers: BTreeMap<(NodeId, u64), u64>,
}

impl LogBuilder {
    fn batch_for_step(&mut self, roster: &Roster, step: &ModelStep) -> Option<RosterBatch> {
        match step {
            ModelStep::Batch { node, actions } => {
                let node = roster.nodes().get(NODES[*node])?;
                let kinds: Vec<_> = actions.iter().map(|action| to_command(roster, action)).collect();
                Some(self.next_batch(NodeId(node.id), Epoch(node.epoch), kinds))
            }
            ModelStep::Retry { back } => self.log.iter().rev().nth(*back).map(|(_, batch)| batch.clone()),
            ModelStep::Up { node, boot } => {
                let kind = roster_command::Kind::NodeUp(node_up_command(NODES[*node], *boot));
                Some(batch(NODES[*node], Epoch(0), *boot, [kind]))
            }
            ModelStep::Limits { all, node } => {
                let limits = ConnectionLimits { max_connections: *all, max_connections_per_node: *node };
                let proposer = roster
                    .nodes()
                    .iter()
                    .find(|node| roster.nodes().is_current(NodeId(node.id), NodeEpoch(node.epoch)))?;
                Some(self.next_batch(
                    NodeId(proposer.id),
                    Epoch(proposer.epoch),
                    [roster_command::Kind::SetLimits(limits)],
                ))
            }
            ModelStep::Wait { millis } => {
                self.now += millis;
                None
            }
        }
    }

    fn next_batch(
        &mut self,
        node: NodeId,
        epoch: Epoch,
        kinds: impl IntoIterator<Item = roster_command::Kind>,
    ) -> RosterBatch {
        let number = self.numbers.entry((node, epoch.0)).or_default();
        *number += 1;
        batch(node, epoch, *number, kinds)
    }
}

fn to_command(roster: &Roster, action: &RosterAction) -> roster_command::Kind {
    let epoch = |id: &usize, lag: &u64| {
        roster
            .sessions()
            .get(ClientId::from_validated(CLIENT_IDS[*id]))
            .map_or(1, |session| session.epoch.0)
            .saturating_sub(*lag)
    };
    match action {
        RosterAction::Claim { id, clean_start, expiry, will } => roster_command::Kind::Claim(Claim {
            clean_start: *clean_start,
            session_expiry_secs: *expiry,
            will: will.map(|(delay_secs, retain)| SessionWill { delay_secs, retain, ..SessionWill::default() }),
            ..clean_claim(CLIENT_IDS[*id])
        }),
        RosterAction::Release { id, lag, expiry, discard_will } => roster_command::Kind::Release(Release {
            session_expiry_secs: *expiry,
            discard_will: *discard_will,
            ..release(CLIENT_IDS[*id], Epoch(epoch(id, lag)))
        }),
        RosterAction::Subscribe { id, lag, filters } => roster_command::Kind::Subscribe(SubscribeCommand {
            client_id: CLIENT_IDS[*id].into(),
            epoch: epoch(id, lag),
            subscriptions: filters.iter().map(|(filter, qos)| subscription(FILTERS[*filter], *qos)).collect(),
            max_filters: MAX_FILTERS,
            ..SubscribeCommand::default()
        }),
        RosterAction::Unsubscribe { id, lag, filters } => roster_command::Kind::Unsubscribe(UnsubscribeCommand {
            client_id: CLIENT_IDS[*id].into(),
            epoch: epoch(id, lag),
            filters: filters.iter().map(|filter| FILTERS[*filter].into()).collect(),
        }),
        RosterAction::Kick { id, purge } => {
            roster_command::Kind::Kick(KickSession { client_id: CLIENT_IDS[*id].into(), purge: *purge })
        }
        RosterAction::ExpireAll => {
            roster_command::Kind::Expire(ExpireSessions { client_ids: CLIENT_IDS.map(String::from).to_vec() })
        }
        RosterAction::Draining => roster_command::Kind::NodeDraining(NodeDraining {}),
        RosterAction::Stopped => roster_command::Kind::NodeStopped(NodeStopped {}),
        RosterAction::Down { node } => {
            let node = NODES[*node];
            roster_command::Kind::NodeDown(NodeDown {
                node: node.0,
                epoch: roster.nodes().get(node).map_or(0, |node| node.epoch),
            })
        }
        RosterAction::Reap { limit } => {
            let of = roster.nodes().orphans().next();
            let (node, epoch) = of.map_or((A, 1), |orphans| (NodeId(orphans.node), orphans.epoch));
            roster_command::Kind::Reap(ReapOrphans { node: node.0, epoch, limit: *limit })
        }
        RosterAction::Overflowed { id, lag } => {
            let incarnation = roster
                .sessions()
                .get(ClientId::from_validated(CLIENT_IDS[*id]))
                .map_or(1, |session| session.incarnation.0);
            let incarnation = incarnation.saturating_sub(*lag);
            roster_command::Kind::Overflowed(InboxOverflowed { client_id: CLIENT_IDS[*id].into(), incarnation })
        }
        RosterAction::FireAll => {
            roster_command::Kind::FireWills(FireWills { wills: roster.wills().due(LogTime(u64::MAX), usize::MAX) })
        }
        RosterAction::MatchAll => roster_command::Kind::MatchWills(MatchWills {
            wills: roster.wills().firing().map(|will| will.id()).collect(),
        }),
        RosterAction::DropFirst => {
            let first = roster.wills().matched_after(0).next();
            roster_command::Kind::DropWills(DropWills { numbers: first.map(|will| will.number).into_iter().collect() })
        }
    }
}

fn snapshot_bytes(roster: &Roster) -> Vec<u8> {
    let mut bytes = Vec::new();
    roster.write_to(&mut bytes).unwrap();
    bytes
}

/// Brings three nodes up and applies the steps. A copy restored from a snapshot halfway must behave exactly like the
/// original.
fn check_steps_against_model(steps: &[ModelStep]) {
    let mut roster = Roster::default();
    let mut copy: Option<Roster> = None;
    let mut watcher = EffectsWatcher::new();
    let mut will_tracker = WillTracker::default();
    let mut log_builder = LogBuilder { log: Vec::new(), now: 1_000, numbers: BTreeMap::new() };
    let ups = (0..NODES.len()).map(|node| ModelStep::Up { node, boot: 1 }).collect::<Vec<_>>();
    for (at, step) in ups.iter().chain(steps).enumerate() {
        if at == ups.len() + steps.len() / 2 {
            copy = Some(Roster::read_from(&mut snapshot_bytes(&roster).as_slice()).unwrap());
        }
        let Some(batch) = log_builder.batch_for_step(&roster, step) else { continue };
        log_builder.log.push((log_builder.now, batch.clone()));
        let before = roster.clone();
        let effects = roster.apply(LogTime(log_builder.now), &batch);
        watcher.observe(&effects);
        watcher.assert_matches(&roster);
        will_tracker.observe(&batch, &effects, &roster);
        roster.check_invariants();
        assert_limits_hold(&before, &roster);
        if let Some(copy) = &mut copy {
            assert_eq!(format!("{:?}", copy.apply(LogTime(log_builder.now), &batch)), format!("{effects:?}"));
        }
    }
    watcher.assert_routes_match(&roster);
    assert_eq!(copy.map(|copy| snapshot_bytes(&copy)), Some(snapshot_bytes(&roster)), "the restored copy diverged");
    let mut replayed = Roster::default();
    for (time, batch) in &log_builder.log {
        replayed.apply(LogTime(*time), batch);
    }
    assert_eq!(snapshot_bytes(&replayed), snapshot_bytes(&roster), "replaying the log gave another state");
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 400, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn roster_invariants_hold_for_any_commands(steps in vec(any_step(), 1..80)) {
        check_steps_against_model(&steps);
    }
}
