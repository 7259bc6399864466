//! The mailbox through which other tasks send messages and control requests to a connection.

mod tenant_shares;

use std::collections::VecDeque;
use std::future::poll_fn;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU32, AtomicU64, Ordering};
use std::task::{Context, Poll};

use bytestring::ByteString;
use futures_util::task::AtomicWaker;
use parking_lot::Mutex;
use rollcall_access::PeerCertificate;
use rollcall_proto::message::Delivery;
use rollcall_proto::packet::QoS;
use rollcall_proto::reason::DisconnectReason;
use rollcall_proto::session::DropReason;
use rollcall_proto::time::BootTime;
use rollcall_proto::tracker::DeliveryStage;
use rollcall_schema::roster::Release;
use rollcall_telemetry::traffic::ConnectionTraffic;
use tokio::sync::oneshot;

use crate::accounting::drop_cause::QueueLimit;
use crate::accounting::publish_log::PublishLog;

/// A notice to a connection: a registry change may have changed its client's permissions.
const NEEDS_REAUTHORIZATION: u8 = 1;
/// A notice to a connection: a packet recording of its client has started.
const RECORDING_STARTED: u8 = 1 << 1;
/// A notice to a connection: one of its client's shared subscriptions has got a queue.
const GROUPS_CHANGED: u8 = 1 << 2;
/// A notice to a connection: the node needs the memory of its buffers.
const OUT_OF_MEMORY: u8 = 1 << 3;
/// A notice to a connection: the router has a [query](super::inbox_query) for it.
const INBOX_QUERIED: u8 = 1 << 4;

/// The bit in `Mailbox::notices` that is set if the client can get the messages of several tenants. It is never taken.
const SHARED_BY_TENANTS: u8 = 1 << 6;
/// The bit in `Mailbox::notices` that is set if the client has sent a username without proving it. It is never taken.
const UNPROVEN_USERNAME: u8 = 1 << 7;

/// The last stage of a message that does not fit.
const QUEUE_FULL: DeliveryStage = DeliveryStage::Dropped(DropReason::QueueFull);

/// A request to a connection to close.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CloseRequest {
    pub reason: DisconnectReason,
    /// The address to which an MQTT 5 client is redirected.
    pub server_reference: Option<ByteString>,
    /// Whether the roster has already taken the session away, so that the connection must not release it.
    pub released: bool,
}

impl CloseRequest {
    /// Returns whether the client's pending input is handled before the close. That is the case for a takeover or
    /// redirect, as long as the connection still owns its session.
    pub fn is_graceful(&self) -> bool {
        !self.released && matches!(self.reason, DisconnectReason::TakenOver | DisconnectReason::GoAway)
    }

    /// Returns whether the node is closing all its connections because it can no longer serve them.
    pub(crate) fn is_fence(&self) -> bool {
        !self.released && self.reason == DisconnectReason::ServerInternalError
    }
}

/// The state of a connection that has been asked to close, or has closed.
#[derive(Debug)]
struct CloseState {
    request: CloseRequest,
    successors: TakeoverState,
}

/// The connections that are taking over the session.
#[derive(Debug)]
enum TakeoverState {
    /// They are waiting for this connection to close.
    Waiting(Vec<oneshot::Sender<Release>>),
    /// This connection has closed, and successors get this release to commit. It is `None` if the connection released
    /// the session itself, or never had one.
    Notified(Option<Release>),
}

impl From<CloseRequest> for Box<CloseState> {
    fn from(request: CloseRequest) -> Self {
        Box::new(CloseState { request, successors: TakeoverState::Waiting(Vec::new()) })
    }
}

/// The capacity of a [`Mailbox`].
#[derive(Debug, Clone, Copy)]
pub struct MailboxLimits {
    pub max_messages: usize,
    pub max_bytes: usize,
}

/// The memory of the queued messages, and its limit. Both saturate at 4 GiB.
#[derive(Debug)]
struct QueuedBytes {
    used: u32,
    max: u32,
}

