//! Shared subscriptions with a queue: the group owns the messages, and members come and go (P16).

mod accounting;
mod dead_letters;
mod dispatch;
mod group;
mod key_order;
mod lifecycle;
mod node_failure;
mod progress;
mod redelivery;

/// Disables the acknowledgement timeout, so that it cannot rescue a message that should have moved for another reason.
const NO_ACK_TIMEOUT: &str = "shared.ack_timeout=1d";
/// Keeps the tests with many failed deliveries short.
const SHORT_BACKOFF: &str = "shared.retry_backoff=10ms";
