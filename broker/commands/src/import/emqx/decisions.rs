//! What becomes of each setting of EMQX 5.8, and of the rate limits of later versions.
//!
//! A limit that is lost, even in part, allows more. A setting that is in no table is reported as unknown, unless
//! another module has read it: `listeners` reads addresses, certificates and logins, `identity` the sources of
//! usernames and client ids, and `session_limits` the limits that all listeners share.
//! The tests of the import keep a list of EMQX's keys, and fail if one is unknown.

use super::convert;
use super::decision::{Decision, Switch};
use crate::import::report::ImportOutcome::{Different, MorePermissive};

const BURST_EFFECT: &str = "the burst cannot be set apart from the rate";
const HANDSHAKE_EFFECT: &str = "only session.connect_timeout limits the handshakes";
const ORIGIN_EFFECT: &str = "the origin is not checked, so any web page can connect";
const FLAPPING_EFFECT: &str = "a client that reconnects often is not banned: presence.flapping_connects only marks it";
pub const SHUTDOWN_EFFECT: &str =
    "a client is not disconnected at these limits: inbox.max_bytes and node.max_memory bound its memory";
pub const QOS_0_EFFECT: &str = "Rollcall queues no QoS 0 messages for absent sessions: use QoS 1";
pub const SEND_TIMEOUT_EFFECT: &str = "a client that stops reading is not disconnected after this time";
pub const WEBSOCKET_IDLE_EFFECT: &str = "only its keep alive disconnects an idle client";

