//! Events published to an MQTT topic.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use rollcall_core::router::Router;
use rollcall_proto::message::Message;
use rollcall_proto::packet::QoS;
use rollcall_proto::properties::PublishProperties;

use super::definition::topic_for;
use super::format::{Format, Formatted};
use super::outcome::Outcome;
use super::record::Record;
use crate::destination::{Attempt, Batching, Destination, send_async};

/// The most events that are published at once.
const MAX_TOPIC_BATCH: usize = 64;

pub struct Topic {
    pub format: Format,
    pub router: Arc<Router>,
}

impl Topic {
    async fn send_batch(&self, records: &[Arc<Record>]) -> Result<(), Outcome> {
        let messages = records.iter().map(|record| (self.message(record), None)).collect();
        self.router.publish_all(messages).await.map_err(Outcome::later)
    }

    fn message(&self, record: &Record) -> Message {
        let Formatted { body, content_type, attributes } = self.format.apply(record);
        let properties = (!attributes.is_empty()).then(|| {
            let user = attributes.into_iter().collect();
            Box::new(PublishProperties { user, content_type: content_type.map(Into::into), ..Default::default() })
        });
        let sink = &self.format.sink;
        let topic = topic_for(sink.topic.as_deref().unwrap_or_default(), &record.message.publisher);
        // A test delivery must not stay there.
        let retain = sink.retain && record.event.is_some();
        Message { retain, properties, ..Message::from_server(topic, body, QoS::AtLeastOnce) }
    }
}

impl Destination for Topic {
    fn batching(&self, config: &rollcall_config::Sinks) -> Batching {
        Batching { max_concurrent: config.at_once, max_records: MAX_TOPIC_BATCH, linger: Duration::ZERO }
    }

    fn send(self: Arc<Self>, attempt: Attempt) -> BoxFuture<'static, Outcome> {
        send_async(async move { self.send_batch(&attempt.records).await })
    }
}
