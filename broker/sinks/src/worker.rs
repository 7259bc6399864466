//! Serves one sink: sends it what it has still to get, again and again if need be.

use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt as _;
use futures_util::future::OptionFuture;
use futures_util::stream::FuturesUnordered;
use metrics::Counter;
use rollcall_cluster::{Cluster, Refused};
use rollcall_proto::ids::Seq;
use rollcall_telemetry::table;
use rollcall_util::clock::wall_ms;
use tokio::sync::Notify;
use tokio::sync::watch;
use tokio::time::{Instant, MissedTickBehavior, interval, sleep_until};

use super::destination::{Attempt, Destination};
use super::entry::SINKS;
use super::journal::Journal;
use super::outcome::{Backoff, Outcome, SharedIntake};
use super::permission::Asker;
use super::queue::{Item, Letter, Queue};
use super::record::Record;

/// How often the progress of a sink is stored. After a crash, what has arrived since then is sent again.
const SAVE: Duration = Duration::from_secs(1);
/// How often the log says that a sink accepts nothing.
const LOG_AGAIN: Duration = Duration::from_secs(60);

const DEAD_LETTERS_FULL: &str = "no more dead letters are kept (sinks.dead_letters, or 32 MiB): retry or discard them";

/// Where the events or messages of a sink come from, and where they stay until they have arrived.
pub trait Backlog {
    type Item: Item;

    /// An item as it is sent.
    fn record(&self, item: Self::Item) -> Arc<Record>;

    /// Reads what comes next, if there is room in the queue.
    fn fill(
        &mut self,
        queue: &mut Queue<Self::Item>,
        journal: &mut Journal,
    ) -> impl Future<Output = Result<(), Refused>> + Send;

    /// Waits until there may be more to read.
    fn more(&mut self) -> impl Future<Output = ()> + Send;

    /// Notes that these have arrived.
    fn arrived(
        &mut self,
        letters: &[Letter<Self::Item>],
        journal: &Journal,
    ) -> impl Future<Output = Result<(), Refused>> + Send;

    /// Stores a dead letter.
    fn give_up(
        &mut self,
        letter: &Letter<Self::Item>,
        journal: &Journal,
    ) -> impl Future<Output = Result<(), Refused>> + Send;

    /// Stores how far the sink is, and what waits for another attempt.
    fn save(
        &mut self,
        queue: &mut Queue<Self::Item>,
        journal: &mut Journal,
    ) -> impl Future<Output = Result<(), Refused>> + Send;
}

type Sent = (Vec<Seq>, Outcome);

/// Says when a sink was changed, paused or removed.
#[derive(Clone)]
pub struct Stop {
    pub cluster: Cluster,
    pub sink: String,
    /// The entry with which the sink was started.
    pub definition: Bytes,
    /// Becomes true a moment after the change.
    pub is_asked: watch::Receiver<bool>,
}

impl Stop {
    pub async fn asked(&mut self) {
        // Without a sender, nobody wants the sink served either.
        let _ = self.is_asked.wait_for(|is_asked| *is_asked).await;
    }

    fn is_due(&self) -> bool {
        self.cluster.roster().entry(SINKS, &self.sink) != Some(&self.definition)
    }
}

struct Meters {
    arrived: Counter,
    failed: Counter,
    received: Counter,
}

/// What a [`Worker`] needs.
pub struct Parts<B: Backlog> {
    pub backlog: B,
    pub destination: Arc<dyn Destination>,
    /// If it also brings messages in.
    pub intake: Option<SharedIntake>,
    /// If the sink has to be asked first.
    pub asker: Option<Asker>,
    pub queue: Queue<B::Item>,
    pub journal: Journal,
    /// How many requests may be on their way at the same time.
    pub at_once: usize,
    /// How many items one request may contain.
    pub together: usize,
    /// How many dead letters are kept.
    pub most_dead: usize,
    /// The shortest time between two requests. A webhook may ask for its own.
    pub pace: Duration,
    /// How long a request may take.
    pub timeout: Duration,
}

