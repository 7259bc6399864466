//! A pull sink and what the registry holds of it.

use std::io;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::try_join_all;
use rollcall_access::registry::parse_value;
use rollcall_cluster::feed::RecordedEvent;
use rollcall_cluster::{Cluster, OperationError, ClusterError};
use rollcall_core::events;
use rollcall_proto::ids::{LogTime, Seq};
use rollcall_state::roster::Roster;
use subtle::ConstantTimeEq as _;

use super::PullError;
use super::cursor::{PullCursor, PullDelivery};
use crate::definition::{SinkKind, Sink};
use crate::entry::{SinkEntry, SINKS_SECTION};
use crate::journal::{self, StoredContent, SinkJournal, StoredItem, UNDELIVERED_SECTION, POSITIONS_SECTION, event_item_key, event_item_name};
use crate::queue::QueuedItem;
use crate::cipher::{SecretCipher, DecryptionError};

/// A pull sink, for a consumer that has shown its key.
pub struct PullSubscription {
    pub(super) cluster: Cluster,
    pub(super) name: String,
    pub(super) sink: Sink,
    /// As it is stored.
    definition: Bytes,
    revision: u64,
}

/// The cursor, and its entry as it is stored.
pub(super) struct StoredCursor {
    pub entry: Option<Bytes>,
    pub cursor: PullCursor,
}

