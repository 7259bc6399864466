//! An application message on its way from a publisher to its subscribers.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use bytestring::ByteString;

use crate::codec::PublishParts;
use crate::packet::{PacketId, Publish, QoS, Will};
use crate::properties::PublishProperties;
use crate::time::BootTime;

/// What was published, without anything that belongs to one hop (packet id, DUP, topic alias, subscription ids).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Message {
    /// A valid topic name, never empty.
    pub topic: ByteString,
    pub payload: Bytes,
    /// As published; a subscriber gets at most this.
    pub qos: QoS,
    /// RETAIN as published.
    pub retain: bool,
    /// `None` when there are none. The expiry is in `expires_at` instead; alias and subscription ids are absent.
    pub properties: Option<Box<PublishProperties>>,
    /// The publisher's client id; empty when no client published it.
    pub publisher: ByteString,
    /// Who sends it to another node sends what remains.
    pub expires_at: Option<BootTime>,
    /// Where a retained one that its shard has committed lies in that shard's log; else 0.
    pub retained_index: u64,
    /// `Some` if the message is addressed to one session, whatever that is subscribed to.
    pub recipient: Option<Box<Recipient>>,
}

/// Who had the session when a message was addressed to it. Another user may resume the session later.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Recipient {
    /// Empty if the session had no username.
    pub username: String,
}

impl Message {
    /// What the server itself says, to whoever is subscribed now.
    pub fn from_server(topic: impl Into<ByteString>, payload: impl Into<Bytes>, qos: QoS) -> Self {
        Message {
            topic: topic.into(),
            payload: payload.into(),
            qos,
            retain: false,
            properties: None,
            publisher: ByteString::new(),
            expires_at: None,
            retained_index: 0,
            recipient: None,
        }
    }

    /// What `publish` says, at `now`. Its topic alias must be resolved.
    pub fn from_publish(publish: Publish, publisher: ByteString, now: BootTime) -> Self {
        let Publish { topic, payload, qos, retain, mut properties, .. } = publish;
        let mut expires_at = None;
        if let Some(p) = &mut properties {
            expires_at = p.message_expiry.take().map(|seconds| expiry_deadline(now, seconds));
            p.topic_alias = None;
            p.subscription_ids.clear();
        }
        let properties = properties.filter(|p| **p != PublishProperties::default());
        Message { topic, payload, qos, retain, properties, publisher, expires_at, retained_index: 0, recipient: None }
    }

    /// The message that `will` becomes when it is published at `now`: its expiry counts from then
    /// [MQTT 5.0 §3.1.3.2.4].
    pub fn from_will(will: &Will, publisher: ByteString, now: BootTime) -> Self {
        let properties = PublishProperties {
            payload_format: will.properties.payload_format,
            response_topic: will.properties.response_topic.clone(),
            correlation_data: will.properties.correlation_data.clone(),
            user: will.properties.user.clone(),
            content_type: will.properties.content_type.clone(),
            ..PublishProperties::default()
        };
        Message {
            topic: will.topic.clone(),
            payload: will.payload.clone(),
            qos: will.qos,
            retain: will.retain,
            properties: (properties != PublishProperties::default()).then(|| Box::new(properties)),
            publisher,
            expires_at: will.properties.message_expiry.map(|seconds| expiry_deadline(now, seconds)),
            retained_index: 0,
            recipient: None,
        }
    }

    pub fn is_expired(&self, now: BootTime) -> bool {
        self.expires_at.is_some_and(|at| now >= at)
    }

    /// Seconds that remain at `now`, begun ones counted whole, so that a message that is not expired never says 0.
    pub fn remaining_expiry_secs(&self, now: BootTime) -> Option<u32> {
        let left = self.expires_at?.since(now);
        let seconds = left.as_secs() + u64::from(left.subsec_nanos() > 0);
        Some(u32::try_from(seconds).unwrap_or(u32::MAX))
    }

    /// Bytes of the topic, the payload and the properties. Limits on the size of one message apply to this.
    pub fn content_len(&self) -> usize {
        self.topic.len() + self.payload.len() + self.properties.as_ref().map_or(0, |p| p.content_len())
    }

