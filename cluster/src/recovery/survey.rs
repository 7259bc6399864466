//! The survey: a node asks all others directly, without Raft, whether it can trust its own disk and identity.
//!
//! It does so at startup and whenever it has no lease. The responses show:
//!
//! - whether another process has the same node id, because a data directory was copied. The one that the others do not
//!   reach exits.
//! - whether it lacks entries that it has acknowledged, because its disk was rolled back. It is then
//!   [repaired](super::repair).
//! - whether its history [contradicts](super::divergence) theirs, because their disks were rolled back.
//! - how up to date the other nodes' logs are, for the [`VoteGuard`](crate::consensus::vote_guard::VoteGuard).
//!
//! The request also announces the node's current [address](crate::transport::addresses).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use openraft::storage::RaftLogStorage as _;
use rollcall_schema::ids::{GroupId, NodeId};
use rollcall_schema::node::{LogPosition, SurveyReply, SurveyRequest, VoterSet};
use rollcall_storage::RepairMarker;
use rollcall_util::clock::boottime;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};
use tonic::Response;

use super::divergence::{
    Contradictions, contradicted_groups, find_opposing_majority, history_digest, take_out_of_service,
};
use super::repair::REPLICATED_DATA_LABEL;
use crate::consensus::group_labels::group_name;
use crate::consensus::groups::RaftGroups;
use crate::consensus::lease::NodeLeases;
use crate::consensus::raft::LogId;
use crate::consensus::raft::wire::{decode_log_id, encode_log_id};
use crate::consensus::vote_guard::{BestPeerLog, BestPeerLogs};
use crate::membership::hello::disconnect_if_other_peer;
use crate::node::clock::next_tick;
use crate::node::config::ClusterNodeConfig;
use crate::node::damage::NO_MAJORITY_ADVICE;
use crate::node::supervisor::NodeFailure;
use crate::replica::RosterReplica;
use crate::transport::log_once::LogOnce;
use crate::transport::peers::PeerConnections;

/// For this many election timeouts after startup, a node votes only for the most up-to-date log that it knows of.
const STARTUP_PHASE_ELECTION_TIMEOUTS: u32 = 10;
const MIN_SURVEY_TIMEOUT: Duration = Duration::from_millis(500);

/// Returns the timeout of a survey request. It takes two round trips, because the responder first pings the caller's
/// known address.
fn survey_timeout(config: &ClusterNodeConfig) -> Duration {
    MIN_SURVEY_TIMEOUT.max(config.route_lease / 2)
}

/// Builds a request without a history.
pub(super) fn survey_request(config: &ClusterNodeConfig, me: NodeId, instance_id: u64) -> SurveyRequest {
    let cluster = config.cluster_name.clone();
    SurveyRequest { cluster, node: me.0, instance_id, rpc_address: config.rpc_advertise.clone(), history: None }
}

/// The responses to one round of survey requests.
#[derive(Default)]
pub(super) struct PeerSurvey {
    pub replies: Vec<SurveyReply>,
}

impl PeerSurvey {
    /// Sends a survey request to all `addresses` except this node's, and collects the responses.
    pub(super) async fn collect(
        config: &ClusterNodeConfig,
        peers: &PeerConnections,
        request: &SurveyRequest,
        addresses: &BTreeSet<String>,
    ) -> Self {
        let is_joining = request.history.as_ref().is_some_and(|history| history.entries.is_empty());
        let others = addresses.iter().filter(|address| **address != config.rpc_advertise);
        let responses = others.map(async |address| {
            let mut client = peers.client_at(address).ok()?;
            let response = timeout(survey_timeout(config), client.survey(request.clone())).await.ok()?;
            if let Ok(reply) = response.as_ref().map(Response::get_ref) {
                if reply.is_caller_member == Some(false) && !is_joining {
                    peers.disconnect(address, "its cluster does not have this node as a member");
                } else {
                    disconnect_if_other_peer(config, peers, address, &reply.rpc_address);
                }
            }
            Some(response)
        });
        let replies = join_all(responses).await.into_iter().flatten().flatten();
        PeerSurvey { replies: replies.map(Response::into_inner).collect() }
    }

    /// Returns a fatal failure if a peer reaches another process with this node's id.
    pub(super) fn duplicate_node_failure(&self) -> Option<NodeFailure> {
        let address = self.replies.iter().map(|reply| &reply.duplicate_address).find(|address| !address.is_empty())?;
        Some(NodeFailure::Duplicate(address.clone()))
    }

