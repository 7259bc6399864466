//! Translates the configuration into the settings of the cluster and of sessions.

use std::num::NonZeroU16;

use bytestring::ByteString;
use rollcall_cluster::tls::NodeTlsConfig;
use rollcall_cluster::{MemoryBudget, PresenceConfig, Supervisor};
use rollcall_config::{self as config, Config, ListenerSection};
use rollcall_proto::packet::QoS;
use rollcall_proto::session::{ClientIdPolicy, KeepAliveGrace, OverflowPolicy, SessionConfig};
use rollcall_schema::roster::{ConnectionLimits, PresenceSettings};
use rollcall_schema::shard::{self, DelayedLimits, InboxLimits, RetainedLimits};
use rollcall_state::shared_group::{
    ErrorAckAction, QueueOverflow, ShareStrategy, SharedGroupDefaults, SharedGroupSettings,
};
use rollcall_telemetry::meters;

use crate::listener::socket::reachable_address;

pub(super) fn cluster_config(config: &Config) -> rollcall_cluster::ClusterNodeConfig {
    let cluster = &config.cluster;
    let rpc_advertise = cluster.advertised_rpc();
    let inbox_limits = inbox_limits(config);
    rollcall_cluster::ClusterNodeConfig {
        cluster_name: cluster.name.clone(),
        node_name: config.node.name.clone(),
        data_dir: config.node.data_dir.clone(),
        peers: cluster.peers.clone(),
        host_id: config.node.host_id.clone(),
        rpc_bind: cluster.rpc_bind,
        rpc_advertise,
        tls: node_tls(&cluster.tls),
        mqtt_address: mqtt_address(config),
        http_address: reachable_address(config.http.bind).to_string(),
        version: rollcall_config::version().to_owned(),
        limits: ConnectionLimits {
            max_connections: config.limits.max_connections,
            max_connections_per_node: config.limits.max_connections_per_node,
        },
        shards: cluster.initial_shard_count(),
        splits_automatically: cluster.shards.is_none(),
        replicas: cluster.replicas,
        max_voters: cluster.voters,
        heartbeat_interval: cluster.heartbeat_interval,
        election_timeout: cluster.election_timeout,
        route_lease: cluster.route_lease,
        node_lease: cluster.lease,
        node_timeout: cluster.node_timeout,
        finalize_after: cluster.finalize_after,
        batch_interval: cluster.batch_interval,
        max_batch_commands: cluster.max_batch_commands,
        roster_queue_capacity: cluster.max_pending_commands,
        shard_queue_capacity: cluster.max_pending_shard_commands,
        shard_queue_bytes: cluster.max_pending_shard_bytes as usize,
        claim_timeout: cluster.claim_timeout,
        rpc_timeout: cluster.rpc_timeout,
        link_window: cluster.link_window,
        link_window_bytes: cluster.link_window_bytes as usize,
        snapshot_after_bytes: cluster.snapshot_threshold,
        reap_batch_size: cluster.reap_batch_size,
        session_expiry_max: config.session.expiry_max,
        max_stored_events: config.events.max_stored,
        max_cached_events: config.events.cache_size,
        presence: presence_config(&config.presence),
        inbox_limits,
        internal_inbox_limits: InboxLimits {
            max_messages: inbox_limits.max_messages.max(config.sinks.max_messages),
            max_bytes: inbox_limits.max_bytes.max(config.sinks.max_bytes),
            ..inbox_limits
        },
        shared: shared_group_defaults(config, inbox_limits),
        inbox_memory_bytes: config.inbox.max_memory,
        memory: MemoryBudget::new(config.node.max_memory_bytes()).into(),
        retained_limits: RetainedLimits {
            max_messages: config.retained.max_messages,
            max_bytes: config.retained.max_bytes,
        },
        delayed_limits: DelayedLimits {
            max_messages: config.delayed.max_messages,
            max_bytes: config.delayed.max_bytes,
        },
        max_delay: config.delayed.max_delay,
        max_delayed_publish_rate: config.delayed.max_publish_rate,
        disk_reserve_bytes: config.disk.reserve,
        disk_stall_timeout: config.disk.stall_timeout,
        scrub_bytes_per_second: config.disk.scrub_rate,
        zone: config.node.zone.clone(),
        supervisor: Supervisor::default(),
        meters: meters::cluster_meters(cluster.tls.cert.is_some()),
    }
}

fn inbox_limits(config: &Config) -> InboxLimits {
    InboxLimits {
        max_messages: config.inbox.max_messages as u64,
        max_bytes: config.inbox.max_bytes,
        overflow: match config.inbox.overflow {
            config::InboxOverflowAction::DropOldest => shard::Overflow::DropOldest,
            config::InboxOverflowAction::DropNewest => shard::Overflow::DropNewest,
            config::InboxOverflowAction::EndSession => shard::Overflow::EndSession,
        }
        .into(),
    }
}

fn shared_group_defaults(config: &Config, limits_per_member: InboxLimits) -> SharedGroupDefaults {
    let shared = &config.shared;
    let declared = SharedGroupSettings {
        strategy: match shared.strategy {
            config::SharedStrategy::RoundRobin => ShareStrategy::RoundRobin,
            config::SharedStrategy::Client => ShareStrategy::Client,
            config::SharedStrategy::Topic => ShareStrategy::Topic,
        },
        max_messages: shared.max_messages.max(limits_per_member.max_messages),
        max_bytes: shared.max_bytes.max(limits_per_member.max_bytes),
        overflow: match (shared.overflow, config.inbox.overflow) {
            (config::SharedOverflowAction::DropOldest, _)
            | (config::SharedOverflowAction::Auto, config::InboxOverflowAction::DropOldest) => {
                QueueOverflow::DropOldest
            }
            // A group has no session to end.
            (config::SharedOverflowAction::DropNewest | config::SharedOverflowAction::Auto, _) => {
                QueueOverflow::DropNewest
            }
            (config::SharedOverflowAction::Reject, _) => QueueOverflow::Reject,
        },
        retry_backoff: shared.retry_backoff,
        max_dead_letters: shared.max_dead_letters,
        on_error_ack: ErrorAckAction::Remove,
        ack_timeout: shared.ack_timeout,
        max_deliveries: shared.max_deliveries,
    };
    SharedGroupDefaults { declared, limits_per_member }
}