impl QueuedBytes {
    fn with(&self, delivery: &Delivery) -> u32 {
        self.used.saturating_add(delivery.message.memory_bytes() as u32)
    }
}

/// The part of a [`Mailbox`] that is behind its lock.
#[derive(Debug)]
struct MailboxState {
    /// The queued messages, or `None` once the mailbox is closed.
    waiting: Option<VecDeque<Delivery>>,
    bytes: QueuedBytes,
    /// Allocated at the client's first publish, or when the connection closes.
    lazy: Option<Box<LazyState>>,
}

/// What an idle subscriber does not need. One pointer for both keeps the mailbox small.
#[derive(Debug, Default)]
struct LazyState {
    close_state: Option<Box<CloseState>>,
    publish_log: Option<PublishLog>,
}

impl MailboxState {
    fn close_request(&self) -> Option<&CloseRequest> {
        Some(&self.lazy.as_ref()?.close_state.as_ref()?.request)
    }

    fn close_state(&mut self) -> &mut Option<Box<CloseState>> {
        &mut self.lazy.get_or_insert_default().close_state
    }
}

/// The queue of messages and control requests for one connection. It drops messages when it is full, so a slow client
/// never blocks a publisher.
#[derive(Debug)]
pub struct Mailbox {
    max_messages: u32,
    state: Mutex<MailboxState>,
    /// Set when the connection has been woken and has not checked the mailbox since.
    woken: AtomicBool,
    /// The notices that the connection has not taken yet, and those that are never taken, as bits.
    notices: AtomicU8,
    /// Set while the client is not keeping up with its messages.
    busy: AtomicBool,
    /// The number of messages that the connection has taken, and that wait in its session's queue. The lowest byte is how
    /// full that queue is, in percent of the nearer one of its limits.
    session_queue: AtomicU32,
    /// The number of dropped messages that the connection has not charged to its client yet.
    uncharged_drops: AtomicU32,
    /// Whether the last drop was due to `max_bytes` instead of `max_messages`.
    was_limited_by_bytes: AtomicBool,
    /// When input last arrived from the client, in nanoseconds of [`BootTime`]. 0 before the first.
    last_input_at_ns: AtomicU64,
    /// The connection's traffic totals.
    pub traffic: ConnectionTraffic,
    waker: AtomicWaker,
    /// The certificate that the client presented.
    certificate: Option<Arc<PeerCertificate>>,
}

/// Lets other sources of messages wake the connection.
impl std::task::Wake for Mailbox {
    fn wake(self: Arc<Self>) {
        self.wake_connection();
    }
}

impl Mailbox {
    pub fn new(limits: MailboxLimits) -> Self {
        let bytes = QueuedBytes { used: 0, max: u32::try_from(limits.max_bytes).unwrap_or(u32::MAX - 1) };
        Mailbox {
            max_messages: u32::try_from(limits.max_messages).unwrap_or(u32::MAX),
            state: Mutex::new(MailboxState { waiting: Some(VecDeque::new()), bytes, lazy: None }),
            woken: AtomicBool::new(false),
            notices: AtomicU8::new(0),
            busy: AtomicBool::new(false),
            session_queue: AtomicU32::new(0),
            uncharged_drops: AtomicU32::new(0),
            was_limited_by_bytes: AtomicBool::new(false),
            last_input_at_ns: AtomicU64::new(0),
            traffic: ConnectionTraffic::default(),
            waker: AtomicWaker::new(),
            certificate: None,
        }
    }

    pub fn with_certificate(self, certificate: Option<Arc<PeerCertificate>>) -> Self {
        Mailbox { certificate, ..self }
    }

    /// Notes that the client has sent a username without proving it.
    pub fn mark_username_unproven(&self) {
        self.notices.fetch_or(UNPROVEN_USERNAME, Ordering::Relaxed);
    }

