//! The keys of the topics below `$SYS`.

use super::super::key::{KeySpec, key, ms};
use super::super::units::{HOUR, SECOND};
use super::super::value_type::ValueType;

pub const KEYS: &[KeySpec] = &[
    key(
        "system_topics.mosquitto",
        ValueType::Bool,
        "true",
        "Whether Mosquitto's counters are sent on `$SYS/broker/…`.",
    ),
    key(
        "system_topics.emqx",
        ValueType::Bool,
        "false",
        "Whether the names of the nodes are sent on `$SYS/brokers`, and their counters on `$SYS/brokers/NODE/…`, as in EMQX.",
    ),
    key(
        "system_topics.emqx_connected",
        ValueType::Bool,
        "false",
        "Whether each new connection is announced on `$SYS/brokers/NODE/clients/ID/connected`, with its username and address.",
    ),
    key(
        "system_topics.emqx_disconnected",
        ValueType::Bool,
        "false",
        "Whether the end of each connection is announced on `$SYS/brokers/NODE/clients/ID/disconnected`.",
    ),
    key("system_topics.interval", ms(SECOND, HOUR), "10s", "How often subscribers get the counters."),
];
