//! Measures how long messages take through this node. One message at a time is followed, from its arrival until it is
//! written to the first client that gets it. All others only cost a comparison.

use std::cell::Cell;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use metrics::Histogram;
use parking_lot::Mutex;
use rollcall_proto::message::Message;

/// In each thread, one message in 64 is followed.
const ONE_IN: u32 = 64;
/// After this time, another message may be followed: the first one was dropped, or its client does not read.
const PATIENCE: Duration = Duration::from_secs(10);

/// Where a message came to this node from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Source {
    Client,
    Node,
}

pub struct Probe {
    /// The memory address of the message that is followed, or 0. No other message can have it, because this one is
    /// kept.
    address: AtomicUsize,
    followed: Mutex<Option<Followed>>,
    /// One for each [`Source`].
    seconds: [Histogram; 2],
}

struct Followed {
    message: Arc<Message>,
    source: Source,
    since: Instant,
}

thread_local! {
    /// How many messages come before the next one that is followed.
    static LEFT: Cell<u32> = const { Cell::new(0) };
}

impl Probe {
    pub fn new(seconds: [Histogram; 2]) -> Self {
        Probe { address: AtomicUsize::new(0), followed: Mutex::default(), seconds }
    }

    /// A message has arrived for a client of this node.
    pub fn came(&self, message: &Arc<Message>, source: Source) {
        let left = LEFT.get();
        if left > 0 {
            LEFT.set(left - 1);
        } else {
            LEFT.set(ONE_IN - 1);
            self.follow(message, source);
        }
    }

    #[cold]
    fn follow(&self, message: &Arc<Message>, source: Source) {
        let Some(mut followed) = self.followed.try_lock() else { return };
        let since = Instant::now();
        if followed.as_ref().is_none_or(|earlier| since - earlier.since > PATIENCE) {
            self.address.store(address(message), Ordering::Relaxed);
            *followed = Some(Followed { message: message.clone(), source, since });
        }
    }

    /// A message has been written to a client.
    pub fn left(&self, message: &Arc<Message>) {
        if self.address.load(Ordering::Relaxed) == address(message) {
            self.arrived(message);
        }
    }

    #[cold]
    fn arrived(&self, message: &Arc<Message>) {
        let mut followed = self.followed.lock();
        if let Some(Followed { source, since, .. }) = followed.take_if(|one| Arc::ptr_eq(&one.message, message)) {
            self.address.store(0, Ordering::Relaxed);
            self.seconds[source as usize].record(since.elapsed());
        }
    }
}

fn address(message: &Arc<Message>) -> usize {
    Arc::as_ptr(message).addr()
}

#[cfg(test)]
mod tests {
    use metrics_exporter_prometheus::PrometheusBuilder;

    use super::*;
    use crate::table::DELIVER_SECONDS;

    fn message() -> Arc<Message> {
        let topic = "t".into();
        let payload = "p".into();
        let publisher = "".into();
        Arc::new(Message {
            topic,
            payload,
            qos: Default::default(),
            retain: false,
            properties: None,
            publisher,
            expires_at: None,
            retained_at: 0,
            recipient: None,
        })
    }

    #[test]
    fn one_message_in_so_many_is_timed_once_however_many_clients_get_it() {
        let recorder = PrometheusBuilder::new().build_recorder();
        let histograms = ["client", "node"]
            .map(|source| metrics::with_local_recorder(&recorder, || DELIVER_SECONDS.histogram(&[source])));
        let probe = Probe::new(histograms);
        LEFT.set(0);
        for _ in 0..2 * ONE_IN {
            let message = message();
            probe.came(&message, Source::Node);
            probe.left(&message);
            probe.left(&message);
        }
        let told = recorder.handle().render();
        assert!(told.contains("rollcall_publish_deliver_seconds_count{source=\"node\"} 2"), "{told}");
        assert!(told.contains("rollcall_publish_deliver_seconds_count{source=\"client\"} 0"), "{told}");
    }

    #[test]
    fn a_message_that_never_leaves_is_let_go_for_another_in_time() {
        let probe = Probe::new([Histogram::noop(), Histogram::noop()]);
        let lost = message();
        let next = message();
        probe.follow(&lost, Source::Client);
        probe.follow(&next, Source::Client);
        assert_eq!(probe.address.load(Ordering::Relaxed), address(&lost));
        if let Some(followed) = &mut *probe.followed.lock() {
            followed.since -= PATIENCE + Duration::from_secs(1);
        }
        probe.follow(&next, Source::Client);
        assert_eq!(probe.address.load(Ordering::Relaxed), address(&next));
        assert_eq!(Arc::strong_count(&lost), 1, "it is not kept");
    }
}