    /// Drops the replies of nodes that belong to another cluster of the same name: they do not have this node as a
    /// member, and are not among its `members`.
    pub(super) fn remove_foreign_replies(&mut self, members: &BTreeSet<NodeId>, log_once: &LogOnce) {
        let is_foreign =
            |reply: &mut SurveyReply| reply.is_caller_member == Some(false) && !members.contains(&reply.node());
        for foreign_node in self.replies.extract_if(.., is_foreign) {
            let node = foreign_node.node().to_string();
            if log_once.is_new(&node, "") {
                tracing::error!(
                    node,
                    "a node in cluster.peers belongs to another cluster of the same name, or this node was removed; \
                     check that all nodes have their own volumes"
                );
            }
        }
    }

    /// Logs an error if no responder has this node as a member. A node that has a log does not ask to join.
    fn report_if_unknown(&self, log_once: &LogOnce) {
        let denies = |reply: &SurveyReply| reply.is_intact && reply.is_caller_member == Some(false);
        if !self.replies.is_empty() && self.replies.iter().all(denies) && log_once.is_new("", "unknown") {
            tracing::error!(
                "this node was removed from the cluster, or has another node's log: empty its node.data_dir to let it join"
            );
        }
    }

    /// Returns whether all other voters of this node's groups have responded.
    fn is_complete(&self, me: NodeId) -> bool {
        let responders: BTreeSet<NodeId> = self.replies.iter().map(SurveyReply::node).chain([me]).collect();
        let mut voters = self.replies.iter().flat_map(|reply| &reply.shared_groups).flat_map(VoterSet::ids).peekable();
        voters.peek().is_some() && voters.all(|voter| responders.contains(&voter))
    }

    fn positions(&self) -> impl Iterator<Item = &LogPosition> {
        self.replies.iter().flat_map(|reply| &reply.log_positions)
    }
}

/// The task that surveys the other nodes, and updates the vote guard with the result.
pub(crate) struct SurveyTask {
    pub config: Arc<ClusterNodeConfig>,
    pub replica: Arc<RosterReplica>,
    pub groups: Arc<RaftGroups>,
    pub peers: PeerConnections,
    pub leases: Arc<NodeLeases>,
    pub repair_marker: RepairMarker,
    pub instance_id: u64,
    /// The index of each group's snapshot at startup. After a crash, it may be ahead of the log.
    pub snapshot_indexes: BTreeMap<u32, u64>,
    /// Becomes true when another node has responded and knows of no duplicate, or this node is the only voter.
    pub may_register: watch::Sender<bool>,
}

impl SurveyTask {
    pub(crate) async fn run(self) {
        let Self { config, replica, groups, leases, peers, instance_id, .. } = &self;
        let start_ends = boottime() + config.election_timeout * STARTUP_PHASE_ELECTION_TIMEOUTS;
        let log_once = LogOnce::default();
        let mut connections = peers.separate_pool();
        loop {
            let history = Some(history_digest(replica, groups).await);
            let request = SurveyRequest { history, ..survey_request(config, replica.node_id(), *instance_id) };
            let mut survey =
                PeerSurvey::collect(config, &connections, &request, &known_addresses(config, groups, peers)).await;
            if let Some(duplicate) = survey.duplicate_node_failure() {
                return config.supervisor.fail(duplicate);
            }
            let has_response = !survey.replies.is_empty();
            let members = roster_members(groups);
            // This disk may have been rolled back to when the node was alone. Only its peers can tell, so they get some time.
            if members.iter().eq([&replica.node_id()])
                && !config.lacks_peers()
                && !has_response
                && boottime() < start_ends
            {
                sleep(config.election_timeout / 3).await;
                continue;
            }
            if !members.is_empty() {
                survey.remove_foreign_replies(&members, &log_once);
                if !members.contains(&replica.node_id()) {
                    survey.report_if_unknown(&log_once);
                }
            }
            if let Some(difference) = self.compare_histories(&mut survey, &log_once).await {
                return take_out_of_service(
                    &self.config.supervisor,
                    &self.leases,
                    self.repair_marker.clone(),
                    difference,
                )
                .await;
            }
            self.raise_catch_up_targets(&survey);
            let best_logs = self.compare_logs(&survey).await;
            let is_starting = boottime() < start_ends;
            // A group that has a leader is not about to hold an election.
            let led: BTreeSet<GroupId> =
                survey.positions().filter(|position| position.is_leader).map(LogPosition::group).collect();
            let mut at_start = best_logs.clone();
            at_start.retain(|group, _| is_starting && !led.contains(group));
            let is_settled = at_start.is_empty();
            groups.vote_guard().update(at_start, survey.is_complete(replica.node_id()).then_some(best_logs));
            groups.all().iter().for_each(|group| group.update_candidacy());
            let voters = groups.get(GroupId::ROSTER).map(|roster| roster.voters()).unwrap_or_default();
            if has_response || voters.iter().eq([&replica.node_id()]) {
                self.may_register.send_replace(true);
            }

            sleep(if is_starting { config.election_timeout / 3 } else { config.election_timeout }).await;
            let has_doubts = || groups.vote_guard().is_repairing() || groups.vote_guard().has_contradictions();
            while is_settled && leases.has_recent_quorum_contact() && !has_doubts() {
                // Idle connections would only cost keep-alives.
                connections = peers.separate_pool();
                next_tick(config.route_lease / 2).await;
            }
        }
    }

