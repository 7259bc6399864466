//! Node startup in two steps: join the cluster, then accept connections.
//!
//! Plug-ins are created between the steps, because they need the cluster and the router.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use arc_swap::ArcSwap;
use rollcall_access::files::{self, AccessFileError, AccessFileWatcher};
use rollcall_access::refusal_events::RefusalReporter;
use rollcall_access::{AccessDirectory, AuthenticationBackends, AuthenticationSetupError, DeviceRegistry, quota};
use rollcall_cluster::{Cluster, is_data_dir_empty};
use rollcall_config::{Config, ListenerSection};
use rollcall_telemetry::activity::ActivityHistory;
use rollcall_telemetry::meters::BrokerMeters;
use rollcall_util::net::TcpListener;
use rollcall_util::throttle::LogThrottle;
use tokio::sync::watch;

use super::BrokerNode;
use super::acceptor::ListenerAcceptor;
use super::observer::NodeObserver;
use super::redirect::Rebalancer;
use super::settings::cluster_config;
use super::unattended_wills::UnattendedWillChecker;
use crate::listener::handshake::ListenerHandshake;
use crate::listener::transport::tls::{self, TlsError};
use crate::memory::MemoryGovernor;
use crate::monitoring::NodeMonitoring;
use crate::monitoring::problems::run_problem_scans;
use crate::plugin::Plugins;
use crate::router::Router;
use crate::system_topics::SystemTopics;

/// Why a node could not be started.
#[derive(Debug, thiserror::Error)]
pub enum NodeStartError {
    #[error(
        "listeners.{name}.bind {address} cannot be bound: {source}; free the port, or set listeners.{name}.bind to another"
    )]
    Bind { name: String, address: SocketAddr, source: io::Error },
    #[error("listeners.{name}.tls: {source}")]
    Tls { name: String, source: Box<TlsError> },
    #[error(transparent)]
    Authenticators(#[from] AuthenticationSetupError),
    #[error(transparent)]
    AccessFile(#[from] AccessFileError),
    #[error(transparent)]
    Cluster(#[from] rollcall_cluster::ClusterStartError),
}

/// A node that has bound its listeners and opened its data directory, but does not accept connections yet.
pub struct JoinedNode<'a> {
    /// The node, without plug-ins and listeners.
    pub node: BrokerNode,
    config: &'a Config,
    listeners: Vec<BoundListener<'a>>,
}

struct BoundListener<'a> {
    name: &'a str,
    config: &'a ListenerSection,
    handshake: ListenerHandshake,
    socket: TcpListener,
}

impl<'a> JoinedNode<'a> {
    /// Binds the listeners and joins the cluster. Files and ports are checked before anything is written to disk.
    ///
    /// # Errors
    /// Returns an error if, for example, a port is in use or the data directory is unusable.
    pub async fn join(config: &'a Config, devices: Option<Arc<dyn DeviceRegistry>>) -> Result<Self, NodeStartError> {
        let authenticators = AuthenticationBackends::new(&config.access, config.node.max_memory_bytes())?;
        // After its first start, a node has the last valid content of the access files from the cluster, so a broken one
        // does not keep it from restarting.
        let has_run = is_data_dir_empty(&config.node.data_dir).is_ok_and(|is_empty| !is_empty);
        if !has_run {
            files::check_files(config)?;
        }
        check_tls_files(config)?;
        let sockets = bind_listeners(config)?;

        let opened = Cluster::open(cluster_config(config)).await?;
        let directory = Arc::new(AccessDirectory::new(config, opened.cluster.clone(), devices));
        let watchers = AccessFileWatcher::for_configured_files(config, &directory);
        let ticket_seeds = tls::TicketSeeds::new(opened.cluster.clone());
        let mut listeners = Vec::new();
        for ((name, listener), socket) in config.listeners.iter().zip(sockets) {
            let handshake = ListenerHandshake::new(listener, config.session.connect_timeout, &directory, &ticket_seeds);
            let handshake = handshake.map_err(|source| tls_error(name, source))?;
            listeners.push(BoundListener { name, config: listener, handshake, socket });
        }
        let meters = Arc::new(BrokerMeters::new());
        let drain_config = Arc::new(ArcSwap::from_pointee(config.drain.clone()));
        let monitoring = Arc::new(NodeMonitoring::new(ActivityHistory::new(config.http.history_retention)));
        let router = Router::new(opened.cluster.clone(), meters.clone(), monitoring.accounting.clone());
        router.configure_delays(config);
        let observer = Arc::new(NodeObserver {
            cluster: opened.cluster.clone(),
            router: router.clone(),
            directory: directory.clone(),
            monitoring: monitoring.clone(),
            rebalancer: Rebalancer::new(drain_config.clone()),
            missing_queue_warnings: LogThrottle::default(),
        });
        let cluster = opened.start(Arc::<NodeObserver>::downgrade(&observer));

        let supervisor = cluster.supervisor();
        // This task owns the observer, to which the cluster has only a weak reference.
        supervisor.spawn("registry", observer.watch_registry());
        if listeners.iter().any(|listener| listener.handshake.identity().is_some()) {
            supervisor.spawn("TLS ticket seeds", ticket_seeds.rotate_periodically());
        }
        let will_checker = UnattendedWillChecker { directory: directory.clone(), router: router.clone() };
        supervisor.spawn("will check", will_checker.run());
        let activity_file = config.node.data_dir.join("activity");
        supervisor.spawn("activity", monitoring.clone().run_activity_sampler(activity_file, cluster.clone()));
        supervisor.spawn("client problems", run_problem_scans(cluster.clone(), router.clone(), monitoring.clone()));
        supervisor.spawn("receipts of clean sessions", router.clone().publish_live_receipts());
        let memory = Arc::new(MemoryGovernor::new(cluster.config().memory.clone()));
        supervisor.spawn("memory", memory.clone().run(cluster.clone(), router.clone()));
        supervisor.spawn("route cache", router.clone().trim_route_cache());
        supervisor.spawn("traffic accounting", monitoring.clone().run_accounting());
        for watcher in watchers {
            supervisor.spawn("access file", watcher.run(cluster.clone()));
        }
        supervisor.spawn("removed access files", files::withdraw_unconfigured(directory.clone(), cluster.clone()));
        supervisor.spawn("token keys", authenticators.clone().refresh_keys_periodically());
        let node = BrokerNode {
            system_topics: SystemTopics::start(config, cluster.clone()),
            refusal_reporter: Arc::new(RefusalReporter::new(&config.events, meters.refusal_events_dropped.clone())),
            listeners: BTreeMap::new(),
            listener_addresses: BTreeMap::new(),
            cluster,
            router,
            monitoring,
            directory,
            authenticators,
            meters,
            memory,
            stop_accepting: watch::Sender::new(false),
            drain_config,
            plugins: Plugins::default(),
        };
        Ok(JoinedNode { node, config, listeners })
    }