/// The settings of a listener, by their paths below it.
pub const LISTENER_DECISIONS: &[Decision] = &[
    Decision::map("max_connections", "listeners.*.max_connections", |text| convert::count(text, 1..=10_000_000)),
    // Rates. The short names replace the older ones below `limiter`.
    Decision::map("max_conn_rate limiter.connection.rate", "listeners.*.connect_rate", convert::connect_rate)
        .unless("infinity"),
    Decision::map(
        "messages_rate limiter.client.{messages,message_in}.rate",
        "listeners.*.client_publish_rate",
        convert::rate,
    )
    .unless("infinity"),
    Decision::map(
        "bytes_rate limiter.client.{bytes,bytes_in}.rate",
        "listeners.*.client_publish_byte_rate",
        convert::byte_rate,
    )
    .unless("infinity"),
    Decision::map("limiter.{messages,message_in}.rate", "listeners.*.publish_rate", convert::rate).unless("infinity"),
    Decision::map("limiter.{bytes,bytes_in}.rate", "listeners.*.publish_byte_rate", convert::byte_rate)
        .unless("infinity"),
    Decision::allows_more("limiter.client.connection.rate", "it is not applied: set the listener's connect_rate")
        .unless("infinity"),
    Decision::allows_more("{limiter,limiter.client}.message_routing.rate", "deliveries have no rate limit")
        .unless("infinity"),
    Decision::allows_more(
        "{max_conn,messages,bytes}_burst \
         {limiter,limiter.client}.{connection,messages,message_in,bytes,bytes_in,message_routing}.{burst,capacity}",
        BURST_EFFECT,
    )
    .unless("0"),
    Decision::tuning(
        "{limiter,limiter.client}.{connection,messages,message_in,bytes,bytes_in,message_routing}.initial \
         limiter.client.{connection,messages,message_in,bytes,bytes_in,message_routing}.\
         {low_watermark,divisible,max_retry_time}",
    ),
    Decision::allows_more(
        "limiter.client.{connection,messages,message_in,bytes,bytes_in,message_routing}.failure_strategy",
        "a client above its rate waits: see the listener's rate_limit_action",
    )
    .unless("force"),
    // TCP.
    Decision::allows_more("proxy_protocol_timeout", HANDSHAKE_EFFECT),
    Decision::map("tcp_options.keepalive", "listeners.*.tcp_keepalive", convert::tcp_keepalive),
    Decision::allows_more("tcp_options.{send_timeout,send_timeout_close}", SEND_TIMEOUT_EFFECT)
        .switched_by(Switch::on_by_default("tcp_options.send_timeout_close")),
    Decision::differs("tcp_options.nodelay", "TCP_NODELAY is always on").unless("true"),
    Decision::tuning("acceptors tcp_options.{active_n,backlog,recbuf,sndbuf,buffer,high_watermark,nolinger,reuseaddr}"),
    // TLS.
    Decision::allows_more("ssl_options.handshake_timeout", HANDSHAKE_EFFECT),
    Decision::allows_more(
        "ssl_options.ciphers",
        "all suites with ECDHE and GCM or ChaCha20 are accepted, and no others",
    )
    .unless(""),
    Decision::allows_more("ssl_options.depth", "this limit on the length of a client's chain is not applied"),
    Decision::allows_more("ssl_options.partial_chain", "every authority in tls.client_ca is trusted").unless("false"),
    Decision::allows_more("ssl_options.verify_peer_ext_key_usage", "these key usages are not required").unless(""),
    Decision::allows_more("ssl_options.enable_crl_check", "revocation lists are not fetched: put them into tls.crl")
        .unless("false"),
    Decision::allows_more("ssl_options.reuse_sessions", "the resumption of TLS sessions cannot be turned off")
        .unless("true"),
    Decision::left_out("ssl_options.fail_if_no_peer_cert", "the listener asks for no certificates").unless("false"),
    Decision::left_out("ssl_options.password", "the key is not encrypted"),
    Decision::left_out("ssl_options.user_lookup_fun", "there is no TLS with pre-shared keys"),
    Decision::left_out(
        "ssl_options.ocsp.{enable_ocsp_stapling,responder_url,issuer_pem,refresh_interval,refresh_http_timeout}",
        "there is no OCSP stapling, so a client that requires it cannot connect",
    )
    .switched_by(Switch::off_by_default("ssl_options.ocsp.enable_ocsp_stapling")),
    Decision::differs("ssl_options.{client_renegotiation,secure_renegotiate}", "TLS is never renegotiated")
        .unless("false"),
    Decision::tuning("ssl_options.{cacerts,dhfile,honor_cipher_order,log_level,hibernate_after,gc_after_handshake}"),
    // WebSocket.
    Decision::map("websocket.mqtt_path", "listeners.*.path", convert::websocket_path),
    Decision::allows_more("websocket.idle_timeout", WEBSOCKET_IDLE_EFFECT),
    Decision::allows_more("websocket.max_frame_size", "it is not applied: set the listener's max_packet_size")
        .unless("infinity"),
    Decision::allows_more("websocket.{check_origin_enable,check_origins,allow_origin_absence}", ORIGIN_EFFECT)
        .switched_by(Switch::off_by_default("websocket.check_origin_enable")),
    Decision::differs(
        "websocket.{supported_subprotocols,fail_if_no_subprotocol}",
        "a client must ask for the subprotocol mqtt or mqttv3.1",
    )
    .unless("true"),
    Decision::left_out("websocket.{compress,deflate_opts}", "frames are not compressed")
        .switched_by(Switch::off_by_default("websocket.compress")),
    Decision::left_out("websocket.{proxy_address_header,proxy_port_header}", "this header is not read"),
    Decision::tuning("websocket.{mqtt_piggyback,validate_utf8}"),
];

