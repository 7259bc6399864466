//! The operations of a client that need authorization.

use rollcall_proto::message::{Delivery, Message};
use rollcall_proto::packet::{QoS, Will};
use rollcall_proto::topic::original_of_derived;

/// An operation that a client requests and that needs authorization.
#[derive(Clone, Copy, Debug)]
pub enum AccessRequest<'a> {
    Connect,
    Publish {
        topic: &'a str,
        qos: QoS,
        retain: bool,
    },
    Receive {
        topic: &'a str,
        qos: QoS,
        retain: bool,
    },
    /// A subscription. `filter` may have a `$share/GROUP/` prefix.
    Subscribe {
        filter: &'a str,
        qos: QoS,
    },
}

impl<'a> AccessRequest<'a> {
    /// Returns the request to publish this message.
    pub fn to_publish(message: &'a Message) -> Self {
        AccessRequest::Publish { topic: &message.topic, qos: message.qos, retain: message.retain }
    }

    /// Returns the request to receive this message.
    pub fn to_receive(message: &'a Message) -> Self {
        AccessRequest::Receive { topic: &message.topic, qos: message.qos, retain: message.retain }
    }

    /// Returns the request to subscribe to exactly the topic of this delivery.
    pub fn subscribe_from_delivery(delivery: &'a Delivery) -> Self {
        AccessRequest::Subscribe { filter: &delivery.message.topic, qos: delivery.qos }
    }

    /// Returns the request to publish this will.
    pub fn to_publish_will(will: &'a Will) -> Self {
        AccessRequest::Publish { topic: &will.topic, qos: will.qos, retain: will.retain }
    }

    /// Returns the topic or filter of the request, or `None` for a connect.
    pub fn topic(self) -> Option<&'a str> {
        match self {
            AccessRequest::Connect => None,
            AccessRequest::Publish { topic, .. }
            | AccessRequest::Receive { topic, .. }
            | AccessRequest::Subscribe { filter: topic, .. } => Some(topic),
        }
    }

    /// For receiving a dead letter or receipt, returns the requests to subscribe to its original topic and to receive from
    /// there. All must be allowed too. The dead letter of a receipt has two original topics.
    pub fn for_original_topics(self) -> impl Iterator<Item = Self> {
        std::iter::successors(self.for_original_topic(), |[_, receive]| receive.for_original_topic()).take(2).flatten()
    }

    fn for_original_topic(self) -> Option<[Self; 2]> {
        let AccessRequest::Receive { topic, qos, retain } = self else { return None };
        let topic = original_of_derived(topic)?;
        Some([AccessRequest::Subscribe { filter: topic, qos }, AccessRequest::Receive { topic, qos, retain }])
    }
}
