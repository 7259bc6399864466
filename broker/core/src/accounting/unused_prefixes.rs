//! Notices clients that use `$delayed/` or `$queue/` as they would with EMQX, although those are ordinary topics here.
//!
//! Such a client gets a success, and its messages reach nobody. So health names the setting that it needs.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use rollcall_proto::client_id::{ClientId, ClientIdBuf};
use rollcall_proto::delay::is_delayed;
use rollcall_proto::tenant;
use rollcall_proto::time::BootTime;
use rollcall_proto::topic::QUEUE_PREFIX;
use rollcall_state::roster::Roster;
use rollcall_util::clock::boottime;

/// How long a delayed message that has reached nobody is reported.
const UNMATCHED_TTL: Duration = Duration::from_secs(3_600);
/// How many of the latest `$queue/` subscriptions are remembered. One that still exists is enough for a warning.
const MAX_QUEUE_SUBSCRIPTIONS: usize = 16;

/// One use of such a topic or filter.
#[derive(Debug, Clone)]
pub struct PrefixUse {
    /// `None` for the HTTP API and for sinks.
    pub listener: Option<String>,
    pub client_id: ClientIdBuf,
    pub topic: String,
    pub at: BootTime,
}

impl PrefixUse {
    fn now(listener: Option<&str>, client_id: &ClientId, topic: &str) -> Self {
        let listener = listener.map(str::to_owned);
        PrefixUse { listener, client_id: client_id.into(), topic: topic.to_owned(), at: boottime() }
    }
}

/// What the clients of this node have done with the two prefixes as ordinary topics.
#[derive(Default)]
pub struct UnusedPrefixes {
    unmatched_delayed: Mutex<Option<PrefixUse>>,
    /// Oldest first.
    queue_subscriptions: Mutex<VecDeque<PrefixUse>>,
    has_queue_publisher: AtomicBool,
}

#[inline]
fn is_below_queue(topic: &str) -> bool {
    tenant::split(topic).map_or(topic, |(_, own_name)| own_name).starts_with(QUEUE_PREFIX)
}

impl UnusedPrefixes {
    /// Notes a message that no subscription has matched.
    #[inline]
    pub(crate) fn record_unmatched(&self, listener: Option<&str>, client_id: &ClientId, topic: &str) {
        if is_delayed(topic, true) {
            *self.unmatched_delayed.lock() = Some(PrefixUse::now(listener, client_id, topic));
        }
    }

    /// Forgets those messages, because the settings may have changed.
    pub(crate) fn forget_unmatched(&self) {
        *self.unmatched_delayed.lock() = None;
    }

    /// Notes a filter that a client subscribes to.
    pub(crate) fn record_subscription(&self, listener: &str, client_id: &ClientId, filter: &str) {
        if is_below_queue(filter) {
            let mut subscriptions = self.queue_subscriptions.lock();
            subscriptions.retain(|known| *known.client_id != *client_id);
            if subscriptions.len() >= MAX_QUEUE_SUBSCRIPTIONS {
                subscriptions.pop_front();
            }
            subscriptions.push_back(PrefixUse::now(Some(listener), client_id, filter));
        }
    }

    /// Notes the topic of a message that is being routed.
    #[inline]
    pub(crate) fn record_topic(&self, topic: &str) {
        if topic.starts_with('$') && is_below_queue(topic) {
            self.record_queue_publisher();
        }
    }

    /// Notes that `$queue/` is in use as an ordinary topic somewhere in the cluster.
    pub fn record_queue_publisher(&self) {
        self.has_queue_publisher.store(true, Ordering::Relaxed);
    }

    pub fn has_queue_publisher(&self) -> bool {
        self.has_queue_publisher.load(Ordering::Relaxed)
    }

    /// Returns the last message below `$delayed/` that has reached nobody, unless that was long ago.
    pub fn unmatched_delayed(&self) -> Option<PrefixUse> {
        self.unmatched_delayed.lock().clone().filter(|last| boottime() < last.at + UNMATCHED_TTL)
    }

    /// Returns a subscription below `$queue/` that still exists.
    pub fn queue_subscription(&self, roster: &Roster) -> Option<PrefixUse> {
        let exists = |known: &&PrefixUse| {
            let session = roster.sessions().get(&known.client_id);
            session.is_some_and(|session| session.subscriptions.iter().any(|(filter, _)| filter[..] == known.topic))
        };
        self.queue_subscriptions.lock().iter().find(exists).cloned()
    }
}
