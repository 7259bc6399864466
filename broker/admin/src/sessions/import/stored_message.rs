//! Imports retained and queued messages from another broker.

use std::sync::Arc;

use rollcall_api::messages::{MessageProperties, PayloadEncoding};
use rollcall_cluster::{Cluster, ReadLimit};
use rollcall_core::router::Router;
use rollcall_proto::client_id::ClientId;
use rollcall_proto::message::{Delivery, Message};
use rollcall_proto::packet::{Publish, QoS};
use rollcall_proto::topic;
use rollcall_util::clock::{boottime, wall_ms};
use serde::Deserialize;
use utoipa::ToSchema;

use crate::message::{decode_payload, to_publish_properties};
use crate::problem::Problem;

/// The result of importing one item from another broker: added, already present, expired, or in conflict with existing
/// data.
pub(super) enum ImportItemOutcome {
    Added,
    /// The cluster already has the same data.
    AlreadyPresent,
    Expired,
    /// The cluster has different data under this name, and keeps it.
    Conflict,
}

/// A message from another broker in an import request: a retained one, or one that is queued for a session.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ImportedMessage {
    pub(super) topic: String,
    /// The payload, as Base64.
    payload: String,
    qos: u8,
    /// The id of the client that published the message.
    #[serde(default)]
    publisher: String,
    /// When the message expires, in milliseconds since the Unix epoch. By default never.
    expires_at: Option<u64>,
    #[serde(default)]
    properties: MessageProperties,
    /// For a queued message: the retain flag that it is delivered with.
    #[serde(default)]
    retain: bool,
    /// For a queued message: the identifiers of the subscriptions that it matched.
    #[serde(default)]
    subscription_ids: Vec<u32>,
}

/// The largest subscription identifier [MQTT 5.0 §3.8.2.1.2].
pub(super) const MAX_SUBSCRIPTION_ID: u32 = 268_435_455;

/// Returns the seconds from now until the Unix time `time_ms`, or 0 if it has passed.
pub(super) fn seconds_until(time_ms: u64) -> u32 {
    u32::try_from(time_ms.saturating_sub(wall_ms()).div_ceil(1000)).unwrap_or(u32::MAX)
}

impl ImportedMessage {
    /// Validates an imported message, which may have up to `max_bytes`, and converts it into a delivery that can be
    /// queued or retained.
    pub(super) fn into_delivery(self, max_bytes: u64) -> Result<Delivery, Problem> {
        let Self { topic, payload, qos, publisher, expires_at, properties, retain, subscription_ids } = self;
        topic::validate_name(&topic).map_err(|error| Problem::invalid(format!("topic: {error}")))?;
        if topic::is_reserved(&topic) {
            return Err(Problem::invalid("topic: only the cluster itself publishes events and system topics"));
        }
        if subscription_ids.iter().any(|id| !(1..=MAX_SUBSCRIPTION_ID).contains(id)) {
            return Err(Problem::invalid(format!("subscription_ids: allowed are 1 to {MAX_SUBSCRIPTION_ID}")));
        }
        let payload = decode_payload(PayloadEncoding::Base64, payload)?;
        let qos = QoS::from_bits(qos).ok_or_else(|| Problem::invalid(format!("qos: {qos} is not 0, 1 or 2")))?;
        let mut properties = to_publish_properties(properties, &payload)?;
        properties.message_expiry = expires_at.map(seconds_until).or(properties.message_expiry);
        let properties = Some(Box::new(properties));
        let publish = Publish { dup: false, qos, retain, topic: topic.into(), packet_id: None, properties, payload };
        let publisher = ClientId::parse(&publisher).map_err(|error| Problem::invalid(format!("publisher: {error}")))?;
        let message = Arc::new(Message::from_publish(publish, publisher.into(), boottime()));
        if message.content_len() as u64 > max_bytes {
            return Err(Problem::invalid(format!(
                "a message has {} bytes: raise inbox.max_bytes",
                message.content_len()
            )));
        }
        Ok(Delivery { retain, subscription_ids: subscription_ids[..].into(), ..Delivery::unsolicited(message, qos) })
    }
}

/// Stores an imported retained message, unless it has expired or its topic already has one. It is not sent to
/// subscribers, which received it from the other broker.
pub(super) async fn store_retained_if_absent(
    cluster: Cluster,
    router: Arc<Router>,
    delivery: Delivery,
) -> Result<ImportItemOutcome, Problem> {
    let message = Message { retain: true, ..Arc::unwrap_or_clone(delivery.message) };
    if message.is_expired(boottime()) {
        return Ok(ImportItemOutcome::Expired);
    }
    let range = cluster.retained().range_of(&message.topic);
    let read_point = cluster.retained().retained_read_point(range.shard).await?;
    let found = cluster
        .retained()
        .read_retained_page(range, &message.topic, None, ReadLimit { messages: 1, bytes: usize::MAX }, read_point)
        .await?;
    if let Some(present) = found.messages.first() {
        return Ok(if present.payload == message.payload {
            ImportItemOutcome::AlreadyPresent
        } else {
            ImportItemOutcome::Conflict
        });
    }
    router.retain_silently(message).await?;
    Ok(ImportItemOutcome::Added)
}