    /// From now on, the tenant with the most messages makes room when the mailbox is full.
    pub(crate) fn divide_among_tenants(&self) {
        if self.notices.load(Ordering::Relaxed) & SHARED_BY_TENANTS == 0 {
            self.notices.fetch_or(SHARED_BY_TENANTS, Ordering::Relaxed);
        }
    }

    pub fn has_unproven_username(&self) -> bool {
        self.notices.load(Ordering::Relaxed) & UNPROVEN_USERNAME != 0
    }

    /// Notes that the connection has read from its client. It is called once per read, not per packet.
    pub fn set_last_input_at(&self, now: BootTime) {
        self.last_input_at_ns.store(now.as_nanos(), Ordering::Relaxed);
    }

    pub fn last_input_at(&self) -> Option<BootTime> {
        Some(self.last_input_at_ns.load(Ordering::Relaxed)).filter(|ns| *ns > 0).map(BootTime::from_nanos)
    }

    /// Returns the serial number of the client's certificate.
    pub fn certificate_serial(&self) -> Option<&str> {
        self.certificate.as_ref().map(|certificate| &*certificate.sn)
    }

    /// Returns the certificate that the client presented.
    pub fn certificate(&self) -> Option<&PeerCertificate> {
        self.certificate.as_deref()
    }

    /// Queues a message and returns the number of messages dropped. A full mailbox drops a new QoS 0 message, and
    /// evicts its oldest messages for QoS 1 and 2.
    ///
    /// # Errors
    /// Returns the delivery if the mailbox is closed.
    pub fn deliver(&self, delivery: Delivery) -> Result<usize, Delivery> {
        let dropped = {
            let mut state = self.state.lock();
            let MailboxState { waiting, bytes, .. } = &mut *state;
            let Some(waiting) = waiting else { return Err(delivery) };
            self.enqueue(waiting, bytes, delivery)
        };
        self.wake_connection();
        Ok(dropped)
    }

    /// Queues several messages like [`Self::deliver`], with one lock and one wakeup. A closed mailbox discards them.
    pub fn deliver_all(&self, mut deliveries: impl Iterator<Item = Delivery>) -> usize {
        let Some(first) = deliveries.next() else { return 0 };
        let dropped = {
            let mut state = self.state.lock();
            let MailboxState { waiting, bytes, .. } = &mut *state;
            let Some(waiting) = waiting else { return 0 };
            let mut dropped = self.enqueue(waiting, bytes, first);
            for delivery in deliveries {
                dropped += self.enqueue(waiting, bytes, delivery);
            }
            dropped
        };
        self.wake_connection();
        dropped
    }

    /// Appends a delivery to the queue within the limits. Returns the number of messages dropped.
    fn enqueue(&self, waiting: &mut VecDeque<Delivery>, bytes: &mut QueuedBytes, delivery: Delivery) -> usize {
        let mut dropped = 0;
        // An empty mailbox accepts any message, because the largest packet takes slightly more memory than the lowest
        // allowed limit.
        while (waiting.len() >= self.max_messages as usize || bytes.with(&delivery) > bytes.max) && !waiting.is_empty()
        {
            self.was_limited_by_bytes.store(waiting.len() < self.max_messages as usize, Ordering::Relaxed);
            if self.notices.load(Ordering::Relaxed) & SHARED_BY_TENANTS != 0 {
                let evicted = self.evict_largest_holder(waiting, bytes, &delivery);
                self.uncharged_drops.fetch_add(evicted.max(1) as u32, Ordering::Release);
                if evicted == 0 {
                    delivery.set_stage(QUEUE_FULL);
                    return dropped + 1;
                }
                dropped += evicted;
                continue;
            }
            self.uncharged_drops.fetch_add(1, Ordering::Release);
            if delivery.qos == QoS::AtMostOnce {
                delivery.set_stage(QUEUE_FULL);
                return 1;
            }
            let oldest = waiting.pop_front().inspect(|oldest| oldest.set_stage(QUEUE_FULL));
            let freed = oldest.map_or(0, |oldest| oldest.message.memory_bytes());
            bytes.used = bytes.used.saturating_sub(freed as u32);
            dropped += 1;
        }
        bytes.used = bytes.with(&delivery);
        waiting.push_back(delivery);
        dropped
    }

