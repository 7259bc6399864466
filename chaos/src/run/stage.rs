//! All clients of a run, from their introduction to what they have to tell.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use rand::SeedableRng;
use rand::rngs::SmallRng;
use tokio::sync::watch;
use tokio::task::JoinSet;

use crate::cluster::Cluster;
use crate::durable::crew::Crew;
use crate::history::{Recorder, Watch};
use crate::load::listener::Listener;
use crate::load::{Scene, follower, stream, wills};
use crate::run::clients;
use crate::run::profile::Scenario;

/// Room that the limit leaves beside all clients but the crowd: for the crowd, and for slots of dead nodes.
const ROOM: usize = 15;
/// Until every worker has come to an end.
const FINISH: Duration = Duration::from_secs(90);
/// Until the last wills have come: nothing new for so long.
const WILLS_QUIET: Duration = Duration::from_secs(wills::LONGEST_DELAY as u64 + 3);
/// Until a reader of the log has the last event.
const LAST_EVENT: Duration = Duration::from_secs(3);

pub struct Stage {
    recorder: Arc<Recorder>,
    crew: Crew,
    workers: JoinSet<()>,
    listeners: JoinSet<()>,
    mqtt: Arc<Mutex<Watch>>,
    streams: JoinSet<Watch>,
    over: watch::Sender<bool>,
    listened: watch::Sender<bool>,
    followed: watch::Sender<bool>,
    storm: Arc<watch::Sender<u64>>,
    nodes: Arc<AtomicUsize>,
    /// How many operations each counter had seen.
    told: Mutex<(u64, usize)>,
}

impl Stage {
    /// The limit of connections of a run: what all clients need, and a little for the crowd.
    pub fn limit(scenario: &Scenario) -> u64 {
        let plan = &scenario.streams.plan;
        // Half of the subscribers are offline until the other clients have left.
        let others = clients::connections(&scenario.clients, scenario.nodes);
        let subscribers_and_others = plan.subscribers.max(plan.subscribers / 2 + others);
        // Each node has a probe and a follower. Two more listeners receive the wills and the events.
        let observers = 2 * scenario.nodes + 2;
        (subscribers_and_others + usize::from(plan.publishers) + observers + ROOM) as u64
    }

    /// # Errors
    /// A client could not begin.
    pub async fn open(
        cluster: &Cluster,
        scenario: &Scenario,
        seed: u64,
        recorder: &Arc<Recorder>,
    ) -> Result<Self, String> {
        let mut rng = SmallRng::seed_from_u64(seed);
        let over = watch::channel(false).0;
        let listened = watch::channel(false).0;
        let followed = watch::channel(false).0;
        let storm = Arc::new(watch::channel(0).0);
        let ports = cluster.mqtt_ports();
        let http = cluster.http_ports();
        let over_seen = over.subscribe();
        let storm_seen = storm.subscribe();
        let nodes = Arc::new(AtomicUsize::new(cluster.size()));
        let there = Arc::clone(&nodes);
        let size = cluster.size();
        let recorder_of_all = Arc::clone(recorder);
        let scene =
            Scene { ports, http, nodes: there, size, recorder: recorder_of_all, over: over_seen, storm: storm_seen };
        let crew_ports = Arc::from(&scene.ports[..cluster.size()]);
        let mut crew = Crew::new(scenario.streams.plan.clone(), crew_ports, &mut rng);
        crew.introduce().await?;
        let mut streams = JoinSet::new();
        for node in 0..cluster.size() {
            streams.spawn(stream::follow(scene.clone(), node, followed.subscribe()));
        }
        let mqtt = Arc::new(Mutex::new(Watch {
            name: "the subscriber of $events/#".into(),
            repeats: true,
            ..Watch::default()
        }));
        let listeners = listeners(&scene, &listened, &mqtt, &mut rng).await?;
        let workers = clients::start(&scenario.clients, &scene, &mut rng);
        crew.start(scenario.streams.rate.into(), scenario.streams.max_in_flight.into(), &mut rng);
        let recorder = Arc::clone(recorder);
        let told = Mutex::default();
        Ok(Self { recorder, crew, workers, listeners, mqtt, streams, over, listened, followed, storm, nodes, told })
    }

