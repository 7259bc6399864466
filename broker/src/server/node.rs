//! Starts and runs a complete node. This is the only place that wires the core, sinks, clouds and admin API together.

use std::convert::Infallible;
use std::io;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use rollcall_access::AccessPlugins;
use rollcall_admin::http::StaticFile;
use rollcall_admin::http::server::{HttpServer, HttpServerError};
use rollcall_admin::reloader::ConfigReloader;
use rollcall_admin::{self as admin, AdminState};
use rollcall_clouds::alibaba::AlibabaPlugin;
use rollcall_clouds::tencent::TencentDialect;
use rollcall_config::{Config, ConfigErrors, ConfigSources, EffectiveConfig, ListenerDialect};
use rollcall_core::node::{BrokerNode, JoinedNode, NodeFailure, NodeStartError};
use rollcall_core::plugin::Plugins;
use rollcall_sinks::bridge::path::BridgeLoopDetector;
use rollcall_sinks::cipher::{SecretCipher, SecretsKeyError};
use rollcall_sinks::{SinkManager, config_sync, key_rotation};
use rollcall_telemetry::PrometheusHandle;
use tokio::task::JoinSet;
use tokio::time::timeout;

/// Why a node did not start.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum StartError {
    #[error(transparent)]
    Configuration(#[from] ConfigErrors),
    #[error("cannot start the runtime: {0}")]
    Runtime(io::Error),
    #[error("cannot start metrics: {0}")]
    Metrics(#[from] rollcall_telemetry::MetricsError),
    #[error("cannot find a free port on 127.0.0.1: {0}")]
    NoFreePort(io::Error),
    #[error(transparent)]
    Web(#[from] HttpServerError),
    #[error(transparent)]
    SecretsKey(#[from] SecretsKeyError),
    /// A bridge in the configuration is invalid.
    #[error(transparent)]
    Bridge(#[from] rollcall_sinks::bridge::BridgeConfigError),
    #[error(transparent)]
    Node(#[from] NodeStartError),
}

/// What a node needs besides its configuration.
#[derive(Clone, Default)]
pub struct ServerOptions {
    /// The sources of the configuration, which are read again on each reload.
    pub sources: ConfigSources,
    /// The custom authenticators and authorizer.
    pub access: AccessPlugins,
    /// The live page and the runbooks.
    pub static_files: &'static [StaticFile],
    /// The recorder that `/metrics` shows, if it is not the global one.
    pub metrics: Option<PrometheusHandle>,
}

/// A running node. Its background tasks end with the runtime on which it was started.
pub struct Server {
    pub node: Arc<BrokerNode>,
    pub reloader: Arc<ConfigReloader>,
    /// The bound address of the admin API.
    pub http_address: SocketAddr,
    /// The task of the HTTP server. Dropping it stops accepting HTTP connections.
    http: JoinSet<Infallible>,
    exit_delay: Duration,
}

impl Server {
    /// Starts a node with the configuration that was loaded from `options.sources`. Clients wait until it is ready.
    ///
    /// # Errors
    /// Returns an error if, for example, a port is in use or the data directory is unusable.
    pub fn start(effective: EffectiveConfig, options: ServerOptions) -> BoxFuture<'static, Result<Server, StartError>> {
        // Boxed, so that the large startup future is compiled here instead of in each crate that awaits it.
        Box::pin(Self::start_unboxed(effective, options))
    }

    /// The body of [`Self::start`]: starts the HTTP server, the node with its plug-ins, and the configuration reloader.
    async fn start_unboxed(effective: EffectiveConfig, options: ServerOptions) -> Result<Server, StartError> {
        let config = &effective.config;
        let metrics = options.metrics.map_or_else(rollcall_telemetry::init_metrics, Ok)?;
        let http_server = HttpServer::bind("http", config.http.bind, &config.http.tls, config.http.max_connections)?;
        let http_address = http_server.local_addr().unwrap_or(config.http.bind);
        tracing::info!(node = config.node.name, version = rollcall_config::version(), http = %config.http.bind, "starting");

        // Serve HTTP first, so that probes can see that the node is starting.
        let admin_state = AdminState::new(config, metrics, options.static_files)?;
        let alibaba = AlibabaPlugin::default();
        let extra_routes = alibaba.api_routes();
        let mut http = JoinSet::new();
        http.spawn(admin::serve(http_server, admin_state.clone(), extra_routes.clone()));

        let (node, sinks) = start_node(config, alibaba, options.access).await?;
        let exit_delay = config.node.exit_delay;
        // The reloader comes first, because the node can be reported as ready once it is attached.
        let reloader = start_reloader(options.sources, effective, node.clone(), sinks.clone(), admin_state.clone());
        admin_state.attach(&node, sinks);
        admin::serve_relayed_requests(&admin_state, &node.cluster, extra_routes);
        Ok(Server { node, reloader, http_address, http, exit_delay })
    }

    /// Runs until `stop` completes or an operator requests a drain, and then drains the node.
    ///
    /// # Errors
    /// Returns the failure, after `node.exit_delay`, if the node has failed. It serves no clients then, and the process
    /// should exit.
    pub async fn run_until(mut self, stop: impl Future<Output = ()>) -> Result<(), NodeFailure> {
        let supervisor = self.node.cluster.supervisor();
        let mut drain_requested = self.node.cluster.members().watch_drain_requested();
        let mut stop = pin!(stop);
        tokio::select! {
            () = &mut stop => {}
            // An error means that the cluster has shut down, which is a reason to stop too.
            () = async { drop(drain_requested.wait_for(|requested| *requested).await) } => {
                tracing::info!("drain requested by operator");
            }
            _ = self.http.join_next() => supervisor.fail(NodeFailure::TaskPanicked("HTTP server")),
            // A diverged node is repaired by its next start, which also reports the damage.
            failure = supervisor.wait_for_failure() => if !matches!(failure, NodeFailure::Diverged(_)) {
                drop(timeout(self.exit_delay, stop).await);
            },
        }
        if let Some(failure) = supervisor.failure() {
            return Err(failure);
        }
        self.node.drain().await;
        Ok(())
    }
}

async fn start_node(
    config: &Config,
    mut alibaba: AlibabaPlugin,
    access: AccessPlugins,
) -> Result<(Arc<BrokerNode>, Arc<SinkManager>), StartError> {
    // Validate the configuration before the node opens its data directory.
    let cipher = SecretCipher::new(&config.node)?;
    config_sync::check_bridges(config)?;
    alibaba.bind(&config.device_http)?;
    let joined = JoinedNode::join(config, Some(alibaba.device_registry())).await?;
    let node = &joined.node;

    let mut plugins = Plugins {
        access,
        dialects: vec![(ListenerDialect::Tencent, Arc::new(TencentDialect))],
        loop_detector: Some(Arc::new(BridgeLoopDetector(node.cluster.clone()))),
        status_format: None,
    };
    alibaba.start(config, node.cluster.clone(), node.router.clone(), node.directory.clone(), &mut plugins);
    let sinks = SinkManager::start(config, node, cipher, plugins.status_format.clone());
    config_sync::start(config, &sinks);
    Ok((Arc::new(joined.listen(plugins)), sinks))
}

fn start_reloader(
    sources: ConfigSources,
    effective: EffectiveConfig,
    node: Arc<BrokerNode>,
    sinks: Arc<SinkManager>,
    admin_state: AdminState,
) -> Arc<ConfigReloader> {
    let interval = effective.config.node.reload_interval;
    let supervisor = node.cluster.supervisor().clone();
    let state = admin_state.clone();
    let apply = move |config: &Config| {
        let keys = key_rotation::load_next_keys(&sinks, &config.node)?;
        state.apply_config(config)?;
        sinks.cipher.replace_keys(keys);
        node.apply_config(config);
        Ok(())
    };
    let reloader = ConfigReloader::new(sources, effective, Box::new(apply));
    supervisor.spawn("configuration reload", reloader.clone().watch_file(interval));
    admin_state.attach_reloader(reloader.clone());
    reloader
}

/// Returns the paths of all admin API routes, with parameters written as `{name}`.
pub fn api_paths() -> Vec<String> {
    admin::required_roles(AlibabaPlugin::default().api_routes()).into_paths()
}