    /// Returns the number of messages that were dropped since the last call, and the limit that the last one exceeded.
    pub fn take_drops(&self) -> Option<(u32, QueueLimit)> {
        if self.uncharged_drops.load(Ordering::Relaxed) == 0 {
            return None;
        }
        let count = self.uncharged_drops.swap(0, Ordering::Acquire);
        let was_limited_by_bytes = self.was_limited_by_bytes.load(Ordering::Relaxed);
        Some((count, if was_limited_by_bytes { QueueLimit::Bytes } else { QueueLimit::Messages }))
    }

    /// Publishes the length of the session's queue for [`Self::backlog`].
    pub fn set_session_queue_len(&self, len: u32, used_percent: u8) {
        let len = len.min(u32::MAX >> u8::BITS);
        self.session_queue.store(len << u8::BITS | u32::from(used_percent), Ordering::Relaxed);
    }

    pub(crate) fn session_queue_percent(&self) -> u8 {
        self.session_queue.load(Ordering::Relaxed) as u8
    }

    #[inline]
    pub(crate) fn update_publish_log(&self, update: impl FnOnce(&mut PublishLog)) {
        update(self.state.lock().lazy.get_or_insert_default().publish_log.get_or_insert_default());
    }

    /// Reads the connection's log under the mailbox's lock. Returns `None` if the client has not published.
    pub fn read_publish_log<T>(&self, read: impl FnOnce(&PublishLog) -> T) -> Option<T> {
        self.state.lock().lazy.as_ref()?.publish_log.as_ref().map(read)
    }

    pub(crate) fn take_publish_log(&self) -> Option<PublishLog> {
        self.state.lock().lazy.as_mut()?.publish_log.take()
    }

    /// Returns the number of messages that wait in the mailbox or in the session's queue.
    pub fn backlog(&self) -> u64 {
        let in_mailbox = self.state.lock().waiting.as_ref().map_or(0, VecDeque::len);
        in_mailbox as u64 + u64::from(self.session_queue.load(Ordering::Relaxed) >> u8::BITS)
    }

    /// Drops the queued messages for which `keep` returns `false`. The lock is not held while `keep` runs.
    pub fn retain(&self, keep: impl Fn(&Delivery) -> bool) {
        let mut taken = VecDeque::new();
        self.take(&mut taken);
        taken.retain(keep);
        let mut state = self.state.lock();
        let MailboxState { waiting: Some(waiting), bytes, .. } = &mut *state else { return };
        for delivery in taken.into_iter().rev() {
            bytes.used = bytes.with(&delivery);
            waiting.push_front(delivery);
        }
    }

    /// Closes the mailbox and returns the messages that were still queued.
    pub fn close(&self) -> VecDeque<Delivery> {
        self.state.lock().waiting.take().unwrap_or_default()
    }

    /// Asks the connection to close for a takeover. Once it has closed, the receiver gets the release to commit with
    /// the new claim. It gets nothing if the connection has released the session itself.
    pub fn take_over(&self) -> oneshot::Receiver<Release> {
        let (successor, release) = oneshot::channel();
        {
            let mut state = self.state.lock();
            let request = CloseRequest { reason: DisconnectReason::TakenOver, server_reference: None, released: false };
            match &mut state.close_state().get_or_insert_with(|| request.into()).successors {
                TakeoverState::Waiting(successors) => successors.push(successor),
                // The send cannot fail, because the receiver is still held here.
                TakeoverState::Notified(Some(release)) => drop(successor.send(release.clone())),
                TakeoverState::Notified(None) => {}
            }
        }
        self.wake_connection();
        release
    }

