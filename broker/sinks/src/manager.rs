//! All sinks of a cluster: enters them in the registry, and serves those that are assigned to this node.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use rollcall_access::registry::parse_value;
use rollcall_cluster::{OperationError, Supervisor, next_tick};
use rollcall_config::{self as config, Config};
use rollcall_core::listener::socket::reachable_address;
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
use super::entry::{SinkEntry, SINKS_SECTION};
use super::journal::SinkJournal;
use super::placement::{self, SinkDuty};
use super::progress::{self, StallDetector};
use super::cipher::SecretCipher;
use super::setup::SinkFactory;
use super::worker::StopSignal;

/// How often a node checks which sinks there are, and which of them it has to serve.
const RECONCILE_INTERVAL: Duration = Duration::from_millis(200);
/// How often it is stored how many messages wait for each sink.
const MEASURE_INTERVAL: Duration = Duration::from_secs(2);
/// Before a sink that has stopped is started again.
const RESTART_DELAY: Duration = Duration::from_secs(1);
/// How long a sink that was changed or paused has to finish its requests, and to store how far it is.
const STOP_GRACE_PERIOD: Duration = Duration::from_secs(1);

pub struct SinkManager {
    factory: SinkFactory,
    pub cipher: SecretCipher,
}

#[derive(Debug, thiserror::Error)]
pub enum PutSinkError {
    #[error("{0}")]
    Invalid(String),
    #[error(transparent)]
    Refused(#[from] OperationError),
}

/// The task of one sink. It ends when this is dropped.
struct SinkTask {
    definition: Bytes,
    task: JoinHandle<()>,
    stop: watch::Sender<bool>,
}

impl Drop for SinkTask {
    fn drop(&mut self) {
        self.task.abort();
    }
}

/// The URL at which others reach the HTTP interface.
pub fn http_base_url(http: &config::HttpSection) -> String {
    let scheme = if http.tls.cert.is_some() { "https" } else { "http" };
    let own = || format!("{scheme}://{}", reachable_address(http.bind));
    http.url.as_ref().map_or_else(own, |url| url.trim_end_matches('/').to_owned())
}

impl SinkManager {
    /// `status` is the format of sinks with the mode `status`.
    pub fn start(
        config: &Config,
        node: &JoinedNode<'_>,
        cipher: SecretCipher,
        status: Option<Arc<dyn StatusFormat>>,
    ) -> Arc<Self> {
        let sinks = Arc::new(SinkManager { factory: SinkFactory::new(config, node, http_base_url(&config.http), status), cipher });
        sinks.supervisor().spawn("sink placement", placement::run(node.cluster.clone()));
        sinks.supervisor().spawn("sinks", sinks.clone().reconcile_tasks());
        sinks.supervisor().spawn("sink metrics", sinks.clone().measure_backlogs());
        sinks
    }

    /// Whether this node leads the roster and is ready.
    pub fn is_ready_leader(&self) -> bool {
        self.factory.cluster.leader_term().is_some() && self.factory.cluster.readiness().is_ok()
    }

    /// Creates or changes a sink, and returns whether it was there. It gets all messages that are published afterwards.
    ///
    /// # Errors
    /// [`PutSinkError`]
    pub async fn put(&self, name: &str, sink: Sink) -> Result<bool, PutSinkError> {
        let cluster = &self.factory.cluster;
        let before = cluster.roster().registry_entry(SINKS_SECTION, name).cloned();
        // If its secrets cannot be decrypted, the whole sink has to be entered again.
        let sink = match before.as_ref().and_then(parse_value::<SinkEntry>).and_then(|known| self.cipher.decrypt(known.sink).ok()) {
            Some(known) => sink.with_secrets_from(&known),
            None => sink,
        };
        sink.check().and_then(|()| SinkEntry::check_type_change(before.as_ref(), &sink)).map_err(PutSinkError::Invalid)?;
        self.factory.plan(name, &sink).map_err(PutSinkError::Invalid)?;
        if let Some(level) = sink.required_level() {
            self.require_level(level).await?;
        }
        let Some(entry) = SinkEntry::for_update(before.as_ref(), sink, cluster.events().last().0, &self.cipher) else {
            return Ok(true);
        };
        self.factory.subscribe(name, &entry.sink).await.map_err(OperationError::from)?;
        self.store(name, before, &entry).await.map_err(PutSinkError::from)
    }

    /// # Errors
    /// [`Refused::Rejected`] while a node runs a version without bridges.
    pub async fn require_bridge_support(&self) -> Result<(), OperationError> {
        self.require_level(BRIDGES).await
    }

    async fn require_level(&self, level: u32) -> Result<(), OperationError> {
        let older = || OperationError::Rejected("a node of an earlier version does not know this yet: upgrade it first".into());
        self.factory.cluster.wait_for_level(level).await.then_some(()).ok_or_else(older)
    }

    async fn store(&self, name: &str, before: Option<Bytes>, entry: &SinkEntry) -> Result<bool, OperationError> {
        let level = self.factory.cluster.roster().level();
        self.factory.cluster.compare_and_swap(SINKS_SECTION, name, before, entry.to_value(&self.cipher, level)).await
    }

    /// Sends one message to a stored sink.
    ///
    /// # Errors
    /// Why it did not arrive.
    pub async fn test(&self, name: &str, entry: SinkEntry, message: Message) -> Result<(), String> {
        let sink = self.cipher.decrypt(entry.sink).map_err(|error| error.to_string())?;
        self.factory.test(name, &sink, message).await
    }

