//! Through its mailbox a connection gets what other tasks have for it: messages for its client, and the request to end.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll};

use bytestring::ByteString;
use futures_util::task::AtomicWaker;
use parking_lot::Mutex;
use rollcall_access::PeerCertificate;
use rollcall_proto::message::Delivery;
use rollcall_proto::packet::QoS;
use rollcall_proto::reason::DisconnectReason;
use rollcall_proto::schema::roster::Release;
use rollcall_telemetry::traffic::ConnectionTraffic;
use tokio::sync::oneshot;

/// Why a connection is told to end.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CloseRequest {
    pub reason: DisconnectReason,
    /// For 5.0 clients: where to go instead.
    pub server_reference: Option<ByteString>,
    /// The roster has taken the session away already: there is nothing left to release.
    pub released: bool,
}

impl CloseRequest {
    /// Whether everything that the client has sent until now is still handled, as it has to go through no fault of its
    /// own.
    pub fn is_graceful(&self) -> bool {
        !self.released && matches!(self.reason, DisconnectReason::TakenOver | DisconnectReason::GoAway)
    }
}

/// The connection is to end, or has ended.
#[derive(Debug)]
struct CloseState {
    request: CloseRequest,
    successors: Successors,
}

/// The connections that are to have the session next.
#[derive(Debug)]
enum Successors {
    /// They wait until this connection has ended.
    Waiting(Vec<oneshot::Sender<Release>>),
    /// They are told this, as the connection has ended. `None` if it has released the session itself, or never had one.
    Notified(Option<Release>),
}

impl From<CloseRequest> for Box<CloseState> {
    fn from(request: CloseRequest) -> Self {
        Box::new(CloseState { request, successors: Successors::Waiting(Vec::new()) })
    }
}

#[derive(Debug, Clone, Copy)]
pub struct MailboxLimits {
    /// Messages.
    pub max_messages: usize,
    /// Bytes of the messages.
    pub max_bytes: usize,
}

impl MailboxLimits {
    /// Returns how many messages were dropped.
    fn enqueue(&self, waiting: &mut VecDeque<Delivery>, bytes: &mut usize, delivery: Delivery) -> usize {
        let weight = delivery.message.weight();
        // An empty mailbox takes any one message: the largest packet weighs a little more than the lowest limit allows.
        let is_full = |waiting: &VecDeque<_>, bytes: usize| {
            (waiting.len() >= self.max_messages || bytes + weight > self.max_bytes) && !waiting.is_empty()
        };
        if delivery.qos == QoS::AtMostOnce && is_full(waiting, *bytes) {
            return 1;
        }
        let mut dropped = 0;
        while is_full(waiting, *bytes) {
            let Some(oldest) = waiting.pop_front() else { break };
            *bytes -= oldest.message.weight();
            dropped += 1;
        }
        *bytes += weight;
        waiting.push_back(delivery);
        dropped
    }
}

#[derive(Debug)]
struct MailboxState {
    /// `None` once the connection has ended.
    waiting: Option<VecDeque<Delivery>>,
    bytes: usize,
    close_state: Option<Box<CloseState>>,
}

/// Bounded: a client that does not read never holds up a publisher.
#[derive(Debug)]
pub struct Mailbox {
    limits: MailboxLimits,
    state: Mutex<MailboxState>,
    /// The owner has been woken and has taken nothing yet.
    woken: AtomicBool,
    /// The registry has changed: the client may have other rights now.
    needs_reauthorization: AtomicBool,
    /// The client does not keep up.
    busy: AtomicBool,
    /// Somebody has begun to record the client's packets.
    recording_started: AtomicBool,
    /// What the connection has counted so far.
    pub traffic: ConnectionTraffic,
    waker: AtomicWaker,
    /// The certificate that the client has shown.
    certificate: Option<Arc<PeerCertificate>>,
}

impl Mailbox {
    pub fn new(limits: MailboxLimits) -> Self {
        let state = Mutex::new(MailboxState { waiting: Some(VecDeque::new()), bytes: 0, close_state: None });
        let woken = AtomicBool::new(false);
        let needs_reauthorization = AtomicBool::new(false);
        let busy = AtomicBool::new(false);
        let recording_started = AtomicBool::new(false);
        let traffic = ConnectionTraffic::default();
        let waker = AtomicWaker::new();
        Mailbox { limits, state, woken, needs_reauthorization, busy, recording_started, traffic, waker, certificate: None }
    }

    pub fn with_certificate(self, certificate: Option<Arc<PeerCertificate>>) -> Self {
        Mailbox { certificate, ..self }
    }

