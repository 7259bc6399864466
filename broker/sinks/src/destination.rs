//! Where the records of a sink go.

use std::sync::Arc;
use std::time::Duration;

use tokio::task::spawn_blocking;
use tokio::time::timeout;

use super::bridge::Bridge;
use super::file::File;
use super::kafka::{Producer, Publisher};
use super::outcome::Outcome;
use super::postgres::Postgres;
use super::record::Record;
use super::topic::Topic;
use super::webhook::Webhook;

#[derive(Clone)]
pub enum Destination {
    Webhook(Arc<Webhook>),
    Topic(Arc<Topic>),
    File(Arc<File>),
    Kafka(Arc<Producer>),
    Postgres(Arc<Postgres>),
    Bridge(Arc<Bridge>),
    /// The subscribers of a Kafka source.
    Subscribers(Arc<Publisher>),
}

impl Destination {
    /// Sends records in one request. `attempts`: how often the first one was sent before. `limit` is `sinks.timeout`.
    pub async fn send(self, records: Vec<Arc<Record>>, attempts: u32, limit: Duration) -> Outcome {
        let sent = match self {
            Destination::Webhook(webhook) => return blocking(move || webhook.send(&records, attempts)).await,
            Destination::File(file) => return blocking(move || file.send(&records)).await,
            Destination::Topic(topic) => topic.send(&records).await,
            Destination::Kafka(producer) => within(limit, producer.send(&records)).await,
            Destination::Postgres(postgres) => within(limit, postgres.send(&records)).await,
            Destination::Bridge(bridge) => bridge.send(&records).await,
            Destination::Subscribers(publisher) => publisher.send(&records).await,
        };
        sent.err().unwrap_or(Outcome::Arrived)
    }
}

async fn blocking(send: impl FnOnce() -> Outcome + Send + 'static) -> Outcome {
    spawn_blocking(send).await.unwrap_or_else(Outcome::later)
}

pub async fn within(limit: Duration, sending: impl Future<Output = Result<(), Outcome>>) -> Result<(), Outcome> {
    timeout(limit, sending).await.unwrap_or_else(|_| Err(Outcome::down("it does not answer in time (sinks.timeout)")))
}
