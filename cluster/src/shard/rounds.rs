//! Makes a shard's commands wait for the next [round](crate::consensus::rounds).

use tokio::time::timeout_at;

use super::queue::ShardQueue;
use crate::consensus::rounds::ProposalRound;

/// A batch of this many commands does not wait for a round, because it is worth a sync of its own.
const FULL_BATCH_COMMANDS: usize = 64;

impl ProposalRound {
    /// Waits until the commands in `queue` are due, or fill a batch.
    pub(crate) async fn wait(self, queue: &ShardQueue) {
        let is_full = timeout_at(self.starts_at, queue.wait_for_commands(FULL_BATCH_COMMANDS)).await.is_ok();
        if let Some(due_at) = self.group_messages_due_at
            && !is_full
            && queue.has_only_group_messages()
        {
            drop(timeout_at(due_at, queue.wait_for_commands(FULL_BATCH_COMMANDS)).await);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use rollcall_schema::shard::{Enqueue, InboxTarget, ShardCommand, shard_command};
    use tokio::sync::oneshot;
    use tokio::time::Instant;

    use super::*;
    use crate::shard::queue::{ReplySlot, ShardProposal};

    const INTERVAL: Duration = Duration::from_millis(4);

    fn message_for(inbox_ids: &[&str]) -> ShardProposal {
        let targets = inbox_ids.iter().map(|id| InboxTarget { client_id: (*id).into(), ..InboxTarget::default() });
        let enqueue = Enqueue { targets: targets.collect(), ..Enqueue::default() };
        let reply = ReplySlot { sender: oneshot::channel().0, retained_by: None, is_publish: true };
        ShardProposal::new(ShardCommand { kind: Some(shard_command::Kind::Enqueue(enqueue)) }, reply)
    }

    /// Returns a schedule whose detectors report the given loads for the next hour.
    #[tokio::test(start_paused = true)]
    async fn only_a_small_batch_of_group_messages_skips_a_round() {
        let group = "$share/workers/t\u{0}1";
        for (messages, rounds) in [
            (vec![vec![group]; 2], 2),
            (vec![vec![group], vec!["session"]], 1),
            (vec![vec![group, "session"]], 1),
            (vec![vec![group]; FULL_BATCH_COMMANDS], 0),
        ] {
            let queue = ShardQueue::new(1_000, 1 << 20);
            messages.iter().for_each(|inbox_ids| queue.push(message_for(inbox_ids)));
            let now = Instant::now();
            let round = ProposalRound { starts_at: now + INTERVAL, group_messages_due_at: Some(now + INTERVAL * 2) };
            round.wait(&queue).await;
            assert_eq!(now.elapsed().as_millis() / INTERVAL.as_millis(), rounds, "{messages:?}");
        }
    }
}
