//! Publishes the records of a Kafka source as MQTT messages.

use std::sync::Arc;

use bytestring::ByteString;
use futures_util::future::BoxFuture;
use rollcall_core::router::Router;
use rollcall_proto::message::Message;
use rollcall_proto::topic;
use rollcall_state::roster::CLUSTERS_OWN;

use crate::definition::Sink;
use crate::destination::{Attempt, Batching, Destination, send_async};
use crate::outcome::Outcome;
use crate::record::Record;
use crate::template::Template;

/// The user property that names the Kafka topic of a message.
pub const KAFKA_TOPIC: &str = "kafka_topic";

/// Whether a source has read the record from this Kafka topic. Sent back there, it would go round for ever.
pub fn came_from(record: &Record, topic: &str) -> bool {
    record.message.publisher.starts_with(CLUSTERS_OWN) && record.property(KAFKA_TOPIC) == Some(topic)
}

pub struct Publisher {
    client_id: ByteString,
    topic: Template,
    retain: bool,
    router: Arc<Router>,
    /// Bytes that a payload may have.
    largest: usize,
}

impl Publisher {
    /// # Errors
    /// What is wrong with the sink.
    pub fn new(client_id: String, sink: &Sink, router: Arc<Router>, largest: usize) -> Result<Self, String> {
        let topic = Template::new(sink.topic.as_deref().ok_or("a Kafka source needs the topic to publish to")?);
        let topic = topic.and_then(|topic| check(&topic.example()).map(|()| topic));
        let topic = topic.map_err(|error| format!("topic: {error}"))?;
        Ok(Publisher { client_id: client_id.into(), topic, retain: sink.retain, router, largest })
    }

    /// Returns when a client would get its PUBACKs.
    async fn send_batch(&self, records: &[Arc<Record>]) -> Result<(), Outcome> {
        let messages: Result<Vec<_>, _> = records.iter().map(|record| Ok((self.message(record)?, None))).collect();
        self.router.publish_all(messages.map_err(Outcome::Refused)?).await.map_err(Outcome::down)
    }

    fn message(&self, record: &Record) -> Result<Message, String> {
        let topic = self.topic.fill(record).ok_or("it has no value for a variable in the topic")?;
        let topic = String::from_utf8_lossy(&topic);
        check(&topic)?;
        if record.message.content_len() > self.largest {
            return Err(format!("it is larger than the {} bytes that listeners accept (max_packet)", self.largest));
        }
        let topic = ByteString::from(&*topic);
        let publisher = self.client_id.clone();
        Ok(Message { topic, publisher, retain: self.retain, ..Message::clone(&record.message) })
    }
}

impl Destination for Publisher {
    fn batching(&self, _config: &rollcall_config::Sinks) -> Batching {
        Batching::ORDERED
    }

    fn send(self: Arc<Self>, attempt: Attempt) -> BoxFuture<'static, Outcome> {
        send_async(async move { self.send_batch(&attempt.records).await })
    }
}

fn check(name: &str) -> Result<(), String> {
    topic::validate_name(name).map_err(|error| error.to_string())?;
    if topic::is_closed(name) { Err("only the cluster itself publishes to this topic".into()) } else { Ok(()) }
}
