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
use rollcall_access::refusal_events::RefusalReporter;
use rollcall_access::{ListenerAccessControl, AuthenticationBackends, AccessDirectory, quota};
use rollcall_cluster::{Cluster, SubscriptionLimits, ClusterError};
use rollcall_config::{self as config, Config, ListenerSection};
use rollcall_proto::schema::roster::NodeState;
use rollcall_telemetry::meters::BrokerMeters;
use rollcall_util::clock::boottime;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout_at};

use crate::connection::ListenerContext;
use crate::connection::close::GO_AWAY_TIMEOUT;
use crate::listener::handshake::ListenerHandshake;
use crate::listener::transport::tls::TlsIdentity;
use crate::plugin::Plugins;
use crate::router::Router;
use crate::router::drain::redirect_clients;
use crate::router::mailbox::MailboxLimits;
use crate::system_topics::SystemTopics;
use acceptor::ListenerSettings;
pub use rollcall_cluster::NodeFailure;
use settings::session_config;
pub use start::{JoinedNode, NodeStartError, check_files};

/// A node that accepts MQTT connections. It is started through [`JoinedNode`].
pub struct BrokerNode {
    pub cluster: Cluster,
    pub router: Arc<Router>,
    pub directory: Arc<AccessDirectory>,
    meters: Arc<BrokerMeters>,
    /// By the listener's name.
    listeners: BTreeMap<String, Arc<ArcSwap<ListenerSettings>>>,
    /// The bound address of each listener, by its name.
    pub addresses: BTreeMap<String, SocketAddr>,
    /// Becomes true when no more connections are accepted.
    stop_accepting: watch::Sender<bool>,
    drain_config: Arc<ArcSwap<config::DrainSection>>,
    system_topics: Arc<SystemTopics>,
    refusals: Arc<RefusalReporter>,
    authenticators: Arc<AuthenticationBackends>,
    plugins: Plugins,
}

/// In this part of a drain's time all clients are told to go. The rest is for the last of them to leave.
const GO_AWAY_TIME_FRACTION: f32 = 0.8;
/// How often a drain checks whether the last connection has ended.
const DRAIN_POLL_INTERVAL: Duration = Duration::from_millis(20);

impl BrokerNode {
    /// `quotas` are those of the node.
    fn listener_settings(
        &self,
        handshake: ListenerHandshake,
        config: &Config,
        name: &str,
        listener: &ListenerSection,
        quotas: &quota::SharedQuotas,
    ) -> ListenerSettings {
        let dialect = self.plugins.dialect_of(listener);
        let mut session = session_config(config, listener);
        let mut access_plugins = self.plugins.access.clone();
        if let Some(dialect) = dialect {
            dialect.configure(listener, &mut session, &mut access_plugins);
        }
        let context = ListenerContext {
            cluster: self.cluster.clone(),
            router: self.router.clone(),
            access: ListenerAccessControl::new(
                &config.access,
                name,
                listener,
                self.directory.clone(),
                self.authenticators.clone(),
                access_plugins,
            ),
            quotas: quotas.with_quota(&listener.rate_limits(), boottime()),
            client_rates: listener.client_rate_limits(),
            excess: listener.rate_limit_action,
            refusals: self.refusals.clone(),
            meters: self.meters.clone(),
            session_config: Arc::new(session),
            mailbox_limits: MailboxLimits { max_messages: config.inbox.max_messages, max_bytes: config.inbox.max_bytes as usize },
            write_buffer_bytes: config.session.write_buffer as usize,
            event_node: config.events.node_format,
            system_topics: self.system_topics.clone(),
            subscription_limits: SubscriptionLimits {
                max_filters: listener.max_subscriptions as u32,
                max_bytes: listener.max_subscription_bytes,
            },
            when_disk_low: config.disk.low_space_action,
            drops_oversized: listener.oversize_action == config::OversizeAction::Drop,
            dialect: dialect.cloned(),
            loop_detector: self.plugins.loop_detector.clone(),
            status_format: self.plugins.status_format.clone(),
        };
        ListenerSettings { max_connections: listener.max_connections, handshake, context: Arc::new(context) }
    }

