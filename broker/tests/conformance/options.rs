//! Subscription options, and how they apply to resumed sessions and queued messages.

use rollcall_proto::packet::{Publish, QoS, RetainHandling, SubscribeOptions, Version};
use rollcall_proto::properties::SubscribeProperties;
use rollcall_testkit::client::{HANG_TIMEOUT, RawClient, new_publish};

use crate::broker::Broker;
use crate::sessions::resume_session;

crate::cases![
    resumed_session_keeps_subscription_options,
    queued_messages_follow_subscription_options,
    retained_message_has_subscription_id,
    no_local_applies_per_subscription,
];

const QOS_LEVELS: [QoS; 3] = [QoS::AtMostOnce, QoS::AtLeastOnce, QoS::ExactlyOnce];

async fn subscribe_with_id(client: &mut RawClient, filter: &str, options: SubscribeOptions, subscription_id: u32) {
    let properties = SubscribeProperties { subscription_id: Some(subscription_id), ..Default::default() };
    let suback = client.subscribe_with(&[(filter, options)], properties).await;
    assert_eq!(suback.reasons[0].byte(), options.qos as u8);
}

/// Returns subscription options with No Local, Retain As Published, and retained messages only for a new subscription.
fn non_default_subscribe_options(qos: QoS) -> SubscribeOptions {
    SubscribeOptions { qos, no_local: true, retain_as_published: true, retain_handling: RetainHandling::SendIfNew }
}

fn subscription_ids(message: &Publish) -> Vec<u32> {
    message.properties.as_ref().map(|properties| properties.subscription_ids.clone()).unwrap_or_default()
}

/// No Local, Retain As Published and the subscription identifier still apply after a reconnect.
///
/// [MQTT-3.1.2-5], [MQTT-3.3.1-13], [MQTT-3.3.4-3], [MQTT-3.8.3-3]
async fn resumed_session_keeps_subscription_options(broker: Broker) {
    let topic = broker.topic("kept");
    let persistent = broker.persistent_session(Version::V5, "stays");
    let mut client = broker.connect(persistent.clone()).await;
    subscribe_with_id(&mut client, &topic, non_default_subscribe_options(QoS::ExactlyOnce), 7).await;
    client.disconnect().await;
    let mut client = resume_session(&broker, &persistent).await;
    let mut publisher = broker.connect(broker.clean_v5("publisher")).await;
    for qos in QOS_LEVELS {
        client.publish(&topic, b"own", qos).await;
        publisher.publish_with(Publish { retain: true, ..new_publish(topic.clone(), "kept", qos) }).await;
        let message = client.next_message(HANG_TIMEOUT).await;
        assert_eq!((&message.payload[..], message.qos, message.retain), (&b"kept"[..], qos, true));
        assert_eq!(subscription_ids(&message), [7]);
    }
}

/// No Local, Retain As Published and the subscription identifier also apply to queued messages.
///
/// [MQTT-3.3.1-12], [MQTT-3.3.1-13], [MQTT-3.3.4-3], [MQTT-3.8.3-3]
async fn queued_messages_follow_subscription_options(broker: Broker) {
    for (name, as_published) in [("as", true), ("not", false)] {
        let topic = broker.topic(name);
        let persistent = broker.persistent_session(Version::V5, name);
        let mut client = broker.connect(persistent.clone()).await;
        let options =
            SubscribeOptions { retain_as_published: as_published, ..non_default_subscribe_options(QoS::ExactlyOnce) };
        subscribe_with_id(&mut client, &topic, options, 9).await;
        client.publish(&topic, b"own", QoS::AtLeastOnce).await;
        client.disconnect().await;
        let mut publisher = broker.connect(broker.clean_v5("publisher")).await;
        for qos in [QoS::AtLeastOnce, QoS::ExactlyOnce] {
            publisher.publish_with(Publish { retain: true, ..new_publish(topic.clone(), "kept", qos) }).await;
        }
        publisher.publish(&topic, b"end", QoS::AtLeastOnce).await;
        let received = resume_session(&broker, &persistent).await.messages_before(b"end").await;
        let seen: Vec<_> =
            received.iter().map(|message| (message.qos, message.retain, subscription_ids(message))).collect();
        let expected = [QoS::AtLeastOnce, QoS::ExactlyOnce].map(|qos| (qos, as_published, vec![9]));
        assert_eq!(seen, expected);
    }
}

/// A retained message carries the identifier of the subscription that it is sent for.
///
/// [MQTT-3.3.4-3]
async fn retained_message_has_subscription_id(broker: Broker) {
    let topic = broker.topic("retained");
    let mut publisher = broker.connect(broker.clean_v5("publisher")).await;
    publisher.publish_with(Publish { retain: true, ..new_publish(topic.clone(), "kept", QoS::AtLeastOnce) }).await;
    for connect in [broker.clean_v5("clean"), broker.persistent_session(Version::V5, "stays")] {
        let mut client = broker.connect(connect).await;
        for (filter, subscription_id) in [(&topic, 3), (&broker.topic("+"), 4)] {
            subscribe_with_id(&mut client, filter, non_default_subscribe_options(QoS::AtLeastOnce), subscription_id)
                .await;
            let message = client.next_message(HANG_TIMEOUT).await;
            assert_eq!((subscription_ids(&message), message.retain), (vec![subscription_id], true));
        }
    }
}

/// A client's own message still arrives through an overlapping subscription without No Local.
///
/// [MQTT-3.3.4-2], [MQTT-3.3.4-4], [MQTT-3.8.3-3]
async fn no_local_applies_per_subscription(broker: Broker) {
    for connect in [broker.clean_v5("clean"), broker.persistent_session(Version::V5, "stays")] {
        let mut client = broker.connect(connect).await;
        subscribe_with_id(&mut client, &broker.topic("a/b"), non_default_subscribe_options(QoS::ExactlyOnce), 1).await;
        let any = SubscribeOptions { qos: QoS::AtLeastOnce, ..SubscribeOptions::default() };
        subscribe_with_id(&mut client, &broker.topic("a/+"), any, 2).await;
        let mut other = broker.connect(broker.clean_v5("other")).await;
        other.publish(&broker.topic("a/b"), b"of another", QoS::ExactlyOnce).await;
        let message = client.next_message(HANG_TIMEOUT).await;
        let mut both = subscription_ids(&message);
        both.sort_unstable();
        assert_eq!((message.qos, both), (QoS::ExactlyOnce, vec![1, 2]));
        client.publish(&broker.topic("a/b"), b"own", QoS::ExactlyOnce).await;
        let message = client.next_message(HANG_TIMEOUT).await;
        assert_eq!(
            (&message.payload[..], message.qos, subscription_ids(&message)),
            (&b"own"[..], QoS::AtLeastOnce, vec![2])
        );
    }
}
