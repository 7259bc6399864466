//! The `[inbox]`, `[retained]`, `[delayed]` and `[disk]` sections: the limits on stored messages.

use std::time::Duration;

use serde::Deserialize;

use crate::key::config_section;
use crate::units::{DAY, GIB, KIB, MIB, SECOND, TIB};
use crate::value_type::{choice, duration, integer, size};

config_section! {
    /// The `[inbox]` section: the limits on the messages queued for a session.
    pub struct InboxSection {
        /// Maximum messages queued for one session: in a persistent session's inbox, online or not, or in memory for a
        /// clean session.
        #[config(integer(1, 10_000_000), default = "10000")]
        pub max_messages: usize,
        /// Like `max_messages`, in bytes, including topics and properties. Must be at least every listener's
        /// `max_packet_size`.
        #[config(size(KIB, 16 * GIB), default = "4MiB")]
        pub max_bytes: u64,
        /// What happens to QoS 1 and 2 messages when a queue is full. `end_session` reports the reason
        /// `too_many_connection` with the detail `session overflow`.
        #[config(choice(&["drop_oldest", "drop_newest", "end_session"]), default = "drop_oldest")]
        pub overflow: InboxOverflowAction,
        /// Maximum memory for queued and retained messages on one node. Their index counts too, and never spills: 24
        /// bytes per message plus 4 per inbox that holds it, or less if many inboxes share messages. The default is at most
        /// a quarter of `node.max_memory`. Any value is capped at an eighth of the disk.
        #[config(size(MIB, TIB), default = "256MiB")]
        pub max_memory: u64,
    }
}

/// What happens when a QoS 1 or 2 message arrives for a session whose queue is full.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum InboxOverflowAction {
    DropOldest,
    DropNewest,
    /// Ends the subscriber's session, so that its client learns of the loss.
    EndSession,
}

config_section! {
    /// The `[retained]` section: the cluster-wide limits on retained messages.
    pub struct RetainedSection {
        /// Maximum retained messages in the cluster, divided among the shards.
        #[config(integer(10_000, 1_000_000_000), default = "5000000")]
        pub max_messages: u64,
        /// Like `max_messages`, in bytes.
        #[config(size(MIB, 1024 * TIB), default = "64GiB")]
        pub max_bytes: u64,
    }
}

config_section! {
    /// The `[delayed]` section: the cluster-wide limits on delayed messages.
    pub struct DelayedSection {
        /// Maximum delay of a message.
        #[config(duration(SECOND, 3_650 * DAY), default = "50d")]
        pub max_delay: Duration,
        /// Maximum messages that wait in the cluster. One tenant, or one user outside tenants, can take at most seven eighths
        /// of the room that the others leave.
        #[config(integer(1, 1_000_000_000), default = "2000000")]
        pub max_messages: u64,
        /// Like `max_messages`, in bytes. Any value is capped at an eighth of the disk.
        #[config(size(KIB, TIB), default = "1GiB")]
        pub max_bytes: u64,
        /// Maximum due messages that are published per second. Further ones are late. With a higher value, a burst of them
        /// ends sooner, but delays other clients more.
        #[config(integer(1_000, 20_000), default = "2000")]
        pub max_publish_rate: u32,
    }
}

config_section! {
    /// The `[disk]` section: protection against full, stalled and corrupt disks.
    pub struct DiskSection {
        /// Space to keep free on the disk of `node.data_dir`, at most a quarter of it. Below that, the node stores no new
        /// messages, and `low_space_action` applies to the shards that have no majority without it. It stops earlier if
        /// wills and unsaved messages need more room.
        #[config(size(0, TIB), default = "512MiB")]
        pub reserve: u64,
        /// How long a write may hang before the node exits. Unless a majority of the other nodes have working disks, it
        /// keeps its clients and waits instead.
        #[config(duration(SECOND, DAY), default = "1m")]
        pub stall_timeout: Duration,
        /// Average bytes per second read to detect corrupt files. Passes are a minute apart.
        #[config(size(KIB, GIB), default = "1MiB")]
        pub scrub_rate: u64,
        /// Whether a publish that must be stored is refused (0x97) or delayed while space is low. 3.x clients cannot be
        /// notified, and always wait. A QoS 0 message only reaches online subscribers, and with RETAIN clears the
        /// retained message.
        #[config(choice(&["refuse", "hold"]), default = "refuse")]
        pub low_space_action: LowSpaceAction,
    }
}

/// What happens to a publish that would be stored on a disk with less free space than `disk.reserve`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum LowSpaceAction {
    /// The publish fails.
    Refuse,
    /// The publish waits until there is space.
    Hold,
}