    /// Serial number of the client's certificate.
    pub fn certificate_serial(&self) -> Option<&str> {
        self.certificate.as_ref().map(|certificate| &*certificate.sn)
    }

    /// The certificate that the client has shown.
    pub fn certificate(&self) -> Option<&PeerCertificate> {
        self.certificate.as_deref()
    }

    /// Returns how many messages were dropped. A full mailbox drops a new message of QoS 0, and the oldest one for any
    /// other.
    ///
    /// # Errors
    /// The delivery itself once the connection has ended.
    pub fn deliver(&self, delivery: Delivery) -> Result<usize, Delivery> {
        let dropped = {
            let mut state = self.state.lock();
            let MailboxState { waiting, bytes, .. } = &mut *state;
            let Some(waiting) = waiting else { return Err(delivery) };
            self.limits.enqueue(waiting, bytes, delivery)
        };
        self.wake();
        Ok(dropped)
    }

    /// As [`Self::deliver`], one after another, but nothing is given back once the connection has ended.
    pub fn deliver_all(&self, mut deliveries: impl Iterator<Item = Delivery>) -> usize {
        let Some(first) = deliveries.next() else { return 0 };
        let dropped = {
            let mut state = self.state.lock();
            let MailboxState { waiting, bytes, .. } = &mut *state;
            let Some(waiting) = waiting else { return 0 };
            let mut dropped = self.limits.enqueue(waiting, bytes, first);
            for delivery in deliveries {
                dropped += self.limits.enqueue(waiting, bytes, delivery);
            }
            dropped
        };
        self.wake();
        dropped
    }

    /// Drops the waiting messages for which `keep` is false. It is called without the lock.
    pub fn retain(&self, keep: impl Fn(&Delivery) -> bool) {
        let mut taken = VecDeque::new();
        self.take(&mut taken);
        taken.retain(keep);
        let mut state = self.state.lock();
        let MailboxState { waiting: Some(waiting), bytes, .. } = &mut *state else { return };
        for delivery in taken.into_iter().rev() {
            *bytes += delivery.message.weight();
            waiting.push_front(delivery);
        }
    }

    /// The connection has ended: returns the messages that wait, and takes no more.
    pub fn close(&self) -> VecDeque<Delivery> {
        self.state.lock().waiting.take().unwrap_or_default()
    }

    /// Another connection is to have the session. This one ends first, and then sends how. It sends nothing if it has
    /// released the session by then.
    pub fn take_over(&self) -> oneshot::Receiver<Release> {
        let (successor, release) = oneshot::channel();
        {
            let mut state = self.state.lock();
            let request = CloseRequest { reason: DisconnectReason::TakenOver, server_reference: None, released: false };
            match &mut state.close_state.get_or_insert_with(|| request.into()).successors {
                Successors::Waiting(successors) => successors.push(successor),
                // The successor may have gone.
                Successors::Notified(Some(release)) => drop(successor.send(release.clone())),
                Successors::Notified(None) => {}
            }
        }
        self.wake();
        release
    }

    /// The connection has ended: sends the connections that are to have its session next how. Returns whether there is
    /// any.
    pub fn notify_successors(&self, release: Option<Release>) -> bool {
        let notified = Successors::Notified(release.clone());
        let request = CloseRequest { reason: DisconnectReason::TcpClosed, server_reference: None, released: false };
        let before =
            std::mem::replace(&mut self.state.lock().close_state.get_or_insert_with(|| request.into()).successors, notified);
        let (Successors::Waiting(successors), Some(release)) = (before, release) else { return false };
        // Sent to all of them, as any may fail.
        successors.into_iter().filter_map(|successor| successor.send(release.clone()).ok()).count() > 0
    }

    /// Whether the roster has taken the session away from the connection. After a node was out of touch, this is known
    /// before it may match publishes again.
    pub fn is_released(&self) -> bool {
        self.state.lock().close_state.as_ref().is_some_and(|close_state| close_state.request.released)
    }

    /// Waits until the roster has taken the session away from the connection.
    pub async fn wait_until_released(&self) {
        while !self.close_request().is_some_and(|request| request.released) {
            self.changed().await;
        }
    }

    /// Asks the connection to end. The first reason counts, but that the session has been taken away is never
    /// forgotten.
    pub fn request_close(&self, request_close: CloseRequest) {
        {
            let mut state = self.state.lock();
            match &mut state.close_state {
                Some(earlier) => earlier.request.released |= request_close.released,
                None => state.close_state = Some(request_close.into()),
            }
        }
        self.wake();
    }

    /// Has the connection find out anew what its client may do.
    pub fn request_reauthorization(&self) {
        self.needs_reauthorization.store(true, Ordering::Release);
        self.wake();
    }

