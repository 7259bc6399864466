//! Hands off the QoS 2 messages of persistent publishers from their own shard to the shards of their subscribers.
//!
//! The leader of the publisher's shard sends them in order, and repeats that until all target shards have applied them.
//! The targets skip duplicates.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use rollcall_schema::ids::LogTime;
use rollcall_schema::shard::{ConfirmHandoffs, Enqueue, shard_command};
use rollcall_state::inbox::PendingHandoff;
use tokio::sync::watch;
use tokio::time::sleep;

use super::{ShardReplica, ShardResponseFuture, ShardRouter};
use crate::consensus::error::ClusterError;

/// How many handoffs may be unconfirmed at a time.
const MAX_IN_FLIGHT_HANDOFFS: usize = 256;
/// The delay before all unconfirmed handoffs are sent again after a failure.
const RETRY_DELAY: Duration = Duration::from_millis(100);

/// The task that sends one shard's pending handoffs while this node leads it.
pub(crate) struct HandoffTask {
    pub shards: Arc<ShardRouter>,
    pub replica: Arc<ShardReplica>,
    /// The term in which this node leads the shard, or 0.
    pub leader_term: watch::Receiver<u64>,
}

/// The unconfirmed handoffs in order, each with its number and the pending responses of its target shards.
type InFlightHandoffs = VecDeque<(u64, Vec<ShardResponseFuture>)>;

impl HandoffTask {
    /// Runs until the group stops.
    pub(crate) async fn run(mut self) {
        loop {
            if self.leader_term.wait_for(|term| *term != 0).await.is_err() {
                return;
            }
            let mut leader_term = self.leader_term.clone();
            leader_term.mark_unchanged();
            tokio::select! {
                result = self.forward_handoffs() => {
                    if let Err(error) = result {
                        tracing::debug!(%error, "handoff failed; restarting");
                    }
                    sleep(RETRY_DELAY).await;
                }
                changed = leader_term.changed() => if changed.is_err() { return },
            }
        }
    }

    /// Sends all pending handoffs and waits for new ones. It returns only on an error.
    async fn forward_handoffs(&self) -> Result<(), ClusterError> {
        let mut after = 0;
        let mut in_flight = InFlightHandoffs::new();
        loop {
            let changed = self.replica.handoffs_changed();
            let fresh = self.replica.shard().pending_handoffs(after, MAX_IN_FLIGHT_HANDOFFS - in_flight.len());
            for pending in fresh {
                after = pending.handoff.number;
                in_flight.push_back((after, self.send(pending).await?));
            }
            if in_flight.is_empty() {
                changed.await;
                continue;
            }
            self.confirm_in_flight(&mut in_flight).await?;
        }
    }

    /// Submits one handoff to each of its target shards.
    async fn send(&self, pending: PendingHandoff) -> Result<Vec<ShardResponseFuture>, ClusterError> {
        // The router drops a command for a shard that the roster does not know yet, and later handoffs would overtake it.
        let shard_count = self.shards.context.replica.roster().shard_count();
        if pending.handoff.targets.iter().any(|targets| targets.shard > shard_count) {
            return Err(ClusterError::ShardMoving);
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
        let mut responses = Vec::with_capacity(pending.handoff.targets.len());
        // Two lists must not reach the same shard, which would take the second for a duplicate.
        let by_shard = self.shards.context.replica.roster().shard_map().regroup(&pending.handoff.targets);
        for targets in &by_shard {
            self.shards.wait_for_capacity(targets.shard()).await;
            self.shards.wait_for_room(targets.shard(), message.len()).await;
            let enqueue = Enqueue {
                copy_as_of: 0,
                message: message.clone(),
                targets: targets.targets.clone(),
                expires_in_ms,
                origin: pending.handoff.origin.clone(),
            };
            responses.push(self.shards.submit(targets.shard(), shard_command::Kind::Enqueue(enqueue)));
        }
        Ok(responses)
    }

    /// Waits for all handoffs in flight, and records in the publisher's shard that they are done.
    async fn confirm_in_flight(&self, in_flight: &mut InFlightHandoffs) -> Result<(), ClusterError> {
        let mut up_to = 0;
        while let Some((number, responses)) = in_flight.pop_front() {
            for response in responses {
                response.await?;
            }
            up_to = number;
        }
        let command = shard_command::Kind::ConfirmHandoffs(ConfirmHandoffs { up_to });
        self.shards.submit(self.replica.shard_id(), command).await?;
        Ok(())
    }
}
