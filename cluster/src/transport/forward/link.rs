//! The window of messages on their way to one other node, and who waits for it.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::pin::pin;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use metrics::Histogram;
use parking_lot::Mutex;
use rollcall_proto::ids::NodeEpoch;
use rollcall_proto::time::BootTime;
use tokio::sync::Notify;
use tokio::time::sleep;

use super::Parcel;
use crate::node::clock::boottime;
use crate::node::config::Config;
use crate::replica::recent::Recent;
use crate::transport::peers::{MAX_MESSAGE, PART};

/// Messages in one frame at most.
pub(super) const FRAME: usize = 256;
/// The largest MQTT packet. In a frame, its user properties take at most 8 bytes for every 7 that they took in the packet.
const MAX_PACKET_BYTES: usize = 256 << 20;
// The largest frame: nearly a full part, and then the largest message with all its addressees.
const _: () = assert!(PART + MAX_PACKET_BYTES / 7 * 8 + (Parcel::MAX_ADDRESSEES + 4) * (65 << 10) < MAX_MESSAGE);
/// One message in so many is timed.
const TIMED: u64 = 64;

/// How long a client that does not keep up counts as such: then it is tried again.
const BUSY: Duration = Duration::from_millis(500);

/// The way to one epoch of another node.
pub struct Link {
    pub(super) epoch: NodeEpoch,
    window: Mutex<Window>,
    /// Something is to be sent.
    filled: Notify,
    /// Something was acknowledged, or the other node's epoch has ended.
    freed: Notify,
    /// Nobody is left to receive; set while the window is locked.
    has_ended: AtomicBool,
    /// Boot time in nanoseconds of the last sign of life.
    heard: AtomicU64,
    limits: (usize, usize),
    silence: Duration,
    /// How long acknowledgements take.
    took: Histogram,
    /// Connections there whose clients do not keep up, and when that was heard last.
    busy: Mutex<Recent<u64, BootTime>>,
}

struct Window {
    /// Not yet acknowledged, in order; the first has the number `first`.
    waiting: VecDeque<Sent>,
    first: u64,
    bytes: usize,
    /// The message that is timed, and when it came.
    timed: Option<(u64, BootTime)>,
    /// The oldest message at the last progress check, and since when it has been the oldest.
    oldest: Option<(u64, BootTime)>,
}

struct Sent {
    parcel: Parcel,
    /// Who waits for its acknowledgement.
    publisher: Option<Waker>,
}

impl Link {
    pub(super) fn new(epoch: NodeEpoch, config: &Config) -> Self {
        let window = Window { waiting: VecDeque::new(), first: 1, bytes: 0, timed: None, oldest: None };
        Link {
            epoch,
            window: Mutex::new(window),
            filled: Notify::new(),
            freed: Notify::new(),
            has_ended: AtomicBool::new(false),
            heard: AtomicU64::new(boottime().as_nanos()),
            limits: (config.link_window, config.link_window_bytes),
            silence: config.route_lease,
            took: config.meters.link_ack.clone(),
            busy: Mutex::new(Recent::new(BUSY)),
        }
    }

    /// Whether a publisher must wait for [`Self::room`]. Those that ask at the same moment may go beyond the bound by
    /// one message each.
    pub fn is_full(&self) -> bool {
        let window = self.window.lock();
        window.waiting.len() >= self.limits.0 || window.bytes >= self.limits.1
    }

    /// Puts a message into the window and has it sent; its number.
    pub fn send(&self, parcel: Parcel) -> u64 {
        let number = self.push(parcel);
        self.flush();
        number
    }

    /// Has everything in the window sent.
    pub fn flush(&self) {
        self.filled.notify_one();
    }

    /// As [`Self::send`], but the message may wait until [`Self::flush`], so that more of them share a frame.
    pub fn push(&self, parcel: Parcel) -> u64 {
        let mut window = self.window.lock();
        let number = window.first + window.waiting.len() as u64;
        if self.has_ended() {
            return number;
        }
        window.bytes += parcel.weight();
        window.waiting.push_back(Sent { parcel, publisher: None });
        if number % TIMED == 1 && window.timed.is_none() {
            window.timed = Some((number, boottime()));
        }
        number
    }

    /// Waits until something was acknowledged, or the other node's epoch has ended; where the message `may_be_dropped`,
    /// no longer than the link shows signs of life.
    pub async fn room(&self, may_be_dropped: bool) {
        loop {
            let mut freed = pin!(self.freed.notified());
            freed.as_mut().enable();
            if !self.is_full() || (may_be_dropped && self.is_silent()) {
                return;
            }
            tokio::select! {
                () = freed => {}
                () = sleep(self.silence) => {}
            }
        }
    }

    /// Waits until the message of that number was received. A link that has been silent for longer than the route lease
    /// is not waited for: the message stays in the window.
    pub async fn received(&self, number: u64) {
        poll_fn(|task| self.poll_received(number, task)).await;
    }

