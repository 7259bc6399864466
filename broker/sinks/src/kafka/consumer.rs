//! The records that a Kafka source has still to publish. Its offsets are stored in the registry, and only move on when a
//! record is published or is a dead letter.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::try_join_all;
use rollcall_cluster::Refused;
use rollcall_proto::ids::Seq;
use rollcall_proto::message::Message;
use rollcall_proto::packet::QoS;
use rollcall_proto::properties::PublishProperties;
use rskafka::client::error::{Error, ProtocolError};
use rskafka::client::partition::{OffsetAt, PartitionClient, UnknownTopicHandling};
use rskafka::record::RecordAndOffset;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::brokers::{self, Brokers, RENEW, check_topic, described};
use super::publisher::KAFKA_TOPIC;
use crate::definition::{Sink, Start};
use crate::format::Format;
use crate::journal::{Content, Depth, Journal, Kept, Offsets};
use crate::outcome::{Backoff, SharedIntake};
use crate::queue::{Item, Letter, Queue};
use crate::record::Record;
use crate::worker::Backlog;

/// Bytes that one fetch asks for. Kafka sends a larger record all the same.
const FETCH_BYTES: i32 = 1 << 20;
/// Milliseconds for which Kafka holds a fetch back if there is nothing new.
const FETCH_WAIT: i32 = 1_000;
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
/// Fetches that may wait for room in the queue, besides one for each partition.
const AHEAD: usize = 2;

/// The Kafka topics of a source.
pub struct Topics {
    brokers: Brokers,
    names: Vec<String>,
    start: OffsetAt,
}

/// What one fetch has brought.
struct Fetched {
    /// `TOPIC/NUMBER`.
    partition: Arc<str>,
    /// The offset that it asked for.
    from: i64,
    /// Records that Kafka has after these.
    behind: u64,
    records: VecDeque<Record>,
}

async fn in_time<T>(request: impl Future<Output = Result<T, Error>>) -> Result<T, Error> {
    timeout(REQUEST_TIMEOUT, request).await.unwrap_or(Err(Error::Timeout))
}

fn name_of(partition: &PartitionClient) -> String {
    format!("{}/{}", partition.topic(), partition.partition())
}

impl Topics {
    /// # Errors
    /// What is wrong with the sink.
    pub fn new(sink: &Sink) -> Result<Self, String> {
        let mut names = sink.topics.clone();
        names.sort();
        names.dedup();
        if names.is_empty() {
            return Err("a Kafka source needs topics: the Kafka topics to read".into());
        }
        names.iter().try_for_each(|name| check_topic(name).map_err(|error| format!("topics: {name:?}: {error}")))?;
        let start = if sink.start == Some(Start::Earliest) { OffsetAt::Earliest } else { OffsetAt::Latest };
        Ok(Topics { brokers: Brokers::new(sink)?, names, start })
    }

    /// Connects to all their partitions.
    ///
    /// # Errors
    /// Why one of them cannot be read.
    pub async fn open(&self) -> Result<Vec<PartitionClient>, String> {
        let client = self.brokers.connect().await?;
        let (counts, mut opening) = (brokers::partitions(&client).await?, Vec::new());
        for name in &self.names {
            let count = counts.get(name).ok_or_else(|| format!("Kafka has no topic {name}, or does not show it"))?;
            for number in 0..*count as i32 {
                opening.push(client.partition_client(name.clone(), number, UnknownTopicHandling::Error));
            }
        }
        try_join_all(opening).await.map_err(|error| described(&error))
    }
}

/// The task that fetches.
struct Fetcher {
    topics: Topics,
    /// What comes next. They are ahead of those that are stored.
    offsets: parking_lot::Mutex<Offsets>,
    fetched: mpsc::Sender<Fetched>,
    intake: SharedIntake,
}

impl Fetcher {
    async fn run(self) {
        let mut backoff = Backoff::default();
        loop {
            if let Ok(Err(error)) = timeout(RENEW, self.follow_all()).await {
                if self.intake.lock().error.replace(error).is_none() {
                    backoff = Backoff::default();
                }
                sleep(backoff.fail()).await;
            }
        }
    }

