//! The parts of Kafka sinks and sources that need no client library.
//!
//! - `client`: the interface to the library; `msk`: signs requests for Amazon MSK
//! - `consumer` queues a source's records, and `publisher` publishes them as MQTT messages

mod client;
mod consumer;
mod error;
mod msk;
mod publisher;

pub(crate) use client::linked_client;
pub use client::{
    FetchContext, FetchedBatch, KafkaClient, KafkaReader, PartitionCursor, PartitionCursors, SharedOffsets,
};
pub(crate) use consumer::KafkaBacklog;
pub use error::{InvalidKafkaTopic, KafkaDefinitionError, KafkaRecordError, MAX_TOPIC_CHARS, describe_unusable_topic};
pub use msk::{presigned_msk_url, region_in};
pub(crate) use publisher::KafkaSourcePublisher;
pub use publisher::{KAFKA_TOPIC_PROPERTY, originates_from_topic};
