//! The state that all admin API handlers share.

use std::borrow::Borrow;
use std::ops::Deref;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use arc_swap::{ArcSwap, ArcSwapOption};
use metrics_exporter_prometheus::PrometheusHandle;
use rollcall_access::{AccessDirectory, AuthenticationBackends, AuthenticationOutage};
use rollcall_cluster::Cluster;
use rollcall_config::{self as config, AccessDefault, Config, ConfigErrors, EventNodeFormat};
use rollcall_core::listener::transport::tls::TlsIdentity;
use rollcall_core::monitoring::NodeMonitoring;
use rollcall_core::node::BrokerNode;
use rollcall_core::router::Router;
use rollcall_outbound::SecretUrl;
use rollcall_sinks::cipher::SecretCipher;
use rollcall_sinks::pull::PullService;
use rollcall_sinks::{SinkManager, http_base_url};
use tokio::sync::Semaphore;

use super::audit::journal::AuditJournal;
use super::auth::credentials::AdminCredentials;
use super::presence::PresenceQueries;
use super::problem::Problem;
use super::registry::access_settings::AccessSettings;
use super::reloader::ConfigReloader;
use super::signin::oidc::OidcProvider;
use super::warnings::monitor::{MonitorFindings, run_health_monitor};
use super::warnings::{self, ClusterWarning};
use crate::http::StaticFile;

/// The maximum number of HTTP streams of MQTT messages that one node serves at the same time.
pub(super) const MAX_MESSAGE_STREAMS: usize = 32;

/// The broker components that admin API handlers use, which exist only once the node has started.
struct StartedNodeComponents {
    cluster: Cluster,
    router: Arc<Router>,
    monitoring: Arc<NodeMonitoring>,
    directory: Arc<AccessDirectory>,
    authenticators: Arc<AuthenticationBackends>,
    sinks: Arc<SinkManager>,
    /// The TLS certificates, each with the name of its listener.
    certificates: Vec<(String, Arc<TlsIdentity>)>,
}

/// The state that all admin API handlers share: the running node, the credentials and the configuration. Cheap to
/// clone.
///
/// HTTP is served before the node has opened its data directory. Until [`Self::attach`] is called, handlers that need
/// the node respond with 503.
#[derive(Clone)]
pub struct AdminState {
    /// A trait object, so that the compiler need not look inside. Axum makes it prove thousands of times that the state is `Send`
    /// and `Sync`, and each proof would visit every type of the node, which adds half to this crate's build time.
    shared: Arc<dyn Borrow<SharedAdminState> + Send + Sync>,
    /// Whether this state serves requests that other nodes have relayed. These are never relayed again.
    pub(super) is_relayed: bool,
}

impl Deref for AdminState {
    type Target = SharedAdminState;

    fn deref(&self) -> &SharedAdminState {
        (*self.shared).borrow()
    }
}

/// What all clones of an [`AdminState`] share.
pub struct SharedAdminState {
    node: OnceLock<StartedNodeComponents>,
    /// The web UI and the runbooks.
    pub(super) static_files: &'static [StaticFile],
    pub(super) metrics: PrometheusHandle,
    pub(super) credentials: ArcSwap<AdminCredentials>,
    /// The OpenID Connect provider, if one is configured.
    pub(super) oidc_provider: ArcSwapOption<OidcProvider>,
    /// The audit entries of the requests that this node received.
    pub(super) audit_journal: Arc<AuditJournal>,
    reloader: OnceLock<Arc<ConfigReloader>>,
    pub(super) max_event_streams: usize,
    /// One permit for each event stream that may still be opened.
    pub(super) event_stream_permits: Arc<Semaphore>,
    /// One permit for each message stream that may still be opened.
    pub(super) message_stream_permits: Arc<Semaphore>,
    /// Allows one backup at a time, because each keeps a copy of the whole state.
    pub(super) backup_permits: Arc<Semaphore>,
    /// Allows one export, diff or apply at a time, which bounds their memory.
    pub(super) document_permits: Arc<Semaphore>,
    /// The limits and caches of queries about presence.
    pub(super) presence: Arc<PresenceQueries>,
    /// Whether events name their node by its address or by its name (`events.node_format`).
    pub(super) event_node_format: EventNodeFormat,
    /// The size of the largest message that an inbox can hold.
    pub(super) max_message_bytes: u64,
    /// Warnings about the effective configuration.
    pub(super) config_warnings: ArcSwap<Vec<ClusterWarning>>,
    /// The warnings that depend on the recent past.
    pub(super) monitor_findings: ArcSwap<MonitorFindings>,
    /// The access settings of the effective configuration.
    pub(super) access_settings: ArcSwap<AccessSettings>,
    /// Serves the consumers of pull sinks.
    pub(super) pull: Arc<PullService>,
    /// How long recent activity samples are kept (`http.history_retention`).
    pub(super) history_retention: Duration,
    /// `http.grafana_url`, without credentials.
    pub(super) grafana_url: Option<Arc<str>>,
    /// `events.source` and the cluster's name, from which the `source` of CloudEvents is built.
    pub(super) cloud_event_source: (Option<String>, String),
}

