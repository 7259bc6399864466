//! The keys of the topics below `$SYS`.

use super::super::key::{Key, key, ms};
use super::super::kind::Kind;
use super::super::units::{HOUR, SECOND};

pub const KEYS: &[Key] = &[
    key("system_topics.mosquitto", Kind::Bool, "true", "Whether Mosquitto's counters are sent on `$SYS/broker/…`."),
    key(
        "system_topics.emqx",
        Kind::Bool,
        "false",
        "Whether the names of the nodes are sent on `$SYS/brokers`, and their counters on `$SYS/brokers/NODE/…`, as in EMQX.",
    ),
    key(
        "system_topics.emqx_connected",
        Kind::Bool,
        "false",
        "Whether each new connection is announced on `$SYS/brokers/NODE/clients/ID/connected`, with its username and address.",
    ),
    key(
        "system_topics.emqx_disconnected",
        Kind::Bool,
        "false",
        "Whether the end of each connection is announced on `$SYS/brokers/NODE/clients/ID/disconnected`.",
    ),
    key("system_topics.interval", ms(SECOND, HOUR), "10s", "How often subscribers get the counters."),
];