fn presence_config(presence: &config::PresenceSection) -> PresenceConfig {
    let settings = PresenceSettings {
        // The key's range fits.
        grace_ms: presence.grace.as_millis() as u32,
        retention_ms: presence.retention.as_millis() as u64,
        flapping_connects: presence.flapping_connects,
        flapping_window_ms: presence.flapping_window.as_millis() as u64,
    };
    PresenceConfig {
        settings,
        max_bytes: presence.max_bytes,
        heartbeat_interval: presence.precision,
        simulated_history: presence.simulated_history.clone(),
    }
}

/// Returns the TLS settings for connections between nodes. Validation guarantees that all three files are set, or none.
fn node_tls(tls: &config::ClusterTlsSection) -> Option<NodeTlsConfig> {
    let ca = tls.ca.clone()?;
    let cert = tls.cert.clone()?;
    let key = tls.key.clone()?;
    Some(NodeTlsConfig { ca, cert, key, reload_interval: tls.reload_interval })
}

/// Returns the MQTT address to advertise: `node.advertise_mqtt`, or else that of the listener `tcp` or the first
/// listener.
fn mqtt_address(config: &Config) -> String {
    if let Some(address) = &config.node.advertise_mqtt {
        return address.clone();
    }
    let Some((_, listener)) = default_listener(config) else { return String::new() };
    let address = reachable_address(listener.bind);
    if address != listener.bind {
        tracing::info!(%address, "advertising this MQTT address; node.advertise_mqtt sets another");
    }
    address.to_string()
}

/// The standard ports of MQTT over TLS, and of HTTPS.
const TLS_PORTS: [u16; 2] = [8883, 443];

fn default_listener(config: &Config) -> Option<(&String, &ListenerSection)> {
    config.listeners.get_key_value("tcp").or_else(|| config.listeners.iter().next())
}

/// Returns whether the clients of a listener can use the advertised address. A server reference names no transport, so they
/// would keep theirs.
pub(super) fn is_advertised(config: &Config, name: &str) -> bool {
    let Some(address) = &config.node.advertise_mqtt else {
        // A client that is sent past its load balancer has no PROXY header.
        let is_direct = |listener: &ListenerSection| listener.proxy_protocol == config::ProxyProtocol::Off;
        return default_listener(config).is_some_and(|(default, listener)| default == name && is_direct(listener));
    };
    let port = address.rsplit(':').next().and_then(|port| port.parse().ok());
    let by_port = config.listeners.iter().find(|(_, listener)| Some(listener.bind.port()) == port);
    // A load balancer often maps a standard port for TLS to another one.
    let is_for_tls = |listener: &ListenerSection| {
        port.is_some_and(|port| TLS_PORTS.contains(&port)) && listener.r#type.is_encrypted()
    };
    let by_standard = || config.listeners.iter().find(|(_, listener)| is_for_tls(listener));
    by_port.or_else(by_standard).or_else(|| default_listener(config)).is_some_and(|(advertised, _)| advertised == name)
}

pub(super) fn session_config(config: &Config, listener: &ListenerSection) -> SessionConfig {
    let defaults = SessionConfig::default();
    SessionConfig {
        drops_forbidden: config.access.deny_action == config::access::DenyAction::Drop,
        connect_timeout: config.session.connect_timeout,
        session_expiry_max_secs: config.session.expiry_max.map_or(u32::MAX, |max| max.as_secs() as u32),
        keep_alive_min_secs: listener.keep_alive_min.as_secs().min(u16::MAX.into()) as u16,
        keep_alive_max_secs: listener.keep_alive_max.as_secs().min(u16::MAX.into()) as u16,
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
        max_packet_bytes: u32::try_from(listener.max_packet_size).unwrap_or(u32::MAX),
        max_qos: QoS::from_bits(listener.max_qos).unwrap_or(QoS::ExactlyOnce),
        retain_available: listener.retain,
        strict_topics: listener.strict_topics,
        publisher_properties: listener.publisher_properties,
        shared_subscriptions_available: true,
        queue_subscriptions: listener.queue_subscriptions,
        delayed_publishing: listener.delayed_publishing,
        max_topic_levels: listener.max_topic_levels,
        receive_maximum: NonZeroU16::new(config.session.receive_maximum).unwrap_or(defaults.receive_maximum),
        max_outbound_in_flight: config.session.max_inflight.and_then(NonZeroU16::new),
        topic_alias_maximum: config.session.topic_alias_maximum,
        max_outbound_topic_aliases: config.session.max_outbound_topic_aliases,
        max_queued_messages: config.inbox.max_messages,
        max_queued_bytes: config.inbox.max_bytes as usize,
        overflow: match config.inbox.overflow {
            config::InboxOverflowAction::DropOldest => OverflowPolicy::DropOldest,
            config::InboxOverflowAction::DropNewest => OverflowPolicy::DropNewest,
            config::InboxOverflowAction::EndSession => OverflowPolicy::EndSession,
        },
        ..defaults
    }
}

/// Generates a client id from 128 random bits, which makes it unique in practice.
fn assign_client_id() -> ByteString {
    ByteString::from(format!("auto-{:032x}", rand::random::<u128>()))
}