    /// Notifies the connections that are taking over the session that this one has closed. Returns whether any of them
    /// received `release`.
    pub fn notify_successors(&self, release: Option<Release>) -> bool {
        let notified = TakeoverState::Notified(release.clone());
        let request = CloseRequest { reason: DisconnectReason::TcpClosed, server_reference: None, released: false };
        let before = std::mem::replace(
            &mut self.state.lock().close_state().get_or_insert_with(|| request.into()).successors,
            notified,
        );
        let (TakeoverState::Waiting(successors), Some(release)) = (before, release) else { return false };
        // Send to all of them, because any of their claims may fail.
        successors.into_iter().filter_map(|successor| successor.send(release.clone()).ok()).count() > 0
    }

    /// Returns whether the roster has taken the session away from the connection. After a partition, this is set before
    /// the node may route publishes again.
    pub fn is_released(&self) -> bool {
        self.state.lock().close_request().is_some_and(|request| request.released)
    }

    /// Waits until the roster has taken the session away from the connection.
    pub async fn wait_until_released(&self) {
        while !self.close_request().is_some_and(|request| request.released) {
            self.changed().await;
        }
    }

    /// Asks the connection to close. The first request determines the reason, but a later one can still set `released`.
    pub fn request_close(&self, request: CloseRequest) {
        {
            let mut state = self.state.lock();
            match state.close_state() {
                Some(earlier) => earlier.request.released |= request.released,
                vacant @ None => *vacant = Some(request.into()),
            }
        }
        self.wake_connection();
    }

    /// Asks the connection to check its client's permissions again.
    pub fn request_reauthorization(&self) {
        self.post_notice(NEEDS_REAUTHORIZATION);
    }

    /// Returns whether [`Self::request_reauthorization`] was called, and clears the flag.
    pub fn take_reauthorization_request(&self) -> bool {
        self.take_notice(NEEDS_REAUTHORIZATION)
    }

    /// Notifies the connection that a packet recording of its client has started.
    pub fn notify_recording_started(&self) {
        self.post_notice(RECORDING_STARTED);
    }

    /// Returns whether [`Self::notify_recording_started`] was called, and clears the flag.
    pub fn take_recording_started(&self) -> bool {
        self.take_notice(RECORDING_STARTED)
    }

    /// Notifies the connection that one of its shared subscriptions has got a queue.
    pub fn notify_groups_changed(&self) {
        self.post_notice(GROUPS_CHANGED);
    }

    /// Returns whether [`Self::notify_groups_changed`] was called, and clears the flag.
    pub fn take_groups_changed(&self) -> bool {
        self.take_notice(GROUPS_CHANGED)
    }

    /// Asks the connection to close if it still has large buffers.
    pub fn notify_out_of_memory(&self) {
        self.post_notice(OUT_OF_MEMORY);
    }

    /// Returns whether [`Self::notify_out_of_memory`] was called, and clears the flag.
    pub fn take_out_of_memory(&self) -> bool {
        self.take_notice(OUT_OF_MEMORY)
    }

    /// Notifies the connection that the router has a query about its inbox.
    pub(super) fn notify_inbox_queried(&self) {
        self.post_notice(INBOX_QUERIED);
    }

    /// Returns whether there is such a query, and clears the flag.
    pub(crate) fn take_inbox_queried(&self) -> bool {
        self.take_notice(INBOX_QUERIED)
    }

    fn post_notice(&self, notice: u8) {
        self.notices.fetch_or(notice, Ordering::Release);
        self.wake_connection();
    }

    fn take_notice(&self, notice: u8) -> bool {
        self.notices.load(Ordering::Acquire) & notice != 0
            && self.notices.fetch_and(!notice, Ordering::AcqRel) & notice != 0
    }

    pub fn set_busy(&self, busy: bool) {
        if self.busy.load(Ordering::Relaxed) != busy {
            self.busy.store(busy, Ordering::Relaxed);
        }
    }

