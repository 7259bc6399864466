//! Pull delivery: consumers ask for events and acknowledge them, as in the namespaces of Azure Event Grid.
//!
//! Any node answers. How far the consumers are, and what they have received, is one entry in the registry (`cursor`). A
//! node replaces it only if nobody else has changed it meanwhile, and answers a consumer when that is decided. So a node
//! that dies takes nothing with it.

mod cursor;
mod subscription;

use std::collections::HashMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use rollcall_cluster::feed::Recorded;
use rollcall_cluster::{Refused, Unavailable};
use rollcall_config::Config;
use rollcall_core::events;
use rollcall_proto::ids::{LogTime, Seq};
use rollcall_telemetry::table;
use tokio::time::{Instant, sleep_until, timeout, timeout_at};

use cursor::Cursor;
use subscription::Stored;
pub use subscription::{Subscription, received};

/// Events that are read from the log at once.
const PAGE: usize = 250;
/// While nobody receives anything, the position is stored when it has moved on by this many events.
const SAVE: u64 = 10_000;
/// How often a node looks for what others have changed while a consumer waits.
const LOOK: Duration = Duration::from_millis(500);
/// How often a change is tried that comes too late because another node has made one.
const CONFLICTS: usize = 32;
/// How long a change may wait for others of the same node.
const TURN: Duration = Duration::from_secs(20);