    /// The certificates of the listeners, by their names.
    pub fn certificates(&self) -> Vec<(String, Arc<TlsIdentity>)> {
        let identity_of = |(name, settings): (&String, &Arc<ArcSwap<ListenerSettings>>)| {
            Some((name.clone(), settings.load().handshake.identity()?.clone()))
        };
        self.listeners.iter().filter_map(identity_of).collect()
    }

    /// Applies what may change in the configuration while the node runs. Connections keep the settings that they began
    /// with.
    pub fn apply_config(&self, config: &Config) {
        self.drain_config.store(Arc::new(config.drain.clone()));
        self.refusals.set_rate(&config.events);
        let quotas = quota::SharedQuotas::default().with_quota(&config.node.rate_limits(), boottime());
        for (name, settings) in &self.listeners {
            let Some(listener) = config.listeners.get(name) else { continue };
            let handshake = settings.load().handshake.reconfigure(listener, config.session.connect_timeout);
            settings.store(Arc::new(self.listener_settings(handshake, config, name, listener, &quotas)));
        }
    }

    /// Stops gracefully. The node hands over its leadership, accepts no more connections, tells each client where to
    /// go, and leaves the cluster. Connections that are left at `drain.timeout` are closed when the process ends.
    pub async fn drain(&self) {
        let deadline = Instant::now() + self.drain_config.load().timeout;
        self.report_drain_step(self.cluster.begin_drain()).await;
        self.stop_accepting.send_replace(true);
        self.redirect_all_clients(deadline).await;
        let _ = timeout_at(deadline, self.wait_for_clients_to_leave()).await;
        self.report_drain_step(self.cluster.finish_drain()).await;
        self.cluster.shutdown().await;
        tracing::info!(left = self.router.connection_count(), "drained");
    }

    /// Waits until all clients have gone. Without a majority their sessions cannot be released, but each of them has
    /// been told to go.
    async fn wait_for_clients_to_leave(&self) {
        let all_closed = async {
            while self.router.connection_count() > 0 {
                sleep(DRAIN_POLL_INTERVAL).await;
            }
        };
        tokio::select! {
            () = all_closed => {}
            () = self.wait_for_quorum_loss() => sleep(GO_AWAY_TIMEOUT).await,
        }
    }

    async fn wait_for_quorum_loss(&self) {
        while self.cluster.leases().has_recent_quorum_contact() {
            sleep(DRAIN_POLL_INTERVAL).await;
        }
    }

    /// Reports a step of the drain to the cluster, and waits for that only while there is a majority: when all nodes
    /// stop at once, nobody answers the last ones.
    async fn report_drain_step(&self, reporting: impl Future<Output = Result<(), ClusterError>>) {
        tokio::select! {
            reported = reporting => if let Err(error) = reported {
                tracing::warn!(%error, "the cluster does not know of a step of this drain");
            },
            () = self.wait_for_quorum_loss() => tracing::warn!("no majority is left to tell of this drain: stopping without it"),
        }
    }

    /// Sends all clients to other nodes, `drain.rate` of them per second, or more if the time would be too short. 0
    /// sends all at once.
    async fn redirect_all_clients(&self, deadline: Instant) {
        let mailboxes = self.router.mailboxes();
        let others = self.other_node_addresses();
        let time_budget = deadline.saturating_duration_since(Instant::now()).mul_f32(GO_AWAY_TIME_FRACTION);
        let min_rate = (mailboxes.len() as f32 / time_budget.as_secs_f32().max(f32::EPSILON)).ceil() as u32;
        let rate = match self.drain_config.load().rate {
            0 => 0,
            rate => rate.max(min_rate),
        };
        tracing::info!(connections = mailboxes.len(), rate, "sending clients away");
        redirect_clients(&mailboxes, others.into_iter().cycle(), rate).await;
    }

    fn other_node_addresses(&self) -> Vec<ByteString> {
        let roster = self.cluster.roster();
        roster
            .nodes()
            .filter(|node| node.id() != self.cluster.node_id() && node.state() == NodeState::Up && !node.leaving)
            .map(|node| ByteString::from(node.mqtt_address.as_str()))
            .collect()
    }
}
