//! Node-level heartbeats, which replace the Raft heartbeats of idle groups.
//!
//! Each node sends every peer one list of the groups that it leads there, and the peer responds with those that follow
//! it. While all members of an idle group are confirmed this way, Raft itself sends nothing. So an idle node sends one
//! heartbeat per peer, however many groups they share. An active group also sends Raft's own heartbeats, which compare
//! the logs. If the peer leads groups too, its own heartbeats carry the responses, which halves the number of messages.
//!
//! These heartbeats decide nothing. They only switch off openraft's election timer while the leader is known to be
//! alive. When they stop, that timer starts an election. They also show each replica whether it has caught up.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use openraft::ServerState;
use openraft::async_runtime::WatchReceiver as _;
use parking_lot::Mutex;
use rollcall_proto::time::BootTime;
use rollcall_schema::ids::{GroupId, LogIndex, NodeId};
use rollcall_schema::node::{GroupTerm, Heartbeat, HeartbeatReply, PeerRequest, peer_reply};
use rollcall_util::clock::boottime;
use rollcall_util::watch::WatchExt as _;
use tokio::time::timeout;

use super::groups::{RaftGroup, RaftGroups};
use super::liveness::RaftGroupMembers;
use crate::node::clock::next_tick;
use crate::node::task::spawn_boxed;
use crate::transport::peers::{PeerConnections, Traffic};

/// The tick interval while this node is the only member of all its groups.
const SINGLE_NODE_TICK_INTERVAL: Duration = Duration::from_secs(1);

/// A set of groups, each with its leader's term.
type RaftGroupTerms = BTreeSet<(GroupId, u64)>;

/// A response is repeated in this node's heartbeats, or relied on in the peer's, for this many heartbeat intervals.
const RESPONSE_LIFETIME_INTERVALS: u32 = 2;

/// A peer's latest response to this node's heartbeats.
struct PeerResponse {
    arrived_at: BootTime,
    followed: RaftGroupTerms,
    /// When one last came with a heartbeat of the peer.
    piggybacked_at: Option<BootTime>,
}

/// The latest responses to heartbeats, in both directions, by peer.
#[derive(Default)]
pub(crate) struct HeartbeatResponses {
    received: Mutex<BTreeMap<NodeId, PeerResponse>>,
    /// This node's own, each with the arrival time of the heartbeat that it answers.
    given: Mutex<BTreeMap<NodeId, (BootTime, HeartbeatReply)>>,
}

impl HeartbeatResponses {
    /// Returns whether a peer has responded to this node within `max_age`.
    pub(crate) fn has_responded_within(&self, peer: NodeId, max_age: Duration) -> bool {
        self.received.lock().get(&peer).is_some_and(|response| boottime() < response.arrived_at + max_age)
    }
}

/// The heartbeats to send in one tick.
#[derive(Default)]
struct HeartbeatRound {
    /// For each peer, its address and the groups with it that this node leads.
    led_by_peer: BTreeMap<NodeId, (String, RaftGroupTerms)>,
    /// The groups that need a Raft heartbeat.
    active_groups: Vec<Arc<RaftGroup>>,
    /// Whether there is a group that this node does not lead.
    is_follower_anywhere: bool,
}

/// The task that sends the heartbeats of all groups, and enables Raft's election timer where the leader is missing.
pub(crate) struct HeartbeatSender {
    groups: Arc<RaftGroups>,
    peers: PeerConnections,
    interval: Duration,
    /// `cluster.election_timeout`: how long a response counts as proof that the peer follows.
    election_timeout: Duration,
}

impl HeartbeatSender {
    pub(crate) fn new(
        groups: Arc<RaftGroups>,
        peers: PeerConnections,
        interval: Duration,
        election_timeout: Duration,
    ) -> Self {
        HeartbeatSender { groups, peers, interval, election_timeout }
    }

    pub(crate) async fn run(self) {
        loop {
            let now = boottime();
            let mut round = HeartbeatRound::default();
            for group in self.groups.all() {
                self.tick_group(group, now, &mut round);
            }
            let responses = self.groups.heartbeat_responses();
            responses.received.lock().retain(|node, _| round.led_by_peer.contains_key(node));
            responses.given.lock().retain(|_, (arrived_at, _)| self.is_recent(*arrived_at, now));
            let is_alone = round.led_by_peer.is_empty() && !round.is_follower_anywhere;
            for (node, (address, terms)) in round.led_by_peer {
                self.send(node, &address, &terms, now);
            }
            let heartbeats = round.active_groups.iter().map(async |group| group.raft.trigger().heartbeat().await);
            // If Raft is too busy to take this trigger, the next one will do.
            let _ = timeout(self.interval, join_all(heartbeats)).await;
            next_tick(if is_alone { SINGLE_NODE_TICK_INTERVAL } else { self.interval }).await;
        }
    }

