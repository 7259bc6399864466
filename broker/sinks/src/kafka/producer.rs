//! Sends records to Kafka with `acks=all`. Each partition has one request on its way at a time, which keeps the order.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use futures_util::future::join_all;
use parking_lot::Mutex;
use rskafka::chrono::DateTime;
use rskafka::client::Client;
use rskafka::client::error::{Error, ProtocolError};
use rskafka::client::partition::{self, PartitionClient, UnknownTopicHandling};
use rskafka::record::Record as KafkaRecord;
use tokio::time::Instant;

use super::brokers::{self, Brokers, RENEW, check_topic, described, is_topic_byte};
use super::publisher::came_from;
use crate::cloudevents::rfc3339;
use crate::definition::Compression;
use crate::destination::{Attempt, Batching, Destination, send_async, within};
use crate::format::{Format, Formatted};
use crate::outcome::{Outcome, with_content};
use crate::record::Record;
use crate::template::Template;

/// Bytes of records in one request. Kafka takes a batch of 1 MiB by default.
const REQUEST_BYTES: usize = 900 << 10;
/// Each partition has a connection of its own. With more than this, all are closed before the next batch.
const MOST_CONNECTIONS: usize = 1_024;
/// For how long Kafka is not asked again about a topic that it does not have.
const MISSING: Duration = Duration::from_secs(10);

/// A topic and one of its partitions.
type Place = (String, i32);

const UNUSABLE_TOPIC: &str = "the Kafka topic of the message cannot be used";

pub struct Producer {
    brokers: Brokers,
    format: Format,
    topic: Template,
    key: Template,
    compression: partition::Compression,
    /// Taken out while it is used. So an attempt that fails or takes too long closes it.
    connection: Mutex<Option<Connection>>,
    /// Ids of records that Kafka has, although others of their batch have failed. They are not sent again.
    arrived: Mutex<HashSet<String>>,
}

struct Connection {
    client: Client,
    opened_at: Instant,
    /// How many each topic has.
    partitions: BTreeMap<String, u32>,
    /// Topics that Kafka did not have, and when.
    missing: HashMap<String, Instant>,
    leaders: HashMap<Place, PartitionClient>,
}

impl Producer {
    /// # Errors
    /// What is wrong with the sink.
    pub fn new(format: Format) -> Result<Self, String> {
        let sink = &format.sink;
        let topic = Template::new(sink.topic.as_deref().ok_or("a sink of type kafka needs a topic")?);
        let topic = topic.and_then(|topic| check_topic(&topic.example()).map(|()| topic));
        let key = Template::new(sink.key.as_deref().unwrap_or("${ClientId}"));
        Ok(Producer {
            brokers: Brokers::new(sink)?,
            topic: topic.map_err(|error| format!("topic: {error}"))?,
            key: key.map_err(|error| format!("key: {error}"))?,
            compression: match sink.compression {
                Some(Compression::None) => partition::Compression::NoCompression,
                Some(Compression::Gzip) => partition::Compression::Gzip,
                Some(Compression::Snappy) => partition::Compression::Snappy,
                Some(Compression::Lz4) | None => partition::Compression::Lz4,
                Some(Compression::Zstd) => partition::Compression::Zstd,
            },
            format,
            connection: Mutex::default(),
            arrived: Mutex::default(),
        })
    }

    async fn send_batch(&self, records: &[Arc<Record>]) -> Result<(), Outcome> {
        let is_fresh = |open: &Connection| open.opened_at.elapsed() < RENEW && open.leaders.len() <= MOST_CONNECTIONS;
        let open = self.connection.lock().take().filter(is_fresh);
        let mut connection = match open {
            Some(connection) => connection,
            None => Connection::open(&self.brokers).await.map_err(Outcome::Down)?,
        };
        let sent = self.send_by(&mut connection, records).await;
        if !matches!(sent, Err(Outcome::Down(_))) {
            *self.connection.lock() = Some(connection);
        }
        sent
    }

    async fn send_by(&self, connection: &mut Connection, records: &[Arc<Record>]) -> Result<(), Outcome> {
        let mut places = BTreeMap::<Place, Vec<(&str, KafkaRecord)>>::new();
        for record in records {
            let topic = self.topic_of(record).map_err(Outcome::Refused)?;
            if came_from(record, &topic) || self.arrived.lock().contains(&record.id) {
                continue;
            }
            let Some(count) = connection.partitions_of(&topic).await.map_err(Outcome::Down)? else {
                let why = format!("Kafka has no topic {topic}, or does not allow it to be used");
                // If clients have a say in the name, one of them must not hold up all the others.
                return Err(if self.topic.has_variables() {
                    Outcome::Refused(with_content(UNUSABLE_TOPIC, &why))
                } else {
                    Outcome::Down(why)
                });
            };
            let key = self.key.fill(record).unwrap_or_default().into_owned();
            places.entry((topic, partition_of(&key, count))).or_default().push((&record.id, self.encode(record, key)));
        }
        connection.reach(places.keys()).await.map_err(|error| judge(&error))?;
        let producing = places.into_iter().map(|(place, records)| self.produce(&connection.leaders[&place], records));
        join_all(producing).await.into_iter().collect::<Result<(), _>>().map_err(|error| judge(&error))?;
        let mut arrived = self.arrived.lock();
        for record in records {
            arrived.remove(&record.id);
        }
        Ok(())
    }