    async fn follow_all(&self) -> Result<(), String> {
        let opened = timeout(REQUEST_TIMEOUT, self.topics.open()).await;
        let partitions = opened.map_err(|_| "Kafka does not answer")??;
        let (known, mut starts) = (self.offsets.lock().clone(), Offsets::new());
        for partition in partitions.iter().filter(|partition| !known.contains_key(&name_of(partition))) {
            // All that is in a partition which was added later is new.
            let is_added = known.contains_key(&format!("{}/0", partition.topic()));
            let start =
                in_time(partition.get_offset(if is_added { OffsetAt::Earliest } else { self.topics.start })).await;
            starts.insert(name_of(partition), start.map_err(|error| described(&error))?);
        }
        self.offsets.lock().append(&mut starts);
        let following: Vec<_> = partitions.iter().map(|partition| self.follow(partition)).collect();
        try_join_all(following).await.map(drop).map_err(|error| described(&error))
    }

    async fn follow(&self, partition: &PartitionClient) -> Result<(), Error> {
        let name: Arc<str> = name_of(partition).into();
        let mut next = self.offsets.lock().get(&*name).copied().unwrap_or_default();
        // The first one only tells where the partition begins.
        let mut fetched = Fetched { partition: name.clone(), from: next, behind: 0, records: VecDeque::new() };
        while self.fetched.send(fetched).await.is_ok() {
            self.offsets.lock().insert(name.to_string(), next);
            let (records, end) = match in_time(partition.fetch_records(next, 1..FETCH_BYTES, FETCH_WAIT)).await {
                Err(Error::ServerError { protocol_error: ProtocolError::OffsetOutOfRange, .. }) => {
                    let earliest = in_time(partition.get_offset(OffsetAt::Earliest)).await?;
                    tracing::error!(partition = &*name, next, earliest, "Kafka no longer has the offset of a source");
                    self.intake.lock().missed += (earliest - next).max(0) as u64;
                    next = earliest;
                    in_time(partition.fetch_records(next, 1..FETCH_BYTES, FETCH_WAIT)).await?
                }
                answer => answer?,
            };
            self.intake.lock().error = None;
            let from = next;
            next = records.last().map_or(next, |last| last.offset + 1);
            // The markers of transactions have offsets too, but are no records.
            let behind = if records.is_empty() { 0 } else { (end - next).max(0) as u64 };
            let records = records.into_iter().map(|record| record_of(partition, record)).collect();
            fetched = Fetched { partition: name.clone(), from, behind, records };
        }
        Ok(())
    }
}

/// With the Kafka topic as its topic, the key as its publisher, and the offset as its position.
fn record_of(partition: &PartitionClient, RecordAndOffset { record, offset }: RecordAndOffset) -> Record {
    let (topic, number) = (partition.topic(), partition.partition());
    let own = [
        (KAFKA_TOPIC, topic.to_owned()),
        ("kafka_partition", number.to_string()),
        ("kafka_offset", offset.to_string()),
    ];
    // [MQTT 5.0 §1.5.4]
    let is_string = |text: &str| text.len() <= usize::from(u16::MAX) && !text.chars().any(char::is_control);
    let headers = record.headers.into_iter().filter_map(|(name, value)| Some((name, String::from_utf8(value).ok()?)));
    let headers = headers.filter(|(name, value)| is_string(name) && is_string(value));
    let user = own.into_iter().map(|(name, value)| (name.to_owned(), value)).chain(headers);
    let user = user.collect();
    let message = Message {
        publisher: String::from_utf8_lossy(&record.key.unwrap_or_default()).into_owned().into(),
        properties: Some(Box::new(PublishProperties { user, ..PublishProperties::default() })),
        ..Message::from_server(topic, record.value.unwrap_or_default(), QoS::AtLeastOnce)
    };
    let time = record.timestamp.timestamp_millis().max(0) as u64;
    Record::new(format!("{offset:020}-{topic}-{number}"), Some(offset as u64), time, Arc::new(message))
}

/// A record in the queue. Its id is also the name of its letter.
#[derive(Clone)]
pub struct Consumed {
    seq: Seq,
    /// `None` for a dead letter that is sent again.
    partition: Option<Arc<str>>,
    record: Arc<Record>,
}

