//! Application messages and their deliveries to individual subscribers.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use bytestring::ByteString;

use crate::client_id::ClientIdBuf;
use crate::codec::PublishParts;
use crate::packet::{PacketId, Publish, QoS, Will};
use crate::properties::PublishProperties;
use crate::tenant::{self, Tenant};
use crate::time::BootTime;
use crate::topic::{self, TopicNameBuf};
use crate::tracker::{DeliveryStage, DeliveryTracker};

/// The user property that names the client which has published a message.
pub const PUBLISHER_CLIENT_ID_PROPERTY: &str = "rollcall-clientid";
/// The user property with the name that this client has proved.
pub const PUBLISHER_USERNAME_PROPERTY: &str = "rollcall-username";
/// A stored payload of at least this size is shared between its receivers. Copying a smaller one is cheaper.
pub const MIN_SHARED_PAYLOAD_BYTES: usize = 4 << 10;
/// The usual maximum of the read buffer that a received message keeps alive.
const READ_BUFFER_BYTES: usize = 64 << 10;

/// A published message, without the fields that apply to a single hop: packet id, DUP flag, topic alias and
/// subscription ids.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Message {
    pub topic: TopicNameBuf,
    pub payload: Bytes,
    /// The QoS as published, which is the maximum for its deliveries.
    pub qos: QoS,
    /// The RETAIN flag as published.
    pub retain: bool,
    /// The MQTT 5 properties, or `None` if there are none. They never include the expiry, a topic alias or subscription
    /// ids.
    pub properties: Option<Box<PublishProperties>>,
    /// The publisher's client id, or empty if the broker published the message.
    pub publisher: ClientIdBuf,
    /// The name that the publisher has proved, or empty if it has proved none.
    pub username: ByteString,
    /// The expiry on this node's clock. It is sent to other nodes as the remaining time.
    pub expires_at: Option<BootTime>,
    /// The index in its shard's log of a committed retained message, or 0 for any other.
    pub retained_index: u64,
    /// Set if this is a direct message, which goes to one session regardless of its subscriptions.
    pub recipient: Option<Box<Recipient>>,
}

/// The user who owned a session when a direct message was sent to it. It is recorded because another user may resume
/// the session.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Recipient {
    /// Empty if the session had no username.
    pub username: String,
}

impl Message {
    /// Creates a message that the broker itself publishes. It is not retained and does not expire.
    pub fn from_server(topic: TopicNameBuf, payload: impl Into<Bytes>, qos: QoS) -> Self {
        Message {
            topic,
            payload: payload.into(),
            qos,
            retain: false,
            properties: None,
            publisher: ClientIdBuf::EMPTY,
            expires_at: None,
            retained_index: 0,
            username: ByteString::new(),
            recipient: None,
        }
    }

    /// Creates the message for a PUBLISH received at `now`. Its topic alias must already be resolved.
    pub fn from_publish(publish: Publish, publisher: ClientIdBuf, now: BootTime) -> Self {
        let Publish { topic, payload, qos, retain, mut properties, .. } = publish;
        let mut expires_at = None;
        if let Some(p) = &mut properties {
            expires_at = p.message_expiry.take().map(|seconds| expiry_deadline(now, seconds));
            p.topic_alias = None;
            p.subscription_ids.clear();
        }
        let properties = properties.filter(|p| **p != PublishProperties::default());
        Message {
            // The codec has checked its characters, and the session has refused an empty one.
            topic: TopicNameBuf::from_validated(topic),
            payload,
            qos,
            retain,
            properties,
            publisher,
            expires_at,
            retained_index: 0,
            username: ByteString::new(),
            recipient: None,
        }
    }

