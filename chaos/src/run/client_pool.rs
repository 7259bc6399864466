//! Starts and stops all clients of the `run` command.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use anyhow::anyhow;
use parking_lot::Mutex;
use rand::SeedableRng;
use rand::rngs::SmallRng;
use tokio::sync::watch;
use tokio::task::JoinSet;

use crate::cluster::ChaosCluster;
use crate::durable::workload::DurableWorkload;
use crate::history::{EventWatch, RunRecorder};
use crate::load::listener::PersistentSubscriber;
use crate::load::tenants;
use crate::load::{
    LoadContext, commands, delayed, event_sink, event_stream, rule, state_rule, value_observer, will_observer, wills,
};
use crate::run::clients::{self, ClientKind};
use crate::run::scenario::Scenario;
use crate::shared_groups::SharedGroupWorkload;

/// Connection slots beyond those that the regular clients need: for the crowd, and for connections of dead nodes.
const CONNECTION_HEADROOM: usize = 15;
/// How long the clients may take to stop.
const STOP_TIMEOUT: Duration = Duration::from_secs(90);
/// All wills have arrived once there has been no new one for this long.
const WILL_QUIET_PERIOD: Duration = Duration::from_secs(wills::MAX_WILL_DELAY_SECS as u64 + 3);
/// How long the event watchers get to receive the last event.
const LAST_EVENT_WAIT: Duration = Duration::from_secs(3);

/// The running clients of one run, with the signals that stop them.
pub struct ClientPool {
    pub context: LoadContext,
    durable: DurableWorkload,
    shared_groups: Option<SharedGroupWorkload>,
    workers: JoinSet<()>,
    listeners: JoinSet<()>,
    mqtt_watch: Arc<Mutex<EventWatch>>,
    event_streams: JoinSet<EventWatch>,
    stop_workers: watch::Sender<bool>,
    stop_listeners: watch::Sender<bool>,
    stop_event_streams: watch::Sender<bool>,
    storm_count: Arc<watch::Sender<u64>>,
    /// The numbers of queued messages and of operations at the last progress line.
    last_progress: Mutex<(u64, usize)>,
}

impl ClientPool {
    /// Returns the connection limit for a run: what all clients need, plus a little for the crowd.
    pub fn connection_limit(scenario: &Scenario) -> u64 {
        let plan = &scenario.streams.plan;
        // Half of the subscribers are offline until the other clients have left.
        let others = clients::required_connections(&scenario.clients, scenario.nodes, scenario.load_divisor);
        let subscribers_and_others = plan.subscribers.max(plan.subscribers / 2 + others);
        // Each node has a probe and a value observer. Two more listeners receive the wills and the events.
        let will_observers = if scenario.clients.contains(&ClientKind::Wills) { scenario.nodes } else { 0 };
        let observers = 2 * scenario.nodes + 2 + will_observers;
        let headroom = CONNECTION_HEADROOM.div_ceil(scenario.load_divisor);
        (subscribers_and_others + usize::from(plan.publishers) + observers + headroom) as u64
    }

