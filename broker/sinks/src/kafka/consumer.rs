//! The records that a Kafka source has still to publish. Its offsets are stored in the registry, and only move on when a
//! record is published or is a dead letter.

use std::sync::Arc;

use parking_lot::Mutex;
use rollcall_cluster::Refused;
use rollcall_proto::ids::Seq;
use tokio::sync::mpsc;

use super::fetcher::{Cursor, Cursors, Fetched, Fetcher, SharedOffsets, Topics};
use crate::format::Format;
use crate::journal::{Content, Depth, Journal, Kept, Offsets};
use crate::outcome::SharedIntake;
use crate::queue::{Item, Letter, Queue};
use crate::record::Record;
use crate::worker::Backlog;

/// Batches that may wait for room in the queue.
const MAX_WAITING_BATCHES: usize = 2;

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

    fn time(&self) -> u64 {
        self.record.time
    }

    fn bytes(&self) -> usize {
        self.record.message.weight()
    }
}

pub struct Consumer {
    format: Format,
    /// The fetcher stops when this is dropped.
    batches: mpsc::Receiver<Fetched>,
    /// The batch that is being put into the queue.
    fetched: Option<Fetched>,
    /// The last record that was put there.
    last: Seq,
    /// As they are after the last batch that is completely in the queue.
    cursors: Cursors,
    shared: Arc<Mutex<SharedOffsets>>,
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
        let position = &journal.position;
        let cursor = |name: &String, next| Cursor { next, max_timestamp: position.timestamps.get(name).copied() };
        let cursors: Cursors =
            position.offsets.iter().map(|(name, next)| (name.clone(), cursor(name, *next))).collect();
        let (sender, batches) = mpsc::channel(MAX_WAITING_BATCHES);
        let shared = Arc::<Mutex<SharedOffsets>>::default();
        let fetcher = Fetcher { topics, cursors: cursors.clone(), batches: sender, offsets: shared.clone(), intake };
        let span = tracing::Span::current();
        // If the thread cannot start, the channel closes, and `fill` reports that.
        let _ = std::thread::Builder::new().name("kafka-source".into()).spawn(move || span.in_scope(|| fetcher.run()));
        Consumer { format, batches, fetched: None, last, cursors, shared }
    }

    /// For each partition, the first record that is neither published nor a dead letter.
    fn offsets(&self, queue: &Queue<Consumed>) -> Offsets {
        let mut offsets: Offsets = self.cursors.iter().map(|(name, cursor)| (name.clone(), cursor.next)).collect();
        for Consumed { partition, record, .. } in queue.items() {
            let next = partition.as_deref().and_then(|partition| offsets.get_mut(partition));
            if let Some((next, offset)) = next.zip(record.position) {
                *next = (offset as i64).min(*next);
            }
        }
        offsets
    }
}

impl Backlog for Consumer {
    type Item = Consumed;

    fn record(&self, item: Consumed) -> Arc<Record> {
        item.record
    }

    async fn fill(&mut self, queue: &mut Queue<Consumed>, _: &mut Journal) -> Result<(), Refused> {
        let Some(Fetched { records, cursors }) = &mut self.fetched else {
            let has_stopped = self.batches.is_closed() && self.batches.is_empty();
            return if has_stopped {
                Err(Refused::Now("the thread that reads Kafka has stopped".into()))
            } else {
                Ok(())
            };
        };
        while queue.room() > 0
            && let Some((partition, record)) = records.pop_front()
        {
            self.last = self.last.next();
            queue.take(Consumed { seq: self.last, partition: Some(partition), record: Arc::new(record) }, true);
        }
        if records.is_empty() {
            self.cursors.append(cursors);
            self.fetched = None;
        }
        Ok(())
    }

    async fn more(&mut self) {
        if self.fetched.is_none() {
            self.fetched = self.batches.recv().await;
        }
    }

    async fn arrived(&mut self, letters: &[Letter<Consumed>], journal: &Journal) -> Result<(), Refused> {
        let stored = letters.iter().filter(|letter| letter.is_stored());
        journal.remove(stored.map(|letter| letter.item.record.id.clone()).collect()).await
    }

    async fn give_up(&mut self, letter: &Letter<Consumed>, journal: &Journal) -> Result<(), Refused> {
        let content = Content::of_message(&letter.item.record, &self.format);
        journal.give_up(letter.item.record.id.clone(), Kept::new(letter, content)).await
    }

    async fn save(&mut self, queue: &mut Queue<Consumed>, journal: &mut Journal) -> Result<(), Refused> {
        journal.position.offsets = self.offsets(queue);
        let timestamps = self.cursors.iter().filter_map(|(name, cursor)| Some((name.clone(), cursor.max_timestamp?)));
        journal.position.timestamps = timestamps.collect();
        journal.save().await?;
        let behind: i64 = {
            let mut shared = self.shared.lock();
            shared.stored.clone_from(&journal.position.offsets);
            shared.ends.iter().filter_map(|(name, end)| Some((end - shared.stored.get(name)?).max(0))).sum()
        };
        let messages = (behind as u64).max(queue.items().len() as u64);
        let oldest_at = queue.items().next().map_or(0, |oldest| oldest.record.time);
        journal.set_depth(Depth { messages, oldest_at, ..Depth::default() }).await
    }
}
