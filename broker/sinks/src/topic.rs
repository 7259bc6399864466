//! The topic sink, which publishes events, or republishes messages, on an MQTT topic in this cluster.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytestring::ByteString;
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use rollcall_core::router::Router;
use rollcall_proto::message::Message;
use rollcall_proto::packet::QoS;
use rollcall_proto::properties::PublishProperties;
use rollcall_proto::topic::{self, TopicError};

use super::bridge::path::{BridgeHop, BridgePath};
use super::definition::{Sink, SinkDefinitionError, SinkOutputMode};
use super::format::{FormattedRecord, RecordFormatter};
use super::outcome::SendOutcome;
use super::record::SinkRecord;
use super::template::RecordTemplate;
use crate::destination::{BatchLimits, Destination, SendAttempt, send_async};

/// The maximum number of events that are published at once.
const MAX_TOPIC_BATCH: usize = 64;
/// Where rules cannot publish, besides the topics of events.
const RESERVED_FOR_RULES: [&str; 3] = ["$SYS/#", "$dead-letter/#", "$share/#"];

/// Why a record has no topic on which it may be published.
#[derive(Debug, thiserror::Error)]
pub enum UnusableTopic {
    #[error("topic: a variable has no value, or is not text")]
    MissingValue,
    #[error("topic: {0}")]
    Invalid(#[from] TopicError),
    #[error("topic: only the cluster itself publishes there")]
    Reserved,
}

/// The topic of a topic sink.
pub struct TopicTemplate {
    template: RecordTemplate,
    /// Sinks without a rule have always been allowed below `$SYS`, and know only the variable `${ClientId}`.
    has_rule: bool,
}

impl TopicTemplate {
    pub fn new(sink: &Sink) -> Result<Self, SinkDefinitionError> {
        let text = sink.topic.as_deref().unwrap_or_default();
        let has_rule = sink.has_rule();
        let template = if has_rule {
            RecordTemplate::new(text).map_err(SinkDefinitionError::TopicTemplate)?
        } else {
            RecordTemplate::with_only_client_id(text)
        };
        let example = template.render_example();
        topic::validate_name(&example)
            .map_err(|source| SinkDefinitionError::InvalidTopic { topic: text.to_owned(), source })?;
        let template = TopicTemplate { template, has_rule };
        if template.is_reserved(&example) {
            return Err(SinkDefinitionError::ReservedTopic { topic: text.to_owned() });
        }
        Ok(template)
    }

    pub fn render(&self, record: &SinkRecord) -> Result<String, UnusableTopic> {
        let name = self.template.render_topic(record).ok_or(UnusableTopic::MissingValue)?;
        topic::validate_name(&name)?;
        if self.is_reserved(&name) { Err(UnusableTopic::Reserved) } else { Ok(name) }
    }

    fn is_reserved(&self, name: &str) -> bool {
        topic::is_event_topic(name)
            || (self.has_rule && RESERVED_FOR_RULES.iter().any(|filter| topic::matches(filter, name)))
    }
}

/// Publishes a sink's events or messages in this cluster.
pub struct TopicDestination {
    pub format: RecordFormatter,
    pub router: Arc<Router>,
    pub topic: TopicTemplate,
    /// The publisher of republished messages.
    pub client_id: ByteString,
    /// The sink's name in the path of republished messages.
    pub hop: BridgeHop,
    /// Whether each republished record was accepted, by id, until the worker has learned that. It splits a batch with a
    /// refused record, and the parts must not be published again.
    pub published: Mutex<BTreeMap<String, bool>>,
}

impl TopicDestination {
    async fn publish_events(&self, records: &[Arc<SinkRecord>]) -> Result<(), SendOutcome> {
        let mut messages = Vec::with_capacity(records.len());
        for record in records {
            let topic = self.topic.render(record).map_err(SendOutcome::rejected)?;
            messages.push((self.event_message(topic, record), None));
        }
        self.router.publish_all(messages).await.map_err(SendOutcome::retry_later)
    }

    async fn republish(&self, records: &[Arc<SinkRecord>]) -> Result<(), SendOutcome> {
        let new: Vec<_> = records.iter().filter(|record| !self.published.lock().contains_key(&record.id)).collect();
        let mut messages = Vec::with_capacity(new.len());
        for record in &new {
            // A dead letter has no position, so an operator can retry it.
            if record.position.is_some() && BridgePath::has_looped_at_rule(&record.message, &self.hop) {
                return Err(SendOutcome::rejected("it has passed through this sink, or too many others, before"));
            }
            let topic = self.topic.render(record).map_err(SendOutcome::rejected)?;
            messages.push((self.republished(topic, record), None));
        }
        let is_accepted = self.router.publish_each(messages).await.map_err(SendOutcome::unavailable)?;
        let mut published = self.published.lock();
        published.extend(new.iter().map(|record| record.id.clone()).zip(is_accepted));
        let is_refused = records.iter().any(|record| published.get(&record.id) == Some(&false));
        if !is_refused || records.len() == 1 {
            for record in records {
                published.remove(&record.id);
            }
        }
        if is_refused {
            Err(SendOutcome::rejected("the full queue of a shared subscription refuses it"))
        } else {
            Ok(())
        }
    }

    fn event_message(&self, topic: String, record: &SinkRecord) -> Message {
        let FormattedRecord { body, content_type, attributes } = self.format.format_record(record);
        let properties = (!attributes.is_empty()).then(|| {
            let user = attributes.into_iter().collect();
            Box::new(PublishProperties { user, content_type: content_type.map(Into::into), ..Default::default() })
        });
        Message { properties, retain: self.format.sink.retain, ..Message::from_server(topic, body, QoS::AtLeastOnce) }
    }

    fn republished(&self, topic: String, record: &SinkRecord) -> Message {
        let original = &*record.message;
        let mut message = Message {
            properties: original.properties.clone(),
            publisher: self.client_id.clone(),
            username: original.username.clone(),
            retain: self.format.sink.retain,
            expires_at: original.expires_at,
            ..Message::from_server(topic, original.payload.clone(), QoS::AtLeastOnce)
        };
        if self.format.sink.mode == SinkOutputMode::Json {
            let FormattedRecord { body, content_type, .. } = self.format.format_record(record);
            message.payload = body.into();
            message.properties.get_or_insert_default().content_type = content_type.map(Into::into);
        }
        let path = BridgePath::from_message(original).unwrap_or_default();
        path.after_rule(self.hop.clone()).write_to(&mut message);
        message
    }
}

impl Destination for TopicDestination {
    fn batch_limits(&self, config: &rollcall_config::SinksSection) -> BatchLimits {
        if self.format.sink.republishes() {
            return BatchLimits::ORDERED;
        }
        BatchLimits {
            max_concurrent: config.max_concurrent_requests,
            max_records: MAX_TOPIC_BATCH,
            linger: Duration::ZERO,
        }
    }

    fn send(self: Arc<Self>, attempt: SendAttempt) -> BoxFuture<'static, SendOutcome> {
        send_async(async move {
            let records = &attempt.records;
            if self.format.sink.republishes() {
                self.republish(records).await
            } else {
                self.publish_events(records).await
            }
        })
    }
}