    /// Starts all clients of `scenario`.
    ///
    /// # Errors
    /// Fails if a persistent subscriber cannot subscribe, or a shared group cannot be declared.
    pub async fn start(
        cluster: &ChaosCluster,
        scenario: &Scenario,
        seed: u64,
        recorder: &Arc<RunRecorder>,
    ) -> anyhow::Result<Self> {
        let mut rng = SmallRng::seed_from_u64(seed);
        let stop_workers = watch::channel(false).0;
        let stop_listeners = watch::channel(false).0;
        let stop_event_streams = watch::channel(false).0;
        let storm_count = Arc::new(watch::channel(0).0);
        let context = LoadContext {
            mqtt_ports: cluster.mqtt_ports(),
            api: cluster.api.clone(),
            load_divisor: scenario.load_divisor,
            active_nodes: Arc::new(AtomicUsize::new(cluster.size())),
            permanent_nodes: cluster.size(),
            recorder: Arc::clone(recorder),
            stop: stop_workers.subscribe(),
            storm_count: storm_count.subscribe(),
        };
        let durable_ports = Arc::from(&context.mqtt_ports[..cluster.size()]);
        let mut durable = DurableWorkload::new(scenario.streams.plan.clone(), durable_ports, &mut rng);
        durable.subscribe_all().await?;
        let mut event_streams = JoinSet::new();
        for node in 0..cluster.size() {
            event_streams.spawn(event_stream::follow(context.clone(), node, stop_event_streams.subscribe()));
        }
        let mqtt_watch = Arc::new(Mutex::new(EventWatch {
            name: "the subscriber of $events/#".into(),
            allows_duplicates: true,
            ..EventWatch::default()
        }));
        let mut listeners = start_listeners(&context, &stop_listeners, &mqtt_watch, &mut rng).await?;
        if scenario.clients.contains(&ClientKind::Wills) {
            for node in 0..cluster.size() {
                listeners.spawn(will_observer::run(context.clone(), node, stop_listeners.subscribe()));
            }
        }
        let shared_groups = if scenario.clients.contains(&ClientKind::Consumers) {
            Some(SharedGroupWorkload::start(cluster, &context, scenario.declares_shared_group, &mut rng).await?)
        } else {
            None
        };
        create_resources(cluster, &scenario.clients, &context, &stop_listeners, &mut listeners, &mut rng).await?;
        let workers = clients::start(&scenario.clients, &context, &mut rng);
        durable.start(scenario.streams.rate.into(), scenario.streams.max_in_flight.into(), &mut rng);
        let last_progress = Mutex::default();
        Ok(Self {
            context,
            durable,
            shared_groups,
            workers,
            listeners,
            mqtt_watch,
            event_streams,
            stop_workers,
            stop_listeners,
            stop_event_streams,
            storm_count,
            last_progress,
        })
    }

    /// Returns the counter whose increment triggers a reconnect storm.
    pub fn storm_count(&self) -> Arc<watch::Sender<u64>> {
        Arc::clone(&self.storm_count)
    }

    /// Prints a progress line to stderr once per `interval`. Never returns.
    pub async fn print_progress(&self, interval: Duration, duration: Duration, status: Arc<Mutex<String>>) {
        loop {
            tokio::time::sleep(interval).await;
            let now = self.context.recorder.now();
            let queued = self.durable.stats().acknowledged.load(Ordering::Relaxed);
            let (operations, findings) =
                self.context.recorder.read(|history| (history.operations.len(), history.findings.len()));
            let (queued_before, before) = std::mem::replace(&mut *self.last_progress.lock(), (queued, operations));
            let rate = |new: f64| new / interval.as_secs_f64();
            eprintln!(
                "chaos: {:3.0} %  {:.0} of {:.0} s  {:.0} operations/s, {:.0} messages queued/s, {findings} findings; {}",
                (now.as_secs_f64() / duration.as_secs_f64() * 100.0).min(99.0),
                now.as_secs_f64(),
                duration.as_secs_f64(),
                rate((operations - before) as f64),
                rate((queued - queued_before) as f64),
                status.lock()
            );
        }
    }

    /// Stops all clients except the readers of the HTTP event stream, which are returned.
    ///
    /// # Errors
    /// Fails if a client panics or does not stop in time.
    pub async fn finish(mut self) -> anyhow::Result<EventWatchers> {
        self.stop_workers.send_replace(true);
        // The groups drain while the other clients finish.
        let shared_groups = self.shared_groups.map(|workload| tokio::spawn(workload.finish()));
        join_with_timeout(&mut self.workers, STOP_TIMEOUT).await?;
        self.durable.finish(&self.context.recorder).await?;
        wait_for_last_wills(&self.context.recorder).await;
        rule::wait_for_last_alarms(&self.context.recorder).await;
        commands::wait_for_last_receipts(&self.context.recorder).await;
        delayed::finish(&self.context).await;
        state_rule::read_outputs(&self.context).await;
        if let Some(finishing) = shared_groups {
            finishing.await??;
        }
        self.stop_listeners.send_replace(true);
        join_with_timeout(&mut self.listeners, STOP_TIMEOUT).await?;
        let mqtt_watch = std::mem::take(&mut *self.mqtt_watch.lock());
        Ok(EventWatchers { mqtt_watch, event_streams: self.event_streams, stop: self.stop_event_streams })
    }
}

