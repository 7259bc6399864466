//! The messages of a sink. They come from an inbox, and stay there until they have arrived or are dead letters.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io;
use std::sync::Arc;

use rollcall_cluster::{Answer, Cluster, InboxMessage, InboxReader, Refused, Unavailable};
use rollcall_core::router::own_session::OwnSession;
use rollcall_proto::ids::Seq;
use rollcall_proto::message::{Delivery, Message};
use rollcall_proto::schema::shard::Acknowledge;
use rollcall_util::clock::wall_ms;

use super::format::Format;
use super::journal::{Content, InboxPosition, Journal, Kept, number_of};
use super::queue::{Item, Letter, Queue};
use super::record::Record;
use super::worker::Backlog;

/// Messages that are read at once, and that are acknowledged at once.
const PAGE: usize = 100;

/// A message for the sink.
#[derive(Clone, Debug)]
pub struct Waiting {
    seq: Seq,
    /// The name of its letter, if it has no position in the inbox that the name follows from.
    name: Option<String>,
    record: Arc<Record>,
}

impl Item for Waiting {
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

/// What the registry knows of a message in the inbox.
enum Known {
    /// How often it was sent.
    Tried(Kept),
    /// It has the message with this id itself, so that the one in the inbox is not needed.
    Whole(String),
}

pub struct Inbox {
    cluster: Cluster,
    format: Format,
    /// Its mailbox has the messages at QoS 0, and tells of the end of the session.
    session: OwnSession,
    reader: Box<InboxReader>,
    progress: Progress,
}

/// How far the inbox is read.
#[derive(Default)]
struct Progress {
    /// The last message that was put into the queue.
    last: Seq,
    /// Messages at QoS 0 for which there was no room in the queue yet.
    live: VecDeque<Delivery>,
    /// The number of the last one of them.
    live_number: u64,
    /// By position.
    known: BTreeMap<u64, (String, Known)>,
    /// Up to where messages may have been sent.
    sent: u64,
    /// Positions that have arrived or were given up. The inbox still has them.
    done: BTreeSet<u64>,
    /// Messages that were only kept for a replay when this node took over.
    delivered: InboxPosition,
    /// When the newest message that was read was published.
    newest: u64,
}

impl Inbox {
    pub fn new(cluster: Cluster, format: Format, session: OwnSession, reader: Box<InboxReader>) -> Self {
        Inbox { cluster, format, session, reader, progress: Progress::default() }
    }

    /// Puts the messages that are stored outside of the inbox back into the queue, and notes what is known of the others.
    ///
    /// # Errors
    /// [`Refused`]
    pub async fn restore(&mut self, queue: &mut Queue<Waiting>, journal: &Journal) -> Result<(), Refused> {
        self.progress.delivered = journal.position.inbox.filter(|inbox| inbox.kept > 0).unwrap_or_default();
        let suffix = self.suffix();
        let mut outdated = Vec::new();
        for (name, kept) in journal.letters() {
            let position = name.strip_suffix(&suffix).and_then(number_of);
            match &kept.content {
                Content::Message(message) => {
                    if let Some(position) = position {
                        self.progress.known.insert(position, (name.clone(), Known::Whole(message.id.clone())));
                    }
                    if kept.given_up_at.is_none() {
                        let item = Waiting { seq: self.next_seq(), name: Some(name), record: message.record().into() };
                        queue.restore(kept.letter(item));
                    }
                }
                Content::Inbox(_) => match position {
                    Some(position) => drop(self.progress.known.insert(position, (name, Known::Tried(kept)))),
                    // It was in an earlier inbox.
                    None => outdated.push(name),
                },
                Content::Event(_) => {}
            }
        }
        journal.remove(outdated).await
    }

    /// Distinguishes the letters of this inbox from those of an earlier one.
    fn suffix(&self) -> String {
        format!("-{}", self.reader.incarnation())
    }

    fn next_seq(&mut self) -> Seq {
        self.progress.last = self.progress.last.next();
        self.progress.last
    }

    /// The name of a letter, which begins with a number.
    fn name_of(&self, Waiting { name, record, .. }: &Waiting) -> String {
        name.clone().unwrap_or_else(|| format!("{:020}{}", record.position.unwrap_or_default(), self.suffix()))
    }

    /// A letter with the message itself, unless that stays in the inbox at `position`.
    fn kept(&self, letter: &Letter<Waiting>, position: Option<u64>) -> (String, Kept) {
        let message = || Content::of_message(&letter.item.record, &self.format);
        (self.name_of(&letter.item), Kept::new(letter, position.map_or_else(message, Content::Inbox)))
    }

    /// Positions repeat in another cluster and after a restore, so the id ends with the message's nonce. Messages that
    /// earlier versions have queued have none, and keep the ids that they had.
    fn id_of(&self, position: u64, nonce: u64) -> String {
        let id = format!("{}-{}-{position}", self.session.client_id, self.reader.incarnation());
        if nonce == 0 { id } else { format!("{id}-{nonce:016x}") }
    }

    fn record_of(&self, InboxMessage { position, qos, message, stamp, .. }: InboxMessage) -> Record {
        let id = self.id_of(position, stamp.nonce);
        let time = if stamp.queued_at == 0 { wall_ms() } else { stamp.queued_at };
        let is_received = message.is_none();
        let message = message.unwrap_or_else(|| Message::from_server("", "", qos).into());
        Record { is_received, ..Record::new(id, Some(position), time, message) }
    }

