//! The `[shared]` section: how shared subscriptions distribute and queue their messages.

use std::time::Duration;

use serde::Deserialize;

use crate::key::config_section;
use crate::units::{DAY, HOUR, KIB, SECOND, TIB};
use crate::value_type::{choice, duration, integer, size};

config_section! {
    /// The `[shared]` section: the settings of shared subscriptions that their declarations do not replace.
    pub struct SharedSection {
        /// Which messages stay in order, with one member at a time: none, those of one publisher, or those on one topic.
        #[config(choice(&["round_robin", "client", "topic"]), default = "round_robin")]
        pub strategy: SharedStrategy,
        /// How long a member may leave its oldest message from a queue unacknowledged, before another member gets it.
        #[config(duration(SECOND / 10, DAY), default = "30s")]
        pub ack_timeout: Duration,
        /// Failed deliveries before a message becomes a dead letter.
        #[config(integer(1, 1_000_000), default = "10")]
        pub max_deliveries: u32,
        /// The delay after a message's first failed delivery. It doubles with each further one, up to 60 times this.
        #[config(duration(0, HOUR), default = "1s")]
        pub retry_backoff: Duration,
        /// Maximum dead letters that a group keeps. They may also take as many bytes as its queue.
        #[config(integer(1, 1_000_000), default = "10000")]
        pub max_dead_letters: u64,
        /// Maximum messages queued for a declared group, or `inbox.max_messages` if higher.
        #[config(integer(1, 1_000_000_000), default = "1000000")]
        pub max_messages: u64,
        /// Like `max_messages`, in bytes.
        #[config(size(KIB, TIB), default = "1GiB")]
        pub max_bytes: u64,
        /// What a full queue does. `reject` refuses the publisher, but means `drop_newest` for an undeclared group.
        /// `auto` is `drop_oldest` if `inbox.overflow` is, and otherwise `drop_newest`.
        #[config(choice(&["auto", "drop_oldest", "drop_newest", "reject"]), default = "auto")]
        pub overflow: SharedOverflowAction,
    }
}

/// What the full queue of a shared subscription does.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum SharedOverflowAction {
    Auto,
    DropOldest,
    DropNewest,
    Reject,
}

/// The key by which a shared subscription keeps messages in order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum SharedStrategy {
    RoundRobin,
    Client,
    Topic,
}
