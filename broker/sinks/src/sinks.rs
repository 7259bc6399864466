//! All sinks of a cluster: enters them in the registry, and serves those that are assigned to this node.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use rollcall_access::registry::parsed;
use rollcall_cluster::{Refused, Supervisor, next_tick};
use rollcall_config::{self as config, Config};
use rollcall_core::listener::socket::reachable;
use rollcall_core::node::JoinedNode;
use rollcall_core::plugin::StatusFormat;
use rollcall_proto::message::Message;
use rollcall_state::roster::Roster;
use rollcall_state::roster::level::BRIDGES;
use rollcall_util::clock::wall_ms;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};
use tracing::Instrument as _;

use super::definition::Sink;
use super::entry::{Entry, SINKS};
use super::journal::Journal;
use super::placement::{self, Duty};
use super::progress::{self, StallDetector};
use super::seal::Seal;
use super::setup::Setup;
use super::worker::Stop;

/// How often a node checks which sinks there are, and which of them it has to serve.
const LOOK: Duration = Duration::from_millis(200);
/// How often it is stored how many messages wait for each sink.
const MEASURE: Duration = Duration::from_secs(2);
/// Before a sink that has stopped is started again.
const AGAIN: Duration = Duration::from_secs(1);
/// How long a sink that was changed or paused has to finish its requests, and to store how far it is.
const GRACE: Duration = Duration::from_secs(1);

pub struct Sinks {
    setup: Setup,
    pub seal: Seal,
}

#[derive(Debug, thiserror::Error)]
pub enum EnterError {
    #[error("{0}")]
    Invalid(String),
    #[error(transparent)]
    Refused(#[from] Refused),
}

/// The task of one sink. It ends when this is dropped.
struct Work {
    definition: Bytes,
    task: JoinHandle<()>,
    stop: watch::Sender<bool>,
}

impl Drop for Work {
    fn drop(&mut self) {
        self.task.abort();
    }
}

/// The URL at which others reach the HTTP interface.
pub fn url_of(http: &config::Http) -> String {
    let scheme = if http.tls.cert.is_some() { "https" } else { "http" };
    let own = || format!("{scheme}://{}", reachable(http.bind));
    http.url.as_ref().map_or_else(own, |url| url.trim_end_matches('/').to_owned())
}

impl Sinks {
    /// `status` is the format of sinks with the mode `status`.
    pub fn start(
        config: &Config,
        node: &JoinedNode<'_>,
        seal: Seal,
        status: Option<Arc<dyn StatusFormat>>,
    ) -> Arc<Self> {
        let sinks = Arc::new(Sinks { setup: Setup::new(config, node, url_of(&config.http), status), seal });
        sinks.supervisor().spawn("sink placement", placement::run(node.cluster.clone()));
        sinks.supervisor().spawn("sinks", sinks.clone().serve_all());
        sinks.supervisor().spawn("sink metrics", sinks.clone().measure());
        sinks
    }

    /// Whether this node leads the roster and is ready.
    pub fn leads(&self) -> bool {
        self.setup.cluster.leading().is_some() && self.setup.cluster.readiness().is_ok()
    }

    /// Creates or changes a sink, and returns whether it was there. It gets all messages that are published afterwards.
    ///
    /// # Errors
    /// [`EnterError`]
    pub async fn enter(&self, name: &str, sink: Sink) -> Result<bool, EnterError> {
        let cluster = &self.setup.cluster;
        let before = cluster.roster().entry(SINKS, name).cloned();
        // If its secrets cannot be decrypted, the whole sink has to be entered again.
        let sink = match before.as_ref().and_then(parsed::<Entry>).and_then(|known| self.seal.open(known.sink).ok()) {
            Some(known) => sink.with_hidden_of(&known),
            None => sink,
        };
        sink.check().and_then(|()| Entry::check_type(before.as_ref(), &sink)).map_err(EnterError::Invalid)?;
        self.setup.plan(name, &sink).map_err(EnterError::Invalid)?;
        if let Some(level) = sink.required_level() {
            self.require_level(level).await?;
        }
        let Some(entry) = Entry::replacing(before.as_ref(), sink, cluster.events().last().0, &self.seal) else {
            return Ok(true);
        };
        self.setup.subscribe(name, &entry.sink).await.map_err(Refused::from)?;
        self.store(name, before, &entry).await.map_err(EnterError::from)
    }

    /// # Errors
    /// [`Refused::Now`] while a node runs a version without bridges.
    pub async fn require_upgrade(&self) -> Result<(), Refused> {
        self.require_level(BRIDGES).await
    }

    async fn require_level(&self, level: u32) -> Result<(), Refused> {
        let older = || Refused::Now("a node of an earlier version does not know this yet: upgrade it first".into());
        self.setup.cluster.has_level(level).await.then_some(()).ok_or_else(older)
    }

    async fn store(&self, name: &str, before: Option<Bytes>, entry: &Entry) -> Result<bool, Refused> {
        let level = self.setup.cluster.roster().level();
        self.setup.cluster.exchange(SINKS, name, before, entry.to_value(&self.seal, level)).await
    }

    /// Sends one message to a stored sink.
    ///
    /// # Errors
    /// Why it did not arrive.
    pub async fn test(&self, name: &str, entry: Entry, message: Message) -> Result<(), String> {
        let sink = self.seal.open(entry.sink).map_err(|error| error.to_string())?;
        self.setup.test(name, &sink, message).await
    }

