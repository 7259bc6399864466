//! The keys of a bridge to another broker.

use super::super::key::{KeySpec, key};
use super::super::value_type::ValueType;

pub const KEYS: &[KeySpec] = &[
    key(
        "bridges.NAME.url",
        ValueType::OptionalText,
        "",
        "The other broker: `mqtt://HOST:PORT`, or `mqtts://HOST:PORT` for TLS. Several addresses of one cluster, \
         separated by commas, are tried in turn.",
    ),
    key(
        "bridges.NAME.topics",
        ValueType::Texts,
        "",
        "What is bridged. Each line has a pattern, then `in`, `out` or `both`, the QoS, the local prefix and the remote \
         prefix, such as `sensors/# out 1 \"\" berlin/`.",
    ),
    key(
        "bridges.NAME.version",
        ValueType::Choice(&["5.0", "3.1.1"]),
        "5.0",
        "The version of MQTT. Only 5.0 finds loops over several brokers.",
    ),
    key(
        "bridges.NAME.client_id",
        ValueType::OptionalText,
        "",
        "The client id at the other broker. Not set: one that no other cluster has.",
    ),
    key("bridges.NAME.username", ValueType::OptionalText, "", "The username at the other broker."),
    key("bridges.NAME.password", ValueType::Password, "", "The password at the other broker."),
    key(
        "bridges.NAME.remote_name",
        ValueType::OptionalText,
        "",
        "What the other broker is called, to find loops. All bridges to one broker need the same name, unless it is \
         Rollcall. Not set: its `HOST:PORT`.",
    ),
    key(
        "bridges.NAME.outgoing_retain",
        ValueType::Bool,
        "true",
        "Whether messages keep their RETAIN flag on the way out. Turn it off for a broker that refuses retained messages.",
    ),
    key(
        "bridges.NAME.notifications",
        ValueType::Bool,
        "false",
        "Whether the bridge publishes a retained `1` when it connects and `0` when it disconnects, at both brokers.",
    ),
    key(
        "bridges.NAME.notification_topic",
        ValueType::OptionalText,
        "",
        "The topic for that. Setting it turns `notifications` on. Not set: `$SYS/broker/connection/CLIENT_ID/state`.",
    ),
    key(
        "bridges.NAME.notifications_local_only",
        ValueType::Bool,
        "false",
        "Whether notifications are only published in this cluster.",
    ),
    key(
        "bridges.NAME.tls.ca",
        ValueType::OptionalPath,
        "",
        "The issuer of the other broker's certificate. Not set: those that the system trusts.",
    ),
    key("bridges.NAME.tls.cert", ValueType::OptionalPath, "", "A client certificate."),
    key("bridges.NAME.tls.key", ValueType::OptionalPath, "", "Its private key."),
    key(
        "bridges.NAME.tls.legacy_certificates",
        ValueType::Bool,
        "false",
        "Whether the other broker's certificate may be of X.509 version 1, be that of an authority, or have its host name \
         only in the common name. Signatures and validity are still verified.",
    ),
    key(
        "bridges.NAME.tls.verify_hostname",
        ValueType::Bool,
        "true",
        "Whether that certificate must name the host in `url`. If not, anyone with a certificate from `ca` can pose as the \
         other broker.",
    ),
    key(
        "bridges.NAME.tls.alpn",
        ValueType::OptionalText,
        "",
        "The ALPN protocol to ask for, such as `x-amzn-mqtt-ca`.",
    ),
];
