//! Requests receipts for a message, and publishes them on `$receipts/TOPIC` when the shards have decided them.

use std::sync::Arc;
use std::time::Duration;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use rollcall_cluster::{ClusterError, DeliveryReceipt};
use rollcall_proto::message::Message;
use rollcall_proto::packet::QoS;
use rollcall_proto::tenant::Tenant;
use rollcall_proto::topic::{MAX_TOPIC_LEN, RECEIPT_PREFIX, TopicNameBuf};
use rollcall_schema::ids::LogTime;
use rollcall_schema::shard::{DeliveryEndKind, ShardTargets};
use rollcall_state::receipts::{self, NO_SESSION, RECEIPT_PROPERTY};
use serde::Serialize;
use tokio::task::coop::consume_budget;

use super::Router;

/// The minimum time between two warnings about dropped receipts.
const WARNING_INTERVAL: Duration = Duration::from_secs(60);

/// The JSON of a receipt. `docs/guides/receipts.md` describes its fields.
#[derive(Serialize)]
struct ReceiptBody<'a> {
    id: String,
    outcome: &'static str,
    #[serde(skip_serializing_if = "Option::is_none")]
    reason_code: Option<u32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    cause: Option<&'static str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    may_have_been_sent: Option<bool>,
    clientid: Option<&'a str>,
    topic: &'a str,
    from_clientid: Option<&'a str>,
    correlation_data: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    correlation_data_base64: Option<String>,
    queued_at: u64,
    timestamp: u64,
}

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

/// Returns the message for a receipt, or `None` if its topic would be too long.
fn to_message(
    DeliveryReceipt { decided, message, queued_at_ms }: &DeliveryReceipt,
    ended_at_ms: u64,
    has_tenants: bool,
) -> Option<Message> {
    // A tenant gets the receipts of its own sessions, with its own names. Those of the platform's sessions stay outside.
    let is_about = |tenant: &Tenant| decided.client_id == NO_SESSION || tenant.own_name(&decided.client_id).is_some();
    let tenant = Tenant::of(&message.topic).filter(|tenant| has_tenants && is_about(tenant));
    let prefix = tenant.as_ref().map_or("", Tenant::prefix);
    let own_topic = message.topic.strip_prefix(prefix)?;
    let topic = Some([prefix, RECEIPT_PREFIX, own_topic].concat()).filter(|topic| topic.len() <= MAX_TOPIC_LEN)?;
    let end = decided.end.unwrap_or_default();
    let (outcome, cause) = outcome_and_cause(end.kind());
    let is_given_up =
        !matches!(end.kind(), DeliveryEndKind::Acknowledged | DeliveryEndKind::Refused | DeliveryEndKind::NotQueued);
    let correlation = message.properties.as_ref().and_then(|properties| properties.correlation_data.as_deref());
    let correlation_text = correlation.and_then(|data| std::str::from_utf8(data).ok());
    let body = ReceiptBody {
        // After a restore, the numbers repeat, but not at the same time.
        id: format!("{:x}-{}-{}", decided.ended_at_ms, decided.shard, decided.number),
        outcome,
        reason_code: (end.kind() == DeliveryEndKind::Refused).then_some(end.reason_code),
        cause,
        may_have_been_sent: is_given_up.then_some(end.may_have_been_sent),
        clientid: decided.client_id.strip_prefix(prefix).filter(|client_id| *client_id != NO_SESSION),
        topic: own_topic,
        from_clientid: message.publisher.strip_prefix(prefix).filter(|publisher| !publisher.is_empty()),
        correlation_data: correlation_text,
        correlation_data_base64: correlation
            .filter(|_| correlation_text.is_none())
            .map(|data| BASE64_STANDARD.encode(data)),
        queued_at: *queued_at_ms,
        // The two times come from different clocks.
        timestamp: ended_at_ms.max(*queued_at_ms),
    };
    let mut receipt =
        Message::from_server(TopicNameBuf::from_validated(topic), serde_json::to_vec(&body).ok()?, QoS::AtLeastOnce);
    receipt.properties.get_or_insert_default().user.push(RECEIPT_PROPERTY, outcome);
    Some(receipt)
}

impl Router {
    /// Makes each session among a message's inboxes yield a receipt, or else asks for `not_queued`.
    #[cold]
    pub(super) fn request_receipts(&self, message: &Message, inboxes: &mut Vec<ShardTargets>) {
        if receipts::request_receipts(inboxes, self.cluster.tenant_of(&message.topic)) {
            return;
        }
        // The message itself may need no disk, and must not be refused for its receipt.
        if self.cluster.shards().is_low_on_disk(self.cluster.shard_of(NO_SESSION)) {
            return self.count_dropped_receipt("a disk is almost full");
        }
        receipts::request_not_queued_receipt(inboxes, self.cluster.roster().shards().map());
    }

    /// Publishes receipts in order, and returns when they are stored.
    ///
    /// # Errors
    /// If that is uncertain for any of them.
    pub(crate) async fn publish_receipts(&self, receipts: Vec<DeliveryReceipt>) -> Result<(), ClusterError> {
        let mut unconfirmed = Vec::with_capacity(receipts.len());
        for receipt in receipts {
            consume_budget().await;
            let ended_at_ms = self.cluster.roster().wall_time_ms_at(LogTime(receipt.decided.ended_at_ms));
            let Some(message) = to_message(&receipt, ended_at_ms, self.cluster.has_tenants()) else {
                self.count_dropped_receipt("its topic is too long");
                continue;
            };
            match self.publish(None, &Arc::new(message)).await {
                // A waiting receipt keeps its message stored, so emptying a queue would not free the disk.
                Err(ClusterError::DiskFull) => self.count_dropped_receipt("a disk is almost full"),
                Err(ClusterError::TenantQuota(_)) => self.count_dropped_receipt("its tenant is above max_queued_bytes"),
                routed => unconfirmed.extend(routed?),
            }
        }
        for mut routed in unconfirmed {
            match routed.wait_for_confirmation().await {
                Ok(()) => self.meters.receipts_published.increment(1),
                Err(ClusterError::QueueFull) => self.count_dropped_receipt("the full queue of a group rejects it"),
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    fn count_dropped_receipt(&self, cause: &str) {
        self.meters.receipts_dropped.increment(1);
        if self.receipt_warnings.allows(WARNING_INTERVAL) {
            tracing::warn!(cause, "dropped a receipt, and possibly others");
        }
    }
}