    /// Keeps this node apart from those whose history contradicts its own, and drops their replies. If a majority of a
    /// group follows one of them, this node is outvoted, and the difference is returned.
    async fn compare_histories(&self, survey: &mut PeerSurvey, log_once: &LogOnce) -> Option<String> {
        let mut contradictions = Contradictions::new();
        for reply in &survey.replies {
            let Some(history) = &reply.history else { continue };
            let mut groups = contradicted_groups(&self.replica, &self.groups, history).await;
            groups.extend(reply.contradicted_groups.iter().copied().map(GroupId));
            contradictions.extend((!groups.is_empty()).then_some((reply.node(), groups)));
        }
        let own_voters = |group| self.groups.get(group).map(|group| group.voters()).unwrap_or_default();
        if let Some((group, leader)) = find_opposing_majority(&survey.replies, &contradictions, own_voters) {
            let group = group_name(group);
            let leader = self.replica.node_name(leader);
            return Some(format!(
                "it has committed entries of {group} that the leader {leader} lacks. The other disks were probably \
                 rolled back, and the cluster has lost what only this node has"
            ));
        }
        for (node, groups) in &contradictions {
            let node = self.replica.node_name(*node);
            if log_once.is_new(&node, "contradiction") {
                tracing::error!(
                    node,
                    group = groups.first().copied().map(group_name),
                    "another node has committed other entries; both keep their data until a majority decides. \
                     {NO_MAJORITY_ADVICE}"
                );
            }
        }
        survey.replies.retain(|reply| !contradictions.contains_key(&reply.node()));
        self.groups.vote_guard().set_contradictions(contradictions.into_keys().collect());
        None
    }

    /// Keeps this node out of elections until it has what the leaders have committed. Its own log may end in a membership
    /// in which it needs no other vote.
    fn raise_catch_up_targets(&self, survey: &PeerSurvey) {
        for reply in &survey.replies {
            let leads =
                |group| reply.log_positions.iter().any(|position| position.group() == group && position.has_quorum);
            for entry in reply.history.iter().flat_map(|history| &history.entries).filter(|entry| leads(entry.group()))
            {
                let target = self.groups.vote_guard().catch_up_target(entry.group());
                target.raise(entry.log_id.as_ref().map(decode_log_id));
            }
        }
    }

    /// Starts a repair if this node lacks an entry that it has acknowledged. Returns the most up-to-date log that other
    /// nodes have of each group.
    async fn compare_logs(&self, survey: &PeerSurvey) -> BestPeerLogs {
        let groups = &self.groups;
        let mut best_logs = BestPeerLogs::new();
        for position in survey.positions() {
            let group = position.group();
            let own = last_log_id(groups, group).await;
            // A log that has failed returns no entries, although it has lost none.
            if groups.log().failure_reason().is_some() {
                continue;
            }
            let snapshot = self.snapshot_indexes.get(&group.0).copied();
            let lacks = |entry: &LogId| own < Some(*entry) && snapshot < Some(entry.index);
            if let Some(acknowledged) = position.acknowledged.as_ref().map(decode_log_id).filter(lacks) {
                let cause =
                    format!("group {group} lacks entry {}, which this node had acknowledged", acknowledged.index);
                groups.damage().record_damage(REPLICATED_DATA_LABEL, cause);
                groups.vote_guard().begin_repair();
            }
            let Some(last) = position.last_log_id.as_ref().map(decode_log_id) else { continue };
            if best_logs.get(&group).is_none_or(|known| known.last < last) {
                best_logs.insert(group, BestPeerLog { last, is_ahead: lacks(&last) });
            }
        }
        best_logs
    }
}

