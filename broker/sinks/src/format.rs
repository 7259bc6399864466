//! A record in the format that its sink asks for.

use std::sync::Arc;

use rollcall_cluster::feed::Recorded;
use rollcall_core::events;
use rollcall_core::plugin::StatusFormat;
use rollcall_proto::message::Message;
use rollcall_proto::packet::QoS;
use rollcall_proto::schema::roster::Event;
use serde::Serialize;

use super::cloudevents::{Source, rfc3339};
use super::definition::{Mode, Sink};
use super::eventgrid::GridEvent;
use super::published::{Data, Published};
use super::record::Record;

const STRUCTURED: &str = "application/cloudevents+json; charset=utf-8";
pub const GRID: &str = "application/json; charset=utf-8";
const JSON: &str = "application/json";

#[derive(Clone)]
pub struct Format {
    pub sink: Sink,
    pub source: Arc<Source>,
    /// For [`Mode::Status`]. Without it, a sink in that mode gets nothing.
    pub status: Option<Arc<dyn StatusFormat>>,
}

pub struct Formatted {
    pub body: Vec<u8>,
    pub content_type: Option<String>,
    /// In the mode `binary`: the attributes of the CloudEvent, for headers.
    pub attributes: Vec<(String, String)>,
}

/// A message in the mode `json`.
#[derive(Serialize)]
struct Envelope<'a> {
    id: &'a str,
    time: String,
    topic: &'a str,
    client_id: &'a str,
    qos: u8,
    retain: bool,
    #[serde(flatten)]
    data: Data<'a>,
}

impl Formatted {
    fn json(value: &impl Serialize, content_type: &str) -> Self {
        // Strings, numbers and JSON that was checked: it cannot fail.
        Formatted::new(serde_json::to_vec(value).unwrap_or_default(), Some(content_type))
    }

    pub fn new(body: Vec<u8>, content_type: Option<&str>) -> Self {
        Formatted { body, content_type: content_type.map(Into::into), attributes: Vec::new() }
    }
}

impl Format {
    /// Whether the event passes the sink's filters, and can be written in its mode.
    pub fn wants(&self, event: &Event) -> bool {
        let has_status = || self.status.as_ref().is_some_and(|status| status.topic(event).is_some());
        self.sink.wants(event) && (self.sink.mode != Mode::Status || has_status())
    }

    /// An event as the message that subscribers of `$events/…` get.
    pub fn record_of(&self, recorded: &Arc<Recorded>) -> Record {
        let event = &recorded.event;
        let message = Message::from_server(events::topic(event), self.source.native(event), QoS::AtLeastOnce);
        let message = Arc::new(Message { publisher: events::about(event).into(), ..message });
        let record = Record::new(self.source.event(event).id, Some(event.seq), event.time, message);
        Record { event: Some(recorded.clone()), ..record }
    }

    pub fn published(&self, record: &Record) -> Published {
        Published::new(record, &self.sink, &self.source)
    }

    pub fn apply(&self, record: &Record) -> Formatted {
        let Some(Recorded { event, .. }) = record.event.as_deref() else { return self.message(record) };
        match self.sink.mode {
            Mode::Structured | Mode::Batch => Formatted::json(&self.source.event(event), STRUCTURED),
            Mode::EventGrid => Formatted::json(&[GridEvent::from(&self.source.event(event))], GRID),
            Mode::Binary => {
                let attributes = self.source.event(event).attributes().map(|(name, value)| (name.into(), value.into()));
                Formatted { attributes: attributes.into(), ..Formatted::new(self.source.data_json(event), Some(JSON)) }
            }
            Mode::Native | Mode::Raw | Mode::Json => Formatted::new(record.message.payload.to_vec(), Some(JSON)),
            Mode::Status => {
                let payload = self.status.as_ref().map(|status| status.payload(event)).unwrap_or_default();
                Formatted::new(payload.into(), Some(JSON))
            }
        }
    }

    fn message(&self, record: &Record) -> Formatted {
        let Message { topic, payload, qos, retain, publisher, properties, .. } = &*record.message;
        let raw = || Formatted::new(payload.to_vec(), properties.as_ref().and_then(|all| all.content_type.as_deref()));
        match self.sink.mode {
            Mode::Raw => raw(),
            Mode::Json => {
                let id = &record.id;
                let time = rfc3339(record.time);
                let data = Data::detected(payload);
                let envelope =
                    Envelope { id, time, topic, client_id: publisher, qos: *qos as u8, retain: *retain, data };
                Formatted::json(&envelope, JSON)
            }
            Mode::Binary => {
                let attributes = self.published(record).attributes.into_iter();
                let attributes = attributes.filter_map(|(name, value)| Some((name, value.as_str()?.into())));
                Formatted { attributes: attributes.collect(), ..raw() }
            }
            Mode::Structured | Mode::Batch | Mode::Native | Mode::Status | Mode::EventGrid => {
                Formatted::json(&self.published(record).event(), STRUCTURED)
            }
        }
    }
}