#[derive(Debug, thiserror::Error)]
pub enum PullError {
    #[error(transparent)]
    Refused(#[from] Refused),
    #[error("the event log cannot be read: {0}")]
    Log(#[from] io::Error),
}

impl From<Unavailable> for PullError {
    fn from(cause: Unavailable) -> Self {
        PullError::Refused(cause.into())
    }
}

/// An event for a consumer.
pub struct Received {
    pub token: String,
    /// How often the event was received, including this time.
    pub count: u32,
    pub record: Arc<Recorded>,
}

/// What a consumer wants to be done with events that it has received.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    Acknowledge,
    /// The event can be received again after so many milliseconds.
    Release(u64),
    /// The event becomes a dead letter.
    Reject,
    /// The lock begins again.
    Renew,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Failure {
    /// The token is unknown, or its lock has expired.
    Lost,
    /// There are as many dead letters as there may be.
    NoRoom,
}

/// What has become of tokens.
#[derive(Debug, Default)]
pub struct Settled {
    pub succeeded: Vec<String>,
    pub failed: Vec<(String, Failure)>,
}

/// The order in which this node serves the consumers of one sink.
#[derive(Default)]
struct Turn {
    /// Held by the consumer that gets the next events. The others wait behind it.
    receiving: tokio::sync::Mutex<()>,
    /// Held while the cursor is changed.
    changing: tokio::sync::Mutex<()>,
}

/// Serves the consumers that ask this node.
pub struct Pull {
    /// In milliseconds, like `expiry`.
    lock: u64,
    attempts: u32,
    expiry: u64,
    /// How many dead letters are kept.
    most_dead: usize,
    turns: Mutex<HashMap<String, Arc<Turn>>>,
}

/// The result of one look for events.
struct Look {
    received: Vec<Received>,
    /// The last event that was looked at. `None` if no new ones can be received now.
    after: Option<Seq>,
    /// How long it takes until an event can be received again.
    wait: Duration,
}

impl Pull {
    pub fn new(config: &Config) -> Self {
        let sinks = &config.sinks;
        Pull {
            lock: sinks.lock.as_millis() as u64,
            attempts: sinks.attempts,
            expiry: sinks.expiry.as_millis() as u64,
            most_dead: sinks.dead_letters,
            turns: Mutex::default(),
        }
    }

    fn turn(&self, subscription: &Subscription) -> Arc<Turn> {
        self.turns.lock().entry(subscription.name.clone()).or_default().clone()
    }

    /// Waits until there are events, or until `wait` has passed. At most `most` of them are locked for this consumer.
    ///
    /// # Errors
    /// [`PullError`]: events that were locked all the same can be received again when their lock has expired.
    pub async fn receive(
        &self,
        subscription: &Subscription,
        most: usize,
        wait: Duration,
    ) -> Result<Vec<Received>, PullError> {
        let until = Instant::now() + wait;
        let turn = self.turn(subscription);
        let Ok(_first) = timeout_at(until, turn.receiving.lock()).await else { return Ok(Vec::new()) };
        let mut last = subscription.cluster.events().watch();
        let mut seen = Seq(0);
        // If somebody changes the sink, the consumer has to ask again.
        while subscription.is_current() {
            let is_over = Instant::now() >= until;
            let look = self.look(subscription, &turn, most, seen, is_over).await?;
            if is_over || !look.received.is_empty() {
                return Ok(look.received);
            }
            seen = look.after.unwrap_or(seen);
            // The sender lives as long as the program.
            let more = async { drop(last.wait_for(|last| *last > seen).await) };
            let wake = until.min(Instant::now() + look.wait.min(LOOK));
            tokio::select! {
                () = more, if look.after.is_some() => {}
                () = sleep_until(wake) => {}
            }
        }
        Ok(Vec::new())
    }

    /// Looks for events once. Up to `seen`, there are no new ones. `is_last`: the consumer does not wait any longer.
    async fn look(
        &self,
        subscription: &Subscription,
        turn: &Turn,
        most: usize,
        seen: Seq,
        is_last: bool,
    ) -> Result<Look, PullError> {
        if !subscription.sink.enabled {
            return Ok(Look { received: Vec::new(), after: None, wait: LOOK });
        }
        let _changing = timeout(TURN, turn.changing.lock()).await.map_err(|_| Unavailable::Timeout)?;
        for _ in 0..CONFLICTS {
            let Stored { entry, mut cursor } = subscription.stored();
            let now = subscription.now();
            let before = cursor.clone();
            cursor.position.after = cursor.position.after.max(seen.0);
            let mut received = self.again(subscription, &mut cursor, most, now).await?;
            self.add_new(subscription, &mut cursor, &mut received, most, now).await?;
            let moved = cursor.position.after - before.position.after;
            let is_changed = cursor.deliveries != before.deliveries;
            if (is_changed || moved >= SAVE || is_last && moved > 0) && !subscription.store(entry, &cursor).await? {
                continue;
            }
            let after = cursor.has_room().then_some(Seq(cursor.position.after));
            let wait = cursor.next_due().map_or(LOOK, |due| Duration::from_millis(due.since(now)));
            return Ok(Look { received, after, wait });
        }
        Err(Unavailable::Timeout.into())
    }

    /// Events whose lock has expired, or that were released, are received again. Those that nobody acknowledges are given
    /// up at some time.
    async fn again(
        &self,
        subscription: &Subscription,
        cursor: &mut Cursor,
        most: usize,
        now: LogTime,
    ) -> Result<Vec<Received>, PullError> {
        let mut old = Vec::new();
        let mut due = Vec::new();
        for delivery in cursor.due(now) {
            let seq = Seq(delivery.seq);
            let is_old = delivery.count > 0 && now.since(delivery.first()) >= self.expiry;
            if subscription.is_dead(seq) {
                // It was given up, but the node died before it had stored the cursor.
                cursor.settle(seq);
            } else if is_old || delivery.count >= self.attempts {
                old.push(delivery);
            } else {
                due.push(seq);
            }
        }
        let given_up = subscription.give_up(&old, "nobody has acknowledged it", self.most_dead).await?;
        given_up.iter().for_each(|seq| cursor.settle(*seq));
        // There is no room for more dead letters, so the others are received again.
        due.extend(old.iter().map(|delivery| Seq(delivery.seq)).filter(|seq| !given_up.contains(seq)));
        due.sort_unstable();
        let mut received = Vec::new();
        for seq in due.into_iter().take(most) {
            if let Some(record) = subscription.event(seq).await? {
                received.push(self.lock(cursor, record, now));
            } else {
                subscription.misses(cursor, 1);
                cursor.settle(seq);
            }
        }
        Ok(received)
    }

    fn lock(&self, cursor: &mut Cursor, record: Arc<Recorded>, now: LogTime) -> Received {
        let delivery = cursor.receive(record.event.seq(), now, self.lock);
        Received { token: delivery.token(), count: delivery.count, record }
    }

    /// New events are received from the log.
    async fn add_new(
        &self,
        subscription: &Subscription,
        cursor: &mut Cursor,
        received: &mut Vec<Received>,
        most: usize,
        now: LogTime,
    ) -> Result<(), PullError> {
        let after = Seq(cursor.position.after);
        let has_room = |cursor: &Cursor, received: &Vec<Received>| received.len() < most && cursor.has_room();
        if !has_room(cursor, received) || subscription.cluster.events().last() <= after {
            return Ok(());
        }
        let records = events::read(&subscription.cluster, after.0, PAGE).await?;
        let first = records.first().map_or(after.next(), |record| record.event.seq());
        subscription.misses(cursor, first.0.saturating_sub(after.next().0));
        for record in records {
            if !has_room(cursor, received) {
                break;
            }
            cursor.position.after = record.event.seq;
            if subscription.sink.wants(&record.event) {
                received.push(self.lock(cursor, record, now));
            }
        }
        Ok(())
    }

    /// Does something with events that a consumer has received.
    ///
    /// # Errors
    /// [`PullError`]: the consumer can try again.
    pub async fn settle(
        &self,
        subscription: &Subscription,
        tokens: &[String],
        step: Step,
    ) -> Result<Settled, PullError> {
        let turn = self.turn(subscription);
        let _changing = timeout(TURN, turn.changing.lock()).await.map_err(|_| Unavailable::Timeout)?;
        for _ in 0..CONFLICTS {
            let Stored { entry, mut cursor } = subscription.stored();
            let settled = self.apply(subscription, &mut cursor, tokens, step).await?;
            if step == Step::Acknowledge {
                cursor.position.delivered += settled.succeeded.len() as u64;
            }
            if settled.succeeded.is_empty() || subscription.store(entry, &cursor).await? {
                if step == Step::Acknowledge {
                    table::SINK_EVENTS.counter(&[&subscription.name]).increment(settled.succeeded.len() as u64);
                }
                return Ok(settled);
            }
        }
        Err(Unavailable::Timeout.into())
    }

    async fn apply(
        &self,
        subscription: &Subscription,
        cursor: &mut Cursor,
        tokens: &[String],
        step: Step,
    ) -> Result<Settled, PullError> {
        let now = subscription.now();
        let mut settled = Settled::default();
        let mut done = Vec::new();
        for token in tokens {
            let Some(delivery) = cursor.locked(token, now) else {
                settled.failed.push((token.clone(), Failure::Lost));
                continue;
            };
            match step {
                Step::Renew => delivery.until = now.after(self.lock).0,
                Step::Release(delay) => (delivery.released, delivery.until) = (true, now.after(delay).0),
                Step::Acknowledge | Step::Reject => done.push(delivery.clone()),
            }
            settled.succeeded.push(token.clone());
        }
        // What is stored of an event changes before the cursor does: if this node dies in between, the event is not
        // received again.
        if step == Step::Reject {
            let given_up = subscription.give_up(&done, "the consumer has rejected it", self.most_dead).await?;
            let (dead, kept) = done.into_iter().partition(|delivery| given_up.contains(&Seq(delivery.seq)));
            done = dead;
            for token in kept.iter().map(cursor::Delivery::token) {
                settled.succeeded.retain(|other| *other != token);
                settled.failed.push((token, Failure::NoRoom));
            }
        } else {
            subscription.remove_letters(&done).await?;
        }
        done.iter().for_each(|delivery| cursor.settle(Seq(delivery.seq)));
        Ok(settled)
    }
}