    /// Returns whether the client is not keeping up, so that shared subscriptions should prefer other members.
    pub fn is_busy(&self) -> bool {
        self.busy.load(Ordering::Relaxed)
    }

    fn wake_connection(&self) {
        if !self.woken.swap(true, Ordering::AcqRel) {
            self.waker.wake();
        }
    }

    /// Waits until the mailbox may have a message or request. Only the owning connection may call this.
    pub async fn changed(&self) {
        poll_fn(|cx| self.poll_changed(cx)).await;
    }

    /// The polling form of [`Self::changed`].
    pub fn poll_changed(&self, cx: &Context<'_>) -> Poll<()> {
        if !self.woken.load(Ordering::Acquire) {
            self.waker.register(cx.waker());
            if !self.woken.load(Ordering::Acquire) {
                return Poll::Pending;
            }
        }
        Poll::Ready(())
    }

    /// Returns the close request, if any, and clears the wakeup flag. Messages stay queued.
    pub fn close_request(&self) -> Option<CloseRequest> {
        self.woken.store(false, Ordering::Release);
        self.state.lock().close_request().cloned()
    }

    /// Takes all queued messages by swapping them with the empty `messages`, so that both queues keep their
    /// allocations. Also returns the close request, if any.
    pub fn take(&self, messages: &mut VecDeque<Delivery>) -> Option<CloseRequest> {
        self.woken.store(false, Ordering::Release);
        let mut state = self.state.lock();
        if let Some(waiting) = &mut state.waiting {
            std::mem::swap(waiting, messages);
        }
        state.bytes.used = 0;
        state.close_request().cloned()
    }
}

#[cfg(test)]
mod tests {
    use rollcall_proto::message::{Message, SubscriptionIds};
    use rollcall_proto::topic::TopicNameBuf;

    use super::*;

    fn delivery(payload: &'static str, qos: QoS) -> Delivery {
        let message = Message::from_server(TopicNameBuf::from_validated("t"), payload, qos);
        let subscription_ids = SubscriptionIds::None;
        Delivery {
            message: Arc::new(message),
            qos,
            retain: false,
            dup: false,
            subscription_ids,
            share: None,
            tracker: None,
        }
    }

    fn take_payloads(mailbox: &Mailbox) -> Vec<String> {
        let mut messages = VecDeque::new();
        mailbox.take(&mut messages);
        messages.iter().map(|d| String::from_utf8_lossy(&d.message.payload).into_owned()).collect()
    }

    #[test]
    fn full_mailbox_drops_new_qos_0_or_evicts_oldest_for_qos_1() {
        let mailbox = Mailbox::new(MailboxLimits { max_messages: 2, max_bytes: usize::MAX });
        assert_eq!(mailbox.deliver(delivery("a", QoS::AtMostOnce)), Ok(0));
        assert_eq!(mailbox.deliver(delivery("b", QoS::AtLeastOnce)), Ok(0));
        assert_eq!(mailbox.deliver(delivery("c", QoS::AtMostOnce)), Ok(1));
        assert_eq!(mailbox.deliver(delivery("d", QoS::AtLeastOnce)), Ok(1));
        assert_eq!(take_payloads(&mailbox), ["b", "d"]);
        assert_eq!(mailbox.deliver(delivery("e", QoS::AtMostOnce)), Ok(0));
        assert_eq!(take_payloads(&mailbox), ["e"]);
    }

    #[test]
    fn drops_are_taken_once_with_the_limit_that_caused_them() {
        for (max_messages, max_bytes, limit) in [(1, usize::MAX, QueueLimit::Messages), (9, 1, QueueLimit::Bytes)] {
            let mailbox = Mailbox::new(MailboxLimits { max_messages, max_bytes });
            let deliveries = [QoS::AtMostOnce, QoS::AtMostOnce, QoS::AtLeastOnce].map(|qos| delivery("a", qos));
            assert_eq!(mailbox.deliver_all(deliveries.into_iter()), 2);
            assert_eq!([mailbox.take_drops(), mailbox.take_drops()], [Some((2, limit)), None]);
            assert_eq!(mailbox.backlog(), 1);
        }
    }

