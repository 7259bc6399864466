//! What applying a batch brought about.

use std::sync::Arc;

use rollcall_proto::ids::Epoch;
use rollcall_proto::schema::shard::{Done, Outcome, Stale, outcome};

/// What applying one batch brought about, for the shell to carry out.
#[derive(Debug, Default, PartialEq)]
pub struct Effects {
    /// One per command.
    pub outcomes: Vec<Outcome>,
    /// Inboxes that have something new to send; one may be named more than once.
    pub filled: Vec<Arc<str>>,
    /// Bodies that are gone and had been spilled: no replica but this one need have freed the same.
    pub freed: Vec<u64>,
    /// There are new ones.
    pub hand_ons: bool,
    /// Topics whose retained message changed, each with the place of the command in the batch.
    pub retained: Vec<(u32, Arc<str>)>,
    /// Messages that overflow policies dropped.
    pub dropped: u64,
    /// One of the clients that they were for.
    pub full: Option<Arc<str>>,
    /// Client id and incarnation of sessions that are to end.
    pub overflowed: Vec<(Arc<str>, Epoch)>,
}

impl Effects {
    pub(super) fn fill(&mut self, client_id: &Arc<str>) {
        // What comes in a burst for one client is said once.
        if self.filled.last() != Some(client_id) {
            self.filled.push(client_id.clone());
        }
    }
}

pub(super) fn outcome_of(kind: outcome::Kind) -> Outcome {
    Outcome { kind: Some(kind) }
}

pub(super) fn done(count: u64) -> outcome::Kind {
    outcome::Kind::Done(Done { count })
}

pub(super) fn stale() -> outcome::Kind {
    outcome::Kind::Stale(Stale {})
}
