//! QoS 2 messages of persistent publishers on their way from their own shard to the others: carried by the leader of the
//! publisher's shard, in order, again and again until all targets have taken them. Targets pass over what they have had.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use rollcall_proto::ids::LogTime;
use rollcall_proto::schema::shard::{Enqueue, ConfirmHandoffs, shard_command};
use rollcall_state::inbox::PendingHandoff;
use tokio::sync::watch;
use tokio::time::sleep;

use super::{ShardResponseFuture, ShardReplica, ShardRouter};
use crate::consensus::error::ClusterError;

/// Hand-ons that may be on their way at once.
const MAX_IN_FLIGHT_HANDOFFS: usize = 256;
/// Before everything is sent again after a failure.
const RETRY_DELAY: Duration = Duration::from_millis(100);

pub(crate) struct HandoffTask {
    pub shards: Arc<ShardRouter>,
    pub replica: Arc<ShardReplica>,
    /// 0 while this node does not lead the shard.
    pub leader_term: watch::Receiver<u64>,
}

/// Sent, in order: its number and what its targets answer.
type InFlightHandoffs = VecDeque<(u64, Vec<ShardResponseFuture>)>;

impl HandoffTask {
    /// Until the group stops.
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
                        tracing::debug!(%error, shard = self.replica.shard_id().0, "handing on has to begin again");
                    }
                    sleep(RETRY_DELAY).await;
                }
                changed = leader_term.changed() => if changed.is_err() { return },
            }
        }
    }

    /// As long as nothing fails.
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

    /// To each of its target shards.
    async fn send(&self, pending: PendingHandoff) -> Result<Vec<ShardResponseFuture>, ClusterError> {
        let now = self.replica.log_now();
        let message = self.replica.load_body(pending.body).map_err(|error| {
            tracing::error!(%error, "a message to be handed on cannot be read");
            ClusterError::MessageUnreadable
        })?;
        // Expired ones go too: their number is taken, and who has an inbox there drops them.
        let expires_in_ms = (pending.expires_at != LogTime::NEVER).then(|| pending.expires_at.since(now));
        let mut responses = Vec::with_capacity(pending.handoff.targets.len());
        for targets in &pending.handoff.targets {
            self.shards.wait_for_capacity(targets.shard()).await;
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

    /// Waits for what was sent, and says in the shard how far that has come.
    async fn confirm_in_flight(&self, in_flight: &mut InFlightHandoffs) -> Result<(), ClusterError> {
        let mut up_to = 0;
        while let Some((number, responses)) = in_flight.pop_front() {
            for response in responses {
                response.await?;
            }
            up_to = number;
        }
        self.shards.submit(self.replica.shard_id(), shard_command::Kind::ConfirmHandoffs(ConfirmHandoffs { up_to })).await?;
        Ok(())
    }
}