    /// Whether [`Self::reauthorize`] was called since the last time.
    pub fn take_reauthorization_request(&self) -> bool {
        self.needs_reauthorization.swap(false, Ordering::AcqRel)
    }

    /// Has the connection look for recordings of its client.
    pub fn notify_recording_started(&self) {
        self.recording_started.store(true, Ordering::Release);
        self.wake();
    }

    /// Whether [`Self::notify_recording_started`] was called since the last time.
    pub fn take_recording_started(&self) -> bool {
        self.recording_started.load(Ordering::Relaxed) && self.recording_started.swap(false, Ordering::AcqRel)
    }

    pub fn set_busy(&self, busy: bool) {
        if self.busy.load(Ordering::Relaxed) != busy {
            self.busy.store(busy, Ordering::Relaxed);
        }
    }

    /// Whether a shared subscription should prefer its other members.
    pub fn is_busy(&self) -> bool {
        self.busy.load(Ordering::Relaxed)
    }

    fn wake(&self) {
        if !self.woken.swap(true, Ordering::AcqRel) {
            self.waker.wake();
        }
    }

    /// Waits until there may be something to take. Only for the connection that owns the mailbox.
    pub async fn changed(&self) {
        poll_fn(|cx| self.poll_changed(cx)).await;
    }

    /// As [`Self::changed`].
    pub fn poll_changed(&self, cx: &Context<'_>) -> Poll<()> {
        if !self.woken.load(Ordering::Acquire) {
            self.waker.register(cx.waker());
            if !self.woken.load(Ordering::Acquire) {
                return Poll::Pending;
            }
        }
        Poll::Ready(())
    }

    /// Why the connection is to end, if it is. The messages stay.
    pub fn close_request(&self) -> Option<CloseRequest> {
        self.woken.store(false, Ordering::Release);
        self.state.lock().close_state.as_ref().map(|close_state| close_state.request.clone())
    }

    /// Exchanges the waiting messages for an empty queue, so that both keep their memory. Returns why the connection is
    /// to end, if it is.
    pub fn take(&self, messages: &mut VecDeque<Delivery>) -> Option<CloseRequest> {
        self.woken.store(false, Ordering::Release);
        let mut state = self.state.lock();
        if let Some(waiting) = &mut state.waiting {
            std::mem::swap(waiting, messages);
        }
        state.bytes = 0;
        state.close_state.as_ref().map(|close_state| close_state.request.clone())
    }
}

#[cfg(test)]
mod tests {
    use rollcall_proto::message::{Message, SubscriptionIds};

    use super::*;

    fn delivery(payload: &'static str, qos: QoS) -> Delivery {
        let message = Message::from_server("t", payload, qos);
        let subscription_ids = SubscriptionIds::None;
        Delivery { message: Arc::new(message), qos, retain: false, dup: false, subscription_ids, share: None }
    }

    fn payloads(mailbox: &Mailbox) -> Vec<String> {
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
        assert_eq!(payloads(&mailbox), ["b", "d"]);
        assert_eq!(mailbox.deliver(delivery("e", QoS::AtMostOnce)), Ok(0));
        assert_eq!(payloads(&mailbox), ["e"]);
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
            assert_eq!((dropped_together, payloads(&together)), (dropped, payloads(&one_by_one)), "cut at {cut}");
        }
        let closed = Mailbox::new(limits);
        closed.close();
        assert_eq!(closed.deliver_all(all.into_iter()), 0);
        assert!(payloads(&closed).is_empty());
    }

    #[test]
    fn successor_receives_release_before_and_after_close() {
        let mailbox = Mailbox::new(MailboxLimits { max_messages: 1, max_bytes: 1 });
        let mut early = mailbox.take_over();
        let gone = mailbox.take_over();
        drop(gone);
        assert!(mailbox.close_request().is_some_and(|end| end.reason == DisconnectReason::TakenOver && end.is_graceful()));
        assert!(early.try_recv().is_err());
        let release = Release { epoch: 7, ..Release::default() };
        assert!(mailbox.notify_successors(Some(release.clone())), "one of them waits");
        assert_eq!((early.try_recv(), mailbox.take_over().try_recv()), (Ok(release.clone()), Ok(release.clone())));
        assert!(!mailbox.notify_successors(None), "the session was given back");
        assert!(mailbox.take_over().try_recv().is_err());
        let alone = Mailbox::new(MailboxLimits { max_messages: 1, max_bytes: 1 });
        assert!(!alone.notify_successors(Some(release)), "nobody is to have it");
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