    /// Creates the message for a will that is published at `now`, from when its expiry counts [MQTT 5.0 §3.1.3.2.4].
    pub fn from_will(will: &Will, publisher: ClientIdBuf, now: BootTime) -> Self {
        let properties = PublishProperties {
            payload_format: will.properties.payload_format,
            response_topic: will.properties.response_topic.clone(),
            correlation_data: will.properties.correlation_data.clone(),
            user: will.properties.user.clone(),
            content_type: will.properties.content_type.clone(),
            ..PublishProperties::default()
        };
        Message {
            topic: TopicNameBuf::from_validated(will.topic.clone()),
            payload: will.payload.clone(),
            qos: will.qos,
            retain: will.retain,
            properties: (properties != PublishProperties::default()).then(|| Box::new(properties)),
            publisher,
            expires_at: will.properties.message_expiry.map(|seconds| expiry_deadline(now, seconds)),
            retained_index: 0,
            username: ByteString::new(),
            recipient: None,
        }
    }

    pub fn is_expired(&self, now: BootTime) -> bool {
        self.expires_at.is_some_and(|at| now >= at)
    }

    /// Returns the seconds until the message expires, rounded up so that an unexpired message never reports 0.
    pub fn remaining_expiry_secs(&self, now: BootTime) -> Option<u32> {
        let left = self.expires_at?.since(now);
        let seconds = left.as_secs() + u64::from(left.subsec_nanos() > 0);
        Some(u32::try_from(seconds).unwrap_or(u32::MAX))
    }

    /// Returns the bytes of the topic, payload and properties, to which limits on the size of one message apply.
    #[inline]
    pub fn content_len(&self) -> usize {
        self.topic.len() + self.payload.len() + self.properties.as_ref().map_or(0, |p| p.content_len())
    }

    /// Returns the bytes of memory that the message occupies, as all queues and quotas count it. This is never less
    /// than its encoded size between nodes.
    #[inline]
    pub fn memory_bytes(&self) -> usize {
        let properties = self.properties.as_ref().map_or(0, |_| size_of::<PublishProperties>());
        let recipient = self.recipient.as_ref().map_or(0, |recipient| recipient.username.len());
        size_of::<Message>() + properties + recipient + self.publisher.len() + self.username.len() + self.content_len()
    }
}

fn expiry_deadline(now: BootTime, seconds: u32) -> BootTime {
    now + Duration::from_secs(seconds.into())
}

/// The identifiers of the subscriptions that a message matched. The common cases of none or one do not allocate.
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

/// A message addressed to one subscriber, after No Local and shared subscriptions have been applied.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Delivery {
    pub message: Arc<Message>,
    /// The lower of the message's and the subscription's QoS.
    pub qos: QoS,
    /// The RETAIN flag to send. It is set by Retain As Published, or for a retained message sent to a new subscription.
    pub retain: bool,
    /// Whether the message may have been sent on an earlier connection.
    pub dup: bool,
    pub subscription_ids: SubscriptionIds,
    /// The whole filter, including `$share/`, of the shared subscription through which the subscriber was chosen.
    pub share: Option<Arc<str>>,
    /// Set if the end of the delivery must be reported, although it goes through no inbox.
    pub tracker: Option<DeliveryTracker>,
}

impl Delivery {
    /// Tells the tracker, if there is one, how far the delivery has come.
    #[inline]
    pub fn set_stage(&self, stage: DeliveryStage) {
        if let Some(tracker) = &self.tracker {
            tracker.set_stage(stage);
        }
    }

    /// Returns the tenant whose share of a platform's queue it counts towards, and with how many bytes.
    pub fn holder_and_size(&self) -> (Option<&str>, u64) {
        (tenant::holder_of(&self.message.topic), self.message.memory_bytes() as u64)
    }

    /// Returns whether a copy for each subscriber that holds the message would take more memory than its read buffer.
    #[inline]
    pub fn is_costly_to_copy(&self) -> bool {
        self.message.memory_bytes().saturating_mul(Arc::strong_count(&self.message)) >= READ_BUFFER_BYTES
    }

    /// Creates a delivery that is not based on a subscription.
    pub fn unsolicited(message: Arc<Message>, qos: QoS) -> Self {
        Delivery {
            message,
            qos,
            retain: false,
            dup: false,
            subscription_ids: SubscriptionIds::None,
            share: None,
            tracker: None,
        }
    }
}

