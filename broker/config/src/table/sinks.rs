//! The keys of how events are sent to sinks.

use super::super::key::{KeySpec, bytes, count, key, ms};
use super::super::units::{DAY, GIB, KIB, SECOND};
use super::super::value_type::ValueType;

pub const KEYS: &[KeySpec] = &[
    key(
        "sinks.file",
        ValueType::OptionalPath,
        "",
        "A TOML file with sinks: for each one a table with its name, and in it the fields of `PUT \
         /api/v1/sinks/NAME`. The sinks are entered in the registry when the node starts and when the file changes. \
         Sinks that are not in the file stay as they are.",
    ),
    key(
        "sinks.directory",
        ValueType::OptionalPath,
        "",
        "The directory in which sinks of the type `file` write their files, `NAME.ndjson`. Not set: `sinks` in \
         `node.data_dir`.",
    ),
    key("sinks.timeout", ms(100, 600 * SECOND), "30s", "How long a webhook, Kafka or PostgreSQL may take to answer."),
    key(
        "sinks.retry",
        ValueType::Durations { min: 1, max: DAY },
        "10s,30s,1m,5m,10m,30m,1h",
        "How long to wait before an event that did not arrive is sent again: after the first attempt, after the \
         second, and so on, each with up to a tenth more at random. \
         The last duration is used for all further attempts. Only events about the same client \
         have to wait, too. When a sink that was down works again, all events are sent at once.",
    ),
    key(
        "sinks.attempts",
        count(1, 1_000_000),
        "30",
        "After how many attempts an event is given up and kept as a dead letter. If the answer is 400 or 413, it is \
         given up at once.",
    ),
    key(
        "sinks.expiry",
        ms(SECOND, 365 * DAY),
        "24h",
        "An event is also given up when this time has passed since its first attempt.",
    ),
    key("sinks.at_once", count(1, 256), "16", "How many requests to one sink may be open at the same time."),
    key("sinks.batch", count(1, 10_000), "100", "How many events one request may contain in the mode `batch`."),
    key(
        "sinks.window",
        count(16, 100_000),
        "4096",
        "How many events of one sink may be on their way, or wait for another attempt or for an earlier event of the \
         same client. All others wait in the log.",
    ),
    key(
        "sinks.max_messages",
        count(1, 1_000_000_000),
        "1000000",
        "How many QoS 1 and 2 messages may wait on disk for one sink: by default, an hour of 275 a second. \
         A million need about 600 MiB of memory on each node that stores them. \
         If `inbox.max_messages` is higher, that counts. Beyond it, `inbox.overflow` applies.",
    ),
    key(
        "sinks.max_bytes",
        bytes(KIB, 1024 * GIB),
        "1GiB",
        "The same in bytes, or `inbox.max_bytes` if that is higher.",
    ),
    key(
        "sinks.dead_letters",
        count(0, 1_000_000),
        "10000",
        "How many dead letters are kept for one sink. When there are as many, events are no longer given up, but sent \
         again and again.",
    ),
    key(
        "sinks.file_size",
        bytes(KIB, 1024 * GIB),
        "100MiB",
        "The size at which a new file is begun, for sinks of the type `file`.",
    ),
    key(
        "sinks.lock",
        ms(SECOND, DAY),
        "1m",
        "How long an event belongs to the consumer that has received it from a sink of the type `pull`. If the consumer \
         has not acknowledged it by then, it can be received again.",
    ),
    key("sinks.files", count(0, 10_000), "10", "How many older files are kept."),
];
