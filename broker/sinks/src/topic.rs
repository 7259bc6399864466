//! The topic sink, which publishes events to an MQTT topic in this cluster.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use rollcall_core::router::Router;
use rollcall_proto::message::Message;
use rollcall_proto::packet::QoS;
use rollcall_proto::properties::PublishProperties;

use super::definition::topic_for_client;
use super::format::{FormattedRecord, RecordFormatter};
use super::outcome::SendOutcome;
use super::record::SinkRecord;
use crate::destination::{BatchLimits, Destination, SendAttempt, send_async};

/// The maximum number of events that are published at once.
const MAX_TOPIC_BATCH: usize = 64;

/// Publishes a sink's events as MQTT messages.
pub struct TopicDestination {
    pub format: RecordFormatter,
    pub router: Arc<Router>,
}

impl TopicDestination {
    async fn send_batch(&self, records: &[Arc<SinkRecord>]) -> Result<(), SendOutcome> {
        let messages = records.iter().map(|record| (self.to_message(record), None)).collect();
        self.router.publish_all(messages).await.map_err(SendOutcome::retry_later)
    }

    fn to_message(&self, record: &SinkRecord) -> Message {
        let FormattedRecord { body, content_type, attributes } = self.format.format_record(record);
        let properties = (!attributes.is_empty()).then(|| {
            let user = attributes.into_iter().collect();
            Box::new(PublishProperties { user, content_type: content_type.map(Into::into), ..Default::default() })
        });
        let sink = &self.format.sink;
        let topic = topic_for_client(sink.topic.as_deref().unwrap_or_default(), &record.message.publisher);
        // A test message must not be retained.
        let retain = sink.retain && record.event.is_some();
        Message { retain, properties, ..Message::from_server(topic, body, QoS::AtLeastOnce) }
    }
}

impl Destination for TopicDestination {
    fn batch_limits(&self, config: &rollcall_config::SinksSection) -> BatchLimits {
        BatchLimits {
            max_concurrent: config.max_concurrent_requests,
            max_records: MAX_TOPIC_BATCH,
            linger: Duration::ZERO,
        }
    }

    fn send(self: Arc<Self>, attempt: SendAttempt) -> BoxFuture<'static, SendOutcome> {
        send_async(async move { self.send_batch(&attempt.records).await })
    }
}
