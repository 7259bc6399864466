//! Raises the cluster's feature level to the highest one that every member's version supports.

use std::sync::Arc;

use futures_util::future::join_all;
use rollcall_schema::ids::NodeId;
use rollcall_schema::roster::{RaiseLevel, roster_command};
use rollcall_state::roster::level::INITIAL_LEVEL;

use crate::consensus::context::NodeContext;
use crate::consensus::groups::RaftGroup;
use crate::consensus::propose::RosterClient;
use crate::consensus::raft::MemberInfo;
use crate::transport::protocol::announced_feature_level;

/// The members are asked for their levels once per this many maintenance ticks.
const TICKS_PER_CHECK: u32 = 4;

/// Asks all members which feature level they support, and raises the cluster's level accordingly.
pub(crate) struct FeatureLevelUpgrader {
    context: Arc<NodeContext>,
    /// The roster group.
    group: Arc<RaftGroup>,
    proposals: RosterClient,
    ticks: u32,
    /// The names of the outdated nodes in the last log message, so that it is not repeated.
    last_logged_nodes: String,
}

impl FeatureLevelUpgrader {
    pub(crate) fn new(context: Arc<NodeContext>, group: Arc<RaftGroup>, proposals: RosterClient) -> Self {
        // Check at the first tick, so that a new cluster has all features immediately.
        FeatureLevelUpgrader { context, group, proposals, ticks: TICKS_PER_CHECK - 1, last_logged_nodes: String::new() }
    }

    /// Raises the level if it can. Call it only while this node leads the roster.
    ///
    /// A member that does not respond counts as outdated, because it may come back with its old version.
    pub(crate) async fn tick(&mut self) {
        let level = self.context.replica.roster().level();
        self.ticks = self.ticks.wrapping_add(1);
        if level >= announced_feature_level() || !self.ticks.is_multiple_of(TICKS_PER_CHECK) {
            return;
        }
        let members = self.group.members();
        let others = members.into_iter().filter(|(id, _)| *id != self.context.replica.node_id());
        let supported_levels = join_all(others.map(|(id, member)| self.query_supported_level(id, member))).await;
        let outdated: Vec<&str> = supported_levels
            .iter()
            .filter(|(_, supported)| *supported <= level)
            .map(|(name, _)| name.as_str())
            .collect();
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
        let levels = supported_levels.iter().map(|(_, supported)| *supported);
        let highest = levels.fold(announced_feature_level(), u32::min);
        for next in level + 1..=highest {
            if let Err(error) =
                self.proposals.propose(roster_command::Kind::RaiseLevel(RaiseLevel { level: next })).await
            {
                tracing::debug!(%error, "failed to raise feature level");
                self.ticks = TICKS_PER_CHECK - 1;
                return;
            }
        }
        tracing::info!(feature_level = highest, "raised feature level");
    }

    /// Returns a member's name and the highest level that it supports, or 0 if it does not respond.
    async fn query_supported_level(&self, id: NodeId, member: MemberInfo) -> (String, u32) {
        let MemberInfo { rpc_address, name } = member;
        let address = self.context.groups.addresses().lookup_or(id, &rpc_address);
        let response = self.context.peers.ping(id, &address, self.context.config.rpc_timeout).await;
        (name, response.map_or(0, |reply| reply.max_feature_level.max(INITIAL_LEVEL)))
    }
}
