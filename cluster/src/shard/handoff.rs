//! Hands off the QoS 2 messages of persistent publishers from their own shard to the shards of their subscribers.
//!
//! The leader of the publisher's shard sends them in order, and repeats that until all target shards have applied them.
//! The targets skip duplicates. A target without disk space falls behind, and does not hold up the others.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use rollcall_schema::ids::{GroupId, LogTime, NodeEpoch};
use rollcall_schema::shard::{ConfirmHandoffs, Enqueue, shard_command};
use rollcall_state::inbox::PendingHandoff;
use rollcall_util::throttle::LogThrottle;
use rollcall_util::watch::WatchExt as _;
use tokio::time::{sleep, timeout};

use super::{ShardReplica, ShardResponseFuture, ShardRouter};
use crate::consensus::error::ClusterError;
use crate::consensus::leader_task::LeaderTask;

/// How many handoffs may be unconfirmed at a time.
const MAX_IN_FLIGHT_HANDOFFS: usize = 256;
/// The delay before all unconfirmed handoffs are sent again after a failure.
const RETRY_DELAY: Duration = Duration::from_millis(100);
/// How often the task checks whether a target has room again.
const ROOM_POLL_INTERVAL: Duration = Duration::from_millis(50);
const NO_ROOM_WARNING_INTERVAL: Duration = Duration::from_secs(60);

/// The task that sends one shard's pending handoffs while this node leads it.
pub(crate) struct HandoffTask {
    pub shards: Arc<ShardRouter>,
    pub replica: Arc<ShardReplica>,
}

/// How far each target shard has come. It holds only for one version of the shard map, and one epoch of this node.
#[derive(Default)]
struct TargetProgress {
    map_version: u32,
    node_epoch: NodeEpoch,
    /// The number of the last handoff that was submitted to each shard.
    submitted: BTreeMap<GroupId, u64>,
    /// The shards without room, each with the number and the size of the first handoff that it has not got.
    waiting: BTreeMap<GroupId, (u64, usize)>,
    no_room_warnings: LogThrottle,
}

impl TargetProgress {
    /// Returns whether this handoff is the next one for a shard. A later one would make it take earlier ones for duplicates.
    fn is_due(&self, shard: GroupId, number: u64) -> bool {
        !self.waiting.contains_key(&shard) && self.submitted.get(&shard).is_none_or(|submitted| *submitted < number)
    }

    /// Returns the highest number up to `number` that no waiting shard lacks.
    fn complete_up_to(&self, number: u64) -> u64 {
        self.waiting.values().map(|(first, _)| first - 1).fold(number, u64::min)
    }
}

impl LeaderTask for HandoffTask {
    async fn step(&mut self) {
        if let Err(error) = self.forward_handoffs().await {
            tracing::debug!(%error, "handoff failed; restarting");
        }
        sleep(RETRY_DELAY).await;
    }
}

impl HandoffTask {
    /// Sends all pending handoffs and waits for new ones. It returns only on an error.
    async fn forward_handoffs(&self) -> Result<(), ClusterError> {
        let map_version = self.shards.env.replica.roster().shards().map().version();
        let node_epoch = self.shards.env.replica.epoch().get();
        let mut progress = TargetProgress { map_version, node_epoch, ..TargetProgress::default() };
        let mut after = 0;
        let mut confirmed = 0;
        loop {
            let changed = self.replica.handoffs_changed();
            let has_room =
                |shard: &GroupId, (_, bytes): &mut (u64, usize)| self.shards.has_room_for_handoff(*shard, *bytes);
            for (_, (first, _)) in progress.waiting.extract_if(.., has_room) {
                after = after.min(first - 1);
            }
            let fresh = self.replica.shard().pending_handoffs(after, MAX_IN_FLIGHT_HANDOFFS);
            if fresh.is_empty() && progress.waiting.is_empty() {
                changed.await;
                continue;
            }
            if fresh.is_empty() {
                self.check_map_version(&progress)?;
                if timeout(ROOM_POLL_INTERVAL, changed).await.is_err() {
                    self.warn_of_waiting_targets(&progress);
                }
                continue;
            }
            let mut responses = Vec::new();
            for pending in fresh {
                after = pending.handoff.number;
                responses.extend(self.send(pending, &mut progress).await?);
            }
            for response in responses {
                response.await?;
            }
            // Each handoff up to `after` has been applied by each target, unless that target is waiting.
            let up_to = progress.complete_up_to(after);
            if up_to > confirmed {
                let command = shard_command::Kind::ConfirmHandoffs(ConfirmHandoffs { up_to });
                self.shards.submit(self.replica.shard_id(), command).await?;
                confirmed = up_to;
            }
        }
    }

