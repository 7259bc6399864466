//! Starts and stops the publishers and subscribers of the streams, and records what they sent and received.

use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::anyhow;
use parking_lot::Mutex;
use rand::SeedableRng;
use rand::rngs::SmallRng;
use tokio::sync::watch;
use tokio::task::JoinSet;

use crate::durable::check::{DeliveryAudit, SentMessages};
use crate::durable::dial::SessionDialer;
use crate::durable::phase::WorkloadPhase;
use crate::durable::plan::StreamPlan;
use crate::durable::publisher::StreamPublisher;
use crate::durable::publisher_session::PublisherSession;
use crate::durable::stats::WorkloadStats;
use crate::durable::subscriber::StreamSubscriber;
use crate::durable::subscriber_session::SubscriberSession;
use crate::history::{DurableHistory, OperationKind, OperationRecord, RunRecorder};
use crate::mqtt::wire::MqttVersion;

/// How long all subscribers together may take to get their SUBACKs.
const SUBSCRIBE_TIMEOUT: Duration = Duration::from_secs(60);
/// Missing messages count as lost once none of them has arrived for this long.
const STALL_TIMEOUT: Duration = Duration::from_secs(30);
/// The timeout of the final drain. If the workload ran for longer, its run time is used instead.
const MIN_DRAIN_TIMEOUT: Duration = Duration::from_secs(120);
/// The drain only ends after this long without any delivery, so that late duplicates are detected.
const QUIET_PERIOD: Duration = Duration::from_secs(3);
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// The publishers and subscribers with persistent sessions of one run.
///
/// Call [`Self::subscribe_all`], [`Self::start`] and [`Self::finish`] in this order.
pub struct DurableWorkload {
    plan: Arc<StreamPlan>,
    ports: Arc<[u16]>,
    stats: Arc<WorkloadStats>,
    phase: watch::Sender<WorkloadPhase>,
    started: Instant,
    sessions: Vec<Arc<Mutex<SubscriberSession>>>,
    subscribers: Vec<StreamSubscriber>,
    subscribing: JoinSet<()>,
    publishing: JoinSet<PublisherSession>,
}

impl DurableWorkload {
    /// Creates the subscribers of `plan` without connecting them.
    pub fn new(plan: StreamPlan, ports: Arc<[u16]>, rng: &mut SmallRng) -> Self {
        let plan = Arc::new(plan);
        let stats = Arc::new(WorkloadStats::default());
        let (phase, _) = watch::channel(WorkloadPhase::Publishing);
        let sessions: Vec<Arc<Mutex<SubscriberSession>>> = (0..plan.subscribers).map(|_| Arc::default()).collect();
        let subscriber = |(number, session): (usize, &Arc<Mutex<SubscriberSession>>)| {
            let client_id = format!("{}-subscriber-{number}", plan.root);
            let version = plan.version(number);
            StreamSubscriber {
                number,
                plan: Arc::clone(&plan),
                dialer: SessionDialer::new(client_id, version, &ports, &stats, SmallRng::from_rng(rng)),
                state: Arc::clone(session),
                phase: phase.subscribe(),
                stats: Arc::clone(&stats),
                rng: SmallRng::from_rng(rng),
                link: None,
            }
        };
        let subscribers = sessions.iter().enumerate().map(subscriber).collect();
        Self {
            plan,
            ports,
            stats,
            phase,
            started: Instant::now(),
            sessions,
            subscribers,
            subscribing: JoinSet::new(),
            publishing: JoinSet::new(),
        }
    }

    pub fn stats(&self) -> &WorkloadStats {
        &self.stats
    }

    /// Creates every subscriber's session and subscription.
    ///
    /// # Errors
    /// Fails if a subscription is rejected or takes too long.
    pub async fn subscribe_all(&mut self) -> anyhow::Result<()> {
        let mut tasks = JoinSet::new();
        for mut subscriber in self.subscribers.drain(..) {
            tasks.spawn(async move { subscriber.create_session().await.map(|()| subscriber) });
        }
        let all = async {
            while let Some(result) = tasks.join_next().await {
                self.subscribers.push(result??);
            }
            Ok(())
        };
        let timed_out = |_| Err(anyhow!("not all subscribers got their SUBACK within {SUBSCRIBE_TIMEOUT:?}"));
        tokio::time::timeout(SUBSCRIBE_TIMEOUT, all).await.unwrap_or_else(timed_out)
    }

