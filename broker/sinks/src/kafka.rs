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

pub use consumer::Consumer;
pub use fetcher::Topics;
pub use producer::Producer;
pub use publisher::Publisher;
