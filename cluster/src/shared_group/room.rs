//! Estimates whether a queue that rejects publishes has room, for the messages that cannot be rejected by its shard.
//!
//! A QoS 2 message of a persistent session is acknowledged once the publisher's own shard has it. So it is checked
//! before, against a recent backlog plus what this node has admitted since.

use std::collections::HashMap;
use std::time::Duration;

use parking_lot::Mutex;
use rollcall_proto::tenant::QueueUse;
use rollcall_schema::node::GroupDepth;
use rollcall_schema::shard::InboxLimits;
use rollcall_state::shared_group::tenant_of_inbox;
use tokio::time::Instant;

/// How long an estimate is used before the backlog is read again.
const ESTIMATE_TTL: Duration = Duration::from_millis(250);

struct BacklogEstimate {
    total: QueueUse,
    /// The shares that have been asked for.
    by_tenant: HashMap<String, QueueUse>,
    read_at: Instant,
}

/// The estimates of this node, by inbox id.
#[derive(Default)]
pub(crate) struct BacklogEstimates(Mutex<HashMap<String, BacklogEstimate>>);

impl BacklogEstimates {
    /// Adds a message of `bytes` to the estimate, if it fits. Returns whether it does, or `None` if the backlog must be read first.
    pub(crate) fn reserve(&self, inbox_id: &str, tenant: &str, limits: InboxLimits, bytes: u64) -> Option<bool> {
        let mut estimates = self.0.lock();
        let estimate = estimates.get_mut(inbox_id).filter(|estimate| estimate.read_at.elapsed() < ESTIMATE_TTL)?;
        let held = estimate.by_tenant.get_mut(tenant)?;
        let total = &mut estimate.total;
        // Only the queues of the platform have shares.
        let has_share = !tenant.is_empty() && tenant_of_inbox(inbox_id).is_none();
        let limits = QueueUse { messages: limits.max_messages, bytes: limits.max_bytes };
        if total.messages >= limits.messages
            || total.bytes + bytes > limits.bytes
            || (has_share && !held.is_within_share(bytes, *total, limits))
        {
            return Some(false);
        }
        held.add(bytes);
        total.add(bytes);
        Some(true)
    }

    /// Stores a backlog that was just read, unless another publisher has done so meanwhile.
    pub(crate) fn update(&self, inbox_id: String, tenant: String, depth: GroupDepth) {
        let mut estimates = self.0.lock();
        estimates.retain(|_, estimate| estimate.read_at.elapsed() < ESTIMATE_TTL);
        let total = QueueUse { messages: depth.messages, bytes: depth.bytes };
        let estimate = estimates.entry(inbox_id).or_insert(BacklogEstimate {
            total,
            by_tenant: HashMap::new(),
            read_at: Instant::now(),
        });
        estimate
            .by_tenant
            .entry(tenant)
            .or_insert(QueueUse { messages: depth.tenant_messages, bytes: depth.tenant_bytes });
    }
}