    /// Bytes that the message occupies. Every queue and quota counts this. It is never less than the message takes between nodes.
    #[inline]
    pub fn weight(&self) -> usize {
        let properties = self.properties.as_ref().map_or(0, |_| size_of::<PublishProperties>());
        let recipient = self.recipient.as_ref().map_or(0, |recipient| recipient.username.len());
        size_of::<Message>() + properties + recipient + self.publisher.len() + self.content_len()
    }
}

fn expiry_deadline(now: BootTime, seconds: u32) -> BootTime {
    now + Duration::from_secs(seconds.into())
}

/// The identifiers of the subscriptions that a message matched; most messages have none or one, and neither allocates.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub enum SubscriptionIds {
    #[default]
    None,
    One(u32),
    Many(Arc<[u32]>),
}

impl SubscriptionIds {
    pub fn as_slice(&self) -> &[u32] {
        match self {
            SubscriptionIds::None => &[],
            SubscriptionIds::One(id) => std::slice::from_ref(id),
            SubscriptionIds::Many(ids) => ids,
        }
    }
}

impl From<&[u32]> for SubscriptionIds {
    fn from(ids: &[u32]) -> Self {
        match ids {
            [] => SubscriptionIds::None,
            [id] => SubscriptionIds::One(*id),
            [..] => SubscriptionIds::Many(ids.into()),
        }
    }
}

/// A message for one subscriber. No-local and the choice among the members of a shared subscription are done by then.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Delivery {
    pub message: Arc<Message>,
    /// The lower of the message's and the subscription's.
    pub qos: QoS,
    /// As the subscriber is to see it: by Retain As Published, or because it was retained when it subscribed.
    pub retain: bool,
    /// The client may have had it before, on an earlier connection.
    pub dup: bool,
    pub subscription_ids: SubscriptionIds,
    /// The shared subscription whose member the subscriber was chosen as: the whole filter, `$share/` and all.
    pub share: Option<Arc<str>>,
}

impl Delivery {
    /// To somebody who has not subscribed.
    pub fn unsolicited(message: Arc<Message>, qos: QoS) -> Self {
        Delivery { message, qos, retain: false, dup: false, subscription_ids: SubscriptionIds::None, share: None }
    }
}

/// A number that stands for a topic on one connection [MQTT 5.0 §3.3.2.3.4].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct TopicAlias {
    pub number: u16,
    /// The client was told it in an earlier packet.
    pub is_known: bool,
}

/// A PUBLISH to be written now.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OutgoingPublish {
    pub delivery: Delivery,
    /// `Some` exactly when the QoS is above 0.
    pub packet_id: Option<PacketId>,
    /// The client may be told this number besides or, where it knows it already, instead of the topic.
    pub(crate) alias: Option<TopicAlias>,
    /// The message's properties with what remains of its expiry, only for a message that has one.
    properties: Option<Box<PublishProperties>>,
}

impl OutgoingPublish {
    /// `delivery` as it goes out at `now`.
    pub(crate) fn new(delivery: Delivery, packet_id: Option<PacketId>, now: BootTime) -> Self {
        let message = &delivery.message;
        let properties = message.remaining_expiry_secs(now).map(|seconds| {
            let mut properties = message.properties.clone().unwrap_or_default();
            properties.message_expiry = Some(seconds);
            properties
        });
        OutgoingPublish { delivery, packet_id, alias: None, properties }
    }

    /// What [`crate::codec::encode_publish`] writes.
    pub fn parts(&self) -> PublishParts<'_> {
        let Delivery { message, qos, retain, dup, subscription_ids, share: _ } = &self.delivery;
        PublishParts {
            topic: if self.alias.is_some_and(|alias| alias.is_known) { "" } else { &message.topic },
            payload: &message.payload,
            qos: *qos,
            retain: *retain,
            dup: *dup && self.packet_id.is_some(),
            packet_id: self.packet_id,
            properties: self.properties.as_deref().or(message.properties.as_deref()),
            topic_alias: self.alias.map(|alias| alias.number),
            subscription_ids: subscription_ids.as_slice(),
        }
    }
}
