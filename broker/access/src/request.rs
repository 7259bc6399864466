//! The operations of a client that need authorization.

use rollcall_proto::message::{Delivery, Message};
use rollcall_proto::packet::{QoS, Will};
use rollcall_proto::tenant;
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

    /// Returns whether the topic or filter is below `$tenant/`.
    pub fn is_below_tenants(self) -> bool {
        self.topic().is_some_and(tenant::is_below_tenants)
    }

    /// For receiving a dead letter or receipt, returns its original topic. The dead letter of a receipt has two.
    pub fn original_topics(self, has_tenants: bool) -> Vec<String> {
        let AccessRequest::Receive { topic, .. } = self else { return Vec::new() };
        let original_of = |topic: &str| match has_tenants {
            true => tenant::original_of_derived(topic),
            false => original_of_derived(topic).map(str::to_owned),
        };
        std::iter::successors(original_of(topic), |original| original_of(original)).take(2).collect()
    }

    /// Returns the requests to subscribe to each of the [`Self::original_topics`] and to receive from there. All must be
    /// allowed too.
    pub fn for_original_topics(self, originals: &'a [String]) -> impl Iterator<Item = Self> {
        let requests_for = move |topic: &'a String| {
            let AccessRequest::Receive { qos, retain, .. } = self else { return None };
            Some([AccessRequest::Subscribe { filter: topic, qos }, AccessRequest::Receive { topic, qos, retain }])
        };
        originals.iter().filter_map(requests_for).flatten()
    }
}