    /// Updates a group's election timer and, if this node leads the group, adds it to `round`.
    fn tick_group(&self, group: Arc<RaftGroup>, now: BootTime, round: &mut HeartbeatRound) {
        group.update_candidacy();
        let metrics = group.raft.metrics();
        let metrics = metrics.borrow_watched();
        let term = metrics.current_term;
        let is_leader = metrics.state == ServerState::Leader;
        if !is_leader {
            round.is_follower_anywhere = true;
            return;
        }
        if let Some(replica) = self.groups.shard(group.group_id) {
            replica.observe_leader(self.applied_index(group.group_id), now, self.interval);
        }
        let me = self.groups.node_id();
        let membership = metrics.membership_config.membership();
        let others: BTreeMap<_, _> = membership.nodes().filter(|(node, _)| **node != me).collect();
        if others.is_empty() {
            return;
        }
        if group.liveness.is_transferring(term) || !membership.voter_ids().any(|voter| voter == me) {
            // Another node has to be elected, so do not announce that this leader is alive.
            round.active_groups.push(group.clone());
            return;
        }
        let responses = self.groups.heartbeat_responses().received.lock();
        let mut followers = BTreeSet::new();
        for (node, member) in others {
            let (_, terms) =
                round.led_by_peer.entry(*node).or_insert_with(|| (member.rpc_address.clone(), RaftGroupTerms::new()));
            terms.insert((group.group_id, term));
            let follows = |response: &PeerResponse| {
                now < response.arrived_at + self.election_timeout && response.followed.contains(&(group.group_id, term))
            };
            if responses.get(node).is_some_and(follows) {
                followers.insert(*node);
            }
        }
        let all = membership.nodes().map(|(node, _)| *node).collect();
        let members = RaftGroupMembers { all, voters: membership.get_joint_config() };
        let all_follow = group.liveness.record_followers(me, &members, &followers, now);
        if !(all_follow && group.liveness.is_idle(self.election_timeout, now)) {
            round.active_groups.push(group.clone());
        }
    }

    /// Returns how far a shard is applied here, or 0 for the roster.
    fn applied_index(&self, group: GroupId) -> LogIndex {
        self.groups.shard(group).map_or(LogIndex(0), |replica| replica.applied().get())
    }

    fn is_recent(&self, arrived_at: BootTime, now: BootTime) -> bool {
        now < arrived_at + self.interval * RESPONSE_LIFETIME_INTERVALS
    }

    /// Sends one node-level heartbeat. It asks for a response unless the peer's own heartbeats confirm all `terms`.
    fn send(&self, node: NodeId, address: &str, terms: &RaftGroupTerms, now: BootTime) {
        let Ok(stream) = self.peers.stream(Traffic::Control, node, &self.groups.addresses().lookup_or(node, address))
        else {
            return;
        };
        let responses = self.groups.heartbeat_responses();
        let omit_reply = responses.received.lock().get(&node).is_some_and(|last| {
            last.piggybacked_at.is_some_and(|at| self.is_recent(at, now)) && last.followed == *terms
        });
        let heartbeat = Heartbeat {
            from: self.groups.node_id().0,
            led_groups: terms.iter().map(|(group, term)| GroupTerm { group: group.0, term: *term }).collect(),
            response: responses.given.lock().get(&node).map(|(_, response)| response.clone()),
            omit_reply,
            applied_indexes: terms.iter().map(|(group, _)| self.applied_index(*group).0).collect(),
        };
        let request = PeerRequest { to: node.0, heartbeat: Some(heartbeat), ..PeerRequest::default() };
        if omit_reply {
            return stream.send_without_reply(request);
        }
        let groups = self.groups.clone();
        let max_wait = 2 * self.election_timeout;
        spawn_boxed(async move {
            if let Ok(Ok(reply)) = timeout(max_wait, stream.call(request)).await
                && let Some(peer_reply::Result::Heartbeat(response)) = reply.result
            {
                record_response(&groups, node, &response, false);
            }
        });
    }
}

fn record_response(groups: &RaftGroups, node: NodeId, response: &HeartbeatReply, is_piggybacked: bool) {
    let followed: RaftGroupTerms = response.followed_groups.iter().map(|led| (led.group(), led.term)).collect();
    for (group, term) in &followed {
        groups.get(*group).inspect(|group| group.heartbeat_acks.record_arrival(node, *term));
    }
    let arrived_at = boottime();
    let mut received = groups.heartbeat_responses().received.lock();
    let piggybacked_at = is_piggybacked.then_some(arrived_at).or_else(|| received.get(&node)?.piggybacked_at);
    received.insert(node, PeerResponse { arrived_at, followed, piggybacked_at });
}

fn record_leader_positions(groups: &RaftGroups, heartbeat: &Heartbeat, now: BootTime) {
    for (led, applied) in heartbeat.led_groups.iter().zip(&heartbeat.applied_indexes) {
        let Some((group, replica)) = groups.get(led.group()).zip(groups.shard(led.group())) else { continue };
        let is_deposed = led.term < group.raft.metrics().borrow_watched().current_term;
        if !is_deposed {
            let interval = Duration::from_millis(group.raft.config().heartbeat_interval);
            replica.observe_leader(LogIndex(*applied), now, interval);
        }
    }
}

/// Handles a node-level heartbeat. Returns the listed groups in which this node follows the sender, unless the sender
/// waits for this node's next heartbeat instead.
pub(crate) fn handle_heartbeat(groups: &RaftGroups, heartbeat: &Heartbeat) -> Option<HeartbeatReply> {
    let from = heartbeat.from();
    let now = boottime();
    if let Some(response) = &heartbeat.response {
        record_response(groups, from, response, true);
    }
    record_leader_positions(groups, heartbeat, now);
    let follows = |led: &&GroupTerm| {
        let Some(group) = groups.get(led.group()) else { return false };
        let metrics = group.raft.metrics();
        let is_leader = {
            let metrics = metrics.borrow_watched();
            metrics.current_leader == Some(from) && metrics.current_term == led.term && metrics.running_state.is_ok()
        };
        let is_trusted = is_leader && group.liveness.record_node_heartbeat(led.term, now);
        if is_trusted {
            group.update_candidacy();
        }
        is_trusted
    };
    let response = HeartbeatReply { followed_groups: heartbeat.led_groups.iter().filter(follows).copied().collect() };
    let reply = (!heartbeat.omit_reply).then(|| response.clone());
    groups.heartbeat_responses().given.lock().insert(from, (now, response));
    reply
}
