//! What the handlers need of the node.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use arc_swap::{ArcSwap, ArcSwapOption};
use metrics_exporter_prometheus::PrometheusHandle;
use rollcall_access::Directory;
use rollcall_cluster::Cluster;
use rollcall_config::{self as config, AccessDefault, Config, EventNode, Problems};
use rollcall_core::listener::transport::tls::Identity;
use rollcall_core::node::Node;
use rollcall_core::router::Router;
use rollcall_http::StaticFile;
use rollcall_outbound::SecretUrl;
use rollcall_sinks::pull::Pull;
use rollcall_sinks::seal::Seal;
use rollcall_sinks::{Sinks, url_of};
use tokio::sync::Semaphore;

use super::audit::journal::Journal;
use super::auth::credentials::Credentials;
use super::problem::Problem;
use super::reloader::Reloader;
use super::signin::provider::Provider;
use super::warnings::{self, Warning};

/// Streams of messages that one node has at the same time.
pub(super) const MOST_READERS: usize = 32;

/// What exists once the node has started.
struct NodeParts {
    cluster: Cluster,
    router: Arc<Router>,
    directory: Arc<Directory>,
    sinks: Arc<Sinks>,
    /// Each with the name of its listener.
    certificates: Vec<(String, Arc<Identity>)>,
}

/// Cheap to clone. HTTP is served before the node has opened its disk: until then the parts of the node are missing, and
/// handlers that need them answer 503.
#[derive(Clone)]
pub struct AdminState {
    node: Arc<OnceLock<NodeParts>>,
    /// The live page and the runbooks.
    pub(super) static_files: &'static [StaticFile],
    pub(super) metrics: PrometheusHandle,
    pub(super) credentials: Arc<ArcSwap<Credentials>>,
    /// Where people sign in, if that is configured.
    pub(super) provider: Arc<ArcSwapOption<Provider>>,
    /// What operators have changed through this node.
    pub(super) audit: Arc<Journal>,
    reloader: Arc<OnceLock<Arc<Reloader>>>,
    pub(super) max_followers: usize,
    /// One permit for each event stream that may still be opened.
    pub(super) followers: Arc<Semaphore>,
    /// One permit for each stream of messages that may still be opened.
    pub(super) readers: Arc<Semaphore>,
    /// One at a time: each keeps a copy of the whole state.
    pub(super) backups: Arc<Semaphore>,
    pub(super) event_node: EventNode,
    /// Bytes of the largest message that a session can keep.
    pub(super) max_message: u64,
    /// Warnings about the configuration in force.
    pub(super) warnings: Arc<ArcSwap<Vec<Warning>>>,
    /// `access.default`
    allows_by_default: Arc<AtomicBool>,
    /// Serves the consumers of sinks of the type `pull`.
    pub(super) pull: Arc<Pull>,
    /// `http.history`
    pub(super) history: Duration,
    /// `http.grafana_url`
    pub(super) grafana_url: Option<Arc<str>>,
    /// Serves requests that other nodes have relayed. They are not relayed again.
    pub(super) is_relayed: bool,
    /// `source` of CloudEvents: `events.source`, and the name of the cluster.
    pub(super) source: Arc<(Option<String>, String)>,
}

impl AdminState {
    /// # Errors
    /// If the API keys cannot be used.
    pub fn new(
        config: &Config,
        metrics: PrometheusHandle,
        static_files: &'static [StaticFile],
    ) -> Result<Self, Problems> {
        Ok(Self {
            node: Arc::default(),
            static_files,
            metrics,
            credentials: Arc::new(ArcSwap::from_pointee(Credentials::new(&config.http)?)),
            provider: Arc::new(ArcSwapOption::from_pointee(provider(&config.http))),
            audit: Journal::new(&config.node),
            reloader: Arc::default(),
            max_followers: config.http.max_followers,
            followers: Arc::new(Semaphore::new(config.http.max_followers)),
            readers: Arc::new(Semaphore::new(MOST_READERS)),
            backups: Arc::new(Semaphore::new(1)),
            event_node: config.events.node,
            max_message: config.inbox.max_bytes,
            warnings: Arc::new(ArcSwap::from_pointee(logged_warnings(config))),
            allows_by_default: Arc::new(AtomicBool::new(config.access.default == AccessDefault::Allow)),
            pull: Arc::new(Pull::new(config)),
            history: config.http.history,
            grafana_url: config
                .http
                .grafana_url
                .as_deref()
                .map(|url| SecretUrl::from(url).without_credentials().into()),
            is_relayed: false,
            source: Arc::new((config.events.source.clone(), config.cluster.name.clone())),
        })
    }

    /// Call it once, when the node has started.
    pub fn attach(&self, node: &Node, sinks: Arc<Sinks>) {
        self.node.get_or_init(|| NodeParts {
            cluster: node.cluster.clone(),
            router: node.router.clone(),
            directory: node.directory.clone(),
            certificates: node.certificates(),
            sinks,
        });
        self.audit.open();
    }

    /// From now on the configuration can be reloaded.
    pub fn attach_reloader(&self, reloader: Arc<Reloader>) {
        self.reloader.get_or_init(|| reloader);
    }

    /// Applies what may change while the node runs.
    ///
    /// # Errors
    /// If the API keys cannot be used; then nothing is changed.
    pub fn apply(&self, config: &Config) -> Result<(), Problems> {
        self.credentials.store(Arc::new(Credentials::new(&config.http)?));
        self.provider.store(provider(&config.http).map(Arc::new));
        self.warnings.store(Arc::new(logged_warnings(config)));
        self.allows_by_default.store(config.access.default == AccessDefault::Allow, Ordering::Relaxed);
        Ok(())
    }

    fn node(&self) -> Result<&NodeParts, Problem> {
        self.node.get().ok_or_else(Problem::starting)
    }

    /// # Errors
    /// While the node is starting.
    pub fn cluster(&self) -> Result<&Cluster, Problem> {
        self.node().map(|node| &node.cluster)
    }

    pub(super) fn router(&self) -> Result<&Arc<Router>, Problem> {
        self.node().map(|node| &node.router)
    }

    pub(super) fn seal(&self) -> Result<&Seal, Problem> {
        self.sinks().map(|sinks| &sinks.seal)
    }

    pub(super) fn sinks(&self) -> Result<&Arc<Sinks>, Problem> {
        self.node().map(|node| &node.sinks)
    }

    pub(super) fn directory(&self) -> Result<&Directory, Problem> {
        self.node().map(|node| &*node.directory)
    }

    /// Whether clients may do what no policy is about.
    pub(super) fn allows_by_default(&self) -> bool {
        self.allows_by_default.load(Ordering::Relaxed)
    }

    pub(super) fn reloader(&self) -> Result<&Arc<Reloader>, Problem> {
        self.reloader.get().ok_or_else(Problem::starting)
    }

    pub(super) fn certificates(&self) -> &[(String, Arc<Identity>)] {
        self.node.get().map_or(&[], |node| &node.certificates)
    }
}

fn provider(http: &config::Http) -> Option<Provider> {
    Provider::new(&http.oidc, &url_of(http))
}

fn logged_warnings(config: &Config) -> Vec<Warning> {
    let warnings = warnings::of_config(config);
    warnings.iter().for_each(|warning| tracing::warn!("{}", warning.text));
    warnings
}