pub struct Worker<B: Backlog> {
    parts: Parts<B>,
    sending: FuturesUnordered<Pin<Box<dyn Future<Output = Sent> + Send>>>,
    meters: Meters,
    /// While the sink is down.
    backoff: Backoff,
    /// When the next request may be sent.
    next_at: Instant,
    /// When the log said last that the sink accepts nothing.
    logged_at: Option<Instant>,
    /// Why the last attempt has failed, until one succeeds.
    send_error: Option<String>,
    /// When the last attempt ended, or the first one after a pause began.
    active_at: Instant,
}

impl<B: Backlog> Worker<B> {
    pub fn new(parts: Parts<B>) -> Self {
        let name = [parts.journal.sink()];
        let meters = Meters {
            arrived: table::SINK_EVENTS.counter(&name),
            failed: table::SINK_FAILURES.counter(&name),
            received: table::SINK_RECEIVED.counter(&name),
        };
        Worker {
            parts,
            sending: FuturesUnordered::new(),
            meters,
            backoff: Backoff::default(),
            next_at: Instant::now(),
            logged_at: None,
            send_error: None,
            active_at: Instant::now(),
        }
    }

    /// Runs until it is asked to stop. Then it stores how far it is, so that nothing is sent twice.
    ///
    /// # Errors
    /// Another node has taken over, or the cluster does not answer.
    pub async fn run(mut self, mut stop: Stop) -> Result<(), Refused> {
        self.ask_permission().await?;
        let destination = self.parts.destination.clone();
        let mut saving = interval(SAVE);
        saving.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            let Parts { backlog, queue, journal, .. } = &mut self.parts;
            backlog.fill(queue, journal).await?;
            destination.observe_queue(&mut queue.items().map(Item::time));
            // What was published after a change must not go to the old address.
            let wakes_at = if stop.is_due() {
                None
            } else {
                self.send();
                self.wakes_at()
            };
            let Worker { sending, parts, .. } = &mut self;
            let is_sending = !sending.is_empty();
            let has_room = parts.queue.room() > 0;
            let wake = async {
                match wakes_at {
                    Some(at) => sleep_until(at).await,
                    None => std::future::pending().await,
                }
            };
            tokio::select! {
                Some((seqs, outcome)) = sending.next(), if is_sending => self.take(&seqs, outcome).await?,
                () = parts.backlog.more(), if has_room => {}
                () = wake => {}
                Some(()) = OptionFuture::from(destination.connected().map(Notify::notified)) => {
                    self.next_at = Instant::now();
                }
                _ = saving.tick() => self.save().await?,
                () = stop.asked() => break,
            }
        }
        // First, in case the open requests take too long.
        self.save().await?;
        while let Some((seqs, outcome)) = self.sending.next().await {
            self.take(&seqs, outcome).await?;
        }
        self.save().await
    }

    async fn save(&mut self) -> Result<(), Refused> {
        self.count_intake();
        self.update_state();
        let Parts { backlog, queue, journal, .. } = &mut self.parts;
        backlog.save(queue, journal).await
    }

    /// Asks a webhook for permission, until it is given.
    async fn ask_permission(&mut self) -> Result<(), Refused> {
        let Some(asker) = self.parts.asker.take() else { return Ok(()) };
        loop {
            match asker.ask().await? {
                Ok(pace) => {
                    self.parts.pace = pace;
                    return Ok(());
                }
                Err(refusal) => {
                    self.fails(&format!("it does not want to be called: {}", refusal.why));
                    self.parts.journal.save().await?;
                    asker.wait(refusal.is_asked).await;
                }
            }
        }
    }

    fn send(&mut self) {
        while self.sending.len() < self.parts.at_once && Instant::now() >= self.next_at {
            let Parts { backlog, queue, destination, together, timeout, .. } = &mut self.parts;
            let items = queue.next(wall_ms(), *together);
            let Some(first) = items.first() else { return };
            let attempts = queue.letter(first.seq()).map_or(0, |letter| letter.attempts);
            let seqs = items.iter().map(Item::seq).collect();
            let records = items.into_iter().map(|item| backlog.record(item)).collect();
            let sending = destination.clone().send(Attempt { records, earlier_attempts: attempts, timeout: *timeout });
            self.next_at = Instant::now() + self.parts.pace;
            if self.sending.is_empty() {
                self.active_at = Instant::now();
            }
            self.sending.push(Box::pin(async move { (seqs, sending.await) }));
        }
    }

    /// When the next request can be sent.
    fn wakes_at(&self) -> Option<Instant> {
        let at = self.parts.queue.wakes_at().filter(|_| self.sending.len() < self.parts.at_once)?;
        Some(self.next_at.max(Instant::now() + Duration::from_millis(at.saturating_sub(wall_ms()))))
    }

    /// Notes that the sink accepts nothing. The log says so once a minute, not for each attempt.
    fn fails(&mut self, why: &str) {
        self.parts.journal.position.fails(why);
        if self.logged_at.is_none_or(|at| at.elapsed() >= LOG_AGAIN) {
            tracing::warn!(sink = self.parts.journal.sink(), why, "a sink takes nothing: what it should get waits");
            self.logged_at = Some(Instant::now());
        }
    }

    fn count_intake(&mut self) {
        let Some(intake) = &self.parts.intake else { return };
        let mut intake = intake.lock();
        let position = &mut self.parts.journal.position;
        self.meters.received.increment(intake.received);
        position.received += std::mem::take(&mut intake.received);
        position.missed += std::mem::take(&mut intake.missed);
        position.must_resend_retained = intake.must_resend_retained;
    }

    /// Sets the sink to failing if anything keeps it from making progress.
    fn update_state(&mut self) {
        let Parts { intake, queue, timeout, .. } = &self.parts;
        let is_stalled = !self.sending.is_empty() && self.active_at.elapsed() > *timeout;
        let intake_error = intake.as_ref().and_then(|intake| intake.lock().error.clone());
        let stall = is_stalled.then(|| "it does not answer in time (sinks.timeout)".to_owned());
        match intake_error.or_else(|| self.send_error.clone()).or(stall) {
            Some(why) => self.fails(&why),
            // An error that an earlier worker has stored stands while items still wait for an attempt.
            None if queue.items().len() > 0 && intake.is_none() => {}
            None => self.parts.journal.position.works(),
        }
    }

    async fn take(&mut self, seqs: &[Seq], outcome: Outcome) -> Result<(), Refused> {
        self.active_at = Instant::now();
        self.delay_next_request(&outcome);
        let Parts { backlog, queue, journal, .. } = &mut self.parts;
        let Some(why) = outcome.error() else {
            self.send_error = None;
            self.meters.arrived.increment(seqs.len() as u64);
            journal.position.delivered += seqs.len() as u64;
            journal.position.works();
            return backlog.arrived(&queue.arrived(seqs, wall_ms()), journal).await;
        };
        self.meters.failed.increment(1);
        let is_sink_working = matches!(outcome, Outcome::Refused(_)) || queue.is_at_fault(seqs, why);
        let given_up = queue.failed(seqs, &outcome, wall_ms());
        if is_sink_working {
            self.send_error = None;
        } else {
            self.send_error = Some(why.to_owned());
            self.fails(why);
        }
        for seq in given_up {
            self.give_up(seq).await?;
        }
        Ok(())
    }

    fn delay_next_request(&mut self, outcome: &Outcome) {
        if let Outcome::Down(_) = outcome {
            self.next_at = Instant::now() + self.backoff.fail();
            return;
        }
        self.backoff = Backoff::default();
        if let Outcome::Later { wait, is_busy: true, .. } = outcome {
            self.next_at = self.next_at.max(Instant::now() + Duration::from_millis(*wait));
        }
    }

    async fn give_up(&mut self, seq: Seq) -> Result<(), Refused> {
        let Parts { backlog, queue, journal, most_dead, .. } = &mut self.parts;
        let Some(letter) = queue.letter(seq) else { return Ok(()) };
        if !journal.has_room(*most_dead) {
            queue.spare(seq, wall_ms());
            self.send_error = Some(DEAD_LETTERS_FULL.to_owned());
            self.fails(DEAD_LETTERS_FULL);
            return Ok(());
        }
        let attempts = letter.attempts;
        let outcome = &letter.outcome;
        tracing::warn!(sink = journal.sink(), seq = seq.0, attempts, outcome, "an event or a message is given up");
        backlog.give_up(letter, journal).await?;
        queue.settle(&[seq]);
        Ok(())
    }
}
