//! The keys of MQTT listeners, except those in `access`.

use super::super::key::{KeySpec, bytes, count, key, live, ms};
use super::super::units::{DAY, GIB, KIB, MIB, SECOND};
use super::super::value_type::ValueType;

/// The longest remaining length that MQTT can express is 268,435,455 bytes; the fixed header adds five.
const MQTT_LARGEST: u64 = 256 * MIB;
const KEEP_ALIVE_LONGEST: u64 = 65_535 * SECOND;

pub const KEYS: &[KeySpec] = &[
    key(
        "listeners.NAME.type",
        ValueType::Choice(&["tcp", "tls", "ws", "wss"]),
        "tcp",
        "The transport: plain TCP, TLS, WebSocket, or WebSocket over TLS.",
    ),
    key(
        "listeners.NAME.bind",
        ValueType::Bind,
        "127.0.0.1:1883",
        "The address and port on which it listens. Each listener needs its own.",
    ),
    live(
        "listeners.NAME.dialect",
        ValueType::Choice(&["standard", "alibaba", "tencent"]),
        "standard",
        "`alibaba`: for devices of Alibaba Cloud's IoT platform, with MQTT 3.1 and 3.1.1. The devices sign their \
         CONNECT (`/api/v1/products`). They may use the topics that the platform gives to each device, and whatever \
         policies allow. All other messages that they publish are accepted and dropped, and the RETAIN flag is \
         ignored. A keep alive outside the allowed range is refused. Some defaults are different: \
         `client_id_max_length` 64 (only the part before the vertical bar counts), `keep_alive_min` 30s, \
         `keep_alive_max` 1200s, `keep_alive_grace` +5s, `max_packet` 256KiB, `oversize` drop, `max_qos` 1, `retain` \
         false. `tencent`: for clients of Tencent Cloud's TDMQ for MQTT. A message on `TOPIC/p2p/CLIENT` only goes to \
         the client with this id, which needs no subscription. Listeners of the types `ws` and `wss` also accept \
         messages over HTTP: `POST /topics/TOPIC`.",
    ),
    live(
        "listeners.NAME.path",
        ValueType::UrlPath,
        "/mqtt",
        "The path in the URL that WebSocket clients use. A trailing slash does not matter. `*` accepts any path.",
    ),
    live(
        "listeners.NAME.proxy_protocol",
        ValueType::Choice(&["off", "v1", "v2", "any"]),
        "off",
        "The version of the PROXY protocol that a load balancer in front of this listener uses. Every connection must \
         then begin with a PROXY header, and events contain the address of the client instead of the load balancer's.",
    ),
    live(
        "listeners.NAME.trusted_proxies",
        ValueType::Networks,
        "",
        "The addresses from which a PROXY header is accepted. Connections from other addresses are closed.",
    ),
    key(
        "listeners.NAME.tls.cert",
        ValueType::OptionalPath,
        "",
        "PEM file: the listener's certificate, followed by the certificates of its issuers.",
    ),
    key("listeners.NAME.tls.key", ValueType::OptionalPath, "", "PEM file: the private key of that certificate."),
    key(
        "listeners.NAME.tls.chain",
        ValueType::OptionalPath,
        "",
        "PEM file: more certificates, such as `chain.pem` of Let's Encrypt. The issuers of `cert` among them are sent with it.",
    ),
    key(
        "listeners.NAME.tls.client_ca",
        ValueType::OptionalPath,
        "",
        "PEM file: the authorities that issue the certificates of clients. Not set: the authorities in the cluster's \
         registry. Then the certificate of each device is registered there, too.",
    ),
    key(
        "listeners.NAME.tls.client_auth",
        ValueType::Choice(&["none", "optional", "required"]),
        "none",
        "Whether clients are asked for a certificate. If a client shows one, it must be valid.",
    ),
    key(
        "listeners.NAME.tls.crl",
        ValueType::OptionalPath,
        "",
        "PEM file: revocation lists for `client_ca`. New connections with a listed certificate are refused. An outdated list \
         still counts.",
    ),
    key(
        "listeners.NAME.tls.legacy_certificates",
        ValueType::Bool,
        "false",
        "Whether clients may show certificates of X.509 version 1, or certificates of authorities such as self-signed ones. \
         Signatures, validity and revocation are still verified. It needs `client_ca`.",
    ),
    live(
        "listeners.NAME.tls.client_cert_authenticates",
        ValueType::Bool,
        "true",
        "Whether a valid certificate is enough to connect. If not, a client needs the same credentials as without one.",
    ),
    live(
        "listeners.NAME.tls.username_from",
        ValueType::Choice(&["connect", "common_name", "subject"]),
        "connect",
        "Where the username of a client with a certificate comes from: its CONNECT, the certificate's common name, or the \
         whole subject, as in `CN=pump,O=Example`.",
    ),
    key(
        "listeners.NAME.tls.reload",
        ms(SECOND, DAY),
        "10s",
        "How often the node checks whether the certificate and the key have changed. Changed files are used for new \
         connections.",
    ),
    live(
        "listeners.NAME.authentication",
        ValueType::Choices(&["password", "jwt", "sas", "http"]),
        "password,jwt,sas,http",
        "The ways in which clients may prove who they are: as a user in the registry, by a token, by a shared access \
         signature, or by your own server. They are tried in this order, and the first one that the client's \
         credentials are meant for decides.",
    ),
    live(
        "listeners.NAME.anonymous",
        ValueType::OptionalBool,
        "",
        "Whether clients may connect without credentials. Not set: `access.anonymous` decides.",
    ),
    live(
        "listeners.NAME.unknown_username",
        ValueType::Choice(&["anonymous", "refuse", "trust"]),
        "anonymous",
        "What happens to a client that may connect without credentials, but gives a username that no method knows. It has \
         the rights of anonymous clients, or is refused, or has the rights of that name without any proof.",
    ),
    key(
        "listeners.NAME.users_file",
        ValueType::OptionalPath,
        "",
        "Replaces `access.users_file` on this listener. Users in the registry still count.",
    ),
    key(
        "listeners.NAME.acl_file",
        ValueType::OptionalPath,
        "",
        "Replaces `access.acl_file` on this listener. Policies in the registry still count.",
    ),
    live(
        "listeners.NAME.max_connections",
        count(1, 10_000_000),
        "1000000",
        "How many connections may be open on this listener, before and after their CONNECT. Further ones are closed \
         at once.",
    ),
    live(
        "listeners.NAME.client_id_max_length",
        count(1, 65_535),
        "128",
        "How many characters a client id may have. Clients with a longer one are refused (`client_id_too_long`).",
    ),
    live(
        "listeners.NAME.client_id_policy",
        ValueType::Choice(&["any", "alphanumeric"]),
        "any",
        "The characters that a client id may have. `any`: all except control characters. `alphanumeric`: `0-9 a-z \
         A-Z`. Clients with other characters are refused (`client_id_invalid`).",
    ),
    live(
        "listeners.NAME.client_id_required",
        ValueType::Bool,
        "false",
        "Whether clients without a client id are refused (`client_id_required`). Otherwise the node assigns one, to \
         5.0 clients and to 3.1.1 clients with a clean session.",
    ),
    live(
        "listeners.NAME.client_id_from_username",
        ValueType::Bool,
        "false",
        "Whether the username replaces the client id. Clients without a username are refused.",
    ),
    live(
        "listeners.NAME.keep_alive_min",
        ms(0, KEEP_ALIVE_LONGEST),
        "0s",
        "The shortest keep alive. If a client asks for a shorter one, this one applies, and 5.0 clients are told so.",
    ),
    live(
        "listeners.NAME.keep_alive_max",
        ms(SECOND, KEEP_ALIVE_LONGEST),
        "65535s",
        "The longest keep alive. If a 5.0 client asks for a longer one or for none, it is told to use this one. 3.x \
         clients cannot be told, and so keep their own.",
    ),
    live(
        "listeners.NAME.keep_alive_grace",
        ValueType::Grace,
        "1.5x",
        "How long a client may be silent before it is disconnected: its keep alive multiplied by a factor, or plus \
         some time.",
    ),
    live(
        "listeners.NAME.max_packet",
        bytes(KIB, MQTT_LARGEST),
        "2MiB",
        "The largest packet that is accepted, including its fixed header. The node only reads the header of a larger \
         one. The default is 256KiB if `inbox.max_bytes` or `cluster.link_window_bytes` is set to less than 2MiB.",
    ),
    live(
        "listeners.NAME.oversize",
        ValueType::Choice(&["drop", "disconnect"]),
        "disconnect",
        "What happens to a client that sends a larger packet. `disconnect`: it is disconnected, as MQTT demands. \
         `drop`: if the packet is a PUBLISH, only this message is dropped. 5.0 clients then get the answer 0x97 at \
         QoS 1 and 2; for 3.x clients it looks as if the message was accepted.",
    ),
    live(
        "listeners.NAME.max_qos",
        count(0, 2),
        "2",
        "The highest QoS with which clients may publish, and which they get for their subscriptions.",
    ),
    live(
        "listeners.NAME.retain",
        ValueType::Bool,
        "true",
        "Whether clients may publish retained messages. If not, 5.0 clients are told so when they connect, and 3.x \
         clients that do it are disconnected.",
    ),
    live(
        "listeners.NAME.max_filters",
        count(1, 100_000),
        "50000",
        "How many subscriptions a session may have. Further ones are refused (0x97, or 0x80 for 3.x).",
    ),
    live(
        "listeners.NAME.max_filter_bytes",
        bytes(KIB, 16 * GIB),
        "64MiB",
        "How much memory the subscriptions of a session may take on each node. A filter counts as 768 bytes, plus 64 for \
         each level and 2 for each byte. Further ones are refused in the same way.",
    ),
    live(
        "listeners.NAME.max_topic_levels",
        count(1, 65_535),
        "128",
        "How many levels the topic filter of a subscription may have. Subscriptions with more are refused (0x8F, or \
         0x80 for 3.x).",
    ),
];
