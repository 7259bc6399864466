//! Publishes the delayed messages that are due, on the leader of their shard.

pub(crate) mod listing;
mod turns;

use std::sync::Arc;
use std::time::Duration;

use rollcall_schema::shard::{AdvanceDelayed, shard_command};
use rollcall_state::delayed::{DelayedId, DelayedMessage};
use rollcall_state::inbox::BodyRef;
use rollcall_state::roster::level::DELAYED_TURNS;
use tokio::time::{Instant, sleep, sleep_until};

use super::outbox::{MAX_BATCH_BYTES, Outbox, pause_after_failure};
use crate::consensus::error::ClusterError;
use crate::consensus::leader_task::LeaderTask;
use crate::consensus::transfer_gate::TransferGate;
use crate::node::clock::next_tick;
use turns::TenantTurns;

/// How often the first due time is checked. The shard's cleanup has the same ticks, so an idle node wakes up no more often.
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// How often it is checked once that time is less than [`POLL_INTERVAL`] away.
const DUE_POLL_INTERVAL: Duration = Duration::from_millis(50);
/// The minimum time between two batches. Each gets as many messages as `delayed.max_publish_rate` allows for the time since the
/// previous one. So batches are small and hardly delay other clients, and only grow where commits are slow.
const MIN_BATCH_INTERVAL: Duration = Duration::from_millis(5);
/// With this many, a batch can take 100 ms before fewer than 1,000 messages a second are published.
const MAX_BATCH_MESSAGES: u128 = 128;

/// The task that publishes the delayed messages while this node leads their shard.
pub(crate) struct DelayedTask {
    pub outbox: Outbox,
    pub transfer_gate: Arc<TransferGate>,
    /// The last batch that this node has published. It outlasts a failed step, so that a retry repeats less.
    pub published: Vec<DelayedId>,
}

impl LeaderTask for DelayedTask {
    async fn step(&mut self) {
        let first = self.outbox.replica.shard().first_delayed();
        let now = self.outbox.replica.log_time_now();
        let until_due = first.map_or(Duration::MAX, |first| Duration::from_millis(first.due_at().since(now)));
        if !until_due.is_zero() {
            return next_tick(if until_due < POLL_INTERVAL { DUE_POLL_INTERVAL } else { POLL_INTERVAL }).await;
        }
        let leases = self.outbox.shards.env.leases.clone();
        // Without a lease, this node may be cut off while another leader publishes later messages. Giving up the batch makes
        // its queued commands obsolete, so that they cannot follow those.
        let result = tokio::select! {
            biased;
            () = leases.wait_for_route_lease_lapse() => Err(ClusterError::NodeNotUp),
            result = self.publish_due() => result,
        };
        pause_after_failure("delayed messages", result).await;
    }
}

impl DelayedTask {
    /// Claims, publishes and confirms batches until no message is due.
    async fn publish_due(&mut self) -> Result<(), ClusterError> {
        self.wait_for_previous_attempt().await?;
        // A planned transfer leaves no claim behind, so the next leader need not wait or repeat anything.
        let Some(_working) = self.transfer_gate.try_enter() else {
            next_tick(POLL_INTERVAL).await;
            return Ok(());
        };
        let rate = u128::from(self.outbox.shards.env.config.max_delayed_publish_rate);
        let mut interval = MIN_BATCH_INTERVAL;
        let mut turns = TenantTurns::default();
        let has_turns = self.outbox.shards.env.replica.roster().level() >= DELAYED_TURNS;
        loop {
            let claimed_at = Instant::now();
            let allowed_by_rate = (rate * interval.as_micros() / 1_000_000).clamp(1, MAX_BATCH_MESSAGES) as u32;
            let max_claimed = if self.transfer_gate.is_closing() { 0 } else { allowed_by_rate };
            let advance = if has_turns {
                self.next_turns(&mut turns, max_claimed as usize)
            } else {
                let published_up_to = self.published.last().copied().map(Into::into);
                AdvanceDelayed { published_up_to, max_claimed, ..AdvanceDelayed::default() }
            };
            // The commit also brings the local replica up to date, in case this node has been deposed without knowing it.
            self.outbox.commit(shard_command::Kind::AdvanceDelayed(advance)).await?;
            let claimed = self.outbox.replica.shard().claimed_delayed();
            if claimed.is_empty() {
                // The commit has advanced the shard's time, which may have made the first message due.
                turns.scan(&self.outbox.replica.shard());
                if has_turns && max_claimed > 0 && !turns.is_empty() {
                    continue;
                }
                return Ok(());
            }
            let messages = self.load_messages(claimed)?;
            let ids = messages.iter().map(|message| message.id).collect();
            self.outbox.publish(|broker| broker.publish_delayed(messages)).await?;
            self.published = ids;
            sleep_until(claimed_at + MIN_BATCH_INTERVAL).await;
            interval = claimed_at.elapsed();
        }
    }

    /// Returns the command that confirms the last batch, and claims up to `max_claimed` further messages.
    fn next_turns(&self, turns: &mut TenantTurns, max_claimed: usize) -> AdvanceDelayed {
        let shard = self.outbox.replica.shard();
        turns.scan(&shard);
        // Claimed messages are published in the order in which they are due. So if those of a large batch or of a former
        // leader are left, a tenant's backlog would get ahead of them again and again.
        let has_leftovers = shard.claimed_delayed().iter().any(|(id, _)| !self.published.contains(id));
        let claimed = std::iter::from_fn(|| turns.pop()).take(if has_leftovers { 0 } else { max_claimed });
        AdvanceDelayed {
            published: self.published.iter().copied().map(Into::into).collect(),
            claimed: claimed.map(Into::into).collect(),
            ..AdvanceDelayed::default()
        }
    }

    /// Waits if a previous leader has left a claim with a retained message. Its command for that message may still be on its
    /// way, and must not replace a later value. Such a command is refused after one route lease.
    async fn wait_for_previous_attempt(&self) -> Result<(), ClusterError> {
        // A node that has just been elected may not have applied its predecessor's last claim yet.
        let committed = self.outbox.shards.read_index(self.outbox.replica.shard_id()).await?;
        self.outbox.replica.wait_applied(committed).await;
        let claimed = self.outbox.replica.shard().claimed_delayed();
        let has_retained = self.load_messages(claimed)?.iter().any(|delayed| delayed.message.retain);
        if has_retained {
            sleep(self.outbox.shards.env.config.route_lease).await;
        }
        Ok(())
    }

    /// Returns the first of the claimed messages.
    fn load_messages(&self, claimed: Vec<(DelayedId, BodyRef)>) -> Result<Vec<DelayedMessage>, ClusterError> {
        let mut messages = Vec::with_capacity(claimed.len());
        let mut bytes = 0;
        for (id, body) in claimed {
            if bytes >= MAX_BATCH_BYTES {
                break;
            }
            let body = self.outbox.load(body)?;
            bytes += body.len();
            messages.push(DelayedMessage::from_body(id, body).ok_or(ClusterError::MessageUnreadable)?);
        }
        Ok(messages)
    }
}
