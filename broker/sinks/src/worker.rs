//! Serves one sink: sends it what it has still to get, again and again if need be.

use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use metrics::Counter;
use rollcall_cluster::{Cluster, Refused};
use rollcall_proto::ids::Seq;
use rollcall_telemetry::table;
use rollcall_util::clock::wall_ms;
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
}

impl<B: Backlog> Worker<B> {
    pub fn new(parts: Parts<B>) -> Self {
        let name = [parts.journal.sink()];
        let meters = Meters {
            arrived: table::SINK_EVENTS.counter(&name),
            failed: table::SINK_FAILURES.counter(&name),
            received: table::SINK_RECEIVED.counter(&name),
        };
        let (sending, backoff, next_at) = (FuturesUnordered::new(), Backoff::default(), Instant::now());
        Worker { parts, sending, meters, backoff, next_at, logged_at: None }
    }

    /// Runs until it is asked to stop. Then it stores how far it is, so that nothing is sent twice.
    ///
    /// # Errors
    /// Another node has taken over, or the cluster does not answer.
    pub async fn run(mut self, mut stop: Stop) -> Result<(), Refused> {
        self.ask_permission().await?;
        let mut saving = interval(SAVE);
        saving.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            let Parts { backlog, queue, journal, .. } = &mut self.parts;
            backlog.fill(queue, journal).await?;
            // What was published after a change must not go to the old address.
            let wakes_at = if stop.is_due() {
                None
            } else {
                self.send();
                self.wakes_at()
            };
            let Worker { sending, parts, .. } = &mut self;
            let (is_sending, has_room) = (!sending.is_empty(), parts.queue.room() > 0);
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
        self.note_intake();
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

    fn note_intake(&mut self) {
        let Some(intake) = self.parts.intake.clone() else { return };
        let (mut intake, position) = (intake.lock(), &mut self.parts.journal.position);
        self.meters.received.increment(intake.received);
        position.received += std::mem::take(&mut intake.received);
        position.missed += std::mem::take(&mut intake.missed);
        match &intake.error {
            Some(why) => self.fails(why),
            None if self.backoff.has_failed() => {}
            None => position.works(),
        }
    }

    async fn take(&mut self, seqs: &[Seq], outcome: Outcome) -> Result<(), Refused> {
        if let Outcome::Later { why, wait, is_busy } = &outcome {
            self.fails(why);
            if *is_busy {
                self.next_at = self.next_at.max(Instant::now() + Duration::from_millis(*wait));
            }
        }
        if let Outcome::Down(why) = &outcome {
            self.fails(why);
            self.next_at = Instant::now() + self.backoff.fail();
        } else if std::mem::take(&mut self.backoff).has_failed() {
            self.parts.journal.position.works();
        }
        let (Parts { backlog, queue, journal, .. }, meters) = (&mut self.parts, &self.meters);
        let given_up = match outcome {
            Outcome::Arrived => {
                meters.arrived.increment(seqs.len() as u64);
                journal.position.delivered += seqs.len() as u64;
                journal.position.works();
                let (letters, given_up) = queue.arrived(seqs, wall_ms());
                backlog.arrived(&letters, journal).await?;
                given_up
            }
            Outcome::Later { why, wait, .. } => {
                meters.failed.increment(1);
                queue.failed(seqs, &why, wait, wall_ms())
            }
            Outcome::Down(_) => {
                meters.failed.increment(1);
                queue.put_back(seqs);
                Vec::new()
            }
            Outcome::Refused(why) => {
                meters.failed.increment(1);
                queue.refused(seqs, &why, wall_ms())
            }
        };
        for seq in given_up {
            self.give_up(seq).await?;
        }
        Ok(())
    }

    async fn give_up(&mut self, seq: Seq) -> Result<(), Refused> {
        let Parts { backlog, queue, journal, most_dead, .. } = &mut self.parts;
        let name = journal.sink();
        let Some(letter) = queue.letter(seq) else { return Ok(()) };
        if !journal.has_room(*most_dead) {
            tracing::warn!(
                sink = name,
                "no more dead letters are kept: look at them, and send them again or remove them"
            );
            queue.spare(seq, wall_ms());
            return Ok(());
        }
        let (attempts, outcome) = (letter.attempts, &letter.outcome);
        tracing::warn!(sink = name, seq = seq.0, attempts, outcome, "an event or a message is given up");
        backlog.give_up(letter, journal).await?;
        queue.settle(&[seq]);
        Ok(())
    }
}
