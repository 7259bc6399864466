//! Decides when a body is lost for good, and has its shard give it up.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;
use std::time::Duration;

use rollcall_proto::packet::QoS;
use rollcall_schema::ids::{GroupId, NodeId};
use rollcall_schema::shard::{DeadLetterNote, DeadLetterReason, DiscardBodies, InboxTarget, shard_command};
use tokio::time::{Instant, timeout};

use crate::consensus::group_labels::group_name;
use crate::node::blocking::run_blocking;
use crate::node::config::ClusterNodeConfig;
use crate::replica::RosterReplica;
use crate::replica::shard::ShardReplica;
use crate::shard::ShardRouter;

/// How many topics and queues the log names for the messages that cannot be repaired.
const MAX_NAMED_HOLDERS: usize = 10;

/// For how long the replicas must give the same answer before a body is given up. Meanwhile a read error may pass, another
/// replica may repair its own file, or one that is behind may get the body from the leader's log.
const CONFIRMATION_TIME: Duration = Duration::from_secs(5);

/// What all replicas have answered about the bodies that one file has lost.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct LossEvidence {
    /// The bodies that none of them has sent.
    pub missing_ids: BTreeSet<u64>,
    /// The next body id of each replica that has not come as far as those bodies.
    pub lagging_replicas: BTreeMap<NodeId, u64>,
}

/// The latest evidence about each damaged file, by its shard and first body id, with the time since which it is unchanged.
#[derive(Default)]
pub(super) struct LossTracker(BTreeMap<(GroupId, u64), (LossEvidence, Instant)>);

impl LossTracker {
    /// Records the answers about a file. Returns whether its missing bodies are lost for good.
    pub fn confirms(&mut self, file: (GroupId, u64), evidence: LossEvidence, now: Instant) -> bool {
        match self.0.get(&file) {
            Some((known, since)) if *known == evidence => now >= *since + CONFIRMATION_TIME,
            Some(_) | None => {
                self.0.insert(file, (evidence, now));
                false
            }
        }
    }
}

/// Has a shard give up these bodies, and waits until the local replica has done so.
pub(super) async fn discard_bodies(
    config: &ClusterNodeConfig,
    roster: &RosterReplica,
    shards: &ShardRouter,
    replica: &Arc<ShardReplica>,
    ids: BTreeSet<u64>,
) -> io::Result<()> {
    let reader = replica.clone();
    let shard = replica.shard().clone();
    let inspect = move || (reader.describe_lost_bodies(&ids), shard.holders_of(|id| ids.contains(&id), usize::MAX));
    let (bodies, (mut topics, mut queues)) = run_blocking(inspect).await?;
    let messages = bodies.len();
    let dead_letters = queues.iter().filter_map(|inbox_id| dead_letter_target(config, roster, inbox_id)).collect();
    let command = shard_command::Kind::DiscardBodies(DiscardBodies { bodies, dead_letters });
    let discarding = async {
        let response = shards.submit(replica.shard_id(), command).await.map_err(io::Error::other)?;
        replica.wait_applied(response.index).await;
        response.count().map_err(io::Error::other)
    };
    let deliveries = timeout(config.claim_timeout, discarding).await??;
    // Another replica may have been first.
    if deliveries > 0 {
        topics.truncate(MAX_NAMED_HOLDERS);
        queues.truncate(MAX_NAMED_HOLDERS);
        let group = group_name(replica.shard_id());
        tracing::error!(group, messages, deliveries, ?topics, ?queues, "gave up messages that no replica can read");
    }
    Ok(())
}

/// Returns where the damaged messages of an inbox go, if it is the queue of a group.
fn dead_letter_target(config: &ClusterNodeConfig, roster: &RosterReplica, inbox_id: &str) -> Option<InboxTarget> {
    let queue = roster.roster().shared_groups().queue_of_inbox(inbox_id)?.clone();
    let note = DeadLetterNote { reason: DeadLetterReason::Damaged.into(), ..DeadLetterNote::default() };
    Some(queue.dead_letter_target(QoS::AtLeastOnce, &config.shared.settings_of(Some(&queue)), note))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn loss_is_confirmed_only_once_no_replica_makes_progress() {
        let mut tracker = LossTracker::default();
        let start = Instant::now();
        let results = [(0, 3), (4, 3), (6, 5), (10, 5), (11, 5)].map(|(secs, next_body_id)| {
            let evidence =
                LossEvidence { missing_ids: [9].into(), lagging_replicas: [(NodeId(2), next_body_id)].into() };
            tracker.confirms((GroupId(1), 1), evidence, start + Duration::from_secs(secs))
        });
        assert_eq!(results, [false, false, false, false, true]);
    }
}
