//! A pull sink and what the registry holds of it.

use std::io;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::try_join_all;
use rollcall_access::registry::parsed;
use rollcall_cluster::feed::Recorded;
use rollcall_cluster::{Cluster, Refused, Unavailable};
use rollcall_core::events;
use rollcall_proto::ids::{LogTime, Seq};
use rollcall_state::roster::Roster;
use subtle::ConstantTimeEq as _;

use super::PullError;
use super::cursor::{Cursor, Delivery};
use crate::definition::{Kind, Sink};
use crate::entry::{Entry, SINKS};
use crate::journal::{self, Content, Journal, Kept, LETTERS, POSITIONS, letter_of, name_of};
use crate::queue::Letter;
use crate::seal::{Seal, Sealed};

/// A pull sink, for a consumer that has shown its key.
pub struct Subscription {
    pub(super) cluster: Cluster,
    pub(super) name: String,
    pub(super) sink: Sink,
    /// As it is stored.
    definition: Bytes,
    revision: u64,
}

/// The cursor, and its entry as it is stored.
pub(super) struct Stored {
    pub entry: Option<Bytes>,
    pub cursor: Cursor,
}

impl Subscription {
    /// `None` if there is no pull sink with this name and this key.
    ///
    /// # Errors
    /// [`Sealed`]
    pub fn find(cluster: &Cluster, seal: &Seal, name: &str, key: &str) -> Result<Option<Self>, Sealed> {
        let Some(definition) = cluster.roster().entry(SINKS, name).cloned() else { return Ok(None) };
        let entry = parsed::<Entry>(&definition).filter(|entry| entry.sink.r#type == Kind::Pull);
        let Some(Entry { sink, revision, paused }) = entry else { return Ok(None) };
        let sink = Sink { enabled: sink.enabled && !paused, ..seal.open(sink)? };
        let is_right = sink.secret.as_ref().is_some_and(|secret| bool::from(secret.as_bytes().ct_eq(key.as_bytes())));
        let cluster = cluster.clone();
        let name = name.to_owned();
        Ok(is_right.then_some(Subscription { cluster, name, sink, definition, revision }))
    }

    pub(super) fn is_current(&self) -> bool {
        self.cluster.roster().entry(SINKS, &self.name) == Some(&self.definition)
    }

    pub(super) fn stored(&self) -> Stored {
        let roster: Roster = self.cluster.roster().clone();
        let entry = roster.entry(POSITIONS, &self.name).cloned();
        let mut cursor = entry.as_ref().and_then(parsed::<Cursor>).unwrap_or_else(|| {
            let mut new = Cursor::default();
            new.position.after = self.sink.after.unwrap_or_default();
            new
        });
        if cursor.revision != self.revision {
            let letters = journal::letters(&roster, &self.name).into_iter();
            let waiting = letters.filter(|(_, kept)| kept.given_up_at.is_none());
            // Those for which there is no room follow later.
            if waiting.filter_map(|(seq, _)| seq.parse().ok()).all(|seq| cursor.take_back(Seq(seq))) {
                cursor.revision = self.revision;
            }
        }
        Stored { entry, cursor }
    }

    /// Replaces the cursor. False if another node has changed it meanwhile.
    pub(super) async fn store(&self, before: Option<Bytes>, cursor: &Cursor) -> Result<bool, PullError> {
        // Plain strings and numbers: it cannot fail.
        let value = serde_json::to_vec(cursor).ok().map(Bytes::from);
        match self.cluster.exchange(POSITIONS, &self.name, before, value).await {
            // It is decided. A node that does not know it yet cannot change the cursor.
            Ok(_) | Err(Refused::Unavailable(Unavailable::Spreading)) => Ok(true),
            Err(Refused::Now(_)) => Ok(false),
            Err(cause) => Err(cause.into()),
        }
    }

    pub(super) fn now(&self) -> LogTime {
        self.cluster.replica().clock().now()
    }

    /// Notes that so many events were removed from the log too early.
    pub(super) fn misses(&self, cursor: &mut Cursor, missed: u64) {
        if missed > 0 {
            tracing::error!(
                sink = self.name,
                missed,
                "consumers were too slow: events were removed from the log before somebody acknowledged them \
                 (events.retention)"
            );
            cursor.position.missed += missed;
        }
    }

    fn letter(&self, seq: Seq) -> Option<Kept> {
        parsed(self.cluster.roster().entry(LETTERS, &letter_of(&self.name, seq))?)
    }

    pub(super) fn is_dead(&self, seq: Seq) -> bool {
        self.letter(seq).is_some_and(|kept| kept.given_up_at.is_some())
    }

    /// `None` if the event is no longer stored (`events.retention`).
    pub(super) async fn event(&self, seq: Seq) -> io::Result<Option<Arc<Recorded>>> {
        if let Some(kept) = self.letter(seq) {
            return Ok(kept.event().map(Recorded::new));
        }
        let found = events::read(&self.cluster, seq.previous().0, 1).await?;
        Ok(found.into_iter().next().filter(|record| record.event.seq() == seq))
    }

    /// Stores events as dead letters while there are fewer than `most`. Returns those that nobody has to receive again; an
    /// event that is no longer in the log is among them.
    pub(super) async fn give_up(&self, deliveries: &[Delivery], why: &str, most: usize) -> Result<Vec<Seq>, PullError> {
        if deliveries.is_empty() {
            return Ok(Vec::new());
        }
        let journal = Journal::open(self.cluster.clone(), self.name.clone(), 0);
        let room = most.saturating_sub(journal::count(&self.cluster.roster(), &self.name).dead);
        let mut letters = Vec::new();
        let mut given_up = Vec::new();
        for delivery in deliveries.iter().take(room) {
            let seq = Seq(delivery.seq);
            let attempts = delivery.count;
            given_up.push(seq);
            let Some(record) = self.event(seq).await? else { continue };
            tracing::warn!(sink = self.name, seq = seq.0, attempts, outcome = why, "an event is given up");
            let first_tried = self.cluster.roster().date_of(delivery.first());
            let letter = Letter::kept(record, attempts, first_tried, 0, why.to_owned());
            letters.push((name_of(seq), Kept::new(&letter, Content::of_event(&letter.item.event))));
        }
        try_join_all(letters.into_iter().map(|(name, kept)| journal.give_up(name, kept))).await?;
        Ok(given_up)
    }

    /// Removes what is stored of events that were dead letters once.
    pub(super) async fn remove_letters(&self, deliveries: &[Delivery]) -> Result<(), PullError> {
        let seqs = deliveries.iter().map(|delivery| Seq(delivery.seq));
        let stored: Vec<Seq> = seqs.filter(|seq| self.letter(*seq).is_some()).collect();
        if stored.is_empty() {
            return Ok(());
        }
        let journal = Journal::open(self.cluster.clone(), self.name.clone(), 0);
        Ok(journal.remove(stored.into_iter().map(name_of).collect()).await?)
    }
}

/// How many events the consumers of a sink have received and not acknowledged. Dead letters that were taken back are not
/// counted: they are counted as letters.
pub fn received(roster: &Roster, sink: &str) -> usize {
    let cursor = roster.entry(POSITIONS, sink).and_then(parsed::<Cursor>).unwrap_or_default();
    let is_letter = |delivery: &&Delivery| roster.entry(LETTERS, &letter_of(sink, Seq(delivery.seq))).is_some();
    cursor.deliveries.len() - cursor.deliveries.iter().filter(is_letter).count()
}