    pub(crate) fn supervisor(&self) -> &Supervisor {
        self.setup.cluster.supervisor()
    }

    fn definitions(&self) -> BTreeMap<String, Bytes> {
        let roster = self.setup.cluster.roster();
        roster.entries(SINKS, None).map(|(name, value)| (name.to_owned(), value.clone())).collect()
    }

    async fn serve_all(self: Arc<Self>) {
        let mut working = BTreeMap::<String, Work>::new();
        let mut pace = self.setup.cluster.replica().pace(LOOK);
        let mut known_level = 0;
        loop {
            // Where there are sinks, this node may have to take them over, or to stop them.
            let has_sinks = self.setup.cluster.roster().entries(SINKS, None).next().is_some();
            pace.next_look(has_sinks).await;
            let roster: Roster = self.setup.cluster.roster().clone();
            working.retain(|name, work| roster.entry(SINKS, name).is_some() && !work.task.is_finished());
            let level = roster.level();
            let has_level_risen = std::mem::replace(&mut known_level, level) < level;
            for (name, definition) in roster.entries(SINKS, None) {
                let duty = placement::duty(&self.setup.cluster, &roster, name, definition);
                if let Some(work) = working.get(name) {
                    // More of its secrets may be encrypted now. That is done when it starts again.
                    let needs_sealing = has_level_risen
                        && parsed::<Entry>(definition).is_some_and(|entry| self.seal.is_wanted(&entry.sink, level));
                    if duty != Duty::Serve || work.definition != definition || needs_sealing {
                        work.stop.send_replace(true);
                    }
                } else if duty != Duty::None {
                    working.insert(name.to_owned(), self.begin(name, definition, duty));
                }
            }
        }
    }

    fn begin(self: &Arc<Self>, name: &str, definition: &Bytes, duty: Duty) -> Work {
        let (ask, is_asked) = watch::channel(duty != Duty::Serve);
        let cluster = self.setup.cluster.clone();
        let stop = Stop { cluster, sink: name.to_owned(), definition: definition.clone(), is_asked };
        let task = tokio::spawn(self.clone().serve(stop).instrument(tracing::info_span!("sink", sink = name)));
        Work { definition: definition.clone(), task, stop: ask }
    }

    /// Serves a sink until it is asked to stop, and then passes it on if another node is to get it.
    async fn serve(self: Arc<Self>, mut stop: Stop) {
        let serving = self.serve_with_restarts(stop.clone());
        let overdue = async {
            stop.asked().await;
            sleep(GRACE).await;
        };
        tokio::select! {
            () = serving => {}
            () = overdue => {}
        }
        if let Err(error) = placement::complete_handover(&self.setup.cluster, &stop.sink).await {
            tracing::debug!(%error, "failed to hand a sink over");
        }
    }

    async fn serve_with_restarts(&self, mut stop: Stop) {
        while !*stop.is_asked.borrow() {
            if let Err(why) = self.try_to_serve(&stop.sink, stop.definition.clone(), stop.clone()).await {
                tracing::info!(%why, "this node has stopped sending to a sink");
            }
            let _ = timeout(AGAIN, stop.asked()).await;
        }
    }

    async fn try_to_serve(&self, name: &str, definition: Bytes, mut stop: Stop) -> Result<(), Refused> {
        let cluster = &self.setup.cluster;
        // An entry that cannot be read is left alone.
        let Some(entry) = parsed::<Entry>(&definition) else { return Ok(()) };
        let level = cluster.roster().level();
        if self.seal.is_wanted(&entry.sink, level) {
            // It was entered before there was a key. It is stored again, encrypted, and starts when that has changed
            // its entry.
            return self.store(name, Some(definition), &entry).await.map(drop);
        }
        if !entry.has_worker() {
            return Ok(());
        }
        let after = entry.sink.after.unwrap_or_else(|| cluster.events().last().0);
        let mut journal = Journal::open(cluster.clone(), name.to_owned(), after);
        let sink = self.seal.open(entry.sink).map_err(|error| error.to_string());
        match sink.and_then(|sink| Ok((self.setup.plan(name, &sink)?, sink))) {
            Ok((plan, sink)) => self.setup.serve(name, &sink, plan, journal, stop).await,
            Err(why) => {
                tracing::error!(sink = name, why, "a sink cannot be used");
                journal.position.fails(&why);
                journal.save().await?;
                stop.asked().await;
                Ok(())
            }
        }
    }

    /// Stores how much waits for each sink, also for those that do not run.
    async fn measure(self: Arc<Self>) {
        let mut detectors = BTreeMap::<String, StallDetector>::new();
        loop {
            next_tick(MEASURE).await;
            let mut earlier = std::mem::take(&mut detectors);
            for (name, definition) in self.definitions() {
                let Some(entry) = parsed::<Entry>(&definition) else { continue };
                let after = entry.sink.after.unwrap_or_default();
                let journal = Journal::open(self.setup.cluster.clone(), name.clone(), after);
                if let Some(mut depth) = progress::measure(&self.setup.cluster, &entry.sink, &journal).await {
                    if entry.has_worker() {
                        let mut detector = earlier.remove(&name).unwrap_or_default();
                        depth.stalled_since = detector.observe(&journal.position, &depth, wall_ms());
                        detectors.insert(name, detector);
                    }
                    // If this fails, the next round stores it.
                    let _ = journal.set_depth(depth).await;
                }
            }
        }
    }
}