impl Item for Consumed {
    fn seq(&self) -> Seq {
        self.seq
    }

    fn about(&self) -> &str {
        &self.record.message.publisher
    }

    fn bytes(&self) -> usize {
        self.record.message.weight()
    }
}

pub struct Consumer {
    format: Format,
    fetches: mpsc::Receiver<Fetched>,
    /// The fetch that is being put into the queue.
    fetched: Option<Fetched>,
    /// The last record that was put there.
    last: Seq,
    /// For each partition, the first record that is not published yet.
    offsets: Offsets,
    behind: BTreeMap<Arc<str>, u64>,
    /// Fetches until this is dropped.
    _task: JoinSet<()>,
}

impl Consumer {
    /// Goes on at the stored offsets. Dead letters that are to be sent again come first.
    pub fn start(
        topics: Topics,
        format: Format,
        intake: SharedIntake,
        queue: &mut Queue<Consumed>,
        journal: &Journal,
    ) -> Self {
        let mut last = Seq(0);
        for (_, kept) in journal.letters() {
            if let (Content::Message(published), None) = (&kept.content, kept.given_up_at) {
                last = last.next();
                let record = Arc::new(published.record());
                queue.restore(kept.letter(Consumed { seq: last, partition: None, record }));
            }
        }
        let ((fetched, fetches), offsets) = (mpsc::channel(AHEAD), journal.position.offsets.clone());
        let task = JoinSet::from_iter([Fetcher { topics, offsets: offsets.clone().into(), fetched, intake }.run()]);
        Consumer { format, fetches, fetched: None, last, offsets, behind: BTreeMap::new(), _task: task }
    }

    /// Records are published in order, so all before this one are done as well.
    fn pass(&mut self, Consumed { partition, record, .. }: &Consumed) {
        let next = partition.as_deref().and_then(|partition| self.offsets.get_mut(partition));
        if let Some((next, offset)) = next.zip(record.position) {
            *next = offset as i64 + 1;
        }
    }
}

impl Backlog for Consumer {
    type Item = Consumed;

    fn record(&self, item: Consumed) -> Arc<Record> {
        item.record
    }

    async fn fill(&mut self, queue: &mut Queue<Consumed>, _: &mut Journal) -> Result<(), Refused> {
        let Some(Fetched { partition, from, behind, records }) = &mut self.fetched else { return Ok(()) };
        self.offsets.entry(partition.to_string()).or_insert(*from);
        while queue.room() > 0
            && let Some(record) = records.pop_front()
        {
            self.last = self.last.next();
            queue.take(Consumed { seq: self.last, partition: Some(partition.clone()), record: Arc::new(record) }, true);
        }
        self.behind.insert(partition.clone(), *behind + records.len() as u64);
        self.fetched.take_if(|fetched| fetched.records.is_empty());
        Ok(())
    }

    async fn more(&mut self) {
        if self.fetched.is_none() {
            self.fetched = self.fetches.recv().await;
        }
    }

    async fn arrived(&mut self, letters: &[Letter<Consumed>], journal: &Journal) -> Result<(), Refused> {
        letters.iter().for_each(|letter| self.pass(&letter.item));
        let stored = letters.iter().filter(|letter| letter.is_stored());
        journal.remove(stored.map(|letter| letter.item.record.id.clone()).collect()).await
    }

    async fn give_up(&mut self, letter: &Letter<Consumed>, journal: &Journal) -> Result<(), Refused> {
        let content = Content::of_message(&letter.item.record, &self.format);
        journal.give_up(letter.item.record.id.clone(), Kept::new(letter, content)).await?;
        self.pass(&letter.item);
        Ok(())
    }

    async fn save(&mut self, queue: &mut Queue<Consumed>, journal: &mut Journal) -> Result<(), Refused> {
        journal.position.offsets.clone_from(&self.offsets);
        journal.save().await?;
        let messages = self.behind.values().sum::<u64>() + queue.items().len() as u64;
        let oldest_at = queue.items().next().map_or(0, |oldest| oldest.record.time);
        journal.set_depth(Depth { messages, oldest_at, ..Depth::default() }).await
    }
}
