//! The `[sinks]` section.

use std::path::PathBuf;
use std::time::Duration;

use crate::key::config_section;
use crate::units::{DAY, KIB, SECOND, TIB};
use crate::value_type::{ValueType, duration, integer, size};

config_section! {
    /// The `[sinks]` section: the timeouts, retries and limits that all sinks share.
    pub struct SinksSection {
        /// A TOML file with one table per sink, holding the fields of `PUT /api/v1/sinks/NAME`. They are registered at
        /// startup and when the file changes. Other sinks are unaffected.
        #[config(ValueType::OptionalPath)]
        pub file: Option<PathBuf>,
        /// The directory in which `file` sinks write `NAME.ndjson`. Unset: `sinks` in `node.data_dir`.
        #[config(ValueType::OptionalPath)]
        pub directory: Option<PathBuf>,
        /// Timeout of a request to a webhook, Kafka or PostgreSQL.
        #[config(duration(100, 600 * SECOND), default = "30s")]
        pub timeout: Duration,
        /// The delays before successive retries of an event, with up to 10% jitter added. The last one repeats. Only
        /// that client's later events are held up. All are sent immediately when a failed sink recovers.
        #[config(ValueType::Durations { min: 1, max: DAY }, default = "10s,30s,1m,5m,10m,30m,1h")]
        pub retry_delays: Vec<Duration>,
        /// Attempts before an event becomes a dead letter. After status 400 or 413, it does so immediately.
        #[config(integer(1, 1_000_000), default = "30")]
        pub max_attempts: u32,
        /// The time after its first attempt at which an event also becomes a dead letter.
        #[config(duration(SECOND, 365 * DAY), default = "24h")]
        pub max_retry_duration: Duration,
        /// Maximum concurrent requests per sink.
        #[config(integer(1, 256), default = "16")]
        pub max_concurrent_requests: usize,
        /// Maximum events per request in `batch` mode.
        #[config(integer(1, 10_000), default = "100")]
        pub max_batch_size: usize,
        /// Maximum events per sink that are being sent, or wait for a retry or an earlier event of their client.
        #[config(integer(16, 100_000), default = "4096")]
        pub max_inflight: usize,
        /// Maximum dead letters per sink. At the limit, events are retried indefinitely instead.
        #[config(integer(0, 1_000_000), default = "10000")]
        pub max_dead_letters: usize,
        /// Maximum QoS 1 and 2 messages queued on disk per sink, or `inbox.max_messages` if higher. The default holds
        /// an hour at 275 per second. They count towards `inbox.max_memory`.
        #[config(integer(1, 1_000_000_000), default = "1000000")]
        pub max_messages: u64,
        /// Like `max_messages`, in bytes, or `inbox.max_bytes` if higher.
        #[config(size(KIB, TIB), default = "1GiB")]
        pub max_bytes: u64,
        /// The size at which a `file` sink rotates its file.
        #[config(size(KIB, TIB), default = "100MiB")]
        pub max_file_size: u64,
        /// The number of rotated files that are kept.
        #[config(integer(0, 10_000), default = "10")]
        pub max_files: u32,
        /// How long a consumer of a `pull` sink has to acknowledge an event before it can be received again.
        #[config(duration(SECOND, DAY), default = "1m")]
        pub visibility_timeout: Duration,
    }
}
