//! Pings all other nodes periodically, to learn which are reachable, how their clocks differ, and the state of their
//! disks.
//!
//! A ping is sent on a tick of the heartbeats and on their stream, so both share a wakeup and a write. A change of a
//! node's disk status causes extra pings, because a flood can use up the reserve within one interval.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use parking_lot::Mutex;
use rollcall_proto::time::BootTime;
use rollcall_schema::ids::{GroupId, NodeEpoch, NodeId};
use rollcall_schema::node::{PingReply, PingRequest, peer_reply, peer_request};
use rollcall_util::clock::{boottime, wall_ms};
use tokio::sync::Notify;
use tokio::time::timeout;

use crate::consensus::groups::RaftGroups;
use crate::consensus::local_status::LocalStatus;
use crate::consensus::peer_calls::call_peer;
use crate::node::clock::next_tick;
use crate::node::config::ClusterNodeConfig;
use crate::node::disk_space::DiskSpaceMonitor;
use crate::node::low_disk::ReplicaAdmission;
use crate::node::task::spawn_boxed;
use crate::replica::RosterReplica;
use crate::transport::identity::RecentCallers;
use crate::transport::peers::{PeerConnections, Traffic};

/// How often each peer is pinged per route lease, so that a lost ping does not make it count as unreachable.
pub(crate) const PINGS_PER_LEASE: u32 = 2;
/// A ping that takes longer than this fraction (1/N) of a route lease does not update the offset of the wall clock.
const MAX_CLOCK_ROUND_TRIP_DIVISOR: u32 = 4;

/// Returns how long a peer must have been silent before the route lease that it held has expired. It may have renewed
/// that lease up to one ping interval after its last response.
pub(crate) fn silence_until_lease_expiry(route_lease: Duration) -> Duration {
    route_lease + route_lease / PINGS_PER_LEASE
}

/// Pings the other nodes, keeps the results, and responds to their pings.
pub(crate) struct PeerMonitor {
    config: Arc<ClusterNodeConfig>,
    replica: Arc<RosterReplica>,
    groups: Arc<RaftGroups>,
    peers: PeerConnections,
    disk_space: Arc<DiskSpaceMonitor>,
    admission: Arc<ReplicaAdmission>,
    local_status: Arc<LocalStatus>,
    callers: RecentCallers,
    /// Notified when a peer asks to be pinged, because its disk status has changed.
    peer_disk_status_changed: Notify,
    results: Mutex<PingResults>,
}

#[derive(Debug, Default)]
struct PingResults {
    /// When each peer that is up last responded.
    last_response_at: BTreeMap<(NodeId, NodeEpoch), BootTime>,
    /// The total number of failed pings of each member.
    failed_pings: BTreeMap<NodeId, u64>,
    /// The send time of each member's last ping that timed out.
    timed_out_ping_at: BTreeMap<NodeId, BootTime>,
    /// The send time of each member's last ping that was answered.
    answered_ping_at: BTreeMap<NodeId, BootTime>,
    clock_offsets_ms: BTreeMap<NodeId, i64>,
    /// The last response of each member, with the epoch in which it was given.
    last_replies: BTreeMap<NodeId, (NodeEpoch, PingReply)>,
}

impl PingResults {
    /// Returns a peer's last response, unless the epoch in which it was given has ended.
    fn current_reply(&self, node: NodeId) -> Option<&PingReply> {
        let (epoch, reply) = self.last_replies.get(&node)?;
        self.last_response_at.contains_key(&(node, *epoch)).then_some(reply)
    }
}

/// Returns how far a peer's wall clock is ahead of the local one, or `None` if its reply to a ping has no clock. The clock is
/// assumed to have been read halfway through the round trip.
fn clock_offset_ms_in(reply: &PingReply, sent_at: BootTime) -> Option<i64> {
    let half_round_trip_ms = (boottime().since(sent_at) / 2).as_millis() as i64;
    (reply.wall_clock_ms != 0).then(|| reply.wall_clock_ms as i64 + half_round_trip_ms - wall_ms() as i64)
}

impl PeerMonitor {
    pub(crate) fn new(
        config: Arc<ClusterNodeConfig>,
        replica: Arc<RosterReplica>,
        groups: Arc<RaftGroups>,
        peers: PeerConnections,
        disk_space: Arc<DiskSpaceMonitor>,
        admission: Arc<ReplicaAdmission>,
        local_status: Arc<LocalStatus>,
    ) -> Arc<Self> {
        let callers = peers.callers();
        Arc::new(PeerMonitor {
            config,
            replica,
            groups,
            peers,
            disk_space,
            admission,
            local_status,
            callers,
            peer_disk_status_changed: Notify::new(),
            results: Mutex::default(),
        })
    }