/// Creates the sinks, settings and users that these kinds of clients need, and starts the subscribers of their output.
async fn create_resources(
    cluster: &ChaosCluster,
    kinds: &[ClientKind],
    context: &LoadContext,
    stop: &watch::Sender<bool>,
    listeners: &mut JoinSet<()>,
    rng: &mut SmallRng,
) -> anyhow::Result<()> {
    if kinds.contains(&ClientKind::EventSink) {
        event_sink::create(cluster).await?;
    }
    if kinds.contains(&ClientKind::Rules) {
        state_rule::create(context).await?;
        listeners.spawn(rule::create(context, stop.subscribe(), SmallRng::from_rng(rng)).await?);
    }
    if kinds.contains(&ClientKind::Commands) {
        listeners.spawn(commands::enable_receipts(context, stop.subscribe(), SmallRng::from_rng(rng)).await?);
    }
    if kinds.contains(&ClientKind::Tenants) {
        tenants::create(context).await?;
    }
    if kinds.contains(&ClientKind::Delayed) {
        listeners.spawn(delayed::start_subscribers(context, stop.subscribe(), SmallRng::from_rng(rng)).await?);
    }
    Ok(())
}

/// Starts the subscribers that only observe: one for the retained values on each node, one for the wills, and one for
/// `$events/#`.
async fn start_listeners(
    context: &LoadContext,
    stop: &watch::Sender<bool>,
    mqtt_watch: &Arc<Mutex<EventWatch>>,
    rng: &mut SmallRng,
) -> anyhow::Result<JoinSet<()>> {
    let mut listeners = JoinSet::new();
    for node in 0..context.permanent_nodes {
        listeners.spawn(value_observer::run(context.clone(), node, stop.subscribe()));
    }
    let will_subscriber = PersistentSubscriber::start(context, "heir", "wills/#", 2, SmallRng::from_rng(rng)).await?;
    let recorder = Arc::clone(&context.recorder);
    listeners.spawn(will_subscriber.run(stop.subscribe(), move |message| {
        let token = String::from_utf8_lossy(&message.payload).into_owned();
        recorder.update(|history| history.will_arrivals.push(token));
    }));
    let watcher = PersistentSubscriber::start(context, "watcher", "$events/#", 1, SmallRng::from_rng(rng)).await?;
    let mqtt_watch = Arc::clone(mqtt_watch);
    listeners.spawn(
        watcher.run(stop.subscribe(), move |message| event_stream::record_mqtt_event(&mut mqtt_watch.lock(), message)),
    );
    Ok(listeners)
}

async fn wait_for_last_wills(recorder: &RunRecorder) {
    let mut before = usize::MAX;
    while recorder.read(|history| !history.wills.is_empty()) {
        let now = recorder.read(|history| history.will_arrivals.len());
        if now == before {
            return;
        }
        before = now;
        tokio::time::sleep(WILL_QUIET_PERIOD).await;
    }
}

async fn join_with_timeout(tasks: &mut JoinSet<()>, timeout: Duration) -> anyhow::Result<()> {
    let joining = async {
        while let Some(result) = tasks.join_next().await {
            result?;
        }
        Ok(())
    };
    let timed_out = |_| Err(anyhow!("a client did not stop within {timeout:?}"));
    tokio::time::timeout(timeout, joining).await.unwrap_or_else(timed_out)
}

/// The event watchers, which outlive the other clients so that they see the last event.
pub struct EventWatchers {
    mqtt_watch: EventWatch,
    event_streams: JoinSet<EventWatch>,
    stop: watch::Sender<bool>,
}

impl EventWatchers {
    /// Stops the watchers and returns what each of them received.
    pub async fn finish(mut self) -> anyhow::Result<Vec<EventWatch>> {
        tokio::time::sleep(LAST_EVENT_WAIT).await;
        self.stop.send_replace(true);
        let mut watches = vec![self.mqtt_watch];
        while let Some(watch) = self.event_streams.join_next().await {
            watches.push(watch?);
        }
        Ok(watches)
    }
}
