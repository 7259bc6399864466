//! The Kafka client of sinks and sources, built on librdkafka. A program gets Kafka support by linking this crate.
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

use std::sync::Arc;

use rollcall_sinks::definition::Sink;
use rollcall_sinks::destination::Destination;
use rollcall_sinks::format::RecordFormatter;
use rollcall_sinks::kafka::{KafkaClient, KafkaDefinitionError, KafkaReader};

use crate::fetcher::SourceTopics;
use crate::producer::KafkaDestination;

struct Librdkafka;

inventory::submit!(&Librdkafka as &dyn KafkaClient);

impl KafkaClient for Librdkafka {
    fn destination(&self, format: RecordFormatter) -> Result<Arc<dyn Destination>, KafkaDefinitionError> {
        Ok(Arc::new(KafkaDestination::new(format)?))
    }

    fn reader(&self, source: &Sink, default_group: String) -> Result<Box<dyn KafkaReader>, KafkaDefinitionError> {
        Ok(Box::new(SourceTopics::new(source, default_group)?))
    }
}
