//! Kafka, in both directions.
//!
//! - `brokers`: how to reach them and sign in
//! - `producer`: sends records to their partitions
//! - `consumer`: fetches what a source has still to publish; `publisher` publishes it

mod brokers;
mod consumer;
mod producer;
mod publisher;

pub use consumer::{Consumer, Topics};
pub use producer::Producer;
pub use publisher::Publisher;