    /// Submits one handoff to each of its target shards that needs it and has room for it.
    async fn send(
        &self,
        pending: PendingHandoff,
        progress: &mut TargetProgress,
    ) -> Result<Vec<ShardResponseFuture>, ClusterError> {
        // The router drops a command for a shard that the roster does not know yet, and later handoffs would overtake it.
        let shard_count = self.shards.env.replica.roster().shards().count();
        if pending.handoff.targets.iter().any(|targets| targets.shard > shard_count) {
            return Err(ClusterError::ShardMoving);
        }
        let number = pending.handoff.number;
        // Two lists must not reach the same shard, which would take the second for a duplicate.
        let mut by_shard = self.shards.env.replica.roster().shards().map().regroup(&pending.handoff.targets);
        self.check_map_version(progress)?;
        by_shard.retain(|targets| progress.is_due(targets.shard(), number));
        if by_shard.is_empty() {
            return Ok(Vec::new());
        }
        let now = self.replica.log_time_now();
        let message = self.replica.load_body(pending.body).map_err(|error| {
            // A split may just have moved the handoff.
            if error.kind() != std::io::ErrorKind::NotFound {
                tracing::error!(%error, "failed to read message for handoff");
            }
            ClusterError::MessageUnreadable
        })?;
        // Expired messages are sent too, because they have a sequence number. The target shards drop them.
        let expires_in_ms = (pending.expires_at != LogTime::NEVER).then(|| pending.expires_at.since(now));
        let mut responses = Vec::with_capacity(by_shard.len());
        for targets in by_shard {
            let shard = targets.shard();
            self.shards.wait_for_capacity(shard).await;
            self.check_node_epoch(progress)?;
            if !self.shards.has_room_for_handoff(shard, message.len()) {
                progress.waiting.insert(shard, (number, message.len()));
                continue;
            }
            let enqueue = Enqueue {
                message: message.clone(),
                targets: targets.targets,
                expires_in_ms,
                origin: pending.handoff.origin.clone(),
                ..Enqueue::default()
            };
            responses.push(self.shards.submit(shard, shard_command::Kind::Enqueue(enqueue)));
            progress.submitted.insert(shard, number);
        }
        Ok(responses)
    }

    /// Fails unless the node has been up in one epoch since the first handoff. The router drops commands while it is not up, and
    /// when an epoch ends. A later handoff that gets through would make its target take the dropped ones for duplicates.
    fn check_node_epoch(&self, progress: &TargetProgress) -> Result<(), ClusterError> {
        let is_current = self.shards.env.replica.epoch().get() == progress.node_epoch;
        if is_current && progress.node_epoch != NodeEpoch(0) { Ok(()) } else { Err(ClusterError::NodeNotUp) }
    }

    /// Fails after a split, because the child of a waiting shard would otherwise get later handoffs first.
    fn check_map_version(&self, progress: &TargetProgress) -> Result<(), ClusterError> {
        let is_current = self.shards.env.replica.roster().shards().map().version() == progress.map_version;
        if is_current { Ok(()) } else { Err(ClusterError::ShardMoving) }
    }

    fn warn_of_waiting_targets(&self, progress: &TargetProgress) {
        if progress.no_room_warnings.allows(NO_ROOM_WARNING_INTERVAL) {
            let targets: Vec<u32> = progress.waiting.keys().map(|shard| shard.0).collect();
            let shard = self.replica.shard_id().0;
            tracing::warn!(shard, ?targets, "acknowledged QoS 2 messages wait for disk space in other shards");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn waiting_target_gets_nothing_later_and_holds_up_only_the_confirmation() {
        let full = GroupId(1);
        let healthy = GroupId(2);
        let progress = TargetProgress {
            submitted: BTreeMap::from([(full, 4), (healthy, 9)]),
            waiting: BTreeMap::from([(full, (5, 100))]),
            ..TargetProgress::default()
        };
        assert!(!progress.is_due(full, 10));
        assert!(!progress.is_due(healthy, 9) && progress.is_due(healthy, 10));
        assert_eq!((progress.complete_up_to(3), progress.complete_up_to(9)), (3, 4));
    }
}
