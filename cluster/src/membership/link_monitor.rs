//! Finds out which nodes this one cannot use, and gives up leadership if others cannot use this one.
//!
//! Heartbeats are small and use open connections, so they prove little. But a healthy link is never tested either. A test
//! begins when work fails or is slow, or when another node reports a fault, and is repeated until it succeeds.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use rollcall_proto::time::BootTime;
use rollcall_schema::ids::{GroupId, NodeId};
use rollcall_schema::node::LinkFaultKind;
use rollcall_util::clock::boottime;
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::link_probe::probe_link;
use super::watchdog::transfer_leadership;
use crate::consensus::groups::RaftGroups;
use crate::consensus::leader_service::LeaderService;
use crate::consensus::lease::NodeLeases;
use crate::consensus::link_health::{FaultsByPeer, LinkVerdict, Member};
use crate::consensus::peer_monitor::PeerMonitor;
use crate::consensus::transfer_gate::URGENT_TRANSFER_WAIT;
use crate::node::clock::next_tick;
use crate::node::config::ClusterNodeConfig;
use crate::replica::RosterReplica;
use crate::transport::peers::PeerConnections;
use crate::transport::suspects::Suspicion;

const TICKS_PER_ROUTE_LEASE: u32 = 8;
/// A broken link is tested this often per route lease.
const RETESTS_PER_ROUTE_LEASE: u32 = 4;
/// A slow link is tested again after this many route leases, because each test takes much of its bandwidth.
const SLOW_RETEST_ROUTE_LEASES: u32 = 15;

/// After this long without a response to a ping, the transfers to a node are given up. A short outage does not restart them.
const MAX_TRANSFER_SILENCE: Duration = Duration::from_secs(4);

/// The latest test of the link to one node.
#[derive(Default)]
struct LinkTest {
    fault: Option<LinkFaultKind>,
    /// Whether the bandwidth was too low when it was last measured.
    was_slow: bool,
    /// `None` while a test is running.
    ended_at: Option<BootTime>,
}

type TestResult = (NodeId, Result<(), LinkFaultKind>);

pub(crate) struct LinkMonitor {
    config: Arc<ClusterNodeConfig>,
    replica: Arc<RosterReplica>,
    groups: Arc<RaftGroups>,
    leader_service: Arc<LeaderService>,
    peers: PeerConnections,
    leases: Arc<NodeLeases>,
    peer_monitor: Arc<PeerMonitor>,
    tests: BTreeMap<NodeId, LinkTest>,
    running: JoinSet<TestResult>,
    /// The nodes that have exceeded [`MAX_TRANSFER_SILENCE`].
    abandoned: Vec<NodeId>,
}

impl LinkMonitor {
    pub(crate) fn new(
        config: Arc<ClusterNodeConfig>,
        replica: Arc<RosterReplica>,
        groups: Arc<RaftGroups>,
        leader_service: Arc<LeaderService>,
        peers: PeerConnections,
        leases: Arc<NodeLeases>,
        peer_monitor: Arc<PeerMonitor>,
    ) -> Self {
        LinkMonitor {
            config,
            replica,
            groups,
            leader_service,
            peers,
            leases,
            peer_monitor,
            tests: BTreeMap::new(),
            running: JoinSet::new(),
            abandoned: Vec::new(),
        }
    }

    pub(crate) async fn run(mut self) {
        loop {
            tokio::select! {
                biased;
                Some(Ok((node, result))) = self.running.join_next() => self.record_result(node, result.err()),
                () = self.peers.suspects().wait_for_new() => {}
                () = next_tick(self.config.route_lease / TICKS_PER_ROUTE_LEASE) => {}
            }
            let members = self.members();
            self.tests.retain(|node, _| members.contains_key(node));
            self.abandon_transfers_to_silent_nodes();
            let faults = self.own_faults();
            let links = self.groups.links();
            if links.set_own_faults(faults.clone()) {
                self.peer_monitor.announce_links();
            }
            let previous = links.verdict();
            let verdict = links.evaluate(&members, self.leader_service.leader_term().is_some());
            self.log_changes(&previous, &verdict);
            self.suspect_ends_of_new_faults(&verdict, &faults);
            self.start_due_tests(&members);
            self.give_up_leadership(&verdict, &members).await;
        }
    }

    fn members(&self) -> BTreeMap<NodeId, Member> {
        let roster = self.replica.roster();
        let members = roster.nodes().iter().map(|node| {
            (
                node.id(),
                Member { is_up: roster.nodes().is_current(node.id(), node.epoch()), connections: node.connections },
            )
        });
        members.collect()
    }

    fn record_result(&mut self, node: NodeId, fault: Option<LinkFaultKind>) {
        let test = self.tests.entry(node).or_default();
        // After an outage, the next test must measure the bandwidth again.
        test.was_slow = fault.is_some_and(|kind| kind == LinkFaultKind::Slow || test.was_slow);
        test.fault = fault;
        test.ended_at = Some(boottime());
    }

    /// The kernel of a paused node, or a proxy, keeps its connections alive.
    fn abandon_transfers_to_silent_nodes(&mut self) {
        let silent = self.peer_monitor.unreachable_peers(MAX_TRANSFER_SILENCE);
        for node in silent.iter().filter(|node| !self.abandoned.contains(node)) {
            self.peers.close_payload_connections(*node);
        }
        self.abandoned = silent;
    }

