//! Publishes the dead letters of one queue, and keeps those that nothing else has stored.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt as _, StreamExt as _};
use rollcall_proto::message::Message;
use rollcall_schema::shard::{DeadLetterNote, MoveDeadLetter, shard_command};
use rollcall_state::shared_group::GroupQueue;
use rollcall_state::shared_group::scheduler::DeadLetter;
use rollcall_util::throttle::LogThrottle;

use crate::node::config::ClusterNodeConfig;
use crate::replica::RosterReplica;
use crate::shard::ShardRouter;

/// The maximum number of dead letters that are being stored at once.
const MAX_CONCURRENT_DEAD_LETTERS: usize = 64;
/// The minimum time between two warnings of one kind about a group's dead letters.
const WARNING_INTERVAL: Duration = Duration::from_secs(60);

/// The dead letters of one queue that are on their way to where they are stored.
pub(super) struct DeadLetterWriter {
    config: Arc<ClusterNodeConfig>,
    replica: Arc<RosterReplica>,
    shards: Arc<ShardRouter>,
    /// Each yields whether its letter is stored.
    pending: FuturesUnordered<BoxFuture<'static, (DeadLetter, bool)>>,
    stored_warnings: LogThrottle,
    failed_warnings: LogThrottle,
}

impl DeadLetterWriter {
    pub(super) fn new(config: Arc<ClusterNodeConfig>, replica: Arc<RosterReplica>, shards: Arc<ShardRouter>) -> Self {
        DeadLetterWriter {
            config,
            replica,
            shards,
            pending: FuturesUnordered::new(),
            stored_warnings: LogThrottle::default(),
            failed_warnings: LogThrottle::default(),
        }
    }

    pub(super) fn has_capacity(&self) -> bool {
        self.pending.len() < MAX_CONCURRENT_DEAD_LETTERS
    }

    /// Starts to publish and store a dead letter.
    pub(super) fn start(&mut self, queue: &GroupQueue, letter: DeadLetter, message: Message) {
        let note =
            DeadLetterNote { reason: letter.reason.into(), delivery_count: letter.delivery_count, stored_at_ms: 0 };
        let settings = self.config.shared.settings_of(Some(queue));
        let command = MoveDeadLetter {
            inbox_id: queue.inbox_id.to_string(),
            position: letter.position,
            dead_letters: Some(queue.dead_letter_target(message.qos, &settings, note)),
        };
        let publishing = self.replica.observer().publish_dead_letter(queue, message, letter.reason);
        let config = self.config.clone();
        let shards = self.shards.clone();
        let shard = queue.shard;
        let storing = async move {
            if publishing.await {
                config.meters.group_dead_letters.increment(1);
                return true;
            }
            let response = shards.submit(shard, shard_command::Kind::MoveDeadLetter(command)).await;
            response.and_then(|response| response.count()) == Ok(1)
        };
        self.pending.push(storing.map(move |is_stored| (letter, is_stored)).boxed());
    }

    /// Returns the next letter that is done, and whether it is stored. Returns `None` if none is pending. Cancel safe.
    pub(super) async fn next(&mut self) -> Option<(DeadLetter, bool)> {
        let (letter, is_stored) = self.pending.next().await?;
        let reason = letter.reason.as_str();
        if is_stored && self.stored_warnings.allows(WARNING_INTERVAL) {
            tracing::warn!(reason, "a message of a shared subscription became a dead letter, and possibly others");
        } else if !is_stored && self.failed_warnings.allows(WARNING_INTERVAL) {
            tracing::warn!(
                reason,
                "failed to store a dead letter, so it stays queued; max_dead_letters may be reached"
            );
        }
        Some((letter, is_stored))
    }
}