/// The settings that stand at the top level, and that a zone can override for its listeners.
pub const ZONE_DECISIONS: &[Decision] = &[
    // Packets and topics.
    Decision::map("mqtt.max_packet_size", "listeners.*.max_packet_size", |text| convert::size(text, 1_024..=256 << 20)),
    Decision::map("mqtt.max_clientid_len", "listeners.*.client_id_max_length", |text| convert::count(text, 1..=65_535)),
    Decision::map("mqtt.max_topic_levels", "listeners.*.max_topic_levels", |text| {
        Some(convert::count(text, 1..=65_535)?.with_difference(MorePermissive, "only for subscriptions"))
    }),
    Decision::map("mqtt.max_qos_allowed", "listeners.*.max_qos", |text| convert::count(text, 0..=2)),
    Decision::map("mqtt.retain_available", "listeners.*.retain", convert::flag),
    Decision::map("mqtt.strict_mode", "listeners.*.strict_topics", |text| {
        let (outcome, difference) = match text {
            "true" => (MorePermissive, "usernames and properties may contain control characters"),
            _ => (Different, "malformed packets, such as those with invalid UTF-8, are always refused"),
        };
        Some(convert::flag(text)?.with_difference(outcome, difference))
    }),
    Decision::left_out("mqtt.response_information", "a CONNACK has no Response Information").unless(""),
    Decision::left_out("mqtt.client_attrs_init", "clients do not get these attributes"),
    // Timeouts.
    Decision::map("mqtt.server_keepalive", "listeners.*.keep_alive_max", convert::keep_alive).unless("disabled"),
    Decision::map("mqtt.server_keepalive", "listeners.*.keep_alive_min", |text| {
        let difference = "3.x clients with a shorter keep alive may now be silent for this long too";
        Some(convert::keep_alive(text)?.with_difference(MorePermissive, difference))
    })
    .unless("disabled"),
    Decision::map("mqtt.keepalive_multiplier", "listeners.*.keep_alive_grace", |text| {
        convert::keep_alive_factor(text, 1.0)
    }),
    Decision::map("mqtt.keepalive_backoff", "listeners.*.keep_alive_grace", |text| {
        convert::keep_alive_factor(text, 2.0)
    }),
    Decision::tuning("mqtt.keepalive_check_interval"),
    // Subscriptions.
    Decision::map("mqtt.max_subscriptions", "listeners.*.max_subscriptions", |text| convert::count(text, 1..=100_000)),
    Decision::allows_more("mqtt.wildcard_subscription", "filters may have wildcards: deny them with policies")
        .unless("true"),
    Decision::map("mqtt.shared_subscription", "listeners.*.queue_subscriptions", convert::flag),
    Decision::allows_more("mqtt.shared_subscription", "clients may use $share/…: deny $share/# with a policy")
        .unless("true"),
    Decision::left_out("mqtt.shared_subscription_initial_sticky_pick", "a publisher's first member cannot be chosen"),
    Decision::allows_more(
        "mqtt.exclusive_subscription",
        "$exclusive/TOPIC is an ordinary filter: any number of clients may subscribe, and none gets TOPIC's messages",
    )
    .unless("false"),
    Decision::allows_more(
        "mqtt.ignore_loop_deliver",
        "clients receive their own messages, unless they ask for No Local",
    )
    .unless("false"),
    Decision::differs("mqtt.upgrade_qos", "a message never gets a higher QoS than it was published with")
        .unless("false"),
    // Sessions and their queues.
    Decision::allows_more(
        "mqtt.session_expiry_interval",
        "sessions of 3.x clients stay, unless you set session.expiry_max, which limits those of 5.0 clients too",
    ),
    Decision::allows_more("mqtt.message_expiry_interval", "a queued message only expires if its publisher says so")
        .unless("infinity"),
    Decision::allows_more("mqtt.await_rel_timeout", "a QoS 2 message waits for its PUBREL until the session ends"),
    Decision::differs("mqtt.retry_interval", "a client gets an unacknowledged message again only when it reconnects")
        .unless("infinity"),
    Decision::differs("mqtt.mqueue_store_qos0", QOS_0_EFFECT).unless("false"),
    Decision::differs("mqtt.mqueue_priorities", "topics have no priorities, for delivery or in a full queue")
        .unless("disabled"),
    Decision::left_out("mqtt.mqueue_default_priority", "topics have no priorities"),
    Decision::differs("durable_sessions.enable", "persistent sessions are always stored").unless("true"),
    Decision::differs("durable_sessions.force_persistence", "only persistent sessions are stored").unless("false"),
    Decision::allows_more("durable_sessions.message_retention_period", "queued messages stay as long as their session")
        .switched_by(Switch::off_by_default("durable_sessions.enable")),
    Decision::tuning(
        "durable_sessions.{batch_size,idle_poll_interval,heartbeat_interval,renew_streams_interval} \
         durable_sessions.{session_gc_interval,session_gc_batch_size} \
         durable_sessions.{subscription,disconnected_session}_count_refresh_interval",
    ),
    // Rates of all clients together, from EMQX 5.9 on.
    Decision::map("mqtt.limiter.max_conn_rate", "node.connect_rate", convert::connect_rate).unless("infinity"),
    Decision::map("mqtt.limiter.messages_rate", "node.publish_rate", convert::rate).unless("infinity"),
    Decision::map("mqtt.limiter.bytes_rate", "node.publish_byte_rate", convert::byte_rate).unless("infinity"),
    Decision::allows_more("mqtt.limiter.{max_conn,messages,bytes}_burst", BURST_EFFECT).unless("0"),
    // Protection of the broker.
    Decision::allows_more("flapping_detect.{enable,window_time,max_count,ban_time}", FLAPPING_EFFECT)
        .switched_by(Switch::off_by_default("flapping_detect.enable")),
    Decision::allows_more(
        "force_shutdown.{enable,max_mailbox_size,max_message_queue_len,max_heap_size}",
        SHUTDOWN_EFFECT,
    )
    .switched_by(Switch::on_by_default("force_shutdown.enable")),
    Decision::allows_more(
        "overload_protection.{enable,backoff_new_conn}",
        "a busy node still accepts connections: set node.connect_rate",
    )
    .switched_by(Switch::off_by_default("overload_protection.enable")),
    Decision::tuning(
        "overload_protection.{backoff_delay,backoff_gc,backoff_hibernation} force_gc.{enable,count,bytes}",
    ),
    Decision::left_out(
        "conn_congestion.{enable_alarm,min_alarm_sustain_duration}",
        "there is no such alarm: the metrics count the messages that slow clients lose",
    ),
    Decision::differs("stats.enable", "statistics are always collected").unless("true"),
];

