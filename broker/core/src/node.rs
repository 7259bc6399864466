//! One node of the broker: the cluster, the router and the listeners, from start to the end of its drain.

mod acceptor;

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::num::NonZeroU16;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use arc_swap::ArcSwap;
use bytestring::ByteString;
use rollcall_cluster::tls::NodeTls;
use rollcall_cluster::{Cluster, Unavailable, boottime};
use rollcall_proto::packet::QoS;
use rollcall_proto::schema::roster::{Limits, NodeState};
use rollcall_proto::schema::shard::{self, InboxLimits, RetainedLimits};
use rollcall_proto::session::{ClientIdPolicy, KeepAliveGrace, KeepAliveOutside, Overflow, SessionConfig};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout_at};

use crate::access::files::{FileError, Watcher};
use crate::access::refusal_events::Refusals;
use crate::access::{Access, Authenticators, Directory, SetupError, quota};
use crate::config::{self, Config, Listener};
use crate::connection::ListenerContext;
use crate::connection::end::GO_AWAY_TIMEOUT;
use crate::integrations::platform::{Platform, device_api::DeviceApi};
use crate::integrations::sink::seal::{KeyError, Seal};
use crate::integrations::sink::{Sinks, listed};
use crate::integrations::system::SystemTopics;
use crate::listener::handshake::Handshake;
use crate::listener::socket::{self, reachable};
use crate::listener::transport::tls::{Identity, TlsError};
use crate::listener::web_server::{WebError, WebServer};
use crate::router::Router;
use crate::router::drain::send_away;
use crate::router::mailbox::MailboxLimits;
use crate::telemetry::activity::History;
use crate::telemetry::meters::{self, Meters};
use acceptor::{Acceptor, ListenerSettings};

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error(
        "listeners.{name}.bind {address} cannot be bound: {source}; free the port, or set listeners.{name}.bind to another"
    )]
    Bind { name: String, address: SocketAddr, source: io::Error },
    #[error("listeners.{name}.tls: {source}")]
    Tls { name: String, source: Box<TlsError> },
    #[error(transparent)]
    Web(#[from] WebError),
    #[error(transparent)]
    Authenticators(#[from] SetupError),
    #[error(transparent)]
    AccessFile(#[from] FileError),
    #[error("{0}")]
    Bridge(String),
    #[error(transparent)]
    SecretsKey(#[from] KeyError),
    #[error(transparent)]
    Cluster(#[from] rollcall_cluster::StartError),
}

pub struct Node {
    pub cluster: Cluster,
    pub router: Arc<Router>,
    pub platform: Arc<Platform>,
    pub sinks: Arc<Sinks>,
    pub directory: Arc<Directory>,
    meters: Arc<Meters>,
    /// By the listener's name.
    listeners: BTreeMap<String, Arc<ArcSwap<ListenerSettings>>>,
    /// Becomes true when no more connections are accepted.
    closed: watch::Sender<bool>,
    drain: Arc<ArcSwap<config::Drain>>,
    system_topics: Arc<SystemTopics>,
    refusals: Arc<Refusals>,
    authenticators: Arc<Authenticators>,
}

/// In this part of a drain's time all clients are told to go. The rest is for the last of them to leave.
const SENDING_AWAY: f32 = 0.8;
/// How often a drain checks whether the last connection has ended.
const CHECK: Duration = Duration::from_millis(20);

impl Node {
    /// Binds the listeners and joins the cluster. Connections are accepted from now on, but refused until the node is
    /// ready.
    ///
    /// # Errors
    /// [`Error`], for example if a port is taken or the disk cannot be used.
    pub async fn start(config: &Config) -> Result<Node, Error> {
        let (directory, authenticators) =
            (Arc::new(Directory::new(&config.access)), Authenticators::new(&config.access)?);
        let watchers = Watcher::both(config, &directory)?;
        let seal = Seal::new(&config.node)?;
        listed::check_bridges(config).map_err(Error::Bridge)?;
        let mut bound = Vec::new();
        for (name, listener) in &config.listeners {
            let handshake = Handshake::new(listener, config.session.connect_timeout, &directory);
            let handshake = handshake.map_err(|source| Error::Tls { name: name.clone(), source: Box::new(source) })?;
            let address = listener.bind;
            let socket = socket::bind(address).map_err(|source| Error::Bind { name: name.clone(), address, source })?;
            bound.push((name, listener, handshake, socket));
        }
        let for_devices = bind_for_devices(&config.device_http)?;
        let meters = Arc::new(Meters::new());
        let drain = Arc::new(ArcSwap::from_pointee(config.drain.clone()));
        let router = Router::new(meters.clone(), drain.clone(), directory.clone(), History::new(config.http.history));
        let cluster = Cluster::start(cluster_config(config), router.clone()).await?;
        router.attach(cluster.clone());
        directory.attach(cluster.clone());
        tokio::spawn(router.clone().watch_registry());
        tokio::spawn(router.clone().keep_history(config.node.data_dir.join("activity")));
        for watcher in watchers {
            tokio::spawn(watcher.run(cluster.clone()));
        }
        tokio::spawn(authenticators.clone().keep_fresh());
        let sinks = Sinks::start(config, cluster.clone(), router.clone(), seal);
        listed::start(config, &sinks);
        let platform = Platform::start(config, cluster.clone(), router.clone());
        if let Some(server) = for_devices {
            let api = DeviceApi::new(config, platform.clone(), directory.clone());
            tokio::spawn(async move { match server.with_title_case().serve(api.routes()).await {} });
        }
        let refusals = Arc::new(Refusals::new(&config.events, meters.refusal_events_dropped.clone()));
        let (closed, stop) = watch::channel(false);
        // Random, as the roster may still have connections of an earlier run of this node, and no number may be used
        // twice.
        let numbers = Arc::new(AtomicU64::new(rand::random::<u64>() >> 1));
        let listeners = BTreeMap::new();
        let quotas = quota::Shared::default().with(&config.node.rates(), boottime());
        let mut node = Node {
            system_topics: SystemTopics::start(config, cluster.clone()),
            cluster,
            router,
            platform,
            sinks,
            meters,
            listeners,
            closed,
            drain,
            refusals,
            directory,
            authenticators,
        };
        for (name, listener, handshake, socket) in bound {
            tracing::info!(listener = name, bind = %listener.bind, "listening");
            if let Some(identity) = handshake.identity() {
                tokio::spawn(identity.clone().keep(format!("listeners.{name}.tls"), listener.tls.reload));
            }
            let settings = Arc::new(ArcSwap::from_pointee(node.settings(handshake, config, listener, &quotas)));
            node.listeners.insert(name.clone(), settings.clone());
            let acceptor = Acceptor { name: name.clone(), listener: socket, settings, numbers: numbers.clone() };
            tokio::spawn(acceptor.run(stop.clone()));
        }
        Ok(node)
    }

    /// `quotas` are those of the node.
    fn settings(
        &self,
        handshake: Handshake,
        config: &Config,
        listener: &Listener,
        quotas: &quota::Shared,
    ) -> ListenerSettings {
        let shared = ListenerContext {
            cluster: self.cluster.clone(),
            router: self.router.clone(),
            platform: self.platform.clone(),
            access: Access::new(&config.access, listener, self.directory.clone(), self.authenticators.clone()),
            quotas: quotas.with(&listener.rates(), boottime()),
            client_rates: listener.client_rates(),
            excess: listener.publish_excess,
            refusals: self.refusals.clone(),
            meters: self.meters.clone(),
            session: Arc::new(session_config(config, listener)),
            mailbox: MailboxLimits { messages: config.inbox.max_messages, bytes: config.inbox.max_bytes as usize },
            write_buffer: config.session.write_buffer as usize,
            event_node: config.events.node,
            system_topics: self.system_topics.clone(),
            max_filters: listener.max_filters,
            when_disk_low: config.disk.when_low,
            drops_oversized: listener.oversize == config::Oversize::Drop,
            has_p2p: listener.dialect == config::Dialect::Tencent,
        };
        ListenerSettings { max_connections: listener.max_connections, handshake, shared: Arc::new(shared) }
    }

    /// The certificates of the listeners, by their names.
    pub fn certificates(&self) -> Vec<(String, Arc<Identity>)> {
        let each = |(name, settings): (&String, &Arc<ArcSwap<ListenerSettings>>)| {
            Some((name.clone(), settings.load().handshake.identity()?.clone()))
        };
        self.listeners.iter().filter_map(each).collect()
    }

    /// Applies what may change in the configuration while the node runs. Connections keep the settings that they began
    /// with.
    pub fn take_up(&self, config: &Config) {
        self.drain.store(Arc::new(config.drain.clone()));
        self.refusals.set_rate(&config.events);
        let quotas = quota::Shared::default().with(&config.node.rates(), boottime());
        for (name, settings) in &self.listeners {
            let Some(listener) = config.listeners.get(name) else { continue };
            let handshake = settings.load().handshake.changed(listener, config.session.connect_timeout);
            settings.store(Arc::new(self.settings(handshake, config, listener, &quotas)));
        }
    }

    /// Stops gracefully. The node hands over its leadership, accepts no more connections, tells each client where to
    /// go, and leaves the cluster. Connections that are left at `drain.timeout` are closed when the process ends.
    pub async fn drain(&self) {
        let deadline = Instant::now() + self.drain.load().timeout;
        self.report(self.cluster.begin_drain()).await;
        self.closed.send_replace(true);
        self.send_away(deadline).await;
        let _ = timeout_at(deadline, self.clients_gone()).await;
        self.report(self.cluster.finish_drain()).await;
        self.cluster.shutdown().await;
        tracing::info!(left = self.router.connections(), "drained");
    }

    /// Waits until all clients have gone. Without a majority their sessions cannot be released, but each of them has
    /// been told to go.
    async fn clients_gone(&self) {
        let gone = async {
            while self.router.connections() > 0 {
                sleep(CHECK).await;
            }
        };
        tokio::select! {
            () = gone => {}
            () = self.out_of_touch() => sleep(GO_AWAY_TIMEOUT).await,
        }
    }

    async fn out_of_touch(&self) {
        while self.cluster.leases().is_in_touch() {
            sleep(CHECK).await;
        }
    }

    /// Reports a step of the drain to the cluster, and waits for that only while there is a majority: when all nodes
    /// stop at once, nobody answers the last ones.
    async fn report(&self, reporting: impl Future<Output = Result<(), Unavailable>>) {
        tokio::select! {
            reported = reporting => if let Err(error) = reported {
                tracing::warn!(%error, "the cluster does not know of a step of this drain");
            },
            () = self.out_of_touch() => tracing::warn!("no majority is left to tell of this drain: stopping without it"),
        }
    }

    /// Sends all clients to other nodes, `drain.rate` of them per second, or more if the time would be too short. 0
    /// sends all at once.
    async fn send_away(&self, deadline: Instant) {
        let mailboxes = self.router.mailboxes();
        let others = self.other_addresses();
        let left = deadline.saturating_duration_since(Instant::now()).mul_f32(SENDING_AWAY);
        let needed = (mailboxes.len() as f32 / left.as_secs_f32().max(f32::EPSILON)).ceil() as u32;
        let rate = match self.drain.load().rate {
            0 => 0,
            rate => rate.max(needed),
        };
        tracing::info!(connections = mailboxes.len(), rate, "sending clients away");
        send_away(&mailboxes, others.into_iter().cycle(), rate).await;
    }

    fn other_addresses(&self) -> Vec<ByteString> {
        let roster = self.cluster.roster();
        roster
            .nodes()
            .filter(|node| node.id() != self.cluster.me() && node.state() == NodeState::Up && !node.leaving)
            .map(|node| ByteString::from(node.mqtt_address.as_str()))
            .collect()
    }
}

fn bind_for_devices(config: &config::DeviceHttp) -> Result<Option<WebServer>, WebError> {
    config.bind.map(|bind| WebServer::bind("device_http", bind, &config.tls, config.max_connections)).transpose()
}

fn cluster_config(config: &Config) -> rollcall_cluster::Config {
    let cluster = &config.cluster;
    let rpc_advertise = cluster.advertised_rpc();
    let inbox_limits = InboxLimits {
        max_messages: config.inbox.max_messages as u64,
        max_bytes: config.inbox.max_bytes,
        overflow: match config.inbox.overflow {
            config::Overflow::DropOldest => shard::Overflow::DropOldest,
            config::Overflow::DropNewest => shard::Overflow::DropNewest,
            config::Overflow::EndSession => shard::Overflow::EndSession,
        }
        .into(),
    };
    rollcall_cluster::Config {
        cluster_name: cluster.name.clone(),
        node_name: config.node.name.clone(),
        data_dir: config.node.data_dir.clone(),
        peers: cluster.peers.clone(),
        place: config.node.place.clone(),
        rpc_bind: cluster.rpc_bind,
        rpc_advertise,
        tls: node_tls(&cluster.tls),
        mqtt_address: mqtt_address(config),
        http_address: reachable(config.http.bind).to_string(),
        version: crate::common::version::version().to_owned(),
        limits: Limits {
            max_connections: config.limits.max_connections,
            max_connections_per_node: config.limits.max_connections_per_node,
        },
        shards: cluster.shards,
        replicas: cluster.replicas,
        voters: cluster.voters,
        heartbeat: cluster.heartbeat,
        election: cluster.election,
        route_lease: cluster.route_lease,
        lease: cluster.lease,
        node_timeout: cluster.node_timeout,
        batch_interval: cluster.batch_interval,
        batch_commands: cluster.batch_commands,
        queue: cluster.queue,
        shard_queue: cluster.shard_queue,
        shard_queue_bytes: cluster.shard_queue_bytes as usize,
        claim_timeout: cluster.claim_timeout,
        rpc_timeout: cluster.rpc_timeout,
        link_window: cluster.link_window,
        link_window_bytes: cluster.link_window_bytes as usize,
        snapshot_after: cluster.snapshot_after,
        reap_batch: cluster.reap_batch,
        event_retention: config.events.retention,
        event_memory: config.events.memory,
        inbox_limits,
        own_inbox_limits: InboxLimits {
            max_messages: inbox_limits.max_messages.max(config.sinks.max_messages),
            max_bytes: inbox_limits.max_bytes.max(config.sinks.max_bytes),
            ..inbox_limits
        },
        inbox_memory: config.inbox.memory,
        retained_limits: RetainedLimits {
            max_messages: config.retained.max_messages,
            max_bytes: config.retained.max_bytes,
        },
        disk_reserve: config.disk.reserve,
        meters: meters::of_cluster(cluster.tls.cert.is_some()),
    }
}

/// The configuration was checked: all three files are there, or none.
fn node_tls(tls: &config::ClusterTls) -> Option<NodeTls> {
    let (ca, cert, key) = (tls.ca.clone()?, tls.cert.clone()?, tls.key.clone()?);
    Some(NodeTls { ca, cert, key, reload: tls.reload })
}

/// `node.advertise_mqtt`, or else the address of the listener `tcp`, or of the first one.
fn mqtt_address(config: &Config) -> String {
    if let Some(address) = &config.node.advertise_mqtt {
        return address.clone();
    }
    let listener = config.listeners.get("tcp").or_else(|| config.listeners.values().next());
    let Some(listener) = listener else { return String::new() };
    let address = reachable(listener.bind);
    if address != listener.bind {
        tracing::info!(%address, "advertising this MQTT address; node.advertise_mqtt sets another");
    }
    address.to_string()
}

fn session_config(config: &Config, listener: &Listener) -> SessionConfig {
    let defaults = SessionConfig::default();
    let is_alibaba = listener.dialect == config::Dialect::Alibaba;
    SessionConfig {
        client_id_parameters: is_alibaba,
        retain_ignored: is_alibaba && !listener.retain,
        takes_v5: !is_alibaba,
        drops_forbidden: is_alibaba || config.access.forbidden == config::access::Forbidden::Drop,
        connect_timeout: config.session.connect_timeout,
        session_expiry_max: config.session.expiry_max.map_or(u32::MAX, |most| most.as_secs() as u32),
        keep_alive_min: listener.keep_alive_min.as_secs().min(u16::MAX.into()) as u16,
        keep_alive_max: listener.keep_alive_max.as_secs().min(u16::MAX.into()) as u16,
        keep_alive_outside: if is_alibaba { KeepAliveOutside::Refuse } else { KeepAliveOutside::Adjust },
        keep_alive_grace: match listener.keep_alive_grace {
            config::KeepAliveGrace::Factor(thousandths) => KeepAliveGrace::Percent(thousandths / 10),
            config::KeepAliveGrace::Plus(extra) => KeepAliveGrace::Plus(extra),
        },
        client_id_max_length: listener.client_id_max_length,
        client_id_policy: match listener.client_id_policy {
            config::ClientIdPolicy::Any => ClientIdPolicy::Any,
            config::ClientIdPolicy::Alphanumeric => ClientIdPolicy::Alphanumeric,
        },
        client_id_required: listener.client_id_required,
        assign_client_id,
        max_packet: u32::try_from(listener.max_packet).unwrap_or(u32::MAX),
        max_qos: QoS::from_bits(listener.max_qos).unwrap_or(QoS::ExactlyOnce),
        retain_available: listener.retain,
        shared_subscriptions: true,
        max_topic_levels: listener.max_topic_levels,
        receive_maximum: NonZeroU16::new(config.session.receive_maximum).unwrap_or(defaults.receive_maximum),
        outbound_window: NonZeroU16::new(config.session.max_inflight).unwrap_or(defaults.outbound_window),
        topic_alias_maximum: config.session.topic_alias_maximum,
        topic_aliases_sent: config.session.topic_aliases_sent,
        outbound_queue: config.inbox.max_messages,
        outbound_queue_bytes: config.inbox.max_bytes as usize,
        overflow: match config.inbox.overflow {
            config::Overflow::DropOldest => Overflow::DropOldest,
            config::Overflow::DropNewest => Overflow::DropNewest,
            config::Overflow::EndSession => Overflow::EndSession,
        },
        ..defaults
    }
}

/// 128 random bits, so that no two client ids are the same.
fn assign_client_id() -> ByteString {
    ByteString::from(format!("auto-{:032x}", rand::random::<u128>()))
}
