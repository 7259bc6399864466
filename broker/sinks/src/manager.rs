//! Stores sink definitions in the registry, and runs the sinks that are assigned to this node.

mod update;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use rollcall_access::registry::parse_value;
use rollcall_cluster::{Cluster, OperationError, Supervisor, next_tick};
use rollcall_config::{self as config, Config};
use rollcall_core::listener::socket::reachable_address;
use rollcall_core::node::BrokerNode;
use rollcall_core::plugin::StatusFormat;
use rollcall_proto::message::Message;
use rollcall_state::roster::Roster;
use rollcall_util::clock::wall_ms;
use rollcall_util::retry::wait_until;
use rollcall_util::watch::WatchExt as _;
use serde::Serialize;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};
use tracing::Instrument as _;
use utoipa::ToSchema;

use super::cipher::SecretCipher;
use super::definition::SinkDefinition;
use super::entry::{SINKS_SECTION, SinkEntry};
use super::journal::SinkJournal;
use super::placement::{self, SinkDuty};
use super::progress::{self, StallDetector};
use super::setup::{InvalidSinkError, SinkFactory, SinkTestError};
use super::worker::StopSignal;
use crate::destination::CheckFinding;
pub use update::{PutSinkError, SavedSink, SinkUpdate};

/// How often a node compares its running sinks with the registry.
const RECONCILE_INTERVAL: Duration = Duration::from_millis(200);
/// How often the backlog of each sink is measured and stored.
const MEASURE_INTERVAL: Duration = Duration::from_secs(2);
/// The delay before a sink that has stopped is restarted.
const RESTART_DELAY: Duration = Duration::from_secs(1);
/// How long a changed or paused sink may take to finish its requests and store its position.
const STOP_GRACE_PERIOD: Duration = Duration::from_secs(1);

/// Creates, updates and tests sinks, and runs those that are assigned to this node.
pub struct SinkManager {
    factory: SinkFactory,
    pub cipher: SecretCipher,
    /// How the sinks differ from `sinks.file`, if this node has the active copy.
    pub(crate) file_differences: Mutex<Vec<String>>,
}

/// The result of connecting to a sink's destination.
#[derive(Debug, Serialize, ToSchema)]
pub struct SinkCheck {
    /// Whether the check has found nothing wrong.
    ok: bool,
    /// Whether it has also shown that a delivery would be accepted.
    verified: bool,
    /// What was verified, what could not be, or why the check failed.
    detail: String,
}

/// The task that runs one sink. Dropping this aborts it.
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

/// Returns the base URL at which others reach this node's HTTP API.
pub fn http_base_url(http: &config::HttpSection) -> String {
    let scheme = if http.tls.cert.is_some() { "https" } else { "http" };
    let own = || format!("{scheme}://{}", reachable_address(http.bind));
    http.url.as_ref().map_or_else(own, |url| url.trim_end_matches('/').to_owned())
}

impl SinkManager {
    /// Creates the manager and spawns its background tasks. `status` formats the events of sinks with the mode
    /// `status`.
    pub fn start(
        config: &Config,
        node: &BrokerNode,
        cipher: SecretCipher,
        status: Option<Arc<dyn StatusFormat>>,
    ) -> Arc<Self> {
        let sinks = Arc::new(SinkManager {
            factory: SinkFactory::new(config, node, http_base_url(&config.http), status),
            cipher,
            file_differences: Mutex::default(),
        });
        node.router.set_session_filters(sinks.factory.conditions.clone());
        sinks.supervisor().spawn("sink placement", placement::run(node.cluster.clone()));
        sinks.supervisor().spawn("sinks", sinks.clone().reconcile_tasks());
        sinks.supervisor().spawn("sink metrics", sinks.clone().measure_backlogs());
        sinks
    }

    /// Returns whether this node leads the roster and is ready.
    pub fn is_ready_leader(&self) -> bool {
        self.factory.cluster.status().leader_term().is_some() && self.factory.cluster.lifecycle().readiness().is_ok()
    }

    /// Connects to the destination of a definition that [`Self::put`] would accept, and stores nothing.
    ///
    /// # Errors
    /// Fails if the definition is invalid. A failure to connect is a result, not an error.
    pub async fn check_connection(
        &self,
        name: &str,
        definition: SinkDefinition,
    ) -> Result<SinkCheck, InvalidSinkError> {
        let before = self.factory.cluster.roster().registry().get(SINKS_SECTION, name).cloned();
        let (_, sink) = self.validate_update(before.as_ref(), definition)?;
        let prepared = self.factory.prepare(name, &sink)?;
        let span = tracing::info_span!("sink_check", sink = name);
        Ok(match self.factory.check_connection(prepared).instrument(span).await {
            Ok(CheckFinding::Verified(detail)) => SinkCheck { ok: true, verified: true, detail },
            Ok(CheckFinding::Unverified(detail)) => SinkCheck { ok: true, verified: false, detail },
            Err(outcome) => {
                SinkCheck { ok: false, verified: false, detail: outcome.error().unwrap_or_default().to_owned() }
            }
        })
    }

    /// Encrypts and writes a sink's entry if the registry still has `before`. Returns whether an entry existed.
    async fn store_entry(&self, name: &str, before: Option<Bytes>, entry: &SinkEntry) -> Result<bool, OperationError> {
        self.factory
            .cluster
            .registry()
            .compare_and_swap(SINKS_SECTION, name, before, entry.to_value(&self.cipher))
            .await
    }

