//! Access to one pull sink's definition, cursor and dead letters in the registry.

use std::io;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::try_join_all;
use rollcall_access::registry::parse_value;
use rollcall_cluster::feed::RecordedEvent;
use rollcall_cluster::{Cluster, ClusterError, OperationError};
use rollcall_core::events;
use rollcall_schema::ids::{LogTime, Seq};
use rollcall_state::roster::Roster;
use subtle::ConstantTimeEq as _;

use super::PullError;
use super::cursor::{PullCursor, PullDelivery};
use crate::cipher::{DecryptionError, SecretCipher};
use crate::definition::SinkKind;
use crate::entry::{SINKS_SECTION, SinkEntry};
use crate::journal::{
    self, POSITIONS_SECTION, SinkJournal, StoredContent, StoredItem, UNDELIVERED_SECTION, event_item_key,
    event_item_name,
};
use crate::queue::QueuedItem;
use crate::sink::{PullSettings, Sink, SinkSettings};

/// A handle to a pull sink, for a consumer that has presented its access key.
pub struct PullSubscription {
    pub(super) cluster: Cluster,
    pub(super) name: String,
    pub(super) sink: Sink,
    /// The sink's raw registry entry, for detecting changes.
    definition: Bytes,
    revision: u64,
}

/// A parsed cursor with its raw registry entry, which a compare-and-swap needs.
pub(super) struct StoredCursor {
    pub entry: Option<Bytes>,
    pub cursor: PullCursor,
}

impl PullSubscription {
    /// Looks up a pull sink and verifies its access key. Returns `None` if there is no such sink or the key is wrong.
    ///
    /// # Errors
    /// Fails if this node cannot decrypt the sink's secrets.
    pub fn find(
        cluster: &Cluster,
        cipher: &SecretCipher,
        name: &str,
        key: &str,
    ) -> Result<Option<Self>, DecryptionError> {
        let Some(definition) = cluster.roster().registry().get(SINKS_SECTION, name).cloned() else { return Ok(None) };
        let entry = parse_value::<SinkEntry>(&definition).filter(|entry| entry.sink().kind() == SinkKind::Pull);
        let Some(entry) = entry else { return Ok(None) };
        let sink = Sink { enabled: entry.is_active(), ..entry.decrypt(cipher)? };
        let SinkSettings::Pull(PullSettings { access_key: Some(access_key) }) = &sink.settings else { return Ok(None) };
        let is_valid_key = bool::from(access_key.as_bytes().ct_eq(key.as_bytes()));
        let revision = entry.revision;
        let cluster = cluster.clone();
        let name = name.to_owned();
        Ok(is_valid_key.then_some(PullSubscription { cluster, name, sink, definition, revision }))
    }

    pub(super) fn is_definition_current(&self) -> bool {
        self.cluster.roster().registry().get(SINKS_SECTION, &self.name) == Some(&self.definition)
    }

    /// Reads the cursor, and adds the dead letters that an operator has retried since it was stored.
    pub(super) fn load_cursor(&self) -> StoredCursor {
        let roster: Roster = self.cluster.roster().clone();
        let entry = roster.registry().get(POSITIONS_SECTION, &self.name).cloned();
        let mut cursor = entry.as_ref().and_then(parse_value::<PullCursor>).unwrap_or_else(|| {
            let mut new = PullCursor::default();
            new.position.after = self.sink.after.unwrap_or_default();
            new
        });
        if cursor.revision != self.revision {
            let items = journal::read_stored_items(&roster, &self.name).into_iter();
            let waiting = items.filter(|(_, stored)| stored.given_up_at.is_none());
            // If the cursor is full, the revision stays behind, so that the rest are requeued later.
            if waiting.filter_map(|(seq, _)| seq.parse().ok()).all(|seq| cursor.requeue_dead_letter(Seq(seq))) {
                cursor.revision = self.revision;
            }
        }
        StoredCursor { entry, cursor }
    }

    /// Replaces the cursor. Returns false if another node has changed it in the meantime.
    pub(super) async fn store_cursor(&self, before: Option<Bytes>, cursor: &PullCursor) -> Result<bool, PullError> {
        // Serializing plain strings and numbers cannot fail.
        let value = serde_json::to_vec(cursor).ok().map(Bytes::from);
        match self.cluster.registry().compare_and_swap(POSITIONS_SECTION, &self.name, before, value).await {
            // The write is committed. A node that has not applied it yet cannot change the cursor.
            Ok(_) | Err(OperationError::Unavailable(ClusterError::BarrierTimeout)) => Ok(true),
            Err(OperationError::Rejected(_)) => Ok(false),
            Err(cause) => Err(cause.into()),
        }
    }

