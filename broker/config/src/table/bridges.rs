//! The keys of a bridge to another broker.

use super::super::key::{Key, key};
use super::super::kind::Kind;

pub const KEYS: &[Key] = &[
    key(
        "bridges.NAME.url",
        Kind::OptionalText,
        "",
        "The other broker: `mqtt://HOST:PORT`, or `mqtts://HOST:PORT` for TLS. Several addresses of one cluster, \
         separated by commas, are tried in turn.",
    ),
    key(
        "bridges.NAME.topics",
        Kind::Texts,
        "",
        "What is bridged. Each line has a pattern, then `in`, `out` or `both`, the QoS, the local prefix and the remote \
         prefix, such as `sensors/# out 1 \"\" berlin/`.",
    ),
    key(
        "bridges.NAME.version",
        Kind::Choice(&["5.0", "3.1.1"]),
        "5.0",
        "The version of MQTT. Only 5.0 finds loops over several brokers.",
    ),
    key(
        "bridges.NAME.client_id",
        Kind::OptionalText,
        "",
        "The client id at the other broker. Not set: one that no other cluster has.",
    ),
    key("bridges.NAME.username", Kind::OptionalText, "", "The username at the other broker."),
    key("bridges.NAME.password", Kind::Password, "", "The password at the other broker."),
    key(
        "bridges.NAME.remote_name",
        Kind::OptionalText,
        "",
        "What the other broker is called, to find loops. All bridges to one broker need the same name, unless it is \
         Rollcall. Not set: its `HOST:PORT`.",
    ),
    key(
        "bridges.NAME.tls.ca",
        Kind::OptionalPath,
        "",
        "The issuer of the other broker's certificate. Not set: those that the system trusts.",
    ),
    key("bridges.NAME.tls.cert", Kind::OptionalPath, "", "A client certificate."),
    key("bridges.NAME.tls.key", Kind::OptionalPath, "", "Its private key."),
];
