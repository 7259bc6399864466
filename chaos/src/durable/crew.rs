//! Starts and stops the publishers and subscribers of the streams, and records what they sent and received.

use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use rand::SeedableRng;
use rand::rngs::SmallRng;
use tokio::sync::watch;
use tokio::task::JoinSet;

use crate::durable::check::{Judgement, Sent};
use crate::durable::dial::Dialer;
use crate::durable::inbox::Inbox;
use crate::durable::outbox::Outbox;
use crate::durable::phase::Phase;
use crate::durable::plan::Plan;
use crate::durable::publisher::Publisher;
use crate::durable::subscriber::Subscriber;
use crate::durable::tally::Tally;
use crate::history::{Action, Operation, Queues, Recorder};
use crate::mqtt::wire::Version;

/// Until every subscriber has its SUBACK.
const INTRODUCTION: Duration = Duration::from_secs(60);
/// How long nothing new has come before what is missing counts as lost, at least.
const STALLED: Duration = Duration::from_secs(30);
/// For the whole drain, or as long as the faults lasted if that is longer.
const DRAIN: Duration = Duration::from_secs(120);
/// How long nothing has come at all before the run is over: a late duplicate is still seen.
const QUIET: Duration = Duration::from_secs(3);
const LOOK: Duration = Duration::from_millis(500);

pub struct Crew {
    plan: Arc<Plan>,
    ports: Arc<[u16]>,
    tally: Arc<Tally>,
    phase: watch::Sender<Phase>,
    started: Instant,
    inboxes: Vec<Arc<Mutex<Inbox>>>,
    subscribers: Vec<Subscriber>,
    subscribing: JoinSet<()>,
    publishing: JoinSet<Outbox>,
}

impl Crew {
    pub fn new(plan: Plan, ports: Arc<[u16]>, rng: &mut SmallRng) -> Self {
        let plan = Arc::new(plan);
        let tally = Arc::new(Tally::default());
        let (phase, _) = watch::channel(Phase::Work);
        let inboxes: Vec<Arc<Mutex<Inbox>>> = (0..plan.subscribers).map(|_| Arc::default()).collect();
        let subscriber = |(number, inbox): (usize, &Arc<Mutex<Inbox>>)| {
            let client_id = format!("{}-subscriber-{number}", plan.root);
            let version = plan.version(number);
            Subscriber {
                number,
                plan: Arc::clone(&plan),
                dialer: Dialer::new(client_id, version, &ports, &tally, SmallRng::from_rng(rng)),
                inbox: Arc::clone(inbox),
                phase: phase.subscribe(),
                tally: Arc::clone(&tally),
                rng: SmallRng::from_rng(rng),
                link: None,
            }
        };
        let subscribers = inboxes.iter().enumerate().map(subscriber).collect();
        Self {
            plan,
            ports,
            tally,
            phase,
            started: Instant::now(),
            inboxes,
            subscribers,
            subscribing: JoinSet::new(),
            publishing: JoinSet::new(),
        }
    }

    pub fn tally(&self) -> &Tally {
        &self.tally
    }

    /// Every subscriber begins its session and subscribes.
    ///
    /// # Errors
    /// One could not.
    pub async fn introduce(&mut self) -> Result<(), String> {
        let mut introducing = JoinSet::new();
        for mut subscriber in self.subscribers.drain(..) {
            introducing.spawn(async move { subscriber.introduce().await.map(|()| subscriber) });
        }
        let all = async {
            while let Some(introduced) = introducing.join_next().await {
                self.subscribers.push(introduced.map_err(|error| error.to_string())??);
            }
            Ok(())
        };
        let late = |_| Err(format!("not all subscribers have their SUBACK within {INTRODUCTION:?}"));
        tokio::time::timeout(INTRODUCTION, all).await.unwrap_or_else(late)
    }

    /// Lets subscribers come and go, and publishers publish.
    pub fn start(&mut self, rate: f64, window: usize, rng: &mut SmallRng) {
        self.started = Instant::now();
        for subscriber in self.subscribers.drain(..) {
            self.subscribing.spawn(subscriber.run());
        }
        for number in 0..self.plan.publishers {
            let client_id = format!("{}-publisher-{number}", self.plan.root);
            let version = if number.is_multiple_of(2) { Version::V5 } else { Version::V311 };
            let publisher = Publisher {
                number,
                plan: Arc::clone(&self.plan),
                dialer: Dialer::new(client_id, version, &self.ports, &self.tally, SmallRng::from_rng(rng)),
                outbox: Outbox::new(self.started),
                phase: self.phase.subscribe(),
                tally: Arc::clone(&self.tally),
                rng: SmallRng::from_rng(rng),
                rate: rate / f64::from(self.plan.publishers),
                window,
            };
            self.publishing.spawn(publisher.run());
        }
    }

    /// Waits for the last acknowledgements and deliveries, then records the result. Call it after the last fault.
    ///
    /// # Errors
    /// A client panicked.
    pub async fn finish(mut self, recorder: &Recorder) -> Result<(), String> {
        let worked = self.started.elapsed();
        self.phase.send_replace(Phase::Finish);
        let mut sent = Sent::default();
        let mut open = 0;
        let mut operations = Vec::new();
        while let Some(outbox) = self.publishing.join_next().await {
            let outbox = outbox.map_err(|error| error.to_string())?;
            open += outbox.len();
            sent.0.extend(outbox.sent.0);
            for (at, took) in outbox.answers {
                operations.push(Operation { action: Action::Queue, ended: recorder.at(at), took: Some(took) });
            }
        }
        eprintln!("chaos: all publishers are done, all subscribers come");
        self.phase.send_replace(Phase::Drain);
        self.drain(&sent, worked.max(DRAIN)).await;
        self.phase.send_replace(Phase::Over);
        while let Some(left) = self.subscribing.join_next().await {
            left.map_err(|error| error.to_string())?;
        }
        let received = self.inboxes.iter().map(|inbox| std::mem::take(&mut inbox.lock().received)).collect();
        let queues = Queues { started: recorder.at(self.started), plan: (*self.plan).clone(), sent, received, open };
        recorder.add(|history| {
            history.queues = Some(queues);
            history.operations.extend(operations);
            history.findings.extend(self.tally.findings());
        });
        Ok(())
    }

    /// Waits until nothing is owed any more, or nothing new has come for too long; then until nothing comes at all.
    async fn drain(&self, sent: &Sent, limit: Duration) {
        let started = Instant::now();
        let mut missing = u64::MAX;
        let mut delivered = 0;
        let mut progress = started;
        let mut arrival = started;
        loop {
            let now = Instant::now();
            let seen = self.judge(sent);
            if seen.lost.count < missing {
                missing = seen.lost.count;
                progress = now;
            }
            if seen.delivered > delivered {
                delivered = seen.delivered;
                arrival = now;
            }
            let owed_nothing = missing == 0 && arrival.elapsed() > QUIET;
            if owed_nothing || progress.elapsed() > STALLED || started.elapsed() > limit {
                return;
            }
            tokio::time::sleep(LOOK).await;
        }
    }

    fn judge(&self, sent: &Sent) -> Judgement {
        let guards: Vec<_> = self.inboxes.iter().map(|inbox| inbox.lock()).collect();
        Judgement::of(&self.plan, sent, guards.iter().map(|inbox| &inbox.received))
    }
}