    /// Records what another node's ping reports, and returns this node's status.
    pub(crate) fn handle_ping(&self, request: &PingRequest) -> PingReply {
        if request.disk_status_changed {
            self.peer_disk_status_changed.notify_one();
        }
        request.links.iter().for_each(|report| self.groups.links().record_report(report));
        self.local_status.ping_reply()
    }

    /// Returns the peers that are up but have not responded for longer than `max_silence`.
    pub(crate) fn unreachable_peers(&self, max_silence: Duration) -> Vec<NodeId> {
        let now = boottime();
        let results = self.results.lock();
        results
            .last_response_at
            .iter()
            .filter(|(_, responded_at)| now > **responded_at + max_silence)
            .map(|((node, _), _)| *node)
            .collect()
    }

    /// Returns the time since a peer's last response, if it is up, and its total number of failed pings.
    pub(crate) fn ping_status(&self, node: NodeId) -> (Option<Duration>, u64) {
        let results = self.results.lock();
        let last = results.last_response_at.iter().find(|((peer, _), _)| *peer == node);
        let silence = last.map(|(_, last)| boottime().since(*last));
        (silence, results.failed_pings.get(&node).copied().unwrap_or_default())
    }

    /// Returns whether a peer that refuses connections may still be running: it has neither answered a ping in its
    /// current epoch nor called recently, or a ping has timed out since its last response.
    ///
    /// A firewall or a missing route stalls the open connections. A process that exits closes them, so no ping times out.
    pub(crate) fn may_be_partitioned(&self, node: NodeId, address: &str) -> bool {
        let has_called = || self.callers.addresses().iter().any(|caller| caller == address);
        let results = self.results.lock();
        if results.current_reply(node).is_none() && !has_called() {
            return true;
        }
        let Some(sent_at) = results.timed_out_ping_at.get(&node) else { return false };
        results.last_response_at.iter().any(|((peer, _), responded_at)| *peer == node && responded_at <= sent_at)
    }

    /// Returns whether the peer's last response reported an unhealthy disk.
    pub(crate) fn has_unhealthy_disk(&self, node: NodeId) -> bool {
        self.results.lock().current_reply(node).is_some_and(|reply| reply.unhealthy_disk)
    }

    /// Returns whether the peer's last response reported that its `cluster.peers` names no other node.
    pub(crate) fn lacks_peers(&self, node: NodeId) -> bool {
        self.results.lock().last_replies.get(&node).is_some_and(|(_, reply)| reply.lacks_peers)
    }

    /// Returns whether the peer's last response reported that it has caught up with a group.
    pub(crate) fn has_caught_up(&self, node: NodeId, group: GroupId) -> bool {
        self.results.lock().current_reply(node).is_some_and(|reply| reply.has_caught_up(group))
    }

    /// Returns the last response of each peer that is up and has responded within `max_silence`.
    pub(crate) fn recent_replies(&self, max_silence: Duration) -> BTreeMap<NodeId, PingReply> {
        let now = boottime();
        let results = self.results.lock();
        let recent = results.last_response_at.iter().filter(|(_, responded_at)| now <= **responded_at + max_silence);
        recent.filter_map(|((node, _), _)| Some((*node, results.current_reply(*node)?.clone()))).collect()
    }

    /// Like [`Self::recent_replies`], with this node's own status added.
    pub(crate) fn replies_of_all_nodes(&self) -> BTreeMap<NodeId, PingReply> {
        let mut replies = self.recent_replies(self.config.route_lease);
        replies.insert(self.replica.node_id(), self.local_status.ping_reply());
        replies
    }

    /// Pings the peers that are up and reachable, and returns the responses that arrive within `max_wait`.
    pub(crate) async fn ping_now(&self, max_wait: Duration) -> BTreeMap<NodeId, PingReply> {
        let mut peers = self.refresh_peers();
        let unreachable = self.unreachable_peers(self.config.route_lease);
        peers.retain(|(node, ..)| !unreachable.contains(node));
        let pings = peers.iter().map(async |(node, epoch, address)| {
            let reply = self.peers.ping(*node, address, max_wait).await?;
            self.results.lock().last_replies.insert(*node, (*epoch, reply.clone()));
            Some((*node, reply))
        });
        join_all(pings).await.into_iter().flatten().collect()
    }

    /// Returns how far the peer's wall clock is ahead of the local one, as of its last response.
    pub(crate) fn clock_offset_ms(&self, node: NodeId) -> Option<i64> {
        self.results.lock().clock_offsets_ms.get(&node).copied()
    }

    pub(crate) async fn run(self: Arc<Self>) {
        let mut disk_status_changed = false;
        loop {
            self.ping_all(PingRequest { disk_status_changed, ..PingRequest::default() });
            disk_status_changed = tokio::select! {
                biased;
                () = self.disk_space.wait_for_drop() => true,
                () = self.peer_disk_status_changed.notified() => false,
                () = next_tick(self.config.route_lease / PINGS_PER_LEASE) => false,
            };
        }
    }