    /// Puts the messages at QoS 0 into the queue, until it has only `spare` room left.
    fn take_live(&mut self, queue: &mut Queue<Waiting>, spare: usize) {
        while queue.room() > spare {
            if self.progress.live.is_empty() {
                self.session.mailbox.take(&mut self.progress.live);
            }
            let Some(delivery) = self.progress.live.pop_front() else { break };
            // A number that no other one has.
            self.progress.live_number = (wall_ms() * 1_000).max(self.progress.live_number + 1);
            let name = format!("{:020}-live", self.progress.live_number);
            queue.take(
                Waiting { seq: self.next_seq(), name: Some(name), record: Record::live(delivery.message).into() },
                true,
            );
        }
    }

    /// Puts the messages of the inbox into the queue. Returns the names of letters about messages that are no longer there,
    /// although they never arrived.
    fn take_kept(&mut self, queue: &mut Queue<Waiting>) -> io::Result<Vec<String>> {
        let mut outdated = Vec::new();
        while queue.room() > 0 {
            let read = self.reader.read(queue.room().min(PAGE))?;
            if read.is_empty() {
                break;
            }
            for one in read {
                let position = one.position;
                self.progress.sent = position;
                while let Some(gone) = self.progress.known.first_entry().filter(|entry| *entry.key() < position) {
                    if let (name, Known::Tried(_)) = gone.remove() {
                        outdated.push(name);
                    }
                }
                let known = self.progress.known.remove(&position);
                self.progress.newest = self.progress.newest.max(one.stamp.queued_at);
                // After a restore from a backup, newer messages can have positions that were used before.
                let InboxPosition { after, newest, .. } = self.progress.delivered;
                let is_delivered = position <= after && one.stamp.queued_at <= newest;
                let is_stored =
                    matches!(&known, Some((_, Known::Whole(id))) if *id == self.id_of(position, one.stamp.nonce));
                if is_delivered || is_stored {
                    self.progress.done.insert(position);
                    continue;
                }
                let item = Waiting { seq: self.next_seq(), name: None, record: self.record_of(one).into() };
                match known {
                    Some((_, Known::Tried(kept))) => queue.restore(kept.letter(item)),
                    Some(_) | None => queue.take(item, true),
                }
            }
        }
        Ok(outdated)
    }

    /// Lets the inbox forget what is done and not kept for a replay, if these are at least `least` messages.
    fn acknowledge(&mut self, least: usize) -> Option<Answer> {
        let count = self.progress.done.len().checked_sub(self.format.sink.keep).filter(|count| *count >= least)?;
        let record = Acknowledge {
            client_id: self.session.client_id.clone(),
            incarnation: self.reader.incarnation().0,
            epoch: self.session.epoch.0,
            done: (0..count).filter_map(|_| self.progress.done.pop_first()).collect(),
            sent: self.progress.sent,
            ..Acknowledge::default()
        };
        Some(self.cluster.acknowledge(self.reader.shard(), record))
    }
}

impl Backlog for Inbox {
    type Item = Waiting;

    fn record(&self, item: Waiting) -> Arc<Record> {
        item.record
    }

    async fn fill(&mut self, queue: &mut Queue<Waiting>, journal: &mut Journal) -> Result<(), Refused> {
        if self.session.mailbox.ending().is_some() {
            return Err(Unavailable::Superseded.into());
        }
        // Half of the room, so that a flood at QoS 0 does not keep the others waiting.
        self.take_live(queue, queue.room() / 2);
        match self.take_kept(queue) {
            Ok(outdated) => journal.remove(outdated).await?,
            Err(error) => {
                tracing::warn!(inbox = self.session.client_id, %error, "an inbox cannot be read");
                return Err(Unavailable::Unreadable.into());
            }
        }
        self.take_live(queue, 0);
        // Nothing depends on the answer.
        drop(self.acknowledge(PAGE));
        Ok(())
    }

    async fn more(&mut self) {
        tokio::select! {
            () = self.session.mailbox.changed() => {}
            () = self.reader.changed() => {}
        }
    }

    async fn arrived(&mut self, letters: &[Letter<Waiting>], journal: &Journal) -> Result<(), Refused> {
        // First, so that no letter is left behind.
        let stored = letters.iter().filter(|letter| letter.is_stored());
        journal.remove(stored.map(|letter| self.name_of(&letter.item)).collect()).await?;
        self.progress.done.extend(letters.iter().filter_map(|letter| letter.item.record.position));
        Ok(())
    }

    async fn give_up(&mut self, letter: &Letter<Waiting>, journal: &Journal) -> Result<(), Refused> {
        let (name, kept) = self.kept(letter, None);
        journal.give_up(name, kept).await?;
        self.progress.done.extend(letter.item.record.position);
        Ok(())
    }

    async fn save(&mut self, queue: &mut Queue<Waiting>, journal: &mut Journal) -> Result<(), Refused> {
        // Those that only wait for others are safe in the inbox.
        let waits = |seq: &Seq| queue.letter(*seq).is_some_and(|letter| !letter.is_fresh());
        let seqs: Vec<Seq> = queue.to_keep().into_iter().filter(waits).collect();
        let letters = seqs.iter().filter_map(|seq| queue.letter(*seq));
        journal.keep(letters.map(|letter| self.kept(letter, letter.item.record.position)).collect()).await?;
        seqs.iter().for_each(|seq| queue.is_kept(*seq));
        if let Some(answer) = self.acknowledge(1) {
            answer.await?;
        }
        // Until something is read, the stored position stands.
        if self.progress.sent > 0 {
            let after = queue.items().find_map(|item| item.record.position).map_or(self.progress.sent, |next| next - 1);
            let kept = self.progress.done.len() - self.progress.done.range(after + 1..).count();
            journal.position.inbox = Some(InboxPosition { after, kept: kept as u64, newest: self.progress.newest });
        }
        journal.save().await
    }
}