    pub fn storm(&self) -> Arc<watch::Sender<u64>> {
        Arc::clone(&self.storm)
    }

    /// How many of the nodes clients go to: not to the last one while it is not there.
    pub fn nodes(&self) -> Arc<AtomicUsize> {
        Arc::clone(&self.nodes)
    }

    /// Tells on stderr how far the run is; never ends by itself.
    pub async fn tell(&self, every: Duration, time: Duration, current: Arc<Mutex<String>>) {
        loop {
            tokio::time::sleep(every).await;
            let now = self.recorder.now();
            let queued = self.crew.tally().acknowledged.load(Ordering::Relaxed);
            let (operations, findings) =
                self.recorder.look(|history| (history.operations.len(), history.findings.len()));
            let (queued_before, before) = std::mem::replace(&mut *self.told.lock(), (queued, operations));
            let rate = |new: f64| new / every.as_secs_f64();
            eprintln!(
                "chaos: {:3.0} %  {:.0} of {:.0} s  {:.0} operations/s, {:.0} messages queued/s, {findings} findings; {}",
                (now.as_secs_f64() / time.as_secs_f64() * 100.0).min(99.0),
                now.as_secs_f64(),
                time.as_secs_f64(),
                rate((operations - before) as f64),
                rate((queued - queued_before) as f64),
                current.lock()
            );
        }
    }

    /// Ends all clients but the readers of the log.
    ///
    /// # Errors
    /// A client panicked or does not come to an end.
    pub async fn finish(mut self) -> Result<Watching, String> {
        self.over.send_replace(true);
        joined(&mut self.workers, FINISH).await?;
        self.crew.finish(&self.recorder).await?;
        last_wills(&self.recorder).await;
        self.listened.send_replace(true);
        joined(&mut self.listeners, FINISH).await?;
        let mqtt = std::mem::take(&mut *self.mqtt.lock());
        Ok(Watching { mqtt, streams: self.streams, over: self.followed })
    }
}

async fn listeners(
    scene: &Scene,
    over: &watch::Sender<bool>,
    mqtt: &Arc<Mutex<Watch>>,
    rng: &mut SmallRng,
) -> Result<JoinSet<()>, String> {
    let mut listeners = JoinSet::new();
    for node in 0..scene.size {
        listeners.spawn(follower::follow(scene.clone(), node, over.subscribe()));
    }
    let heirs = Listener::start(scene, "heir", "wills/#", 2, SmallRng::from_rng(rng)).await?;
    let recorder = Arc::clone(&scene.recorder);
    listeners.spawn(heirs.run(over.subscribe(), move |message| {
        let token = String::from_utf8_lossy(&message.payload).into_owned();
        recorder.add(|history| history.will_arrivals.push(token));
    }));
    let watcher = Listener::start(scene, "watcher", "$events/#", 1, SmallRng::from_rng(rng)).await?;
    let mqtt = Arc::clone(mqtt);
    listeners.spawn(watcher.run(over.subscribe(), move |message| stream::take(&mut mqtt.lock(), message)));
    Ok(listeners)
}

async fn last_wills(recorder: &Recorder) {
    let mut before = usize::MAX;
    loop {
        let now = recorder.look(|history| history.will_arrivals.len());
        if now == before {
            return;
        }
        before = now;
        tokio::time::sleep(WILLS_QUIET).await;
    }
}

async fn joined(all: &mut JoinSet<()>, limit: Duration) -> Result<(), String> {
    let joining = async {
        while let Some(ended) = all.join_next().await {
            ended.map_err(|error| error.to_string())?;
        }
        Ok(())
    };
    let late = |_| Err(format!("a client has not come to an end within {limit:?}"));
    tokio::time::timeout(limit, joining).await.unwrap_or_else(late)
}

/// The readers of the log, which see the last event too.
pub struct Watching {
    mqtt: Watch,
    streams: JoinSet<Watch>,
    over: watch::Sender<bool>,
}

impl Watching {
    pub async fn finish(mut self) -> Result<Vec<Watch>, String> {
        tokio::time::sleep(LAST_EVENT).await;
        self.over.send_replace(true);
        let mut all = vec![self.mqtt];
        while let Some(watch) = self.streams.join_next().await {
            all.push(watch.map_err(|error| error.to_string())?);
        }
        Ok(all)
    }
}
