//! A broker node: its cluster member, router and listeners, from startup to the end of its drain.

mod acceptor;
mod observer;
mod redirect;
mod settings;
mod start;
mod unattended_wills;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use bytestring::ByteString;
use rollcall_access::refusal_events::RefusalReporter;
use rollcall_access::{AccessDirectory, AuthenticationBackends, ListenerAccessControl, quota};
use rollcall_cluster::{Cluster, ClusterError, SubscriptionLimits};
use rollcall_config::{self as config, Config, ListenerSection};
use rollcall_schema::roster::NodeState;
use rollcall_telemetry::meters::BrokerMeters;
use rollcall_util::retry::wait_until;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout_at};

use crate::connection::close::GO_AWAY_TIMEOUT;
use crate::connection::{ListenerContext, PublishRates};
use crate::listener::failures::HandshakeFailureReporter;
use crate::listener::handshake::ListenerHandshake;
use crate::listener::transport::forwarded::ForwardingProxies;
use crate::listener::transport::tls::TlsIdentity;
use crate::memory::MemoryGovernor;
use crate::monitoring::NodeMonitoring;
use crate::plugin::Plugins;
use crate::router::Router;
use crate::router::mailbox::MailboxLimits;
use crate::system_topics::SystemTopics;
use acceptor::ListenerSettings;
use redirect::redirect_clients;
pub use rollcall_cluster::NodeFailure;
use settings::session_config;
pub use start::{JoinedNode, NodeStartError, check_files};

/// A running node that accepts MQTT connections. It is created by [`JoinedNode::listen`].
pub struct BrokerNode {
    pub cluster: Cluster,
    pub router: Arc<Router>,
    pub monitoring: Arc<NodeMonitoring>,
    pub directory: Arc<AccessDirectory>,
    meters: Arc<BrokerMeters>,
    memory: Arc<MemoryGovernor>,
    /// The current settings of each listener, by its name.
    listeners: BTreeMap<String, Arc<ArcSwap<ListenerSettings>>>,
    /// The bound address of each listener, by its name.
    pub listener_addresses: BTreeMap<String, SocketAddr>,
    /// Set to `true` to stop the listeners.
    stop_accepting: watch::Sender<bool>,
    drain_config: Arc<ArcSwap<config::DrainSection>>,
    pub system_topics: Arc<SystemTopics>,
    refusal_reporter: Arc<RefusalReporter>,
    pub authenticators: Arc<AuthenticationBackends>,
    plugins: Plugins,
}

/// The fraction of the drain timeout within which all clients are redirected. The rest is left for the last ones to
/// disconnect.
const GO_AWAY_TIME_FRACTION: f32 = 0.8;
/// How often a drain checks for remaining connections and for the loss of the quorum.
const DRAIN_POLL_INTERVAL: Duration = Duration::from_millis(20);
/// How long a disk that hangs may delay the exit for the last samples of the charts.
const HISTORY_SAVE_TIMEOUT: Duration = Duration::from_secs(1);

