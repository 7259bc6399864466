//! The receipts of subscribers that have no inbox. Their own node decides and publishes them, so they are lost with it.

use std::sync::Arc;

use parking_lot::Mutex;
use rollcall_proto::message::{Delivery, Message};
use rollcall_proto::session::DropReason;
use rollcall_proto::tracker::{DeliveryStage, DeliveryTracker};
use rollcall_state::receipts::{can_have_receipts, has_clean_session_receipts, is_receipt};
use rollcall_state::routes::is_reader;
use rollcall_util::clock::wall_ms;
use tokio::sync::Notify;

use super::receipt_memory::{ReceiptMemory, ReceiptPermit};
use super::receipt_message::{Receipt, ReceiptOutcome, ReceiptSubject};
use super::topic_routes::TopicRoutes;
use super::{PublishBatch, Router};

/// The memory of a receipt and its tracker, without the subject and the client id.
const RECEIPT_OVERHEAD_BYTES: usize = 384;

/// The receipts whose deliveries have ended, each with the memory that it holds.
#[derive(Default)]
pub(super) struct LiveReceiptQueue {
    ended: Mutex<Vec<(Receipt, ReceiptPermit)>>,
    has_ended: Notify,
    memory: ReceiptMemory,
}

/// Converts the last stage of a delivery.
fn to_receipt_outcome(stage: DeliveryStage) -> ReceiptOutcome {
    let ended = |outcome| ReceiptOutcome { outcome, durable: Some(false), ..ReceiptOutcome::default() };
    let unsent = |outcome| ReceiptOutcome { may_have_been_sent: Some(false), ..ended(outcome) };
    let dropped = |cause| ReceiptOutcome { cause: Some(cause), ..unsent("dropped") };
    match stage {
        DeliveryStage::Answered(code) if code.is_error() => {
            ReceiptOutcome { reason_code: Some(code as u32), ..ended("refused") }
        }
        DeliveryStage::Answered(_) => ended("acknowledged"),
        DeliveryStage::Sent => ended("sent"),
        DeliveryStage::InFlight => ReceiptOutcome { may_have_been_sent: Some(true), ..ended("session_ended") },
        DeliveryStage::Queued | DeliveryStage::Dropped(DropReason::Offline) => unsent("session_ended"),
        DeliveryStage::Dropped(DropReason::Expired) => unsent("expired"),
        DeliveryStage::Dropped(DropReason::QueueFull) => dropped("queue_full"),
        DeliveryStage::Dropped(DropReason::Congested) => dropped("client_slow"),
        DeliveryStage::Dropped(DropReason::TooLarge) => dropped("too_large"),
        DeliveryStage::Forbidden | DeliveryStage::Dropped(DropReason::OutsideTenant) => dropped("forbidden"),
    }
}

impl Router {
    /// Like the end of [`Self::flush`], for a batch that has receipts or messages with receipts.
    #[cold]
    pub(super) fn flush_with_trackers(&self, routes: &TopicRoutes, batch: &mut PublishBatch) {
        let has_receipts = routes.has_receipts && has_clean_session_receipts(&self.cluster.roster());
        for message in batch.messages.drain(..) {
            let subject = (has_receipts && can_have_receipts(&message)).then(|| subject_of(&message));
            for subscriber in routes.local_subscribers.values().filter(|subscriber| !subscriber.is_internal()) {
                let Some(mut delivery) = subscriber.delivery(&message, batch.qos0_connections.as_ref()) else {
                    continue;
                };
                if !is_reader(&subscriber.client_id) {
                    delivery.tracker = match &subject {
                        Some(subject) => self.tracker_for_receipt(subject, &subscriber.client_id),
                        None => is_receipt(&message).then(|| self.tracker_of_receipt()),
                    };
                }
                self.deliver_to_mailbox(&subscriber.mailbox, delivery);
            }
        }
    }

    /// Makes the delivery of a direct message to a local connection yield a receipt, if its topic has them.
    #[cold]
    pub(crate) fn track_direct_delivery(&self, client_id: &str, delivery: &mut Delivery) {
        let has_receipts = self.cluster.replica().routes().has_receipts(&delivery.message);
        if has_receipts && has_clean_session_receipts(&self.cluster.roster()) {
            delivery.tracker = self.tracker_for_receipt(&subject_of(&delivery.message), client_id);
        }
    }

    /// Returns a tracker that queues a receipt when the delivery ends, or `None` if there is no memory for that.
    fn tracker_for_receipt(&self, subject: &Arc<ReceiptSubject>, client_id: &str) -> Option<DeliveryTracker> {
        let bytes = RECEIPT_OVERHEAD_BYTES + subject.memory_bytes() + 2 * client_id.len();
        let Some(memory) = self.live_receipts.memory.try_reserve(client_id, &subject.topic, bytes as u64) else {
            self.count_dropped_receipt("too many deliveries to clean sessions are open");
            return None;
        };
        let router = self.weak_self.clone();
        let subject = subject.clone();
        let client_id = client_id.to_owned();
        Some(DeliveryTracker::new(move |stage| {
            let Some(router) = router.upgrade() else { return };
            let id = format!("{:032x}", rand::random::<u128>());
            let receipt =
                Receipt { id, client_id, outcome: to_receipt_outcome(stage), ended_at_ms: wall_ms(), subject };
            router.live_receipts.ended.lock().push((receipt, memory));
            router.live_receipts.has_ended.notify_one();
        }))
    }

    /// Returns a tracker that counts a receipt as dropped if its consumer has no room for it.
    fn tracker_of_receipt(&self) -> DeliveryTracker {
        let dropped = self.meters.receipts_dropped.clone();
        DeliveryTracker::new(move |stage| {
            if matches!(stage, DeliveryStage::Dropped(DropReason::QueueFull | DropReason::Congested)) {
                dropped.increment(1);
            }
        })
    }

    /// Publishes the receipts of ended deliveries, in order. Never returns.
    pub(crate) async fn publish_live_receipts(self: Arc<Self>) {
        loop {
            self.live_receipts.has_ended.notified().await;
            let ended = std::mem::take(&mut *self.live_receipts.ended.lock());
            let (receipts, _memory): (Vec<_>, Vec<_>) = ended.into_iter().unzip();
            let count = receipts.len() as u64;
            if let Err(error) = self.send_receipts(receipts).await {
                tracing::warn!(%error, count, "failed to publish receipts of clean sessions; some may be lost");
                self.meters.receipts_dropped.increment(count);
            }
        }
    }
}

fn subject_of(message: &Message) -> Arc<ReceiptSubject> {
    Arc::new(ReceiptSubject::new(message, wall_ms(), true))
}
