//! The backlog of a sink that receives events, which it reads from the cluster's event log.

use std::borrow::Cow;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use rollcall_cluster::feed::RecordedEvent;
use rollcall_cluster::{Cluster, OperationError};
use rollcall_core::events;
use rollcall_schema::ids::Seq;
use tokio::sync::watch;
use tokio::time::sleep;

use super::format::RecordFormatter;
use super::journal::{SinkJournal, StoredContent, StoredItem, event_item_name};
use super::queue::{BacklogItem, DeliveryQueue, QueuedItem};
use super::record::SinkRecord;
use super::worker::SinkBacklog;
use crate::messages::sink_client_id;
use crate::rule::BacklogFilter;

/// The number of events that are read from the log at once.
const PAGE_SIZE: usize = 1_000;
/// The delay after a failed read of the log.
const READ_RETRY_INTERVAL: Duration = Duration::from_secs(1);

impl BacklogItem for Arc<RecordedEvent> {
    fn seq(&self) -> Seq {
        self.event.seq()
    }

    fn ordering_key(&self) -> Cow<'_, str> {
        events::ordering_key(&self.event).into()
    }

    fn timestamp_ms(&self) -> u64 {
        self.event.time_ms
    }

    fn size_bytes(&self) -> usize {
        0
    }
}

/// Feeds a sink's queue from the event log.
pub struct EventLogBacklog {
    format: RecordFormatter,
    cluster: Cluster,
    /// Watches the sequence number of the newest event in the log.
    last_seq: watch::Receiver<Seq>,
    /// The sequence number of the last event that was read.
    after: Seq,
    /// The dead letters that were queued again.
    retried: BTreeSet<Seq>,
}

impl EventLogBacklog {
    /// Resumes reading at the queue's position, and requeues the stored events that await a retry.
    pub fn open(
        format: RecordFormatter,
        cluster: Cluster,
        queue: &mut DeliveryQueue<Arc<RecordedEvent>>,
        journal: &SinkJournal,
    ) -> Self {
        let waiting = journal.stored_items().into_iter().filter(|(_, stored)| stored.given_up_at.is_none());
        let mut retried = BTreeSet::new();
        for (_, stored) in waiting {
            if let Some(event) = stored.event() {
                retried.extend(stored.is_retried.then_some(event.seq()));
                queue.restore(stored.into_queued_item(RecordedEvent::new(event)));
            }
        }
        EventLogBacklog { format, last_seq: cluster.events().watch(), cluster, after: queue.last_pushed_seq(), retried }
    }
}

fn to_stored_item(queued: &QueuedItem<Arc<RecordedEvent>>) -> (String, StoredItem) {
    (event_item_name(queued.item.seq()), StoredItem::new(queued, StoredContent::from_event(&queued.item.event)))
}

impl SinkBacklog for EventLogBacklog {
    type Item = Arc<RecordedEvent>;

    fn to_record(&self, item: Arc<RecordedEvent>) -> Arc<SinkRecord> {
        SinkRecord { is_late: self.retried.contains(&item.seq()), ..self.format.event_to_record(&item) }.into()
    }

    async fn fill(
        &mut self,
        filter: &BacklogFilter,
        queue: &mut DeliveryQueue<Arc<RecordedEvent>>,
        journal: &mut SinkJournal,
    ) -> Result<(), OperationError> {
        let after = self.after;
        let room = queue.remaining_capacity().min(PAGE_SIZE);
        if room == 0 || self.cluster.events().last() <= after {
            return Ok(());
        }
        let records = match events::read(&self.cluster, after.0, room).await {
            Ok(records) => records,
            Err(error) => {
                tracing::error!(sink = journal.sink(), %error, "failed to read the event log");
                sleep(READ_RETRY_INTERVAL).await;
                return Ok(());
            }
        };
        let first = records.first().map_or(after.next(), |record| record.event.seq());
        let missed = first.0.saturating_sub(after.next().0);
        if missed > 0 {
            tracing::error!(
                sink = journal.sink(),
                missed,
                "sink missed events that were removed from the log before delivery (events.max_stored)"
            );
            journal.position.missed += missed;
        }
        let own_session = sink_client_id(journal.sink());
        for record in records {
            let is_wanted = *record.event.client_id() != *own_session
                && self.format.accepts_event(&record.event)
                && filter.matches(|| self.to_record(record.clone())).await;
            queue.push(record, is_wanted);
        }
        self.after = queue.last_pushed_seq();
        Ok(())
    }

    async fn wait_for_items(&mut self) {
        let after = self.after;
        // The sender lives as long as the program.
        let _ = self.last_seq.wait_for(|last_seq| *last_seq > after).await;
    }

    async fn mark_delivered(
        &mut self,
        queued_items: &[QueuedItem<Arc<RecordedEvent>>],
        journal: &SinkJournal,
    ) -> Result<(), OperationError> {
        journal
            .remove_items(
                queued_items
                    .iter()
                    .filter(|queued| queued.is_stored())
                    .map(|queued| event_item_name(queued.item.seq()))
                    .collect(),
            )
            .await
    }

    async fn dead_letter(
        &mut self,
        queued: &QueuedItem<Arc<RecordedEvent>>,
        journal: &SinkJournal,
    ) -> Result<(), OperationError> {
        let (name, stored) = to_stored_item(queued);
        let tenant = self.cluster.tenant_of(&queued.item.event.client_id);
        journal.store_dead_letter(name, stored, tenant).await
    }

    async fn save(
        &mut self,
        queue: &mut DeliveryQueue<Arc<RecordedEvent>>,
        journal: &mut SinkJournal,
    ) -> Result<(), OperationError> {
        let seqs = queue.items_to_store();
        journal.store_items(seqs.iter().filter_map(|seq| queue.get(*seq).map(to_stored_item)).collect()).await?;
        seqs.iter().for_each(|seq| queue.mark_stored(*seq));
        journal.position.after = queue.position().0;
        journal.save().await
    }
}