impl BrokerNode {
    /// Builds the settings of one listener. `quotas` are the node-wide rate limits.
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
        let quotas = quotas.with_quota(&listener.rate_limits());
        let context = ListenerContext {
            cluster: self.cluster.clone(),
            router: self.router.clone(),
            monitoring: self.monitoring.clone(),
            memory: self.memory.clone(),
            access: ListenerAccessControl::new(
                &config.access,
                name,
                listener,
                self.directory.clone(),
                self.authenticators.clone(),
                access_plugins,
            ),
            forwarding_proxies: ForwardingProxies::of(listener),
            publish_rates: self.update_publish_rates(name, listener, quotas.clone()),
            quotas,
            has_client_ids_from_usernames: listener.client_id_from_username,
            refusal_reporter: self.refusal_reporter.clone(),
            handshake_failures: HandshakeFailureReporter::new(name),
            meters: self.meters.clone(),
            session_config: Arc::new(session),
            mailbox_limits: MailboxLimits {
                max_messages: config.inbox.max_messages,
                max_bytes: config.inbox.max_bytes as usize,
            },
            write_buffer_bytes: config.session.write_buffer as usize,
            event_node_format: config.events.node_format,
            system_topics: self.system_topics.clone(),
            subscription_limits: SubscriptionLimits {
                max_filters: listener.max_subscriptions as u32,
                max_bytes: listener.max_subscription_bytes,
                is_checked_for_tenants: false,
            },
            low_space_action: config.disk.low_space_action,
            drops_oversized: listener.oversize_action == config::OversizeAction::Drop,
            tcp_keepalive: listener.tcp_keepalive,
            is_advertised: settings::is_advertised(config, name),
            dialect: dialect.cloned(),
            loop_detector: self.plugins.loop_detector.clone(),
            status_format: self.plugins.status_format.clone(),
        };
        ListenerSettings { max_connections: listener.max_connections, handshake, context: Arc::new(context) }
    }

    /// Returns the place of a listener's publish rates, with the new ones in it. Its connected clients use the same place.
    fn update_publish_rates(
        &self,
        name: &str,
        listener: &ListenerSection,
        shared: quota::SharedQuotas,
    ) -> Arc<ArcSwap<PublishRates>> {
        let rates =
            PublishRates { shared, per_client: listener.client_rate_limits(), action: listener.rate_limit_action };
        let Some(previous) = self.listeners.get(name) else { return Arc::new(ArcSwap::from_pointee(rates)) };
        let place = previous.load().context.publish_rates.clone();
        place.store(Arc::new(rates));
        place
    }

    /// Returns the name and TLS identity of each encrypted listener.
    pub fn tls_identities(&self) -> Vec<(String, Arc<TlsIdentity>)> {
        let identity_of = |(name, settings): (&String, &Arc<ArcSwap<ListenerSettings>>)| {
            Some((name.clone(), settings.load().handshake.identity()?.clone()))
        };
        self.listeners.iter().filter_map(identity_of).collect()
    }

    /// Applies the settings that can change at run time. Existing connections get only the new publish rates.
    pub fn apply_config(&self, config: &Config) {
        self.drain_config.store(Arc::new(config.drain.clone()));
        self.refusal_reporter.set_rate(&config.events);
        self.router.configure_delays(config);
        self.directory.set_default(config.access.default);
        self.cluster.sessions().set_expiry_max(config.session.expiry_max);
        let quotas = quota::SharedQuotas::default().with_quota(&config.node.rate_limits());
        for (name, settings) in &self.listeners {
            let Some(listener) = config.listeners.get(name) else { continue };
            let handshake = settings.load().handshake.reconfigure(listener, config.session.connect_timeout);
            settings.store(Arc::new(self.listener_settings(handshake, config, name, listener, &quotas)));
        }
    }

    /// Shuts the node down gracefully: waits while a majority needs it, transfers its leadership, stops accepting
    /// connections, redirects its clients, and leaves the cluster.
    ///
    /// Connections that remain after `drain.timeout` are closed when the process exits.
    pub async fn drain(&self) {
        let timeout = self.drain_config.load().timeout;
        let deadline = Instant::now() + timeout;
        self.cluster.lifecycle().wait_until_dispensable(timeout / 2).await;
        self.report_drain_step(self.cluster.lifecycle().begin_drain()).await;
        self.stop_accepting.send_replace(true);
        self.redirect_all_clients(deadline).await;
        let _ = timeout_at(deadline, self.wait_for_clients_to_leave()).await;
        self.report_drain_step(self.cluster.lifecycle().finish_drain()).await;
        let _ = timeout_at(Instant::now() + HISTORY_SAVE_TIMEOUT, self.monitoring.history.save()).await;
        self.cluster.lifecycle().shutdown().await;
        tracing::info!(remaining_connections = self.router.connection_count(), "drained");
    }

    /// Waits until all connections are closed. Without a quorum their sessions cannot be released, so it then waits
    /// only until every client has been redirected.
    async fn wait_for_clients_to_leave(&self) {
        let all_closed = wait_until(DRAIN_POLL_INTERVAL, || self.router.connection_count() == 0);
        tokio::select! {
            () = all_closed => {}
            () = self.wait_for_quorum_loss() => sleep(GO_AWAY_TIMEOUT).await,
        }
    }

    async fn wait_for_quorum_loss(&self) {
        wait_until(DRAIN_POLL_INTERVAL, || !self.cluster.leases().has_recent_quorum_contact()).await;
    }

    /// Reports a drain step to the cluster, but stops waiting if the quorum is lost. When all nodes stop together, the
    /// last ones get no response.
    async fn report_drain_step(&self, reporting: impl Future<Output = Result<(), ClusterError>>) {
        tokio::select! {
            reported = reporting => if let Err(error) = reported {
                tracing::warn!(%error, "failed to report drain progress to the cluster");
            },
            () = self.wait_for_quorum_loss() => tracing::warn!("quorum lost, draining without reporting to the cluster"),
        }
    }

    /// Redirects all clients to other nodes at `drain.rate` per second, or faster if that would miss the deadline. A
    /// rate of 0 is unlimited.
    async fn redirect_all_clients(&self, deadline: Instant) {
        let mailboxes = self.router.mailboxes();
        let others = self.other_node_addresses();
        let time_budget = deadline.saturating_duration_since(Instant::now()).mul_f32(GO_AWAY_TIME_FRACTION);
        let min_rate = (mailboxes.len() as f32 / time_budget.as_secs_f32().max(f32::EPSILON)).ceil() as u32;
        let rate = match self.drain_config.load().rate {
            0 => 0,
            rate => rate.max(min_rate),
        };
        tracing::info!(connections = mailboxes.len(), rate, "redirecting clients to other nodes");
        redirect_clients(&mailboxes, others.into_iter().cycle(), rate).await;
    }

    /// Returns the MQTT addresses of the other nodes that are up and not leaving.
    fn other_node_addresses(&self) -> Vec<ByteString> {
        let roster = self.cluster.roster();
        roster
            .nodes()
            .iter()
            .filter(|node| node.id() != self.cluster.node_id() && node.state() == NodeState::Up && !node.leaving)
            .map(|node| ByteString::from(node.mqtt_address.as_str()))
            .collect()
    }
}