    pub(crate) fn supervisor(&self) -> &Supervisor {
        self.factory.cluster.supervisor()
    }

    fn definitions(&self) -> BTreeMap<String, Bytes> {
        let roster = self.factory.cluster.roster();
        roster.registry_entries(SINKS_SECTION, None).map(|(name, value)| (name.to_owned(), value.clone())).collect()
    }

    async fn reconcile_tasks(self: Arc<Self>) {
        let mut tasks = BTreeMap::<String, SinkTask>::new();
        let mut pace = self.factory.cluster.replica().ticker(RECONCILE_INTERVAL);
        let mut known_level = 0;
        loop {
            // Where there are sinks, this node may have to take them over, or to stop them.
            let has_sinks = self.factory.cluster.roster().registry_entries(SINKS_SECTION, None).next().is_some();
            pace.tick(has_sinks).await;
            let roster: Roster = self.factory.cluster.roster().clone();
            tasks.retain(|name, running| roster.registry_entry(SINKS_SECTION, name).is_some() && !running.task.is_finished());
            let level = roster.level();
            let has_level_risen = std::mem::replace(&mut known_level, level) < level;
            for (name, definition) in roster.registry_entries(SINKS_SECTION, None) {
                let duty = placement::local_duty(&self.factory.cluster, &roster, name, definition);
                if let Some(running) = tasks.get(name) {
                    // More of its secrets may be encrypted now. That is done when it starts again.
                    let needs_encryption = has_level_risen
                        && parse_value::<SinkEntry>(definition).is_some_and(|entry| self.cipher.needs_encryption(&entry.sink, level));
                    if duty != SinkDuty::Serve || running.definition != definition || needs_encryption {
                        running.stop.send_replace(true);
                    }
                } else if duty != SinkDuty::None {
                    tasks.insert(name.to_owned(), self.spawn_task(name, definition, duty));
                }
            }
        }
    }

    fn spawn_task(self: &Arc<Self>, name: &str, definition: &Bytes, duty: SinkDuty) -> SinkTask {
        let (stop_sender, is_requested) = watch::channel(duty != SinkDuty::Serve);
        let cluster = self.factory.cluster.clone();
        let stop = StopSignal { cluster, sink: name.to_owned(), definition: definition.clone(), is_requested };
        let task = tokio::spawn(self.clone().serve(stop).instrument(tracing::info_span!("sink", sink = name)));
        SinkTask { definition: definition.clone(), task, stop: stop_sender }
    }

    /// Serves a sink until it is asked to stop, and then passes it on if another node is to get it.
    async fn serve(self: Arc<Self>, mut stop: StopSignal) {
        let serving = self.serve_with_restarts(stop.clone());
        let overdue = async {
            stop.requested().await;
            sleep(STOP_GRACE_PERIOD).await;
        };
        tokio::select! {
            () = serving => {}
            () = overdue => {}
        }
        if let Err(error) = placement::complete_handover(&self.factory.cluster, &stop.sink).await {
            tracing::debug!(%error, "failed to hand a sink over");
        }
    }

    async fn serve_with_restarts(&self, mut stop: StopSignal) {
        while !*stop.is_requested.borrow() {
            if let Err(reason) = self.try_to_serve(&stop.sink, stop.definition.clone(), stop.clone()).await {
                tracing::info!(%reason, "this node has stopped sending to a sink");
            }
            let _ = timeout(RESTART_DELAY, stop.requested()).await;
        }
    }

    async fn try_to_serve(&self, name: &str, definition: Bytes, mut stop: StopSignal) -> Result<(), OperationError> {
        let cluster = &self.factory.cluster;
        // An entry that cannot be read is left alone.
        let Some(entry) = parse_value::<SinkEntry>(&definition) else { return Ok(()) };
        let level = cluster.roster().level();
        if self.cipher.needs_encryption(&entry.sink, level) {
            // It was entered before there was a key. It is stored again, encrypted, and starts when that has changed
            // its entry.
            return self.store(name, Some(definition), &entry).await.map(drop);
        }
        if !entry.has_worker() {
            return Ok(());
        }
        let after = entry.sink.after.unwrap_or_else(|| cluster.events().last().0);
        let mut journal = SinkJournal::open(cluster.clone(), name.to_owned(), after);
        let sink = self.cipher.decrypt(entry.sink).map_err(|error| error.to_string());
        match sink.and_then(|sink| Ok((self.factory.plan(name, &sink)?, sink))) {
            Ok((plan, sink)) => self.factory.serve(name, &sink, plan, journal, stop).await,
            Err(reason) => {
                tracing::error!(sink = name, reason, "a sink cannot be used");
                journal.position.record_failure(&reason);
                journal.save().await?;
                stop.requested().await;
                Ok(())
            }
        }
    }

    /// Stores how much waits for each sink, also for those that do not run.
    async fn measure_backlogs(self: Arc<Self>) {
        let mut detectors = BTreeMap::<String, StallDetector>::new();
        loop {
            next_tick(MEASURE_INTERVAL).await;
            let mut earlier = std::mem::take(&mut detectors);
            for (name, definition) in self.definitions() {
                let Some(entry) = parse_value::<SinkEntry>(&definition) else { continue };
                let after = entry.sink.after.unwrap_or_default();
                let journal = SinkJournal::open(self.factory.cluster.clone(), name.clone(), after);
                if let Some(mut depth) = progress::measure_backlog(&self.factory.cluster, &entry.sink, &journal).await {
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
