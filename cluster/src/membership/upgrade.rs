//! Raises the cluster's feature level to the highest that every member's version knows.

use std::sync::Arc;

use futures_util::future::join_all;
use rollcall_proto::ids::NodeId;
use rollcall_proto::schema::roster::{RaiseLevel, command};
use rollcall_state::roster::level::{FIRST, LEVEL};

use crate::consensus::context::NodeContext;
use crate::consensus::groups::RaftGroup;
use crate::consensus::propose::Proposals;
use crate::consensus::raft::Member;

/// The roster's leader asks at one in so many of its looks.
const LOOKS: u32 = 4;

pub(crate) struct Upgrade {
    context: Arc<NodeContext>,
    /// The roster's.
    group: Arc<RaftGroup>,
    proposals: Proposals,
    looks: u32,
    /// For whom it waited when it was last told.
    told: String,
}

impl Upgrade {
    pub(crate) fn new(context: Arc<NodeContext>, group: Arc<RaftGroup>, proposals: Proposals) -> Self {
        // A new cluster can do everything at once.
        Upgrade { context, group, proposals, looks: LOOKS - 1, told: String::new() }
    }

    /// As the roster's leader. Who does not answer counts as old: a member that is away may come back as it was.
    pub(crate) async fn look(&mut self) {
        let level = self.context.replica.roster().level();
        self.looks = self.looks.wrapping_add(1);
        if level >= LEVEL || !self.looks.is_multiple_of(LOOKS) {
            return;
        }
        let members = self.group.members();
        let others = members.into_iter().filter(|(id, _)| *id != self.context.replica.me());
        let known = join_all(others.map(|(id, member)| self.known(id, member))).await;
        let behind: Vec<&str> =
            known.iter().filter(|(_, known)| *known <= level).map(|(name, _)| name.as_str()).collect();
        if !behind.is_empty() {
            let waits_for = behind.join(", ");
            if waits_for != self.told {
                tracing::info!(level, waits_for, "the feature level is raised when every node knows the next one");
            }
            self.told = waits_for;
            return;
        }
        let highest = known.iter().map(|(_, known)| *known).min().unwrap_or(LEVEL).min(LEVEL);
        for next in level + 1..=highest {
            if let Err(error) = self.proposals.ask(command::Kind::RaiseLevel(RaiseLevel { level: next })).await {
                tracing::debug!(%error, "the feature level was not raised");
                self.looks = LOOKS - 1;
                return;
            }
        }
        tracing::info!(level = highest, "every node knows this feature level: it is in force");
    }

    /// Its name, and the highest level that it knows.
    async fn known(&self, id: NodeId, member: Member) -> (String, u32) {
        let Member { rpc_address, name } = member;
        let address = self.context.groups.addresses().of_member(id, &rpc_address);
        let answered = self.context.peers.ping(id, &address, self.context.config.rpc_timeout).await;
        (name, answered.map_or(0, |reply| reply.level.max(FIRST)))
    }
}
