//! Serves one sink: sends it what it has still to get, again and again if need be.

use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt as _;
use futures_util::future::OptionFuture;
use futures_util::stream::FuturesUnordered;
use metrics::Counter;
use rollcall_cluster::{Cluster, OperationError};
use rollcall_proto::ids::Seq;
use rollcall_telemetry::table;
use rollcall_util::clock::wall_ms;
use tokio::sync::Notify;
use tokio::sync::watch;
use tokio::time::{Instant, MissedTickBehavior, interval, sleep_until};

use super::destination::{SendAttempt, Destination};
use super::entry::SINKS_SECTION;
use super::journal::SinkJournal;
use super::outcome::{Backoff, SendOutcome, SharedIngressStatus};
use super::permission::WebhookValidator;
use super::queue::{BacklogItem, QueuedItem, DeliveryQueue};
use super::record::SinkRecord;

/// How often the progress of a sink is stored. After a crash, what has arrived since then is sent again.
const SAVE_INTERVAL: Duration = Duration::from_secs(1);
/// How often the log says that a sink accepts nothing.
const FAILURE_LOG_INTERVAL: Duration = Duration::from_secs(60);

const DEAD_LETTERS_FULL: &str = "no more dead letters are kept (sinks.dead_letters, or 32 MiB): retry or discard them";

/// Where the events or messages of a sink come from, and where they stay until they have arrived.
pub trait SinkBacklog {
    type Item: BacklogItem;

    /// An item as it is sent.
    fn to_record(&self, item: Self::Item) -> Arc<SinkRecord>;

    /// Reads what comes next, if there is room in the queue.
    fn fill(
        &mut self,
        queue: &mut DeliveryQueue<Self::Item>,
        journal: &mut SinkJournal,
    ) -> impl Future<Output = Result<(), OperationError>> + Send;

    /// Waits until there may be more to read.
    fn wait_for_items(&mut self) -> impl Future<Output = ()> + Send;

    /// Notes that these have arrived.
    fn mark_delivered(
        &mut self,
        queued_items: &[QueuedItem<Self::Item>],
        journal: &SinkJournal,
    ) -> impl Future<Output = Result<(), OperationError>> + Send;

    /// Stores a dead letter.
    fn dead_letter(
        &mut self,
        queued: &QueuedItem<Self::Item>,
        journal: &SinkJournal,
    ) -> impl Future<Output = Result<(), OperationError>> + Send;

    /// Stores how far the sink is, and what waits for another attempt.
    fn save(
        &mut self,
        queue: &mut DeliveryQueue<Self::Item>,
        journal: &mut SinkJournal,
    ) -> impl Future<Output = Result<(), OperationError>> + Send;
}

type CompletedAttempt = (Vec<Seq>, SendOutcome);

/// Says when a sink was changed, paused or removed.
#[derive(Clone)]
pub struct StopSignal {
    pub cluster: Cluster,
    pub sink: String,
    /// The entry with which the sink was started.
    pub definition: Bytes,
    /// Becomes true a moment after the change.
    pub is_requested: watch::Receiver<bool>,
}

impl StopSignal {
    pub async fn requested(&mut self) {
        // Without a sender, nobody wants the sink served either.
        let _ = self.is_requested.wait_for(|is_requested| *is_requested).await;
    }

    fn has_definition_changed(&self) -> bool {
        self.cluster.roster().registry_entry(SINKS_SECTION, &self.sink) != Some(&self.definition)
    }
}

struct WorkerMetrics {
    delivered: Counter,
    failed: Counter,
    received: Counter,
}

/// What a [`SinkWorker`] needs.
pub struct WorkerParts<B: SinkBacklog> {
    pub backlog: B,
    pub destination: Arc<dyn Destination>,
    /// If it also brings messages in.
    pub ingress: Option<SharedIngressStatus>,
    /// If the sink has to be asked first.
    pub validator: Option<WebhookValidator>,
    pub queue: DeliveryQueue<B::Item>,
    pub journal: SinkJournal,
    /// How many requests may be on their way at the same time.
    pub max_concurrent_requests: usize,
    /// How many items one request may contain.
    pub max_batch_size: usize,
    /// How many dead letters are kept.
    pub max_dead_letters: usize,
    /// The shortest time between two requests. A webhook may ask for its own.
    pub min_request_interval: Duration,
    /// How long a request may take.
    pub timeout: Duration,
}

