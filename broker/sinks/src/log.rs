//! The events of a sink. They come from the event log.

use std::sync::Arc;
use std::time::Duration;

use rollcall_cluster::feed::Recorded;
use rollcall_cluster::{Cluster, Refused};
use rollcall_core::events;
use rollcall_proto::ids::Seq;
use tokio::sync::watch;
use tokio::time::sleep;

use super::format::Format;
use super::journal::{Content, Journal, Kept, name_of};
use super::queue::{Item, Letter, Queue};
use super::record::Record;
use super::worker::Backlog;

/// Events that are read from the log at once.
const PAGE: usize = 1_000;
/// Before the log is read again, if that has failed.
const READ_AGAIN: Duration = Duration::from_secs(1);

impl Item for Arc<Recorded> {
    fn seq(&self) -> Seq {
        self.event.seq()
    }

    fn about(&self) -> &str {
        events::about(&self.event)
    }

    fn time(&self) -> u64 {
        self.event.time
    }

    fn bytes(&self) -> usize {
        0
    }
}

pub struct Log {
    format: Format,
    cluster: Cluster,
    last: watch::Receiver<Seq>,
    /// The last event that was read.
    after: Seq,
}

impl Log {
    /// Goes on where the queue begins, and puts the events that wait for another attempt back into it.
    pub fn open(format: Format, cluster: Cluster, queue: &mut Queue<Arc<Recorded>>, journal: &Journal) -> Self {
        let waiting = journal.letters().into_iter().filter(|(_, kept)| kept.given_up_at.is_none());
        for (_, kept) in waiting {
            if let Some(event) = kept.event() {
                queue.restore(kept.letter(Recorded::new(event)));
            }
        }
        Log { format, last: cluster.events().watch(), cluster, after: queue.after() }
    }
}

fn kept(letter: &Letter<Arc<Recorded>>) -> (String, Kept) {
    (name_of(letter.item.seq()), Kept::new(letter, Content::of_event(&letter.item.event)))
}

impl Backlog for Log {
    type Item = Arc<Recorded>;

    fn record(&self, item: Arc<Recorded>) -> Arc<Record> {
        self.format.record_of(&item).into()
    }

    async fn fill(&mut self, queue: &mut Queue<Arc<Recorded>>, journal: &mut Journal) -> Result<(), Refused> {
        let after = self.after;
        let room = queue.room().min(PAGE);
        if room == 0 || self.cluster.events().last() <= after {
            return Ok(());
        }
        let records = match events::read(&self.cluster, after.0, room).await {
            Ok(records) => records,
            Err(error) => {
                tracing::error!(sink = journal.sink(), %error, "the event log cannot be read");
                sleep(READ_AGAIN).await;
                return Ok(());
            }
        };
        let first = records.first().map_or(after.next(), |record| record.event.seq());
        let missed = first.0.saturating_sub(after.next().0);
        if missed > 0 {
            tracing::error!(
                sink = journal.sink(),
                missed,
                "a sink was too slow: events were removed from the log before it got them (events.retention)"
            );
            journal.position.missed += missed;
        }
        for record in records {
            let is_wanted = self.format.wants(&record.event);
            queue.take(record, is_wanted);
        }
        self.after = queue.after();
        Ok(())
    }

    async fn more(&mut self) {
        let after = self.after;
        // The sender lives as long as the program.
        let _ = self.last.wait_for(|last| *last > after).await;
    }

    async fn arrived(&mut self, letters: &[Letter<Arc<Recorded>>], journal: &Journal) -> Result<(), Refused> {
        journal
            .remove(
                letters.iter().filter(|letter| letter.is_stored()).map(|letter| name_of(letter.item.seq())).collect(),
            )
            .await
    }

    async fn give_up(&mut self, letter: &Letter<Arc<Recorded>>, journal: &Journal) -> Result<(), Refused> {
        let (name, kept) = kept(letter);
        journal.give_up(name, kept).await
    }

    async fn save(&mut self, queue: &mut Queue<Arc<Recorded>>, journal: &mut Journal) -> Result<(), Refused> {
        let seqs = queue.to_keep();
        journal.keep(seqs.iter().filter_map(|seq| queue.letter(*seq).map(kept)).collect()).await?;
        seqs.iter().for_each(|seq| queue.is_kept(*seq));
        journal.position.after = queue.position().0;
        journal.save().await
    }
}