/// A topic alias assigned by the server on one connection [MQTT 5.0 §3.3.2.3.4].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct TopicAlias {
    pub number: u16,
    /// Whether an earlier packet established the alias, so that the topic can be omitted.
    pub is_known: bool,
}

/// A PUBLISH that is ready to be encoded and sent to the client.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OutgoingPublish {
    pub delivery: Delivery,
    /// `Some` exactly when the QoS is above 0.
    pub packet_id: Option<PacketId>,
    /// The topic alias to send, with the topic if it is new and instead of the topic otherwise.
    pub(crate) alias: Option<TopicAlias>,
    /// How many bytes at the start of the topic are the prefix of the client's tenant, and are not sent.
    prefix_len: u8,
    /// A copy of the message's properties, if they need the remaining expiry interval or a tenant's own Response Topic.
    properties: Option<Box<PublishProperties>>,
}

impl OutgoingPublish {
    /// Prepares `delivery` for sending at `now`, to a client of `tenant`.
    pub(crate) fn new(delivery: Delivery, packet_id: Option<PacketId>, tenant: Option<&Tenant>, now: BootTime) -> Self {
        let message = &delivery.message;
        let mut properties = message.remaining_expiry_secs(now).map(|seconds| {
            let mut properties = message.properties.clone().unwrap_or_default();
            properties.message_expiry = Some(seconds);
            properties
        });
        let mut prefix_len = 0;
        if let Some(tenant) = tenant {
            prefix_len = tenant.own_name(&message.topic).map_or(0, |_| tenant.prefix().len() as u8);
            if let Some(original) = &message.properties
                && let Some(topic) = &original.response_topic
            {
                properties.get_or_insert_with(|| original.clone()).response_topic =
                    tenant.own_response_topic(topic).map(|own_name| topic.slice_ref(own_name));
            }
        }
        OutgoingPublish { delivery, packet_id, alias: None, prefix_len, properties }
    }

    /// Adds the user properties that say who has published the message, in place of any that the publisher has sent.
    #[cold]
    pub(crate) fn name_publisher(&mut self, tenant: Option<&Tenant>) {
        let message = &self.delivery.message;
        let properties = self.properties.get_or_insert_with(|| message.properties.clone().unwrap_or_default());
        let is_reserved = |name: &str| {
            [PUBLISHER_CLIENT_ID_PROPERTY, PUBLISHER_USERNAME_PROPERTY].iter().any(|own| own.eq_ignore_ascii_case(name))
        };
        properties.user = properties.user.iter().filter(|(name, _)| !is_reserved(name)).collect();
        // A tenant learns no names from outside. In an event, `publisher` is the client that the event is about.
        let client_id = tenant.map_or(Some(&**message.publisher), |tenant| tenant.own_name(&message.publisher));
        let Some(client_id) = client_id.filter(|name| !name.is_empty() && !topic::is_event_or_system(&message.topic))
        else {
            return;
        };
        for (property, name) in
            [(PUBLISHER_CLIENT_ID_PROPERTY, client_id), (PUBLISHER_USERNAME_PROPERTY, &message.username)]
        {
            if is_safe_property_value(name) {
                properties.user.push(property, name);
            }
        }
    }

    /// Returns the topic as the client knows it, even if the packet has only an alias.
    #[inline]
    pub fn topic(&self) -> &str {
        &self.delivery.message.topic[usize::from(self.prefix_len)..]
    }

    /// Returns the view to pass to [`crate::codec::encode_publish`].
    pub fn parts(&self) -> PublishParts<'_> {
        let Delivery { message, qos, retain, dup, subscription_ids, .. } = &self.delivery;
        PublishParts {
            topic: if self.alias.is_some_and(|alias| alias.is_known) { "" } else { self.topic() },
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

/// Returns whether the broker may put a name into a user property. Some clients disconnect on a disallowed character, and would
/// get the same message again for ever. A changed name could be that of another client.
pub fn is_safe_property_value(name: &str) -> bool {
    (1..=usize::from(u16::MAX)).contains(&name.len()) && !name.contains(topic::is_disallowed_character)
}