    async fn produce(&self, leader: &PartitionClient, mut records: Vec<(&str, KafkaRecord)>) -> Result<(), Error> {
        while !records.is_empty() {
            let mut bytes = 0;
            let too_many = records.iter().position(|(_, record)| {
                bytes += record.approximate_size();
                bytes > REQUEST_BYTES
            });
            let count = too_many.unwrap_or(records.len()).max(1);
            let (ids, request): (Vec<&str>, _) = records.drain(..count).unzip();
            leader.produce(request, self.compression).await?;
            self.arrived.lock().extend(ids.into_iter().map(str::to_owned));
        }
        Ok(())
    }

    fn topic_of(&self, record: &Record) -> Result<String, String> {
        let filled = self.topic.fill(record).ok_or("it has no value for a variable in the topic")?;
        let allowed = |byte: &u8| match *byte {
            b'/' => '.',
            byte if is_topic_byte(byte) => char::from(byte),
            _ => '_',
        };
        let name: String = filled.iter().map(allowed).collect();
        check_topic(&name).map(|()| name).map_err(|why| with_content(UNUSABLE_TOPIC, &why))
    }

    fn encode(&self, record: &Record, key: Vec<u8>) -> KafkaRecord {
        let Formatted { body, content_type, attributes } = self.format.apply(record);
        let message = &record.message;
        let own = [
            ("content-type", content_type),
            ("mqtt_client_id", Some(message.publisher.to_string())),
            ("mqtt_qos", Some((message.qos as u8).to_string())),
            ("mqtt_retain", Some(message.retain.to_string())),
            ("mqtt_time", Some(rfc3339(record.time))),
            ("mqtt_topic", Some(message.topic.to_string())),
            ("rollcall_id", Some(record.id.clone())),
            ("rollcall_position", record.position.map(|position| position.to_string())),
        ];
        let own = own.into_iter().filter_map(|(name, value)| Some((name.to_owned(), value?)));
        // With a prefix, so that no client can forge one of the other headers.
        let properties = record.properties().map(|(name, value)| (format!("user_{name}"), value.to_owned()));
        let attributes = attributes.into_iter().map(|(name, value)| (format!("ce_{name}"), value));
        KafkaRecord {
            key: Some(key),
            value: Some(body),
            headers: attributes.chain(own).chain(properties).map(|(name, value)| (name, value.into_bytes())).collect(),
            timestamp: DateTime::from_timestamp_millis(record.time as i64).unwrap_or_default(),
        }
    }
}

impl Destination for Producer {
    fn batching(&self, _config: &rollcall_config::Sinks) -> Batching {
        Batching::ORDERED_WITH_LINGER
    }

    fn send(self: Arc<Self>, attempt: Attempt) -> BoxFuture<'static, Outcome> {
        send_async(async move { within(attempt.timeout, self.send_batch(&attempt.records)).await })
    }
}

impl Connection {
    async fn open(brokers: &Brokers) -> Result<Self, String> {
        let client = brokers.connect().await?;
        let partitions = brokers::partitions(&client).await?;
        Ok(Connection {
            client,
            opened_at: Instant::now(),
            partitions,
            missing: HashMap::new(),
            leaders: HashMap::new(),
        })
    }

    /// `None` if there is no such topic.
    async fn partitions_of(&mut self, topic: &str) -> Result<Option<u32>, String> {
        if !self.partitions.contains_key(topic) && self.missing.get(topic).is_none_or(|at| at.elapsed() > MISSING) {
            // Asking for a topic creates it, if Kafka is set up that way. The list then tells whether it did.
            let _ = self.client.partition_client(topic, 0, UnknownTopicHandling::Retry).await;
            self.partitions = brokers::partitions(&self.client).await?;
            self.missing.insert(topic.to_owned(), Instant::now());
        }
        Ok(self.partitions.get(topic).copied())
    }

    /// Connects to the leaders of these partitions.
    async fn reach(&mut self, places: impl Iterator<Item = &Place>) -> Result<(), Error> {
        let mut connecting = Vec::new();
        for (topic, number) in places.filter(|place| !self.leaders.contains_key(*place)) {
            connecting.push(self.client.partition_client(topic.clone(), *number, UnknownTopicHandling::Retry));
        }
        for leader in join_all(connecting).await {
            let leader = leader?;
            self.leaders.insert((leader.topic().to_owned(), leader.partition()), leader);
        }
        Ok(())
    }
}

/// The same partition that Kafka's Java client chooses.
fn partition_of(key: &[u8], count: u32) -> i32 {
    ((murmur2::murmur2(key, murmur2::KAFKA_SEED) & 0x7FFF_FFFF) % count) as i32
}

fn judge(error: &Error) -> Outcome {
    use ProtocolError::{InvalidRecord, InvalidTimestamp, MessageTooLarge, RecordListTooLarge};
    match error {
        Error::ServerError {
            protocol_error: code @ (MessageTooLarge | RecordListTooLarge | InvalidRecord | InvalidTimestamp),
            ..
        } => Outcome::Refused(format!("Kafka answers {code}")),
        _ => Outcome::Down(described(error)),
    }
}