    /// Makes all peers fetch this node's status now, and fetches theirs.
    pub(crate) fn announce_disk_status(self: &Arc<Self>) {
        self.ping_all(PingRequest { disk_status_changed: true, ..PingRequest::default() });
    }

    /// Sends all peers this node's link report now, and fetches theirs.
    pub(crate) fn announce_links(self: &Arc<Self>) {
        self.ping_all(PingRequest::default());
    }

    fn ping_all(self: &Arc<Self>, mut request: PingRequest) {
        request.links = Some(self.groups.links().own_report());
        for (node, epoch, address) in self.refresh_peers() {
            // Keep these connections open, so that a new leader needs no new ones. That also retires their streams when due.
            for traffic in [Traffic::Roster, Traffic::Messages] {
                drop(self.peers.stream(traffic, node, &address));
            }
            spawn_boxed(self.clone().ping(PingRequest { to: node.0, ..request.clone() }, epoch, address));
        }
    }

    /// Returns the other nodes that are up, and drops the results of those that are not. A node that has just come up
    /// counts as having responded.
    fn refresh_peers(&self) -> Vec<(NodeId, NodeEpoch, String)> {
        let roster = self.replica.roster();
        let others = roster.nodes().iter().filter(|node| node.id() != self.replica.node_id());
        let current = others.filter(|node| roster.nodes().is_current(node.id(), node.epoch()));
        let found: Vec<_> = current.map(|node| (node.id(), node.epoch(), node.rpc_address.clone())).collect();
        let mut results = self.results.lock();
        results.failed_pings.retain(|known, _| roster.nodes().get(*known).is_some());
        results.timed_out_ping_at.retain(|known, _| roster.nodes().get(*known).is_some());
        results.answered_ping_at.retain(|known, _| roster.nodes().get(*known).is_some());
        results.clock_offsets_ms.retain(|known, _| roster.nodes().get(*known).is_some());
        results.last_replies.retain(|known, _| roster.nodes().get(*known).is_some());
        drop(roster);
        results.last_response_at.retain(|known, _| {
            let is_up = found.iter().any(|(node, epoch, _)| (*node, *epoch) == *known);
            if !is_up {
                // It will report its disk space again when it is back.
                self.disk_space.set_low(known.0, false);
                self.admission.forget_peer(known.0);
            }
            is_up
        });
        for (node, epoch, _) in &found {
            results.last_response_at.entry((*node, *epoch)).or_insert_with(boottime);
        }
        found
    }

    async fn ping(self: Arc<Self>, request: PingRequest, epoch: NodeEpoch, address: String) {
        let node = request.to();
        let sent_at = boottime();
        let call = peer_request::Call::Ping(request);
        let response =
            timeout(self.config.route_lease, call_peer(&self.peers, node, &address, call)).await.ok().flatten();
        let mut results = self.results.lock();
        let Some(peer_reply::Result::Status(reply)) = response else {
            *results.failed_pings.entry(node).or_default() += 1;
            if boottime().since(sent_at) >= self.config.route_lease / PINGS_PER_LEASE {
                results.timed_out_ping_at.insert(node, sent_at);
            }
            return;
        };
        // Concurrent pings can finish in any order, and an older status must not replace a newer one.
        if results.answered_ping_at.get(&node).is_some_and(|latest| *latest > sent_at) {
            return;
        }
        results.answered_ping_at.insert(node, sent_at);
        reply.links.iter().for_each(|report| self.groups.links().record_report(report));
        self.callers.record_relayed(&reply.moved_callers);
        results.last_replies.insert(node, (epoch, reply.clone()));
        if let Some(offset_ms) = clock_offset_ms_in(&reply, sent_at) {
            // The offset is wrong by up to half the round trip, which includes any pause of either node.
            let is_slow = boottime().since(sent_at) > self.config.route_lease / MAX_CLOCK_ROUND_TRIP_DIVISOR;
            if !is_slow || !results.clock_offsets_ms.contains_key(&node) {
                results.clock_offsets_ms.insert(node, offset_ms);
            }
        }
        if let Some(last) = results.last_response_at.get_mut(&(node, epoch)) {
            *last = boottime();
            // A node with room lists no shards. Its last list stays, so that it is never seen as low without one.
            if reply.low_disk_space {
                self.admission.set_dispensable(node, reply.dispensable_in.iter().copied().map(GroupId).collect());
            }
            self.disk_space.set_low(node, reply.low_disk_space);
            self.admission.set_peer_disk(node, reply.disk.unwrap_or_default());
            if let Some(report) = reply.state {
                self.local_status.state_budget.record_report(node, report);
            }
        }
    }
}
