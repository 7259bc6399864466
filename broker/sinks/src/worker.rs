//! The worker that serves one sink: it reads the backlog, sends batches, retries failures and stores the position.

use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt as _;
use futures_util::future::OptionFuture;
use futures_util::stream::FuturesUnordered;
use metrics::Counter;
use rollcall_cluster::{Cluster, OperationError};
use rollcall_schema::ids::Seq;
use rollcall_telemetry::table;
use rollcall_util::clock::wall_ms;
use rollcall_util::retry::Backoff;
use rollcall_util::throttle::LogThrottle;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, MissedTickBehavior, interval, sleep_until};

use super::destination::{Destination, SendAttempt};
use super::entry::SINKS_SECTION;
use super::journal::{NoDeadLetterRoom, SinkJournal};
use super::outcome::{RECONNECT_BACKOFF, SendOutcome, SharedIngressStatus};
use super::permission::WebhookValidator;
use super::queue::{BacklogItem, DeliveryQueue, QueuedItem};
use super::record::SinkRecord;
use super::rule::{BacklogFilter, PartialOutcome, RuleSender};
use crate::drain::hash_definition;

/// How often a sink's position is stored. After a crash, anything delivered since then is sent again.
const SAVE_INTERVAL: Duration = Duration::from_secs(1);
/// The minimum interval between two warnings about a failing sink.
const FAILURE_LOG_INTERVAL: Duration = Duration::from_secs(60);

const DEAD_LETTERS_FULL_ERROR: &str =
    "no more dead letters are kept (sinks.max_dead_letters, or 32 MiB): retry or discard them";

/// The source of a sink's events or messages, which also keeps them until they are delivered.
pub trait SinkBacklog {
    type Item: BacklogItem;

    /// Converts an item into the record to send.
    fn to_record(&self, item: Self::Item) -> Arc<SinkRecord>;

    /// Moves the new items that pass `filter` into the queue, as far as it has capacity.
    fn fill(
        &mut self,
        filter: &BacklogFilter,
        queue: &mut DeliveryQueue<Self::Item>,
        journal: &mut SinkJournal,
    ) -> impl Future<Output = Result<(), OperationError>> + Send;

    /// Waits until there may be new items.
    fn wait_for_items(&mut self) -> impl Future<Output = ()> + Send;

    /// Records that these items were delivered.
    fn mark_delivered(
        &mut self,
        queued_items: &[QueuedItem<Self::Item>],
        journal: &SinkJournal,
    ) -> impl Future<Output = Result<(), OperationError>> + Send;

    /// Stores an item as a dead letter.
    fn dead_letter(
        &mut self,
        queued: &QueuedItem<Self::Item>,
        journal: &SinkJournal,
    ) -> impl Future<Output = Result<(), OperationError>> + Send;

    /// Returns whether later items may pass one for which the dead letters have no room. If that has a position, the
    /// backlog must then offer it again to the next worker.
    fn may_skip_failed_item(&self, _is_of_tenant: bool) -> bool {
        false
    }

    /// Stores the sink's position and the items that await a retry.
    fn save(
        &mut self,
        queue: &mut DeliveryQueue<Self::Item>,
        journal: &mut SinkJournal,
    ) -> impl Future<Output = Result<(), OperationError>> + Send;
}

/// The items of a finished attempt, and its outcome.
type CompletedAttempt = (Vec<Seq>, PartialOutcome);

/// Signals a sink's worker to stop, because the sink was changed, paused, moved or removed.
#[derive(Clone)]
pub struct StopSignal {
    pub cluster: Cluster,
    pub sink: String,
    /// The registry entry with which the sink was started.
    pub definition: Bytes,
    /// Becomes true shortly after the change, when the manager notices it.
    pub is_requested: watch::Receiver<bool>,
}

impl StopSignal {
    /// Waits until a stop is requested.
    pub async fn requested(&mut self) {
        // If the sender is gone, the sink should stop as well.
        let _ = self.is_requested.wait_for(|is_requested| *is_requested).await;
    }

    fn has_definition_changed(&self) -> bool {
        self.cluster.roster().registry().get(SINKS_SECTION, &self.sink) != Some(&self.definition)
    }
}

struct WorkerMetrics {
    delivered: Counter,
    failed: Counter,
    received: Counter,
}

/// The components and limits from which a [`SinkWorker`] is built.
pub struct WorkerParts<B: SinkBacklog> {
    pub backlog: B,
    pub filter: BacklogFilter,
    pub sender: RuleSender,
    /// The status of the inbound connection, for bridges and Kafka sources.
    pub ingress: Option<SharedIngressStatus>,
    /// The validation that must succeed first, for webhooks.
    pub validator: Option<WebhookValidator>,
    pub queue: DeliveryQueue<B::Item>,
    pub journal: SinkJournal,
    pub max_concurrent_requests: usize,
    pub max_dead_letters: usize,
    /// The minimum time between two requests. A webhook may set its own during validation.
    pub min_request_interval: Duration,
    /// How long a request may take.
    pub timeout: Duration,
}