    /// Starts accepting connections. Their CONNECTs wait until the node is ready.
    pub fn listen(self, plugins: Plugins) -> BrokerNode {
        let JoinedNode { mut node, config, listeners } = self;
        node.plugins = plugins;
        // Start at a random number, because the roster may still list connections from an earlier run of this node, and
        // their numbers must not be reused.
        let next_connection_number = Arc::new(AtomicU64::new(rand::random::<u64>() >> 1));
        let quotas = quota::SharedQuotas::default().with_quota(&config.node.rate_limits());
        for BoundListener { name, config: listener, handshake, socket } in listeners {
            tracing::info!(listener = name, bind = %listener.bind, "listening");
            if let Some(identity) = handshake.identity() {
                let reloading =
                    identity.clone().reload_periodically(format!("listeners.{name}.tls"), listener.tls.reload_interval);
                node.cluster.supervisor().spawn("listener certificate", reloading);
            }
            let settings =
                Arc::new(ArcSwap::from_pointee(node.listener_settings(handshake, config, name, listener, &quotas)));
            node.listeners.insert(name.to_owned(), settings.clone());
            node.listener_addresses.insert(name.to_owned(), socket.local_addr().unwrap_or(listener.bind));
            let acceptor = ListenerAcceptor {
                name: name.to_owned(),
                listener: socket,
                settings,
                next_connection_number: next_connection_number.clone(),
                node_open_sockets: node.monitoring.open_sockets.clone(),
            };
            node.cluster.supervisor().spawn("listener", acceptor.run(node.stop_accepting.subscribe()));
        }
        node
    }
}

/// Loads every file and template that [`JoinedNode::join`] loads, without binding a port or opening the data directory.
///
/// # Errors
/// Returns the error with which the node would fail to start.
pub fn check_files(config: &Config) -> Result<(), NodeStartError> {
    AuthenticationBackends::new(&config.access, config.node.max_memory_bytes())?;
    files::check_files(config)?;
    check_tls_files(config)
}

fn check_tls_files(config: &Config) -> Result<(), NodeStartError> {
    let mut listeners = config.listeners.iter();
    listeners
        .try_for_each(|(name, listener)| tls::check_listener_files(listener).map_err(|source| tls_error(name, source)))
}

fn tls_error(listener: &str, source: TlsError) -> NodeStartError {
    NodeStartError::Tls { name: listener.to_owned(), source: Box::new(source) }
}

/// Returns one socket for each listener, in their order.
fn bind_listeners(config: &Config) -> Result<Vec<TcpListener>, NodeStartError> {
    let bind = |(name, listener): (&String, &ListenerSection)| {
        let address = listener.bind;
        let shares_port = |other: &ListenerSection| other.bind.is_ipv4() && other.bind.port() == address.port();
        let is_ipv6_only = address.is_ipv6() && address.port() != 0 && config.listeners.values().any(shares_port);
        let socket = if is_ipv6_only { TcpListener::bind_ipv6_only(address) } else { TcpListener::bind(address) };
        socket.map_err(|source| NodeStartError::Bind { name: name.clone(), address, source })
    };
    config.listeners.iter().map(bind).collect()
}