    fn own_faults(&self) -> FaultsByPeer {
        let mut faults: FaultsByPeer =
            self.tests.iter().filter_map(|(node, test)| Some((*node, test.fault?))).collect();
        for node in self.peer_monitor.unreachable_peers(self.config.route_lease) {
            // The pings end when the node is declared down. The tests go on, so that it stays reported if it registers again.
            self.peers.suspects().add_without_waking(node, Suspicion::Failed);
            faults.insert(node, LinkFaultKind::Silent);
        }
        faults
    }

    /// One report cannot show which end of a link is faulty, so this node tests its own links to both.
    fn suspect_ends_of_new_faults(&self, verdict: &LinkVerdict, own_faults: &FaultsByPeer) {
        // The pings find silence without a test, and a node that has stopped fails for everybody.
        let unexplained = verdict.new_faults.iter().filter(|fault| fault.kind != LinkFaultKind::Silent);
        for fault in unexplained.filter(|fault| !own_faults.contains_key(&fault.to)) {
            let suspicion = if fault.kind == LinkFaultKind::Slow { Suspicion::Slow } else { Suspicion::Failed };
            for end in [fault.from, fault.to] {
                self.peers.suspects().add_without_waking(end, suspicion);
            }
        }
    }

    fn start_due_tests(&mut self, members: &BTreeMap<NodeId, Member>) {
        let now = boottime();
        let route_lease = self.config.route_lease;
        let has_rested = |test: &LinkTest, pause: Duration| test.ended_at.is_some_and(|at| now >= at + pause);
        let is_due = |test: &LinkTest| match test.fault {
            None => has_rested(test, route_lease),
            Some(LinkFaultKind::Slow) => has_rested(test, route_lease * SLOW_RETEST_ROUTE_LEASES),
            Some(LinkFaultKind::Silent | LinkFaultKind::NoConnection | LinkFaultKind::NoLargePackets) => {
                has_rested(test, route_lease / RETESTS_PER_ROUTE_LEASE)
            }
        };
        let mut due = BTreeMap::from_iter(self.peers.suspects().take(|node| self.tests.get(&node).is_none_or(is_due)));
        for (node, test) in self.tests.iter().filter(|(_, test)| test.fault.is_some() && is_due(test)) {
            let suspicion = due.entry(*node).or_insert(Suspicion::Failed);
            if test.was_slow {
                *suspicion = Suspicion::Slow;
            }
        }
        due.retain(|node, _| *node != self.replica.node_id() && members.contains_key(node));
        for (node, suspicion) in due {
            self.tests.entry(node).or_default().ended_at = None;
            let replica = self.replica.clone();
            let peers = self.peers.clone();
            self.running.spawn(async move { (node, probe_link(&replica, &peers, node, suspicion, route_lease).await) });
        }
    }

    /// Transfers the groups that this node should not lead: all if its links are faulty, and the shards if it has no lease.
    async fn give_up_leadership(&self, verdict: &LinkVerdict, members: &BTreeMap<NodeId, Member>) {
        let Self { config, replica, groups, leases, .. } = self;
        let me = replica.node_id();
        let is_unfit = verdict.unfit_leaders.contains(&me);
        if !is_unfit && (leases.may_keep_connections() || !leases.was_granted()) {
            return;
        }
        let is_peer = |node: &NodeId| *node != me && members.get(node).is_some_and(|member| member.is_up);
        let candidates: BTreeSet<NodeId> = if is_unfit {
            // Any running node will do, because its lease may have ended only because of this leader.
            let is_known_to_run =
                |node: &NodeId| verdict.faults.iter().any(|fault| fault.from == *node || fault.to == *node);
            members.keys().copied().filter(|node| is_known_to_run(node) || groups.links().can_use(*node)).collect()
        } else {
            let replies = self.peer_monitor.recent_replies(config.route_lease).into_iter();
            replies.filter(|(_, reply)| !reply.fenced).map(|(node, _)| node).collect()
        };
        let peers: BTreeSet<NodeId> = candidates.into_iter().filter(is_peer).collect();
        let successors = &peers - &verdict.unfit_leaders;
        let mut led = groups.all();
        led.retain(|group| is_unfit || group.group_id != GroupId::ROSTER);
        let _closed = join_all(led.iter().map(|group| group.transfer_gate.close(URGENT_TRANSFER_WAIT))).await;
        let transfers = join_all(led.iter().map(|group| transfer_leadership(group, &peers, &successors)));
        // A Raft instance that is waiting for the disk may never take the request.
        drop(timeout(config.route_lease / TICKS_PER_ROUTE_LEASE, transfers).await);
    }

    fn log_changes(&self, previous: &LinkVerdict, verdict: &LinkVerdict) {
        let me = self.replica.node_id();
        let name = |node| self.replica.node_name(node);
        let own_faults = |verdict: &LinkVerdict| -> FaultsByPeer {
            verdict.faults.iter().filter(|fault| fault.from == me).map(|fault| (fault.to, fault.kind)).collect()
        };
        let known = own_faults(previous);
        for (node, kind) in own_faults(verdict).into_iter().filter(|(node, _)| !known.contains_key(node)) {
            tracing::warn!(node = name(node), fault = ?kind, "link to a running node is faulty");
        }
        match [previous, verdict].map(|verdict| verdict.unfit_leaders.contains(&me)) {
            [false, true] => tracing::warn!("links of this node are faulty; transferring all leadership"),
            [true, false] => tracing::info!("links of this node no longer keep it from leading"),
            [false, false] | [true, true] => {}
        }
        for node in verdict.isolated.difference(&previous.isolated) {
            tracing::warn!(
                node = name(*node),
                "partial network partition: not renewing the node's lease until it heals"
            );
        }
    }
}
