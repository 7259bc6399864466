//! Kafka sinks and sources, built on librdkafka.
//!
//! - `brokers`: client settings; `check`: tests them; `token`: OAuth tokens; `ffi`: calls that the Rust wrapper lacks
//! - `producer`: sends a sink's records to Kafka
//! - `fetcher`: reads a source's records; `consumer` queues them, and `publisher` publishes them as MQTT messages

mod brokers;
mod check;
mod consumer;
mod error;
mod fetcher;
mod ffi;
mod producer;
mod publisher;
mod token;

pub use consumer::KafkaBacklog;
pub use error::KafkaDefinitionError;
pub use fetcher::SourceTopics;
pub use producer::KafkaDestination;
pub use publisher::KafkaSourcePublisher;
