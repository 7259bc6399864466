//! What applying a batch brought about.

use std::sync::Arc;

use rollcall_proto::ids::Epoch;
use rollcall_proto::schema::shard::{Done, ShardOutcome, Stale, shard_outcome};

/// What applying one batch brought about, for the shell to carry out.
#[derive(Debug, Default, PartialEq)]
pub struct ShardEffects {
    /// One per command.
    pub outcomes: Vec<ShardOutcome>,
    /// Inboxes that have something new to send; one may be named more than once.
    pub woken_inboxes: Vec<Arc<str>>,
    /// Bodies that are gone and had been spilled: no replica but this one need have freed the same.
    pub freed_spilled_bodies: Vec<u64>,
    /// There are new ones.
    pub has_new_handoffs: bool,
    /// Topics whose retained message changed, each with the place of the command in the batch.
    pub retained_changes: Vec<(u32, Arc<str>)>,
    /// Messages that overflow policies dropped.
    pub dropped_messages: u64,
    /// One of the clients that they were for.
    pub full_inbox: Option<Arc<str>>,
    /// Client id and incarnation of sessions that are to end.
    pub overflowed_sessions: Vec<(Arc<str>, Epoch)>,
}

impl ShardEffects {
    pub(super) fn wake_inbox(&mut self, client_id: &Arc<str>) {
        // What comes in a burst for one client is said once.
        if self.woken_inboxes.last() != Some(client_id) {
            self.woken_inboxes.push(client_id.clone());
        }
    }
}

pub(super) fn wrap_outcome(kind: shard_outcome::Kind) -> ShardOutcome {
    ShardOutcome { kind: Some(kind) }
}

pub(super) fn done(count: u64) -> shard_outcome::Kind {
    shard_outcome::Kind::Done(Done { count })
}

pub(super) fn stale() -> shard_outcome::Kind {
    shard_outcome::Kind::Stale(Stale {})
}