    /// As [`Self::received`]. Each message has one publisher: one task at a time may wait for it.
    pub fn poll_received(&self, number: u64, task: &Context<'_>) -> Poll<()> {
        let mut window = self.window.lock();
        let place = number.checked_sub(window.first).map(|place| place as usize);
        let Some(sent) = place.and_then(|place| window.waiting.get_mut(place)) else { return Poll::Ready(()) };
        if self.is_silent() {
            return Poll::Ready(());
        }
        match &mut sent.publisher {
            Some(publisher) => publisher.clone_from(task.waker()),
            None => sent.publisher = Some(task.waker().clone()),
        }
        Poll::Pending
    }

    /// Publishers stop waiting each time the link has fallen silent.
    pub(super) async fn release_from_silence(&self) {
        loop {
            let left = self.silent_at().since(boottime());
            if left.is_zero() {
                let publishers: Vec<_> =
                    self.window.lock().waiting.iter_mut().filter_map(|sent| sent.publisher.take()).collect();
                publishers.into_iter().for_each(Waker::wake);
            }
            // From now on nobody begins to wait, until it is heard again.
            sleep(if left.is_zero() { self.silence } else { left }).await;
        }
    }

    fn silent_at(&self) -> BootTime {
        BootTime::from_nanos(self.heard.load(Ordering::Relaxed)) + self.silence
    }

    pub fn is_silent(&self) -> bool {
        boottime() >= self.silent_at()
    }

    pub(super) fn acknowledge(&self, received: u64) {
        let now = boottime();
        self.heard.store(now.as_nanos(), Ordering::Relaxed);
        let mut publishers = Vec::new();
        let mut window = self.window.lock();
        while window.first <= received {
            let Some(sent) = window.waiting.pop_front() else { break };
            window.bytes -= sent.parcel.weight();
            window.first += 1;
            publishers.extend(sent.publisher);
        }
        let timed = window.timed.take_if(|(number, _)| *number <= received);
        drop(window);
        if let Some((_, came)) = timed {
            self.took.record(now.since(came));
        }
        publishers.into_iter().for_each(Waker::wake);
        self.freed.notify_waiters();
    }

    pub(super) fn note_busy(&self, connections: &[u64]) {
        if connections.is_empty() {
            return;
        }
        let mut busy = self.busy.lock();
        let now = boottime();
        for connection in connections {
            busy.note(*connection, now);
        }
    }

    /// Whether the client of that connection there did not keep up a moment ago.
    pub fn is_busy(&self, connection: u64) -> bool {
        self.busy.lock().get(&connection).is_some_and(|heard| boottime() < heard + BUSY)
    }

    /// The other node's epoch has ended: what waits would find no session.
    pub(super) fn end(&self) {
        let waiting = {
            let mut window = self.window.lock();
            self.has_ended.store(true, Ordering::Release);
            window.bytes = 0;
            std::mem::take(&mut window.waiting)
        };
        waiting.into_iter().filter_map(|sent| sent.publisher).for_each(Waker::wake);
        self.freed.notify_waiters();
    }

    pub(super) fn has_ended(&self) -> bool {
        self.has_ended.load(Ordering::Acquire)
    }

    /// Up to a frame of messages from that number on, with their numbers.
    pub(super) fn from(&self, next: u64) -> Vec<(u64, Parcel)> {
        let window = self.window.lock();
        let skip = next.saturating_sub(window.first) as usize;
        let numbers = window.first.max(next)..;
        let mut bytes = 0;
        // At least one.
        let fits = |sent: &&Sent| {
            let has_room = bytes < PART;
            bytes += sent.parcel.weight();
            has_room
        };
        let parcels = window.waiting.iter().skip(skip).take(FRAME).take_while(fits).map(|sent| sent.parcel.clone());
        numbers.zip(parcels).collect()
    }

    /// Waits until something was put into the window.
    pub(super) async fn filled(&self) {
        self.filled.notified().await;
    }

    /// Notes which message is the oldest now. Called periodically, so that sending a message needs no clock.
    pub(super) fn check_progress(&self) {
        let mut window = self.window.lock();
        let first = window.first;
        let unchanged = window.oldest.filter(|(number, _)| *number == first);
        window.oldest = (!window.waiting.is_empty()).then(|| unchanged.unwrap_or((first, boottime())));
    }

    /// For how long messages have waited without any of them being acknowledged.
    pub(super) fn stalled_for(&self) -> Duration {
        let window = self.window.lock();
        let oldest = window.oldest.filter(|(number, _)| *number == window.first && !window.waiting.is_empty());
        oldest.map_or(Duration::ZERO, |(_, since)| boottime().since(since))
    }

    pub(super) fn first(&self) -> u64 {
        self.window.lock().first
    }

    pub(super) fn waiting(&self) -> usize {
        self.window.lock().waiting.len()
    }
}
