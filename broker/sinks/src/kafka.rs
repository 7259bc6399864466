//! Kafka sinks and sources.
//!
//! - `client`: everything that needs librdkafka; `reader`: its interface for sources; `msk`: signs requests for Amazon MSK
//! - `consumer` queues a source's records, and `publisher` publishes them as MQTT messages

// Without the client, definitions are still parsed and stored, but nothing reads or sends.
#![cfg_attr(not(feature = "kafka"), allow(dead_code))]

#[cfg(feature = "kafka")]
pub(crate) mod client;
mod consumer;
mod error;
mod msk;
mod publisher;
mod reader;

pub(crate) use consumer::KafkaBacklog;
pub use error::{InvalidKafkaTopic, KafkaDefinitionError, KafkaRecordError, MAX_TOPIC_CHARS, describe_unusable_topic};
pub use msk::{presigned_msk_url, region_in};
#[cfg(feature = "kafka")]
pub(crate) use publisher::KafkaSourcePublisher;
pub use publisher::{KAFKA_TOPIC_PROPERTY, originates_from_topic};
pub use reader::{FetchContext, FetchedBatch, KafkaReader, PartitionCursor, PartitionCursors, SharedOffsets};