    /// Sends one test message to a stored sink.
    ///
    /// # Errors
    /// Returns why the message was not delivered.
    pub async fn test(&self, name: &str, entry: SinkEntry, message: Message) -> Result<(), SinkTestError> {
        let sink = entry.decrypt(&self.cipher).map_err(InvalidSinkError::from)?;
        self.factory.test(name, &sink, message).instrument(tracing::info_span!("sink_test", sink = name)).await
    }

    pub(crate) fn cluster(&self) -> &Cluster {
        &self.factory.cluster
    }

    pub(crate) fn supervisor(&self) -> &Supervisor {
        self.factory.cluster.supervisor()
    }

    pub(crate) fn definitions(&self) -> BTreeMap<String, Bytes> {
        let roster = self.factory.cluster.roster();
        roster.registry().entries(SINKS_SECTION, None).map(|(name, value)| (name.to_owned(), value.clone())).collect()
    }

    /// Starts and stops sink tasks to match the definitions and assignments in the registry.
    async fn reconcile_tasks(self: Arc<Self>) {
        let mut tasks = BTreeMap::<String, SinkTask>::new();
        let mut ticker = self.factory.cluster.replica().ticker(RECONCILE_INTERVAL);
        loop {
            // While there are sinks, this node may have to start or stop one at any time.
            let has_sinks = || placement::has_entries(&self.factory.cluster, SINKS_SECTION);
            ticker.tick(has_sinks()).await;
            if tasks.is_empty() && !has_sinks() {
                continue;
            }
            let roster: Roster = self.factory.cluster.roster().clone();
            tasks.retain(|name, running| {
                roster.registry().get(SINKS_SECTION, name).is_some() && !running.task.is_finished()
            });
            for (name, definition) in roster.registry().entries(SINKS_SECTION, None) {
                let duty = placement::local_duty(&self.factory.cluster, &roster, name, definition);
                if let Some(running) = tasks.get(name) {
                    if duty != SinkDuty::Serve || running.definition != definition {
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
        // The worker, the bridge's connector, the Kafka threads and the PostgreSQL socket all inherit this span.
        let span = tracing::info_span!("sink", sink = name);
        let task = tokio::spawn(self.clone().serve(stop).instrument(span));
        SinkTask { definition: definition.clone(), task, stop: stop_sender }
    }

    /// Serves a sink until it is asked to stop, and then hands it over if it is moving to another node.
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
            tracing::debug!(%error, "failed to hand over sink");
        }
    }

    async fn serve_with_restarts(&self, mut stop: StopSignal) {
        while !stop.is_requested.get() {
            if let Err(error) = self.try_to_serve(&stop.sink, stop.definition.clone(), stop.clone()).await {
                tracing::info!(%error, "sink worker stopped");
            }
            let _ = timeout(RESTART_DELAY, stop.requested()).await;
        }
    }

    /// Encrypts an entry that was stored without a key or with the previous one, which restarts its sink. Returns whether it did.
    pub(crate) async fn encrypt_stored_entry(
        &self,
        name: &str,
        stored: Bytes,
        entry: &SinkEntry,
    ) -> Result<bool, OperationError> {
        if !self.cipher.needs_encryption(entry.definition()) {
            return Ok(false);
        }
        self.store_entry(name, Some(stored), entry).await
    }

    /// Runs a sink's worker once. A sink that cannot be prepared is marked as failing until it is stopped.
    async fn try_to_serve(&self, name: &str, definition: Bytes, mut stop: StopSignal) -> Result<(), OperationError> {
        let cluster = &self.factory.cluster;
        // An entry that cannot be read is left alone.
        let Some(entry) = parse_value::<SinkEntry>(&definition) else { return Ok(()) };
        if self.encrypt_stored_entry(name, definition, &entry).await? {
            return Ok(());
        }
        if !entry.has_worker() {
            return Ok(());
        }
        let after = entry.sink().after.unwrap_or_else(|| cluster.events().last().0);
        let mut journal = SinkJournal::open(cluster.clone(), name.to_owned(), after);
        let sink = entry.decrypt(&self.cipher).map_err(InvalidSinkError::from);
        match sink.and_then(|sink| Ok((self.factory.prepare(name, &sink)?, sink))) {
            Ok((plan, sink)) => self.factory.serve(name, &sink, plan, journal, stop).await,
            Err(error) => {
                tracing::error!(sink = name, %error, "failed to start sink");
                journal.position.record_failure(&error.to_string());
                journal.save().await?;
                let lacks_key = matches!(error, InvalidSinkError::Decryption(_));
                tokio::select! {
                    () = stop.requested() => {}
                    () = wait_until(RESTART_DELAY, || entry.decrypt(&self.cipher).is_ok()), if lacks_key => {}
                }
                Ok(())
            }
        }
    }

    /// Periodically stores the backlog depth and the matches of each sink, including sinks that are not running.
    async fn measure_backlogs(self: Arc<Self>) {
        let mut detectors = BTreeMap::<String, StallDetector>::new();
        loop {
            next_tick(MEASURE_INTERVAL).await;
            let definitions = self.definitions();
            self.factory.conditions.store_counts(&definitions).await;
            let mut earlier = std::mem::take(&mut detectors);
            for (name, definition) in definitions {
                let Some(entry) = parse_value::<SinkEntry>(&definition) else { continue };
                let after = entry.sink().after.unwrap_or_default();
                let journal = SinkJournal::open(self.factory.cluster.clone(), name.clone(), after);
                if let Some(mut depth) = progress::measure_backlog(&self.factory.cluster, entry.sink(), &journal).await
                {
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
