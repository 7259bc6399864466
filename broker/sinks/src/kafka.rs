//! Kafka, in both directions, through librdkafka.
//!
//! - `brokers`: the settings of a client; `token`: its OAuth tokens; `ffi`: what the Rust wrapper lacks
//! - `producer`: sends records
//! - `fetcher`: reads the records of a source; `consumer` queues them, and `publisher` publishes them

mod brokers;
mod consumer;
mod fetcher;
mod ffi;
mod producer;
mod publisher;
mod token;

pub use consumer::KafkaBacklog;
pub use fetcher::SourceTopics;
pub use producer::KafkaDestination;
pub use publisher::KafkaSourcePublisher;
