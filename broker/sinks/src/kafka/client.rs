//! The Kafka client of sinks and sources, built on librdkafka.
//!
//! - `brokers`: client settings; `check`: tests them; `token`: OAuth tokens; `ffi`: calls that the Rust wrapper lacks
//! - `producer`: sends a sink's records to Kafka
//! - `fetcher`: reads a source's records

mod brokers;
mod check;
mod fetcher;
mod ffi;
mod producer;
mod token;

pub(crate) use fetcher::SourceTopics;
pub(crate) use producer::KafkaDestination;
