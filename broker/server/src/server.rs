//! One complete node: the only place that knows all of its parts.

use std::convert::Infallible;
use std::io;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use rollcall_access::{AccessPlugins, Directory};
use rollcall_admin::reloader::Reloader;
use rollcall_admin::{self as admin, AdminState};
use rollcall_alibaba::Alibaba;
use rollcall_config::{Config, Dialect, Effective, Problems, Sources};
use rollcall_core::node::{JoinedNode, Node, NodeFailure, NodeStartError};
use rollcall_core::plugin::Plugins;
use rollcall_http::StaticFile;
use rollcall_http::server::{WebError, WebServer};
use rollcall_sinks::bridge::trail::TrailLoopDetector;
use rollcall_sinks::seal::{KeyError, Seal};
use rollcall_sinks::{Sinks, listed};
use rollcall_tencent::TencentDialect;
use tokio::task::JoinSet;
use tokio::time::timeout;

/// Why a node did not start.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum StartError {
    #[error(transparent)]
    Configuration(#[from] Problems),
    #[error("cannot start the runtime: {0}")]
    Runtime(io::Error),
    #[error("cannot start metrics: {0}")]
    Metrics(#[from] rollcall_telemetry::MetricsError),
    #[error("cannot find a free port on 127.0.0.1: {0}")]
    NoFreePort(io::Error),
    #[error(transparent)]
    Web(#[from] WebError),
    #[error(transparent)]
    SecretsKey(#[from] KeyError),
    #[error("{0}")]
    Bridge(String),
    #[error(transparent)]
    Node(#[from] NodeStartError),
}

/// What a node needs besides its configuration.
#[derive(Clone, Default)]
pub struct ServerOptions {
    /// Where the configuration is read from, again at each reload.
    pub sources: Sources,
    pub access: AccessPlugins,
    /// The live page and the runbooks.
    pub static_files: &'static [StaticFile],
}

/// A running node. Its background tasks end with the runtime on which it was started.
pub struct Server {
    pub node: Arc<Node>,
    pub reloader: Arc<Reloader>,
    /// The bound address of the admin API.
    pub http_address: SocketAddr,
    /// Stops accepting HTTP connections when it is dropped.
    http: JoinSet<Infallible>,
    exit_delay: Duration,
}

impl Server {
    /// Starts a node with the configuration that was loaded from `options.sources`. Clients wait until it is ready.
    ///
    /// # Errors
    /// [`StartError`], for example if a port is taken or the disk cannot be used.
    pub fn start(effective: Effective, options: ServerOptions) -> BoxFuture<'static, Result<Server, StartError>> {
        // Boxed, so that the start of all parts is compiled here and not in each crate that awaits it.
        Box::pin(Self::start_parts(effective, options))
    }

    async fn start_parts(effective: Effective, options: ServerOptions) -> Result<Server, StartError> {
        let config = &effective.config;
        let metrics = rollcall_telemetry::start_metrics()?;
        let web_server = WebServer::bind("http", config.http.bind, &config.http.tls, config.http.max_connections)?;
        let http_address = web_server.local_addr().unwrap_or(config.http.bind);
        tracing::info!(node = config.node.name, version = rollcall_config::version(), http = %config.http.bind, "starting");

        // HTTP is served before the node has started, so that it can answer that the node is starting.
        let admin_state = AdminState::new(config, metrics, options.static_files)?;
        let alibaba = Alibaba::default();
        let extra_routes = alibaba.api_routes();
        let mut http = JoinSet::new();
        http.spawn(admin::serve(web_server, admin_state.clone(), extra_routes.clone()));

        let (node, sinks) = start_node(config, alibaba, options.access).await?;
        admin_state.attach(&node, sinks);
        admin::answer_others(&admin_state, &node.cluster, extra_routes);
        let exit_delay = config.node.exit_delay;
        let reloader = start_reloader(options.sources, effective, node.clone(), admin_state);
        Ok(Server { node, reloader, http_address, http, exit_delay })
    }

    /// Runs until `stop` completes or an operator asks this node to drain, and then drains it.
    ///
    /// # Errors
    /// If the node has failed, after `node.exit_delay`. It serves nobody, and the process should exit.
    pub async fn run_until(mut self, stop: impl Future<Output = ()>) -> Result<(), NodeFailure> {
        let supervisor = self.node.cluster.supervisor();
        let mut drain_requested = self.node.cluster.drain_asked();
        let mut stop = pin!(stop);
        tokio::select! {
            () = &mut stop => {}
            // An error means that the cluster has shut down, which is a reason to stop too.
            () = async { drop(drain_requested.wait_for(|requested| *requested).await) } => {
                tracing::info!("an operator has asked this node to drain");
            }
            _ = self.http.join_next() => supervisor.fail(NodeFailure::TaskPanicked("HTTP server")),
            _ = supervisor.failed() => drop(timeout(self.exit_delay, stop).await),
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
    mut alibaba: Alibaba,
    access: AccessPlugins,
) -> Result<(Arc<Node>, Arc<Sinks>), StartError> {
    // Whatever the configuration can get wrong is checked before the node opens its disk.
    let seal = Seal::new(&config.node)?;
    listed::check_bridges(config).map_err(StartError::Bridge)?;
    alibaba.bind(&config.device_http)?;
    let directory = Arc::new(Directory::new(config, Some(alibaba.device_registry())));
    let joined = JoinedNode::join(config, directory.clone()).await?;

    let mut plugins = Plugins {
        access,
        dialects: vec![(Dialect::Tencent, Arc::new(TencentDialect))],
        loop_detector: Some(Arc::new(TrailLoopDetector(joined.cluster.clone()))),
        status_format: None,
    };
    alibaba.start(config, joined.cluster.clone(), joined.router.clone(), directory, &mut plugins);
    let sinks = Sinks::start(config, &joined, seal, plugins.status_format.clone());
    listed::start(config, &sinks);
    Ok((Arc::new(joined.listen(plugins)), sinks))
}

fn start_reloader(sources: Sources, effective: Effective, node: Arc<Node>, admin_state: AdminState) -> Arc<Reloader> {
    let interval = effective.config.node.reload;
    let supervisor = node.cluster.supervisor().clone();
    let state = admin_state.clone();
    let apply = move |config: &Config| {
        state.apply(config)?;
        node.take_up(config);
        Ok(())
    };
    let reloader = Reloader::new(sources, effective, Box::new(apply));
    supervisor.spawn("configuration reload", reloader.clone().watch(interval));
    admin_state.attach_reloader(reloader.clone());
    reloader
}

/// The paths of all routes of the admin API, with parameters as `{name}`.
pub fn api_paths() -> Vec<String> {
    admin::paths(Alibaba::default().api_routes())
}
