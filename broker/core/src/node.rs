//! One node of the broker: the cluster, the router and the listeners, from start to the end of its drain.

mod acceptor;
mod settings;
mod start;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use bytestring::ByteString;
use rollcall_access::refusal_events::Refusals;
use rollcall_access::{Access, Authenticators, Directory, quota};
use rollcall_cluster::{Cluster, SubscriptionLimits, Unavailable};
use rollcall_config::{self as config, Config, Listener};
use rollcall_proto::schema::roster::NodeState;
use rollcall_telemetry::meters::Meters;
use rollcall_util::clock::boottime;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout_at};

use crate::connection::ListenerContext;
use crate::connection::end::GO_AWAY_TIMEOUT;
use crate::listener::handshake::Handshake;
use crate::listener::transport::tls::Identity;
use crate::plugin::Plugins;
use crate::router::Router;
use crate::router::drain::send_away;
use crate::router::mailbox::MailboxLimits;
use crate::system_topics::SystemTopics;
use acceptor::ListenerSettings;
pub use rollcall_cluster::NodeFailure;
use settings::session_config;
pub use start::{JoinedNode, NodeStartError, check_files};

/// A node that accepts MQTT connections. It is started through [`JoinedNode`].
pub struct Node {
    pub cluster: Cluster,
    pub router: Arc<Router>,
    pub directory: Arc<Directory>,
    meters: Arc<Meters>,
    /// By the listener's name.
    listeners: BTreeMap<String, Arc<ArcSwap<ListenerSettings>>>,
    /// The bound address of each listener, by its name.
    pub addresses: BTreeMap<String, SocketAddr>,
    /// Becomes true when no more connections are accepted.
    closed: watch::Sender<bool>,
    drain: Arc<ArcSwap<config::Drain>>,
    system_topics: Arc<SystemTopics>,
    refusals: Arc<Refusals>,
    authenticators: Arc<Authenticators>,
    plugins: Plugins,
}

/// In this part of a drain's time all clients are told to go. The rest is for the last of them to leave.
const SENDING_AWAY: f32 = 0.8;
/// How often a drain checks whether the last connection has ended.
const CHECK: Duration = Duration::from_millis(20);

impl Node {
    /// `quotas` are those of the node.
    fn settings(
        &self,
        handshake: Handshake,
        config: &Config,
        name: &str,
        listener: &Listener,
        quotas: &quota::Shared,
    ) -> ListenerSettings {
        let dialect = self.plugins.dialect_of(listener);
        let mut session = session_config(config, listener);
        let mut access_plugins = self.plugins.access.clone();
        if let Some(dialect) = dialect {
            dialect.configure(listener, &mut session, &mut access_plugins);
        }
        let shared = ListenerContext {
            cluster: self.cluster.clone(),
            router: self.router.clone(),
            access: Access::new(
                &config.access,
                name,
                listener,
                self.directory.clone(),
                self.authenticators.clone(),
                access_plugins,
            ),
            quotas: quotas.with(&listener.rates(), boottime()),
            client_rates: listener.client_rates(),
            excess: listener.publish_excess,
            refusals: self.refusals.clone(),
            meters: self.meters.clone(),
            session: Arc::new(session),
            mailbox: MailboxLimits { messages: config.inbox.max_messages, bytes: config.inbox.max_bytes as usize },
            write_buffer: config.session.write_buffer as usize,
            event_node: config.events.node,
            system_topics: self.system_topics.clone(),
            subscription_limits: SubscriptionLimits {
                max_filters: listener.max_filters as u32,
                max_bytes: listener.max_filter_bytes,
            },
            when_disk_low: config.disk.when_low,
            drops_oversized: listener.oversize == config::Oversize::Drop,
            dialect: dialect.cloned(),
            loop_detector: self.plugins.loop_detector.clone(),
            status_format: self.plugins.status_format.clone(),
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
            settings.store(Arc::new(self.settings(handshake, config, name, listener, &quotas)));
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