impl AdminState {
    /// Creates the state of a node that is still starting.
    ///
    /// # Errors
    /// If the tokens or API keys cannot be loaded.
    pub fn new(
        config: &Config,
        metrics: PrometheusHandle,
        static_files: &'static [StaticFile],
    ) -> Result<Self, ConfigErrors> {
        let shared = SharedAdminState {
            node: OnceLock::default(),
            static_files,
            metrics,
            credentials: ArcSwap::from_pointee(AdminCredentials::new(&config.http)?),
            oidc_provider: ArcSwapOption::from_pointee(oidc_provider_from_config(&config.http)),
            audit_journal: AuditJournal::new(&config.node),
            reloader: OnceLock::default(),
            max_event_streams: config.http.max_event_streams,
            event_stream_permits: Arc::new(Semaphore::new(config.http.max_event_streams)),
            message_stream_permits: Arc::new(Semaphore::new(MAX_MESSAGE_STREAMS)),
            backup_permits: Arc::new(Semaphore::new(1)),
            document_permits: Arc::new(Semaphore::new(1)),
            presence: Arc::default(),
            event_node_format: config.events.node_format,
            max_message_bytes: config.inbox.max_bytes,
            config_warnings: ArcSwap::from_pointee(collect_and_log_config_warnings(config)),
            monitor_findings: ArcSwap::default(),
            access_settings: ArcSwap::from_pointee(AccessSettings::new(config)),
            pull: Arc::new(PullService::new(config)),
            history_retention: config.http.history_retention,
            grafana_url: config
                .http
                .grafana_url
                .as_deref()
                .map(|url| SecretUrl::from(url).without_credentials().into()),
            cloud_event_source: (config.events.source.clone(), config.cluster.name.clone()),
        };
        Ok(Self { shared: Arc::new(shared), is_relayed: false })
    }

    /// Makes the started node available to the handlers, lets the audit journal write to disk, and starts the health
    /// monitor. Call it once.
    pub fn attach(&self, node: &BrokerNode, sinks: Arc<SinkManager>) {
        self.node.get_or_init(|| StartedNodeComponents {
            cluster: node.cluster.clone(),
            router: node.router.clone(),
            monitoring: node.monitoring.clone(),
            directory: node.directory.clone(),
            authenticators: node.authenticators.clone(),
            certificates: node.tls_identities(),
            sinks,
        });
        self.audit_journal.enable_disk_writes();
        node.cluster.supervisor().spawn("health monitor", run_health_monitor(self.clone(), node.cluster.clone()));
    }

    /// Enables the routes that show and reload the configuration.
    pub fn attach_reloader(&self, reloader: Arc<ConfigReloader>) {
        self.reloader.get_or_init(|| reloader);
    }

    /// Applies the admin API's reloadable settings: credentials, OIDC provider, configuration warnings and
    /// access settings.
    ///
    /// # Errors
    /// If the tokens or API keys cannot be loaded. Nothing is changed in that case.
    pub fn apply_config(&self, config: &Config) -> Result<(), ConfigErrors> {
        self.credentials.store(Arc::new(AdminCredentials::new(&config.http)?));
        self.oidc_provider.store(oidc_provider_from_config(&config.http).map(Arc::new));
        self.config_warnings.store(Arc::new(collect_and_log_config_warnings(config)));
        self.access_settings.store(Arc::new(AccessSettings::new(config)));
        Ok(())
    }

    fn started_node_components(&self) -> Result<&StartedNodeComponents, Problem> {
        self.node.get().ok_or_else(Problem::starting)
    }

    /// Returns the node's cluster handle.
    ///
    /// # Errors
    /// A 503 [`Problem`] while the node is starting.
    pub fn cluster(&self) -> Result<&Cluster, Problem> {
        self.started_node_components().map(|node| &node.cluster)
    }

    pub(super) fn router(&self) -> Result<&Arc<Router>, Problem> {
        self.started_node_components().map(|node| &node.router)
    }

    pub(super) fn monitoring(&self) -> Result<&NodeMonitoring, Problem> {
        self.started_node_components().map(|node| &*node.monitoring)
    }

    /// Returns the cipher for the secrets in sink definitions.
    pub(super) fn sink_secret_cipher(&self) -> Result<&SecretCipher, Problem> {
        self.sink_manager().map(|sinks| &sinks.cipher)
    }

    pub(super) fn sink_manager(&self) -> Result<&Arc<SinkManager>, Problem> {
        self.started_node_components().map(|node| &node.sinks)
    }

    pub(super) fn access_directory(&self) -> Result<&AccessDirectory, Problem> {
        self.started_node_components().map(|node| &*node.directory)
    }

    /// Returns whether MQTT clients may do what no policy covers (`access.default` is `allow`).
    pub(super) fn is_access_allowed_by_default(&self) -> bool {
        self.access_settings.load().default == AccessDefault::Allow
    }

    pub(super) fn reloader(&self) -> Result<&Arc<ConfigReloader>, Problem> {
        self.reloader.get().ok_or_else(Problem::starting)
    }

    pub(super) fn authentication_backends(&self) -> Option<&AuthenticationBackends> {
        self.node.get().map(|node| &*node.authenticators)
    }

    pub(super) fn authentication_outages(&self) -> Vec<AuthenticationOutage> {
        self.node.get().map_or_else(Vec::new, |node| node.authenticators.outages())
    }

    pub(super) fn listener_tls_identities(&self) -> &[(String, Arc<TlsIdentity>)] {
        self.node.get().map_or(&[], |node| &node.certificates)
    }
}

fn oidc_provider_from_config(http: &config::HttpSection) -> Option<OidcProvider> {
    OidcProvider::new(&http.oidc, &http_base_url(http))
}

/// Returns the warnings about `config`, and logs each of them.
fn collect_and_log_config_warnings(config: &Config) -> Vec<ClusterWarning> {
    let warnings = warnings::node::open_listener_warnings(config);
    warnings.iter().for_each(|warning| tracing::warn!("{}", warning.text));
    warnings
}