    pub(super) fn log_time(&self) -> LogTime {
        self.cluster.replica().clock().now()
    }

    /// Counts and logs events that were removed from the log before they were acknowledged.
    pub(super) fn record_missed(&self, cursor: &mut PullCursor, missed: u64) {
        if missed > 0 {
            tracing::error!(
                sink = self.name,
                missed,
                "pull consumers missed events that were removed from the log before acknowledgement \
                 (events.max_stored)"
            );
            cursor.position.missed += missed;
        }
    }

    fn stored_item(&self, seq: Seq) -> Option<StoredItem> {
        parse_value(self.cluster.roster().registry().get(UNDELIVERED_SECTION, &event_item_key(&self.name, seq))?)
    }

    pub(super) fn is_dead_letter(&self, seq: Seq) -> bool {
        self.stored_item(seq).is_some_and(|stored| stored.given_up_at.is_some())
    }

    /// Reads an event from the stored items or the log. Returns `None` if it is no longer retained
    /// (`events.max_stored`).
    pub(super) async fn read_event(&self, seq: Seq) -> io::Result<Option<Arc<RecordedEvent>>> {
        if let Some(stored) = self.stored_item(seq) {
            return Ok(stored.event().map(RecordedEvent::new));
        }
        let found = events::read(&self.cluster, seq.previous().0, 1).await?;
        Ok(found.into_iter().next().filter(|record| record.event.seq() == seq))
    }

    /// Stores events as dead letters, up to a total of `max_dead_letters`. Returns those that need no redelivery,
    /// including events that are no longer in the log.
    pub(super) async fn dead_letter(
        &self,
        deliveries: &[PullDelivery],
        reason: &str,
        max_dead_letters: usize,
    ) -> Result<Vec<Seq>, PullError> {
        if deliveries.is_empty() {
            return Ok(Vec::new());
        }
        let journal = SinkJournal::open(self.cluster.clone(), self.name.clone(), 0);
        let room = max_dead_letters
            .saturating_sub(journal::count_undelivered(&self.cluster.roster(), &self.name).dead_letters);
        let mut items = Vec::new();
        let mut dead_lettered = Vec::new();
        for delivery in deliveries.iter().take(room) {
            let seq = Seq(delivery.seq);
            let attempts = delivery.count;
            dead_lettered.push(seq);
            let Some(record) = self.read_event(seq).await? else { continue };
            tracing::warn!(sink = self.name, seq = seq.0, attempts, outcome = reason, "dead-lettering event");
            let first_tried = self.cluster.roster().wall_time_ms_at(delivery.first_received_at());
            let queued = QueuedItem::from_stored(record, attempts, first_tried, 0, reason.to_owned());
            items.push((event_item_name(seq), StoredItem::new(&queued, StoredContent::from_event(&queued.item.event))));
        }
        try_join_all(items.into_iter().map(|(name, stored)| journal.store_dead_letter(name, stored, None))).await?;
        Ok(dead_lettered)
    }

    /// Removes the stored items of those events that were dead letters before they were retried.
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

/// Counts the events that a sink's consumers have received but not acknowledged. Retried dead letters are excluded,
/// because they are counted as stored items.
pub fn count_unacknowledged(roster: &Roster, sink: &str) -> usize {
    count_unacknowledged_up_to(roster, sink, u64::MAX)
}

/// Like [`count_unacknowledged`], for the events up to `last_seq`.
pub fn count_unacknowledged_up_to(roster: &Roster, sink: &str, last_seq: u64) -> usize {
    let cursor = roster.registry().get(POSITIONS_SECTION, sink).and_then(parse_value::<PullCursor>).unwrap_or_default();
    let is_stored = |delivery: &&PullDelivery| {
        roster.registry().get(UNDELIVERED_SECTION, &event_item_key(sink, Seq(delivery.seq))).is_some()
    };
    cursor.deliveries.iter().filter(|delivery| delivery.seq <= last_seq && !is_stored(delivery)).count()
}
