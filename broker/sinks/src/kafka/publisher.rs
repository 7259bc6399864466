//! Publishes the records of a Kafka source as MQTT messages.

use std::sync::Arc;

use bytestring::ByteString;
use futures_util::future::BoxFuture;
use rollcall_core::router::Router;
use rollcall_proto::message::Message;
use rollcall_proto::topic;
use rollcall_state::roster::INTERNAL_USERNAME;

use super::error::{InvalidMqttTopic, KafkaDefinitionError, KafkaRecordError};
use crate::definition::Sink;
use crate::destination::{BatchLimits, Destination, SendAttempt, send_async};
use crate::outcome::SendOutcome;
use crate::record::SinkRecord;
use crate::template::RecordTemplate;

/// The user property that names the Kafka topic of a message.
pub const KAFKA_TOPIC_PROPERTY: &str = "kafka_topic";

/// Returns whether a Kafka source read the record from this Kafka topic. Sending it back there would loop forever.
pub fn originates_from_topic(record: &SinkRecord, topic: &str) -> bool {
    record.message.publisher.starts_with(INTERNAL_USERNAME) && record.property(KAFKA_TOPIC_PROPERTY) == Some(topic)
}

/// The destination of a Kafka source: publishes its records as MQTT messages.
pub struct KafkaSourcePublisher {
    client_id: ByteString,
    topic: RecordTemplate,
    retain: bool,
    router: Arc<Router>,
    max_payload_bytes: usize,
}

impl KafkaSourcePublisher {
    /// Creates the publisher for a source whose messages carry `client_id`.
    ///
    /// # Errors
    /// Fails if the topic template is missing or invalid.
    pub fn new(
        client_id: String,
        sink: &Sink,
        router: Arc<Router>,
        max_payload_bytes: usize,
    ) -> Result<Self, KafkaDefinitionError> {
        let topic = sink.topic.as_deref().ok_or(KafkaDefinitionError::MissingMqttTopic)?;
        let topic = RecordTemplate::new(topic).map_err(KafkaDefinitionError::TopicTemplate)?;
        check_mqtt_topic(&topic.render_example()).map_err(KafkaDefinitionError::MqttTopic)?;
        Ok(KafkaSourcePublisher { client_id: client_id.into(), topic, retain: sink.retain, router, max_payload_bytes })
    }

    /// Publishes a batch, and returns at the point where a client would get its PUBACKs.
    async fn send_batch(&self, records: &[Arc<SinkRecord>]) -> Result<(), SendOutcome> {
        let mut messages = Vec::with_capacity(records.len());
        for record in records {
            messages.push((self.to_message(record).map_err(SendOutcome::rejected)?, None));
        }
        self.router.publish_all(messages).await.map_err(SendOutcome::unavailable)
    }

    fn to_message(&self, record: &SinkRecord) -> Result<Message, KafkaRecordError> {
        let topic = self.topic.render(record).ok_or(KafkaRecordError::MissingTopicVariable)?;
        let topic = String::from_utf8_lossy(&topic);
        check_mqtt_topic(&topic)?;
        if record.message.content_len() > self.max_payload_bytes {
            return Err(KafkaRecordError::TooLarge { max_bytes: self.max_payload_bytes });
        }
        let topic = ByteString::from(&*topic);
        let publisher = self.client_id.clone();
        Ok(Message { topic, publisher, retain: self.retain, ..Message::clone(&record.message) })
    }
}

impl Destination for KafkaSourcePublisher {
    fn batch_limits(&self, _config: &rollcall_config::SinksSection) -> BatchLimits {
        BatchLimits::ORDERED
    }

    fn send(self: Arc<Self>, attempt: SendAttempt) -> BoxFuture<'static, SendOutcome> {
        send_async(async move { self.send_batch(&attempt.records).await })
    }
}

fn check_mqtt_topic(name: &str) -> Result<(), InvalidMqttTopic> {
    topic::validate_name(name)?;
    if topic::is_reserved(name) { Err(InvalidMqttTopic::Reserved) } else { Ok(()) }
}
