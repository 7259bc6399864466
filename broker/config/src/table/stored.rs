//! The keys of what nodes store: waiting and retained messages, and events.

use super::super::key::{KeySpec, bytes, count, key, live, ms};
use super::super::units::{DAY, GIB, KIB, MIB, SECOND};
use super::super::value_type::ValueType;

pub const KEYS: &[KeySpec] = &[
    key(
        "inbox.max_messages",
        count(1, 10_000_000),
        "10000",
        "How many messages may wait for one session: in the inbox of a persistent session, online or not, or in \
         memory for the connection of a clean one. When there are as many, new messages at QoS 0 are dropped, and \
         `inbox.overflow` decides about all others.",
    ),
    key(
        "inbox.max_bytes",
        bytes(KIB, 16 * GIB),
        "4MiB",
        "The same limit in bytes, including topics and MQTT 5 properties. It must not be below the `max_packet` of any \
         listener.",
    ),
    key(
        "inbox.overflow",
        ValueType::Choice(&["drop_oldest", "drop_newest", "end_session"]),
        "drop_oldest",
        "What happens when too many QoS 1 and 2 messages wait for a session: the oldest message is dropped, or the \
         newest, or the session ends with the reason `too_many_connection` and the detail `session overflow`.",
    ),
    key(
        "inbox.memory",
        bytes(MIB, 1 << 40),
        "256MiB",
        "How many bytes of waiting and retained messages a node keeps in memory. If there are more, the oldest are \
         moved to disk. Their index counts too, but stays in memory: 56 bytes for each message, and 4 for each inbox that \
         it waits in, or less if many inboxes have the same messages.",
    ),
    key(
        "retained.max_messages",
        count(10_000, 1_000_000_000),
        "5000000",
        "How many topics in the whole cluster may have a retained message. Each shard may have its part of them. A \
         publish that would add one more is refused with 0x97 (Quota exceeded).",
    ),
    key("retained.max_bytes", bytes(MIB, 1 << 50), "64GiB", "The same limit in bytes of the messages."),
    key(
        "disk.reserve",
        bytes(0, 1 << 40),
        "512MiB",
        "How much space must stay free on the disk with `node.data_dir`, but at most a quarter of the disk. If a node \
         has less, `disk.when_low` decides about messages that would be stored on it. Everything else goes on, and \
         messages are stored again when there is room.",
    ),
    key(
        "disk.stall_timeout",
        ms(SECOND, DAY),
        "1m",
        "How long a write may hang before the node exits. It only does so if a majority of the other nodes have working \
         disks. Otherwise it keeps its clients, and waits.",
    ),
    key(
        "disk.scrub_rate",
        bytes(KIB, GIB),
        "1MiB",
        "How many bytes a second, on average, are read to find damaged files. After each pass over all files, there is a \
         pause of a minute.",
    ),
    key(
        "disk.when_low",
        ValueType::Choice(&["refuse", "hold"]),
        "refuse",
        "What happens to a publish that is to be retained, or is for a persistent session, when a disk has less free \
         space than `disk.reserve`. `refuse`: it is refused with 0x97 (Quota exceeded). `hold`: the client has to \
         wait until there is room. 3.x clients always have to wait, because they cannot be told. At QoS 0 the message \
         only reaches subscribers that are online, and its topic has no retained message afterwards.",
    ),
    key(
        "events.retention",
        count(1_000, 1_000_000_000),
        "1000000",
        "How many events each node keeps on disk. Older ones can no longer be read.",
    ),
    key(
        "events.memory",
        count(1, 100_000_000),
        "2000",
        "How many of the latest events a node also keeps in memory. Clients that follow the events then need no disk \
         access.",
    ),
    key(
        "events.node",
        ValueType::Choice(&["address", "name"]),
        "address",
        "What events contain as `node`: the MQTT address that the node advertises, or its name.",
    ),
    key(
        "events.source",
        ValueType::OptionalText,
        "",
        "The `source` of CloudEvents. The last part of it is also their `namespaceName`. Not set: `/namespaces/` and \
         the name of the cluster.",
    ),
    live(
        "events.refusal_burst",
        count(1, 1_000_000),
        "1000",
        "How many events a node makes at once about connections that are refused before they claim a session (wrong \
         credentials, invalid client id, …). This limit applies to each source address, and to all of them together. \
         Further ones are only counted, in `rollcall_refusal_events_dropped_total`.",
    ),
    live("events.refusal_rate", count(1, 1_000_000), "100", "How many more of these events a node makes each second."),
];