/// Delivers the backlog of one sink to its destination.
pub struct SinkWorker<B: SinkBacklog> {
    parts: WorkerParts<B>,
    sending: FuturesUnordered<Pin<Box<dyn Future<Output = CompletedAttempt> + Send>>>,
    metrics: WorkerMetrics,
    /// The delay between attempts while the destination is unavailable.
    backoff: Backoff,
    /// When the next request may be sent.
    next_request_at: Instant,
    failure_warnings: LogThrottle,
    /// The error of the last attempt, until one succeeds.
    send_error: Option<String>,
    /// When the last attempt ended, or the first one after an idle period began.
    active_at: Instant,
    /// Whether an item was skipped because the dead letters are full. Retrying or discarding them restarts the worker.
    has_skipped_items: bool,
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
            backoff: RECONNECT_BACKOFF,
            next_request_at: Instant::now(),
            failure_warnings: LogThrottle::default(),
            send_error: None,
            active_at: Instant::now(),
            has_skipped_items: false,
        }
    }

    pub fn destination(&self) -> &Arc<dyn Destination> {
        &self.parts.sender.destination
    }

    /// Runs until a stop is requested, and then stores the position, so that nothing is sent twice.
    ///
    /// # Errors
    /// Fails if another node has taken over, or the cluster is unavailable.
    pub async fn run(mut self, mut stop: StopSignal) -> Result<(), OperationError> {
        self.wait_for_permission().await?;
        if self.parts.ingress.is_some() {
            self.parts.journal.position.definition_hash = Some(hash_definition(&stop.definition));
        }
        let destination = self.destination().clone();
        let mut saving = interval(SAVE_INTERVAL);
        saving.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            let WorkerParts { backlog, filter, queue, journal, .. } = &mut self.parts;
            backlog.fill(filter, queue, journal).await?;
            destination.observe_queue(&mut queue.items().map(BacklogItem::timestamp_ms));
            // Anything published after a change of the definition must not go to the old address.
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
                Some(()) = OptionFuture::from(destination.connection_notify().map(Notify::notified)) => {
                    self.next_request_at = Instant::now();
                }
                _ = saving.tick() => self.save().await?,
                () = stop.requested() => break,
            }
        }
        // Save once now, in case the requests in flight outlast the grace period.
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

    /// Repeats a webhook's validation until it grants permission.
    async fn wait_for_permission(&mut self) -> Result<(), OperationError> {
        let Some(validator) = self.parts.validator.take() else { return Ok(()) };
        loop {
            match validator.request_permission().await? {
                Ok(min_request_interval) => {
                    self.parts.min_request_interval = min_request_interval;
                    self.parts.sender.item_requests.lock().min_interval = min_request_interval;
                    return Ok(());
                }
                Err(failure) => {
                    self.record_failure(&format!("webhook validation failed: {failure}"));
                    self.parts.journal.save().await?;
                    validator.wait_before_retry(&failure).await;
                }
            }
        }
    }

    /// Sends batches until the queue has none that is due, or the concurrency or rate limit is reached.
    fn start_requests(&mut self) {
        while self.sending.len() < self.parts.max_concurrent_requests && Instant::now() >= self.next_request_at {
            let WorkerParts { backlog, queue, sender, timeout, .. } = &mut self.parts;
            let items = queue.next_batch(wall_ms(), sender.max_records);
            let Some(first) = items.first() else { return };
            let attempts = queue.get(first.seq()).map_or(0, |queued| queued.attempts);
            let seqs = items.iter().map(BacklogItem::seq).collect();
            let records = items.into_iter().map(|item| backlog.to_record(item)).collect();
            let attempt = SendAttempt { records, earlier_attempts: attempts, timeout: *timeout };
            let sending = sender.clone().send(attempt);
            self.next_request_at = Instant::now() + self.parts.min_request_interval;
            if self.sending.is_empty() {
                self.active_at = Instant::now();
            }
            self.sending.push(Box::pin(async move { (seqs, sending.await) }));
        }
    }

    /// Returns when the next request can be sent.
    fn next_wakeup(&self) -> Option<Instant> {
        let at =
            self.parts.queue.next_wakeup_ms().filter(|_| self.sending.len() < self.parts.max_concurrent_requests)?;
        Some(self.next_request_at.max(Instant::now() + Duration::from_millis(at.saturating_sub(wall_ms()))))
    }

    /// Marks the sink as failing. A warning is logged at most once a minute, not for each attempt.
    fn record_failure(&mut self, reason: &str) {
        self.parts.journal.position.record_failure(reason);
        if self.failure_warnings.allows(FAILURE_LOG_INTERVAL) {
            tracing::warn!(sink = self.parts.journal.sink(), reason, "sink is failing; its records stay queued");
        }
    }

    fn collect_ingress_counts(&mut self) {
        let Some(ingress) = &self.parts.ingress else { return };
        let mut ingress = ingress.lock();
        let position = &mut self.parts.journal.position;
        self.metrics.received.increment(ingress.received);
        position.received += std::mem::take(&mut ingress.received);
        position.missed += std::mem::take(&mut ingress.missed);
        position.has_connected |= ingress.has_connected == Some(true);
        position.is_connecting = ingress.has_connected == Some(false);
        position.must_resend_retained = ingress.must_resend_retained;
    }

    /// Marks the sink as failing if anything keeps it from making progress, and as healthy otherwise.
    fn update_failure_state(&mut self) {
        let WorkerParts { ingress, queue, timeout, .. } = &self.parts;
        let is_stalled = !self.sending.is_empty() && self.active_at.elapsed() > *timeout;
        let ingress_error = ingress.as_ref().and_then(|ingress| ingress.lock().error.clone());
        let stall = is_stalled.then(|| "it does not answer in time (sinks.timeout)".to_owned());
        let skipping = self.has_skipped_items.then(|| DEAD_LETTERS_FULL_ERROR.to_owned());
        match ingress_error.or_else(|| self.send_error.clone()).or(stall).or(skipping) {
            Some(reason) => self.record_failure(&reason),
            // Keep an error that a previous worker stored while items still await an attempt.
            None if queue.items().len() > 0 && ingress.is_none() => {}
            None => self.parts.journal.position.clear_failure(),
        }
    }

    async fn handle_outcome(
        &mut self,
        seqs: &[Seq],
        PartialOutcome { records, outcome }: PartialOutcome,
    ) -> Result<(), OperationError> {
        let (seqs, unsent) = seqs.split_at(records);
        self.parts.queue.requeue(unsent);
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
            self.dead_letter(seq, is_sink_working).await?;
        }
        Ok(())
    }

    fn delay_next_request(&mut self, outcome: &SendOutcome) {
        if let SendOutcome::Unavailable(_) = outcome {
            self.next_request_at = Instant::now() + self.backoff.next_delay_with_jitter();
            return;
        }
        self.backoff.reset();
        if let SendOutcome::RetryLater { retry_after_ms, is_busy: true, .. } = outcome {
            self.next_request_at = self.next_request_at.max(Instant::now() + Duration::from_millis(*retry_after_ms));
        }
    }

    /// Stores an item as a dead letter and removes it from the queue. If the dead letters are full, it is skipped or
    /// retried later instead. `is_at_fault` is set if the sink works, and has refused this very item.
    async fn dead_letter(&mut self, seq: Seq, is_at_fault: bool) -> Result<(), OperationError> {
        let WorkerParts { backlog, queue, journal, max_dead_letters, .. } = &mut self.parts;
        let Some(queued) = queue.get(seq) else { return Ok(()) };
        let record = backlog.to_record(queued.item.clone());
        let tenant = journal.tenant_of(&record);
        let room = match &tenant {
            None if self.has_skipped_items => Err(NoDeadLetterRoom::Full),
            _ => journal.check_dead_letter_room(tenant.as_deref(), *max_dead_letters),
        };
        if let Err(no_room) = room {
            if backlog.may_skip_failed_item(tenant.is_some()) {
                let is_lost = !queued.is_stored() && record.position.is_none();
                journal.position.missed += u64::from(is_lost);
                queue.remove(&[seq]);
                self.has_skipped_items = true;
            } else if no_room == NoDeadLetterRoom::TenantShare && is_at_fault {
                // It cannot be set aside, and retrying it for ever would stop the sink for all other tenants.
                journal.position.missed += 1;
                backlog.mark_delivered(&queue.remove(&[seq]), journal).await?;
            } else {
                queue.postpone(seq, wall_ms());
            }
            self.send_error = Some(DEAD_LETTERS_FULL_ERROR.to_owned());
            self.record_failure(DEAD_LETTERS_FULL_ERROR);
            return Ok(());
        }
        let attempts = queued.attempts;
        let outcome = &queued.last_error;
        tracing::warn!(sink = journal.sink(), seq = seq.0, attempts, outcome, "dead-lettering record");
        backlog.dead_letter(queued, journal).await?;
        queue.remove(&[seq]);
        Ok(())
    }
}
