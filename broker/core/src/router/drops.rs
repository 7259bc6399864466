//! Counts the messages that are dropped outside a connection, and charges them to their clients.

use rollcall_cluster::ReachedLimit;
use rollcall_proto::client_id::ClientId;
use rollcall_schema::ids::GroupId;
use rollcall_state::inbox::ShardEffects;
use rollcall_state::shared_group::subscription_of_inbox;

use super::Router;
use crate::accounting::drop_cause::{DropCause, QueueLimit};
use crate::accounting::drops::NO_CLIENT;

/// The number of inboxes of one batch whose drops are recorded with their time. One message can overflow millions
/// of inboxes, and recording all would slow the shard down. Each inbox also counts its overflows itself.
const MAX_RECORDED_INBOXES_PER_BATCH: usize = 256;

impl Router {
    /// Counts a dropped message in the metrics, and charges it to a client.
    pub fn count_drop(&self, client_id: &ClientId, cause: DropCause) {
        if let Some(counter) = cause.counter(&self.meters.dropped) {
            counter.increment(1);
        }
        self.accounting.drops.charge(client_id, cause, 1);
    }

    /// Counts a message that a limit has refused after it was acknowledged.
    pub(super) fn count_refusal(&self, publisher: &ClientId, limit: ReachedLimit) {
        if let Some(cause) = DropCause::of_refusal(limit) {
            self.count_drop(publisher, cause);
        }
    }

    /// Charges the messages that have left inboxes undelivered. Every replica of the shard drops them, so only
    /// the leader does this.
    pub(crate) fn charge_inbox_drops(&self, shard: GroupId, effects: &ShardEffects) {
        let shards = self.cluster.shards();
        let Some(replica) = shards.replica(shard).filter(|_| shards.is_leader(shard)) else { return };
        let drops = &self.accounting.drops;
        for (index, (inbox_id, count)) in effects.full_inboxes.iter().enumerate() {
            if index < MAX_RECORDED_INBOXES_PER_BATCH {
                let limit = replica.shard().inbox(inbox_id).map_or(QueueLimit::Messages, QueueLimit::nearest_for);
                drops.charge(client_of_inbox(inbox_id), DropCause::InboxFull(limit), *count);
            } else {
                drops.rank(client_of_inbox(inbox_id), DropCause::InboxFull(QueueLimit::Messages), *count);
            }
        }
        for (inboxes, cause) in [
            (&effects.expired_inboxes, DropCause::Expired),
            (&effects.ended_inboxes, DropCause::SessionEnded),
            (&effects.damaged_inboxes, DropCause::Damaged),
        ] {
            for (index, (inbox_id, count)) in inboxes.iter().enumerate() {
                if index < MAX_RECORDED_INBOXES_PER_BATCH {
                    drops.charge(client_of_inbox(inbox_id), cause, *count);
                } else {
                    drops.rank(client_of_inbox(inbox_id), cause, *count);
                }
            }
        }
        for client_id in &effects.cancellations {
            drops.charge(ClientId::from_validated(client_id), DropCause::Cancelled, 1);
        }
    }
}

fn client_of_inbox(inbox_id: &str) -> &ClientId {
    ClientId::from_validated(if subscription_of_inbox(inbox_id).is_some() { NO_CLIENT } else { inbox_id })
}