pub struct SinkWorker<B: SinkBacklog> {
    parts: WorkerParts<B>,
    sending: FuturesUnordered<Pin<Box<dyn Future<Output = CompletedAttempt> + Send>>>,
    metrics: WorkerMetrics,
    /// While the sink is down.
    backoff: Backoff,
    /// When the next request may be sent.
    next_request_at: Instant,
    /// When the log said last that the sink accepts nothing.
    logged_at: Option<Instant>,
    /// Why the last attempt has failed, until one succeeds.
    send_error: Option<String>,
    /// When the last attempt ended, or the first one after a pause began.
    active_at: Instant,
}

impl<B: SinkBacklog> SinkWorker<B> {
    pub fn new(parts: WorkerParts<B>) -> Self {
        let name = [parts.journal.sink()];
        let metrics = WorkerMetrics {
            delivered: table::SINK_EVENTS.counter(&name),
            failed: table::SINK_FAILURES.counter(&name),
            received: table::SINK_RECEIVED.counter(&name),
        };
        SinkWorker {
            parts,
            sending: FuturesUnordered::new(),
            metrics,
            backoff: Backoff::default(),
            next_request_at: Instant::now(),
            logged_at: None,
            send_error: None,
            active_at: Instant::now(),
        }
    }

    /// Runs until it is asked to stop. Then it stores how far it is, so that nothing is sent twice.
    ///
    /// # Errors
    /// Another node has taken over, or the cluster does not answer.
    pub async fn run(mut self, mut stop: StopSignal) -> Result<(), OperationError> {
        self.wait_for_permission().await?;
        let destination = self.parts.destination.clone();
        let mut saving = interval(SAVE_INTERVAL);
        saving.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            let WorkerParts { backlog, queue, journal, .. } = &mut self.parts;
            backlog.fill(queue, journal).await?;
            destination.observe_queue(&mut queue.items().map(BacklogItem::timestamp_ms));
            // What was published after a change must not go to the old address.
            let next_wakeup = if stop.has_definition_changed() {
                None
            } else {
                self.start_requests();
                self.next_wakeup()
            };
            let SinkWorker { sending, parts, .. } = &mut self;
            let is_sending = !sending.is_empty();
            let has_room = parts.queue.remaining_capacity() > 0;
            let wake = async {
                match next_wakeup {
                    Some(at) => sleep_until(at).await,
                    None => std::future::pending().await,
                }
            };
            tokio::select! {
                Some((seqs, outcome)) = sending.next(), if is_sending => self.handle_outcome(&seqs, outcome).await?,
                () = parts.backlog.wait_for_items(), if has_room => {}
                () = wake => {}
                Some(()) = OptionFuture::from(destination.connected().map(Notify::notified)) => {
                    self.next_request_at = Instant::now();
                }
                _ = saving.tick() => self.save().await?,
                () = stop.requested() => break,
            }
        }
        // First, in case the open requests take too long.
        self.save().await?;
        while let Some((seqs, outcome)) = self.sending.next().await {
            self.handle_outcome(&seqs, outcome).await?;
        }
        self.save().await
    }

    async fn save(&mut self) -> Result<(), OperationError> {
        self.collect_ingress_counts();
        self.update_failure_state();
        let WorkerParts { backlog, queue, journal, .. } = &mut self.parts;
        backlog.save(queue, journal).await
    }

    /// Asks a webhook for permission, until it is given.
    async fn wait_for_permission(&mut self) -> Result<(), OperationError> {
        let Some(validator) = self.parts.validator.take() else { return Ok(()) };
        loop {
            match validator.request_permission().await? {
                Ok(min_request_interval) => {
                    self.parts.min_request_interval = min_request_interval;
                    return Ok(());
                }
                Err(refusal) => {
                    self.record_failure(&format!("it does not want to be called: {}", refusal.reason));
                    self.parts.journal.save().await?;
                    validator.wait_before_retry(refusal.awaits_manual_validation).await;
                }
            }
        }
    }

    fn start_requests(&mut self) {
        while self.sending.len() < self.parts.max_concurrent_requests && Instant::now() >= self.next_request_at {
            let WorkerParts { backlog, queue, destination, max_batch_size, timeout, .. } = &mut self.parts;
            let items = queue.next_batch(wall_ms(), *max_batch_size);
            let Some(first) = items.first() else { return };
            let attempts = queue.queued(first.seq()).map_or(0, |queued| queued.attempts);
            let seqs = items.iter().map(BacklogItem::seq).collect();
            let records = items.into_iter().map(|item| backlog.to_record(item)).collect();
            let sending = destination.clone().send(SendAttempt { records, earlier_attempts: attempts, timeout: *timeout });
            self.next_request_at = Instant::now() + self.parts.min_request_interval;
            if self.sending.is_empty() {
                self.active_at = Instant::now();
            }
            self.sending.push(Box::pin(async move { (seqs, sending.await) }));
        }
    }

    /// When the next request can be sent.
    fn next_wakeup(&self) -> Option<Instant> {
        let at = self.parts.queue.next_wakeup_ms().filter(|_| self.sending.len() < self.parts.max_concurrent_requests)?;
        Some(self.next_request_at.max(Instant::now() + Duration::from_millis(at.saturating_sub(wall_ms()))))
    }

    /// Notes that the sink accepts nothing. The log says so once a minute, not for each attempt.
    fn record_failure(&mut self, reason: &str) {
        self.parts.journal.position.record_failure(reason);
        if self.logged_at.is_none_or(|at| at.elapsed() >= FAILURE_LOG_INTERVAL) {
            tracing::warn!(sink = self.parts.journal.sink(), reason, "a sink takes nothing: what it should get waits");
            self.logged_at = Some(Instant::now());
        }
    }

    fn collect_ingress_counts(&mut self) {
        let Some(ingress) = &self.parts.ingress else { return };
        let mut ingress = ingress.lock();
        let position = &mut self.parts.journal.position;
        self.metrics.received.increment(ingress.received);
        position.received += std::mem::take(&mut ingress.received);
        position.missed += std::mem::take(&mut ingress.missed);
        position.must_resend_retained = ingress.must_resend_retained;
    }

    /// Sets the sink to failing if anything keeps it from making progress.
    fn update_failure_state(&mut self) {
        let WorkerParts { ingress, queue, timeout, .. } = &self.parts;
        let is_stalled = !self.sending.is_empty() && self.active_at.elapsed() > *timeout;
        let ingress_error = ingress.as_ref().and_then(|ingress| ingress.lock().error.clone());
        let stall = is_stalled.then(|| "it does not answer in time (sinks.timeout)".to_owned());
        match ingress_error.or_else(|| self.send_error.clone()).or(stall) {
            Some(reason) => self.record_failure(&reason),
            // An error that an earlier worker has stored stands while items still wait for an attempt.
            None if queue.items().len() > 0 && ingress.is_none() => {}
            None => self.parts.journal.position.clear_failure(),
        }
    }

    async fn handle_outcome(&mut self, seqs: &[Seq], outcome: SendOutcome) -> Result<(), OperationError> {
        self.active_at = Instant::now();
        self.delay_next_request(&outcome);
        let WorkerParts { backlog, queue, journal, .. } = &mut self.parts;
        let Some(reason) = outcome.error() else {
            self.send_error = None;
            self.metrics.delivered.increment(seqs.len() as u64);
            journal.position.delivered += seqs.len() as u64;
            journal.position.clear_failure();
            return backlog.mark_delivered(&queue.mark_delivered(seqs, wall_ms()), journal).await;
        };
        self.metrics.failed.increment(1);
        let is_sink_working = matches!(outcome, SendOutcome::Rejected(_)) || queue.is_at_fault(seqs, reason);
        let exhausted = queue.handle_failure(seqs, &outcome, wall_ms());
        if is_sink_working {
            self.send_error = None;
        } else {
            self.send_error = Some(reason.to_owned());
            self.record_failure(reason);
        }
        for seq in exhausted {
            self.dead_letter(seq).await?;
        }
        Ok(())
    }

    fn delay_next_request(&mut self, outcome: &SendOutcome) {
        if let SendOutcome::Unavailable(_) = outcome {
            self.next_request_at = Instant::now() + self.backoff.fail();
            return;
        }
        self.backoff = Backoff::default();
        if let SendOutcome::RetryLater { retry_after_ms, is_busy: true, .. } = outcome {
            self.next_request_at = self.next_request_at.max(Instant::now() + Duration::from_millis(*retry_after_ms));
        }
    }

    async fn dead_letter(&mut self, seq: Seq) -> Result<(), OperationError> {
        let WorkerParts { backlog, queue, journal, max_dead_letters, .. } = &mut self.parts;
        let Some(queued) = queue.queued(seq) else { return Ok(()) };
        if !journal.has_room_for_dead_letter(*max_dead_letters) {
            queue.postpone(seq, wall_ms());
            self.send_error = Some(DEAD_LETTERS_FULL.to_owned());
            self.record_failure(DEAD_LETTERS_FULL);
            return Ok(());
        }
        let attempts = queued.attempts;
        let outcome = &queued.last_error;
        tracing::warn!(sink = journal.sink(), seq = seq.0, attempts, outcome, "an event or a message is given up");
        backlog.dead_letter(queued, journal).await?;
        queue.remove(&[seq]);
        Ok(())
    }
}
