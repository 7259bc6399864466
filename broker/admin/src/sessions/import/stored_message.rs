//! A message that another broker has stored.

use std::sync::Arc;

use rollcall_cluster::{Cluster, ReadLimit, ClusterError};
use rollcall_proto::message::{Delivery, Message};
use rollcall_proto::packet::{Publish, QoS};
use rollcall_proto::topic;
use rollcall_util::clock::{boottime, wall_ms};
use serde::Deserialize;
use utoipa::ToSchema;

use crate::message::{PayloadEncoding, MessageProperties};
use crate::problem::Problem;

/// What became of one item.
pub(super) enum ImportItemOutcome {
    Added,
    /// The cluster has the same.
    AlreadyPresent,
    Expired,
    /// The cluster has something else under this name.
    Conflict,
}

/// A retained message, or one that waits for a session.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ImportedMessage {
    pub(super) topic: String,
    /// As Base64.
    payload: String,
    qos: u8,
    /// The client that published it.
    #[serde(default)]
    publisher: String,
    /// Milliseconds since 1970. Left out: never.
    expires_at: Option<u64>,
    #[serde(default)]
    properties: MessageProperties,
    /// For a session: the RETAIN flag that its client gets.
    #[serde(default)]
    retain: bool,
    /// For a session: the subscriptions that the message has matched.
    #[serde(default)]
    subscription_ids: Vec<u32>,
}

/// The largest subscription identifier [MQTT 5.0 §3.8.2.1.2].
pub(super) const MAX_SUBSCRIPTION_ID: u32 = 268_435_455;

/// Seconds until a time in milliseconds since 1970; 0 if it has passed.
pub(super) fn seconds_until(time_ms: u64) -> u32 {
    u32::try_from(time_ms.saturating_sub(wall_ms()).div_ceil(1000)).unwrap_or(u32::MAX)
}

impl ImportedMessage {
    /// `most` is the number of bytes that it may have.
    pub(super) fn into_delivery(self, max_bytes: u64) -> Result<Delivery, Problem> {
        let Self { topic, payload, qos, publisher, expires_at, properties, retain, subscription_ids } = self;
        topic::validate_name(&topic).map_err(|error| Problem::invalid(format!("topic: {error}")))?;
        if topic::is_reserved(&topic) {
            return Err(Problem::invalid("topic: only the cluster itself publishes events and system topics"));
        }
        if subscription_ids.iter().any(|id| !(1..=MAX_SUBSCRIPTION_ID).contains(id)) {
            return Err(Problem::invalid(format!("subscription_ids: allowed are 1 to {MAX_SUBSCRIPTION_ID}")));
        }
        let payload = PayloadEncoding::Base64.decode(payload)?;
        let qos = QoS::from_bits(qos).ok_or_else(|| Problem::invalid(format!("qos: {qos} is not 0, 1 or 2")))?;
        let mut properties = properties.into_publish_properties(&payload)?;
        properties.message_expiry = expires_at.map(seconds_until).or(properties.message_expiry);
        let properties = Some(Box::new(properties));
        let publish = Publish { dup: false, qos, retain, topic: topic.into(), packet_id: None, properties, payload };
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

/// Retains a message unless its topic has one. Subscribers are not told: they have had it from the other broker.
pub(super) async fn retain_if_absent(cluster: Cluster, delivery: Delivery) -> Result<ImportItemOutcome, Problem> {
    let message = Message { retain: true, ..Arc::unwrap_or_clone(delivery.message) };
    if message.is_expired(boottime()) {
        return Ok(ImportItemOutcome::Expired);
    }
    let shard = cluster.shard_of(&message.topic);
    let mark = cluster.retained_read_point(shard).await?;
    let found = cluster.read_retained_page(shard, &message.topic, None, ReadLimit { messages: 1, bytes: usize::MAX }, mark).await?;
    if let Some(present) = found.messages.first() {
        return Ok(if present.payload == message.payload { ImportItemOutcome::AlreadyPresent } else { ImportItemOutcome::Conflict });
    }
    if cluster.is_disk_too_full_to_retain(&message) {
        return Err(ClusterError::DiskFull.into());
    }
    cluster.retain(&message, 0).await?;
    Ok(ImportItemOutcome::Added)
}