    /// With the counters of its `Arc`, the mailbox that every connection has fills the allocator's class of 160 bytes.
    #[test]
    fn mailbox_stays_small() {
        assert!(size_of::<Mailbox>() <= 144, "{}", size_of::<Mailbox>());
    }

    #[test]
    fn closed_mailbox_returns_queued_and_new_deliveries() {
        let mailbox = Mailbox::new(MailboxLimits { max_messages: 2, max_bytes: usize::MAX });
        assert_eq!(mailbox.deliver(delivery("a", QoS::AtLeastOnce)), Ok(0));
        assert_eq!(mailbox.close(), [delivery("a", QoS::AtLeastOnce)]);
        assert_eq!(mailbox.deliver(delivery("b", QoS::AtLeastOnce)), Err(delivery("b", QoS::AtLeastOnce)));
        assert!(mailbox.close().is_empty());
    }

    #[test]
    fn deliver_all_matches_individual_deliveries() {
        let limits = MailboxLimits { max_messages: 3, max_bytes: usize::MAX };
        let all = [("a", 1), ("b", 0), ("c", 1), ("d", 0), ("e", 1)]
            .map(|(payload, qos)| delivery(payload, if qos == 0 { QoS::AtMostOnce } else { QoS::AtLeastOnce }));
        for cut in 0..=all.len() {
            let one_by_one = Mailbox::new(limits);
            let together = Mailbox::new(limits);
            let dropped: usize = all.iter().map(|one| one_by_one.deliver(one.clone()).unwrap()).sum();
            let dropped_together: usize =
                [&all[..cut], &all[cut..]].map(|part| together.deliver_all(part.iter().cloned())).iter().sum();
            assert_eq!(
                (dropped_together, take_payloads(&together)),
                (dropped, take_payloads(&one_by_one)),
                "cut at {cut}"
            );
        }
        let closed = Mailbox::new(limits);
        closed.close();
        assert_eq!(closed.deliver_all(all.into_iter()), 0);
        assert!(take_payloads(&closed).is_empty());
    }

    #[test]
    fn successor_receives_release_before_and_after_close() {
        let mailbox = Mailbox::new(MailboxLimits { max_messages: 1, max_bytes: 1 });
        let mut early = mailbox.take_over();
        let gone = mailbox.take_over();
        drop(gone);
        assert!(
            mailbox.close_request().is_some_and(|end| end.reason == DisconnectReason::TakenOver && end.is_graceful())
        );
        assert!(early.try_recv().is_err());
        let release = Release { epoch: 7, ..Release::default() };
        assert!(mailbox.notify_successors(Some(release.clone())), "one successor is still waiting");
        assert_eq!((early.try_recv(), mailbox.take_over().try_recv()), (Ok(release.clone()), Ok(release.clone())));
        assert!(!mailbox.notify_successors(None), "the session was already released");
        assert!(mailbox.take_over().try_recv().is_err());
        let alone = Mailbox::new(MailboxLimits { max_messages: 1, max_bytes: 1 });
        assert!(!alone.notify_successors(Some(release)), "there is no successor");
    }

    #[test]
    fn released_flag_is_merged_into_first_close_request() {
        let mailbox = Mailbox::new(MailboxLimits { max_messages: 1, max_bytes: 1 });
        let end = |reason, released| CloseRequest { reason, server_reference: None, released };
        mailbox.request_close(end(DisconnectReason::GoAway, false));
        mailbox.request_close(end(DisconnectReason::TakenOver, true));
        assert_eq!(mailbox.take(&mut VecDeque::new()), Some(end(DisconnectReason::GoAway, true)));
    }
}