/// The settings that EMQX accepts in a zone, but reads only at the top level.
pub const IGNORED_IN_ZONE_DECISIONS: &[Decision] = &[Decision::left_out(
    "mqtt.shared_subscription_strategy",
    "EMQX ignores it in a zone: the top-level value becomes shared.strategy",
)];

/// The settings that only take effect at the top level.
pub const NODE_DECISIONS: &[Decision] = &[
    // Rates of a node. The short names replace the older ones.
    Decision::map("limiter.{max_conn_rate,connection.rate}", "node.connect_rate", convert::connect_rate)
        .unless("infinity"),
    Decision::map("limiter.{messages_rate,messages.rate,message_in.rate}", "node.publish_rate", convert::rate)
        .unless("infinity"),
    Decision::map("limiter.{bytes_rate,bytes.rate,bytes_in.rate}", "node.publish_byte_rate", convert::byte_rate)
        .unless("infinity"),
    Decision::allows_more("limiter.{message_routing,internal}.rate", "deliveries have no rate limit")
        .unless("infinity"),
    Decision::allows_more(
        "limiter.{connection,messages,message_in,bytes,bytes_in,message_routing,internal}.burst",
        BURST_EFFECT,
    )
    .unless("0"),
    Decision::allows_more(
        "limiter.client",
        "deprecated in EMQX, and not applied: set client_publish_rate or client_publish_byte_rate on each listener",
    ),
    // Retained messages.
    Decision::map("retainer.backend.max_retained_messages", "retained.max_messages", |text| {
        convert::count_or_unlimited(text, 10_000..=1_000_000_000)
    }),
    Decision::allows_more(
        "retainer.{enable,backend.enable}",
        "retained messages are stored. Turning off a listener's retain refuses them, and disconnects their publishers",
    )
    .unless("true"),
    Decision::allows_more("retainer.max_payload_size", "only max_packet_size limits a retained message").unless("0"),
    Decision::allows_more("retainer.msg_expiry_interval", "a retained message only expires if its publisher says so")
        .unless("0"),
    Decision::allows_more("retainer.msg_expiry_interval_override", "the publisher's expiry interval applies")
        .unless("disabled"),
    Decision::allows_more("retainer.allow_never_expire", "retained messages may stay forever").unless("true"),
    Decision::allows_more("retainer.max_publish_rate", "retained messages have no rate limit of their own")
        .unless("infinity"),
    Decision::allows_more(
        "retainer.{delivery_rate,deliver_rate,flow_control.batch_deliver_limiter}",
        "a subscriber gets retained messages as fast as it reads them",
    )
    .unless("infinity"),
    Decision::allows_more("retainer.stop_publish_clear_msg", "subscribers get the empty message that clears a topic")
        .unless("false"),
    Decision::differs("retainer.backend.storage_type", "retained messages are always stored on disk").unless("disc"),
    Decision::left_out("retainer.external_backends", "the cluster stores retained messages itself"),
    Decision::tuning(
        "retainer.{msg_clear_interval,msg_clear_limit,backend.type,backend.index_specs} \
         retainer.flow_control.{batch_read_number,batch_deliver_number}",
    ),
    // Delayed messages.
    Decision::map("delayed.enable", "listeners.*.delayed_publishing", convert::delayed_publishing),
    Decision::differs("delayed.enable", "rules are checked against the whole topic, including $delayed/SECONDS/")
        .unless("true"),
    Decision::map("delayed.max_delayed_messages", "delayed.max_messages", |text| {
        let converted = convert::count_or_unlimited(text, 1..=1_000_000_000)?;
        let effect = "for the whole cluster, and delayed.max_bytes also applies; one client gets seven eighths of each";
        Some(converted.with_difference(Different, effect))
    }),
    // Routing and shared subscriptions.
    Decision::map("{mqtt,broker}.shared_subscription_strategy", "shared.strategy", convert::shared_strategy),
    Decision::differs(
        "broker.shared_subscription_group",
        "shared.strategy applies, so these groups can lose their order: declare them with rollcall ctl shared-groups",
    ),
    Decision::differs("broker.enable_session_registry", "a client id is always unique in the cluster").unless("true"),
    Decision::left_out("broker.session_history_retain", "presence.retention says how long clients are remembered"),
    Decision::tuning(
        "broker.{session_locking_strategy,shared_dispatch_ack_enabled,route_batch_clean} \
         broker.perf.{route_lock_type,trie_compaction} broker.routing.{storage_schema,batch_sync.enable_on}",
    ),
    Decision::left_out("auto_subscribe.topics", "clients get these topics only if they subscribe themselves"),
    // System topics.
    Decision::map("sys_topics.sys_msg_interval", "system_topics.emqx", convert::is_interval_enabled),
    Decision::map("sys_topics.sys_msg_interval", "system_topics.interval", |text| {
        convert::duration(text, 1_000..=3_600_000)
    })
    .unless("disabled"),
    Decision::differs("sys_topics.sys_heartbeat_interval", "all of $SYS/brokers follows system_topics.interval"),
    Decision::map("sys_topics.sys_event_messages.client_connected", "system_topics.emqx_connected", convert::flag),
    Decision::map(
        "sys_topics.sys_event_messages.client_disconnected",
        "system_topics.emqx_disconnected",
        convert::flag,
    ),
    Decision::left_out(
        "sys_topics.sys_event_messages.{client_subscribed,client_unsubscribed}",
        "these events are not published below $SYS",
    )
    .unless("false"),
    // Whole sections.
    Decision::allows_more(
        "exhook plugins schema_validation message_transformation rewrite",
        "whatever this has refused or changed now passes",
    ),
    Decision::allows_more("banned.bootstrap_file", "it is not read: only the bans in the export become block rules"),
    Decision::left_out(
        "rule_engine actions sources connectors bridges",
        "write rules and forwarding with rollcall ctl sinks: docs/guides/rules.md shows them beside EMQX's SQL",
    ),
    Decision::left_out("gateway", "listeners only speak MQTT"),
    Decision::left_out("node cluster rpc", "set node.name and [cluster] on each node"),
    Decision::left_out("dashboard", "the live page and /api/v5 are at http.bind"),
    Decision::left_out("api_key", "the file is not read: only the keys in the export are imported"),
    Decision::left_out(
        "prometheus opentelemetry sysmon alarm slow_subs topic_metrics",
        "metrics are always at /metrics",
    ),
    Decision::left_out("log trace", "a node has no log file: the service manager keeps its output"),
    Decision::left_out("durable_storage", "persistent sessions are always stored"),
    Decision::left_out("psk_authentication", "there is no TLS with pre-shared keys: use certificates"),
    Decision::left_out("crl_cache", "revocation lists are not fetched: put them into a listener's tls.crl"),
    Decision::left_out("license telemetry", "none is needed"),
];