impl PullSubscription {
    /// `None` if there is no pull sink with this name and this key.
    ///
    /// # Errors
    /// [`DecryptionError`]
    pub fn find(cluster: &Cluster, cipher: &SecretCipher, name: &str, key: &str) -> Result<Option<Self>, DecryptionError> {
        let Some(definition) = cluster.roster().registry_entry(SINKS_SECTION, name).cloned() else { return Ok(None) };
        let entry = parse_value::<SinkEntry>(&definition).filter(|entry| entry.sink.r#type == SinkKind::Pull);
        let Some(SinkEntry { sink, revision, paused }) = entry else { return Ok(None) };
        let sink = Sink { enabled: sink.enabled && !paused, ..cipher.decrypt(sink)? };
        let is_valid_key = sink.secret.as_ref().is_some_and(|secret| bool::from(secret.as_bytes().ct_eq(key.as_bytes())));
        let cluster = cluster.clone();
        let name = name.to_owned();
        Ok(is_valid_key.then_some(PullSubscription { cluster, name, sink, definition, revision }))
    }

    pub(super) fn is_current(&self) -> bool {
        self.cluster.roster().registry_entry(SINKS_SECTION, &self.name) == Some(&self.definition)
    }

    pub(super) fn load_cursor(&self) -> StoredCursor {
        let roster: Roster = self.cluster.roster().clone();
        let entry = roster.registry_entry(POSITIONS_SECTION, &self.name).cloned();
        let mut cursor = entry.as_ref().and_then(parse_value::<PullCursor>).unwrap_or_else(|| {
            let mut new = PullCursor::default();
            new.position.after = self.sink.after.unwrap_or_default();
            new
        });
        if cursor.revision != self.revision {
            let items = journal::read_stored_items(&roster, &self.name).into_iter();
            let waiting = items.filter(|(_, stored)| stored.given_up_at.is_none());
            // Those for which there is no room follow later.
            if waiting.filter_map(|(seq, _)| seq.parse().ok()).all(|seq| cursor.requeue_dead_letter(Seq(seq))) {
                cursor.revision = self.revision;
            }
        }
        StoredCursor { entry, cursor }
    }

    /// Replaces the cursor. False if another node has changed it meanwhile.
    pub(super) async fn store_cursor(&self, before: Option<Bytes>, cursor: &PullCursor) -> Result<bool, PullError> {
        // Plain strings and numbers: it cannot fail.
        let value = serde_json::to_vec(cursor).ok().map(Bytes::from);
        match self.cluster.compare_and_swap(POSITIONS_SECTION, &self.name, before, value).await {
            // It is decided. A node that does not know it yet cannot change the cursor.
            Ok(_) | Err(OperationError::Unavailable(ClusterError::BarrierTimeout)) => Ok(true),
            Err(OperationError::Rejected(_)) => Ok(false),
            Err(cause) => Err(cause.into()),
        }
    }

    pub(super) fn now(&self) -> LogTime {
        self.cluster.replica().clock().now()
    }

    /// Notes that so many events were removed from the log too early.
    pub(super) fn record_missed(&self, cursor: &mut PullCursor, missed: u64) {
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

    fn stored_item(&self, seq: Seq) -> Option<StoredItem> {
        parse_value(self.cluster.roster().registry_entry(UNDELIVERED_SECTION, &event_item_key(&self.name, seq))?)
    }

    pub(super) fn is_dead_letter(&self, seq: Seq) -> bool {
        self.stored_item(seq).is_some_and(|stored| stored.given_up_at.is_some())
    }

    /// `None` if the event is no longer stored (`events.retention`).
    pub(super) async fn read_event(&self, seq: Seq) -> io::Result<Option<Arc<RecordedEvent>>> {
        if let Some(stored) = self.stored_item(seq) {
            return Ok(stored.event().map(RecordedEvent::new));
        }
        let found = events::read(&self.cluster, seq.previous().0, 1).await?;
        Ok(found.into_iter().next().filter(|record| record.event.seq() == seq))
    }

    /// Stores events as dead letters while there are fewer than `most`. Returns those that nobody has to receive again; an
    /// event that is no longer in the log is among them.
    pub(super) async fn dead_letter(&self, deliveries: &[PullDelivery], reason: &str, max_dead_letters: usize) -> Result<Vec<Seq>, PullError> {
        if deliveries.is_empty() {
            return Ok(Vec::new());
        }
        let journal = SinkJournal::open(self.cluster.clone(), self.name.clone(), 0);
        let room = max_dead_letters.saturating_sub(journal::count_undelivered(&self.cluster.roster(), &self.name).dead);
        let mut items = Vec::new();
        let mut dead_lettered = Vec::new();
        for delivery in deliveries.iter().take(room) {
            let seq = Seq(delivery.seq);
            let attempts = delivery.count;
            dead_lettered.push(seq);
            let Some(record) = self.read_event(seq).await? else { continue };
            tracing::warn!(sink = self.name, seq = seq.0, attempts, outcome = reason, "an event is given up");
            let first_tried = self.cluster.roster().wall_time_ms_at(delivery.first_received_at());
            let queued = QueuedItem::from_stored(record, attempts, first_tried, 0, reason.to_owned());
            items.push((event_item_name(seq), StoredItem::new(&queued, StoredContent::from_event(&queued.item.event))));
        }
        try_join_all(items.into_iter().map(|(name, stored)| journal.store_dead_letter(name, stored))).await?;
        Ok(dead_lettered)
    }

    /// Removes what is stored of events that were dead letters once.
    pub(super) async fn remove_stored_items(&self, deliveries: &[PullDelivery]) -> Result<(), PullError> {
        let seqs = deliveries.iter().map(|delivery| Seq(delivery.seq));
        let stored: Vec<Seq> = seqs.filter(|seq| self.stored_item(*seq).is_some()).collect();
        if stored.is_empty() {
            return Ok(());
        }
        let journal = SinkJournal::open(self.cluster.clone(), self.name.clone(), 0);
        Ok(journal.remove_items(stored.into_iter().map(event_item_name).collect()).await?)
    }
}

/// How many events the consumers of a sink have received and not acknowledged. Dead letters that were taken back are not
/// counted: they are counted as letters.
pub fn count_unacknowledged(roster: &Roster, sink: &str) -> usize {
    let cursor = roster.registry_entry(POSITIONS_SECTION, sink).and_then(parse_value::<PullCursor>).unwrap_or_default();
    let is_stored = |delivery: &&PullDelivery| roster.registry_entry(UNDELIVERED_SECTION, &event_item_key(sink, Seq(delivery.seq))).is_some();
    cursor.deliveries.len() - cursor.deliveries.iter().filter(is_stored).count()
}
