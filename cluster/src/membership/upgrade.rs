//! Raises the cluster's feature level to the highest one that every member's version supports, once the upgrade is
//! finalized. [`rollcall_state::roster::upgrade`] decides when that is.

use std::sync::Arc;

use futures_util::future::join_all;
use rollcall_schema::roster::roster_command;
use rollcall_state::roster::level::raise_commands;
use rollcall_state::roster::upgrade::finalize_command;

use crate::consensus::error::ClusterError;
use crate::consensus::groups::{RaftGroup, RaftGroups};
use crate::consensus::raft::MemberInfo;
use crate::consensus::roster_queue::RosterClient;
use crate::node::config::ClusterNodeConfig;
use crate::node::level::supported_level;
use crate::replica::RosterReplica;
use crate::transport::peers::PeerConnections;

/// The members are asked for their levels once per this many maintenance ticks.
const TICKS_PER_CHECK: u32 = 4;

/// Asks all members which feature level they support, and raises the cluster's level accordingly.
pub(crate) struct FeatureLevelUpgrader {
    config: Arc<ClusterNodeConfig>,
    replica: Arc<RosterReplica>,
    groups: Arc<RaftGroups>,
    peers: PeerConnections,
    /// The roster group.
    group: Arc<RaftGroup>,
    proposals: RosterClient,
    ticks: u32,
    /// The names of the outdated nodes in the last log message, so that it is not repeated.
    last_logged_nodes: String,
}

impl FeatureLevelUpgrader {
    pub(crate) fn new(
        config: Arc<ClusterNodeConfig>,
        replica: Arc<RosterReplica>,
        groups: Arc<RaftGroups>,
        peers: PeerConnections,
        group: Arc<RaftGroup>,
        proposals: RosterClient,
    ) -> Self {
        // Check at the first tick, so that a new cluster has all features soon.
        FeatureLevelUpgrader {
            config,
            replica,
            groups,
            peers,
            group,
            proposals,
            ticks: TICKS_PER_CHECK - 1,
            last_logged_nodes: String::new(),
        }
    }

    /// Records in the roster that this node runs a newer version, if an upgrade waits for that. Call it on every node.
    pub(crate) async fn report_version(&self) {
        let Self { config, replica, .. } = self;
        if !replica.is_up() {
            return;
        }
        let level = supported_level();
        let finalize_after_ms = config.finalize_after.map(|wait| wait.as_millis() as u64);
        let now = replica.clock().now();
        let command = replica.roster().upgrade().report_command(replica.node_id(), level, finalize_after_ms, now);
        let Some(command) = command else { return };
        match self.proposals.propose(roster_command::Kind::SetRegistryEntry(command)).await {
            Ok(_) => tracing::info!(
                supported_level = level,
                "the upgrade is not finalized yet: see `rollcall ctl upgrade` and cluster.finalize_after"
            ),
            Err(error) => tracing::debug!(%error, "failed to report this node's feature level"),
        }
    }

    /// Raises the level if it can. Call it only while this node leads the roster.
    ///
    /// A member that does not respond counts as outdated, because it may come back with its old version.
    pub(crate) async fn tick(&mut self) {
        let replica = &self.replica;
        if !replica.is_up() {
            return;
        }
        let now = replica.clock().now();
        let level = replica.roster().level();
        let permitted = replica.roster().upgrade().permitted_level(supported_level(), now);
        self.ticks = self.ticks.wrapping_add(1);
        if level >= permitted || !self.ticks.is_multiple_of(TICKS_PER_CHECK) {
            return;
        }
        let members = query_other_members(&self.config, &self.groups, &self.peers, &self.group).await;
        let outdated = members.iter().filter(|member| member.level.is_none_or(|supported| supported <= level));
        let outdated: Vec<&str> = outdated.map(|member| member.name.as_str()).collect();
        if !outdated.is_empty() {
            let waits_for = outdated.join(", ");
            if waits_for != self.last_logged_nodes {
                tracing::info!(
                    feature_level = level,
                    waits_for,
                    "waiting for all nodes to support the next feature level"
                );
            }
            self.last_logged_nodes = waits_for;
            return;
        }
        let highest = members.iter().filter_map(|member| member.level).fold(permitted, u32::min);
        if let Err(error) = raise_level(&self.replica, &self.proposals, highest).await {
            tracing::debug!(%error, "failed to raise feature level");
            self.ticks = TICKS_PER_CHECK - 1;
        }
    }
}

/// Raises the level step by step to `target`, which all members must have confirmed.
pub(crate) async fn raise_level(
    replica: &RosterReplica,
    proposals: &RosterClient,
    target: u32,
) -> Result<(), ClusterError> {
    // This comes first, so that the next leader completes what this one has begun.
    if replica.roster().upgrade().finalized_level() < target {
        proposals.propose(roster_command::Kind::SetRegistryEntry(finalize_command(target))).await?;
    }
    let level = replica.roster().level();
    for command in raise_commands(level, target) {
        proposals.propose(command).await?;
    }
    tracing::info!(feature_level = target, "raised feature level");
    Ok(())
}

/// A member's response to the question which feature level it supports.
pub(crate) struct MemberLevel {
    pub name: String,
    /// `None` if it did not respond.
    pub level: Option<u32>,
}

/// Asks all other members of the roster's `group` for the highest level that they support.
pub(crate) async fn query_other_members(
    config: &ClusterNodeConfig,
    groups: &RaftGroups,
    peers: &PeerConnections,
    group: &RaftGroup,
) -> Vec<MemberLevel> {
    let others = group.members().into_iter().filter(|(id, _)| *id != groups.node_id());
    let queries = others.map(|(id, MemberInfo { rpc_address, name })| async move {
        let address = groups.addresses().lookup_or(id, &rpc_address);
        let response = peers.ping(id, &address, config.rpc_timeout).await;
        MemberLevel { name, level: response.map(|reply| reply.max_feature_level) }
    });
    join_all(queries).await
}