    /// Starts the subscribers, and publishers that send `rate` messages per second in total, each with at most
    /// `max_in_flight` unacknowledged.
    pub fn start(&mut self, rate: f64, max_in_flight: usize, rng: &mut SmallRng) {
        self.started = Instant::now();
        for subscriber in self.subscribers.drain(..) {
            self.subscribing.spawn(subscriber.run());
        }
        for number in 0..self.plan.publishers {
            let client_id = format!("{}-publisher-{number}", self.plan.root);
            let version = if number.is_multiple_of(2) { MqttVersion::V5 } else { MqttVersion::V311 };
            let publisher = StreamPublisher {
                number,
                plan: Arc::clone(&self.plan),
                dialer: SessionDialer::new(client_id, version, &self.ports, &self.stats, SmallRng::from_rng(rng)),
                state: PublisherSession::new(self.started),
                phase: self.phase.subscribe(),
                stats: Arc::clone(&self.stats),
                rng: SmallRng::from_rng(rng),
                rate: rate / f64::from(self.plan.publishers),
                max_in_flight,
            };
            self.publishing.spawn(publisher.run());
        }
    }

    /// Waits for the last acknowledgements and deliveries, then records the result. Call it after the last fault.
    ///
    /// # Errors
    /// A client panicked.
    pub async fn finish(mut self, recorder: &RunRecorder) -> anyhow::Result<()> {
        let run_time = self.started.elapsed();
        self.phase.send_replace(WorkloadPhase::AwaitingAcks);
        let mut sent = SentMessages::default();
        let mut unacknowledged = 0;
        let mut operations = Vec::new();
        while let Some(publisher_state) = self.publishing.join_next().await {
            let publisher_state = publisher_state?;
            unacknowledged += publisher_state.len();
            sent.streams.extend(publisher_state.sent.streams);
            // Nothing else makes the broker refuse these messages.
            if recorder.read(|history| history.disk_full_count > 0) {
                sent.possibly_refused.extend(publisher_state.sent.possibly_refused);
            }
            for (at, latency) in publisher_state.ack_latencies {
                operations.push(OperationRecord {
                    kind: OperationKind::Queue,
                    ended_at: recorder.to_run_time(at),
                    latency: Some(latency),
                });
            }
        }
        eprintln!("chaos: all publishers are done, draining the subscribers");
        self.phase.send_replace(WorkloadPhase::Draining);
        self.drain(&sent, run_time.max(MIN_DRAIN_TIMEOUT)).await;
        self.phase.send_replace(WorkloadPhase::Done);
        while let Some(result) = self.subscribing.join_next().await {
            result?;
        }
        let received = self.sessions.iter().map(|session| std::mem::take(&mut session.lock().received)).collect();
        let durable = DurableHistory {
            started_at: recorder.to_run_time(self.started),
            plan: (*self.plan).clone(),
            sent,
            received,
            unacknowledged,
        };
        recorder.update(|history| {
            history.durable = Some(durable);
            history.operations.extend(operations);
            history.findings.extend(self.stats.findings());
        });
        Ok(())
    }

    /// Waits until all acknowledged messages have arrived and deliveries have stopped, or until progress stalls or
    /// `timeout` passes.
    async fn drain(&self, sent: &SentMessages, timeout: Duration) {
        let started = Instant::now();
        let mut missing = u64::MAX;
        let mut delivered = 0;
        let mut last_progress = started;
        let mut last_arrival = started;
        loop {
            let now = Instant::now();
            let audit = self.audit(sent);
            if audit.lost.count < missing {
                missing = audit.lost.count;
                last_progress = now;
            }
            if audit.delivered > delivered {
                delivered = audit.delivered;
                last_arrival = now;
            }
            let is_complete = missing == 0 && (self.sessions.is_empty() || last_arrival.elapsed() > QUIET_PERIOD);
            if is_complete || last_progress.elapsed() > STALL_TIMEOUT || started.elapsed() > timeout {
                return;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    fn audit(&self, sent: &SentMessages) -> DeliveryAudit {
        let guards: Vec<_> = self.sessions.iter().map(|session| session.lock()).collect();
        DeliveryAudit::compute(&self.plan, sent, guards.iter().map(|session| &session.received))
    }
}