fn roster_members(groups: &RaftGroups) -> BTreeSet<NodeId> {
    groups.get(GroupId::ROSTER).map(|roster| roster.members().into_keys().collect()).unwrap_or_default()
}

/// Returns the addresses in `cluster.peers`, and those of all known members.
fn known_addresses(config: &ClusterNodeConfig, groups: &RaftGroups, peers: &PeerConnections) -> BTreeSet<String> {
    let members = groups.get(GroupId::ROSTER).into_iter().flat_map(|roster| {
        let others = roster.members().into_keys().filter(|member| *member != groups.node_id());
        others.filter_map(|member| roster.address_of(member)).collect::<Vec<_>>()
    });
    let mut addresses: BTreeSet<String> = members.chain(config.peers.iter().cloned()).collect();
    // A node that was rolled back to when it was alone knows none of the later members.
    if groups.vote_guard().has_contradictions() {
        addresses.extend(peers.callers().addresses());
    }
    addresses
}

async fn last_log_id(groups: &RaftGroups, group: GroupId) -> Option<LogId> {
    groups.log_store(group).get_log_state().await.ok()?.last_log_id
}

/// Responds to another node's survey with this node's log positions, or with the address of a duplicate of the caller.
pub(crate) async fn handle_survey(
    config: &ClusterNodeConfig,
    replica: &Arc<RosterReplica>,
    groups: &RaftGroups,
    leases: &NodeLeases,
    peers: &PeerConnections,
    request: SurveyRequest,
) -> SurveyReply {
    let caller = request.node();
    let mut reply =
        SurveyReply { node: replica.node_id().0, rpc_address: config.rpc_advertise.clone(), ..SurveyReply::default() };
    if let Some(known) = groups.get(GroupId::ROSTER).and_then(|roster| roster.address_of(caller)) {
        let pong = peers.ping(caller, &known, survey_timeout(config) / 2).await;
        if pong.is_some_and(|pong| pong.instance_id != request.instance_id) {
            return SurveyReply { duplicate_address: known, ..reply };
        }
        groups.addresses().announce(caller, request.rpc_address);
    }
    let members = roster_members(groups);
    // A node that has not received its own membership yet, as after a recovery, cannot tell.
    reply.is_caller_member = members.contains(&replica.node_id()).then(|| members.contains(&caller));
    if let Some(history) = request.history.filter(|_| members.contains(&caller)) {
        reply.contradicted_groups =
            contradicted_groups(replica, groups, &history).await.iter().map(|group| group.0).collect();
        if !reply.contradicted_groups.is_empty() {
            groups.vote_guard().record_contradiction(caller);
        }
        reply.history = Some(history_digest(replica, groups).await);
    }
    reply.is_intact = leases.has_recent_quorum_contact() && !groups.vote_guard().is_repairing();
    reply.addresses = known_addresses(config, groups, peers).into_iter().collect();
    reply.shared_groups = shared_groups(replica, groups, caller);
    for number in groups.log().groups().into_iter().map(GroupId) {
        let group = groups.get(number);
        let led = group.as_ref().filter(|group| group.leader_term().is_some());
        let acknowledged = led.and_then(|group| *group.metrics().replication?.get(&caller)?);
        reply.log_positions.push(LogPosition {
            group: number.0,
            last_log_id: last_log_id(groups, number).await.as_ref().map(encode_log_id),
            acknowledged: acknowledged.as_ref().map(encode_log_id),
            is_leader: led.is_some(),
            has_quorum: led.is_some_and(|group| group.has_live_leader()),
            leader: group.as_ref().and_then(|group| group.leader()).map(|leader| leader.0),
            voters: group.iter().flat_map(|group| group.voters()).map(|voter| voter.0).collect(),
        });
    }
    reply
}

/// Returns the voter sets of the groups in which the caller votes. For a shard that is moving, that includes its old
/// members as far as they are known here.
fn shared_groups(replica: &RosterReplica, groups: &RaftGroups, caller: NodeId) -> Vec<VoterSet> {
    let mut all: BTreeSet<BTreeSet<NodeId>> = groups.all().iter().map(|group| group.voters()).collect();
    all.extend(replica.roster().shards().placements().iter().map(|placement| placement.members().collect()));
    all.retain(|voters| voters.contains(&caller));
    all.into_iter().map(|voters| VoterSet { ids: voters.into_iter().map(|voter| voter.0).collect() }).collect()
}
