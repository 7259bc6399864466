//! Requests receipts for a message, and publishes them on `$receipts/TOPIC` when the shards have decided them.

use std::sync::Arc;
use std::time::Duration;

use rollcall_cluster::{ClusterError, DeliveryReceipt, ReachedLimit};
use rollcall_proto::message::Message;
use rollcall_schema::ids::LogTime;
use rollcall_schema::shard::{DeliveryEnd, DeliveryEndKind, ShardTargets};
use rollcall_state::receipts::{self, NO_SESSION};
use tokio::task::coop::consume_budget;

use super::Router;
use super::receipt_message::{Receipt, ReceiptOutcome, ReceiptSubject};

/// The minimum time between two warnings about dropped receipts.
const WARNING_INTERVAL: Duration = Duration::from_secs(60);

/// Returns the outcome and its cause, which is a `reason` of `rollcall_messages_dropped_total`.
fn outcome_and_cause(kind: DeliveryEndKind) -> (&'static str, Option<&'static str>) {
    match kind {
        DeliveryEndKind::Acknowledged => ("acknowledged", None),
        DeliveryEndKind::Refused => ("refused", None),
        DeliveryEndKind::Expired => ("expired", None),
        DeliveryEndKind::Cancelled => ("cancelled", None),
        DeliveryEndKind::SessionEnded => ("session_ended", None),
        DeliveryEndKind::NotQueued => ("not_queued", None),
        DeliveryEndKind::InboxFull => ("dropped", Some("inbox_full")),
        DeliveryEndKind::TooLarge => ("dropped", Some("too_large")),
        DeliveryEndKind::Forbidden => ("dropped", Some("forbidden")),
        DeliveryEndKind::Outdated => ("dropped", Some("outdated")),
        DeliveryEndKind::Damaged => ("dropped", Some("damaged")),
    }
}

fn to_receipt_outcome(end: DeliveryEnd) -> ReceiptOutcome {
    let (outcome, cause) = outcome_and_cause(end.kind());
    let is_given_up =
        !matches!(end.kind(), DeliveryEndKind::Acknowledged | DeliveryEndKind::Refused | DeliveryEndKind::NotQueued);
    ReceiptOutcome {
        outcome,
        cause,
        reason_code: (end.kind() == DeliveryEndKind::Refused).then_some(end.reason_code),
        may_have_been_sent: is_given_up.then_some(end.may_have_been_sent),
        live_subscribers: end.live_subscribers,
        durable: None,
    }
}

impl Router {
    /// Makes each session among a message's inboxes yield a receipt, or else asks for `not_queued`.
    #[cold]
    pub(super) fn request_receipts(
        &self,
        message: &Message,
        inboxes: &mut Vec<ShardTargets>,
        live_subscribers: impl FnOnce() -> u32,
    ) {
        if receipts::request_receipts(inboxes, self.cluster.tenant_of(&message.topic)) {
            return;
        }
        // The message itself may need no disk, and must not be refused for its receipt.
        if self.cluster.shards().is_low_on_disk(self.cluster.shard_of(NO_SESSION)) {
            return self.count_dropped_receipt("a disk is almost full");
        }
        let live_subscribers = live_subscribers();
        receipts::request_not_queued_receipt(inboxes, &self.cluster.roster(), live_subscribers);
    }

    /// Publishes receipts in order, and returns when they are stored.
    ///
    /// # Errors
    /// If that is uncertain for any of them.
    pub(crate) async fn publish_receipts(&self, receipts: Vec<DeliveryReceipt>) -> Result<(), ClusterError> {
        let mut formatted = Vec::with_capacity(receipts.len());
        // The receipts of a broadcast follow each other, and its payload is hashed once.
        for of_message in receipts.chunk_by(|receipt, next| Arc::ptr_eq(&receipt.message, &next.message)) {
            let DeliveryReceipt { message, queued_at_ms, has_payload, .. } = &of_message[0];
            let subject = Arc::new(ReceiptSubject::new(message, *queued_at_ms, *has_payload));
            let roster = self.cluster.roster();
            formatted.extend(of_message.iter().map(|DeliveryReceipt { decided, .. }| Receipt {
                // After a restore, the numbers repeat, but not at the same time.
                id: format!("{:x}-{}-{}", decided.ended_at_ms, decided.shard, decided.number),
                client_id: decided.client_id.clone(),
                outcome: to_receipt_outcome(decided.end.unwrap_or_default()),
                ended_at_ms: roster.wall_time_ms_at(LogTime(decided.ended_at_ms)),
                subject: subject.clone(),
            }));
        }
        self.send_receipts(formatted).await
    }

    /// Like [`Self::publish_receipts`], for receipts of any origin.
    pub(super) async fn send_receipts(&self, receipts: Vec<Receipt>) -> Result<(), ClusterError> {
        let mut unconfirmed = Vec::with_capacity(receipts.len());
        for receipt in receipts {
            consume_budget().await;
            let Some(message) = receipt.to_message(self.cluster.has_tenants()) else {
                self.count_dropped_receipt("its topic is too long");
                continue;
            };
            match self.publish(None, &Arc::new(message)).await {
                // A waiting receipt keeps its message stored, so emptying a queue would not free the disk.
                Err(ClusterError::Refused(ReachedLimit::Disk)) => self.count_dropped_receipt("a disk is almost full"),
                Err(ClusterError::Refused(ReachedLimit::Tenant(_))) => {
                    self.count_dropped_receipt("its tenant is above max_queued_bytes")
                }
                routed => unconfirmed.extend(routed?),
            }
        }
        for mut routed in unconfirmed {
            match routed.wait_for_confirmation().await {
                Ok(()) => self.meters.receipts_published.increment(1),
                Err(ClusterError::Refused(ReachedLimit::GroupQueue)) => {
                    self.count_dropped_receipt("the full queue of a group rejects it")
                }
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    pub(super) fn count_dropped_receipt(&self, cause: &str) {
        self.meters.receipts_dropped.increment(1);
        if self.receipt_warnings.allows(WARNING_INTERVAL) {
            tracing::warn!(cause, "dropped a receipt, and possibly others");
        }
    }
}
