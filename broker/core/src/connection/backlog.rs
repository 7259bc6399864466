//! The input of a client that waits until its earlier packets have taken effect and are answered.

use std::collections::VecDeque;
use std::time::Duration;

use rollcall_proto::codec::{DecodeError, OversizedPublish, encoded_len};
use rollcall_proto::packet::{Packet, QoS, Version};
use rollcall_proto::time::BootTime;

use super::framed::EndOfStream;

/// Reading stops when this many items wait.
const MAX_BACKLOG_ITEMS: usize = 256;
/// Reading stops when the waiting packets take this many bytes, or fewer if the node has no memory to spare.
const MAX_BACKLOG_BYTES: usize = 1 << 20;
/// What a decoded filter takes besides its text, in a list that may be half empty.
const DECODED_FILTER_BYTES: usize = 80;
/// How often a backlog that is full or has the end of the stream is checked for progress.
pub(super) const STALL_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// One item of a client's stream.
pub(super) enum ClientInput {
    Packet(Packet),
    /// A PUBLISH that is being skipped.
    Oversized(OversizedPublish),
    Malformed(Box<DecodeError>),
    EndOfStream(EndOfStream),
}

impl ClientInput {
    /// Returns whether nothing can follow this item.
    pub(super) fn is_last(&self) -> bool {
        matches!(self, Self::Packet(Packet::Disconnect(_)) | Self::Malformed(_) | Self::EndOfStream(_))
    }

    pub(super) fn is_ping(&self) -> bool {
        matches!(self, Self::Packet(Packet::PingReq))
    }

    /// Returns whether this acknowledges a message from the server.
    pub(super) fn is_acknowledgement(&self) -> bool {
        matches!(self, Self::Packet(Packet::PubAck(_) | Packet::PubRec(_) | Packet::PubComp(_)))
    }

    /// Returns whether this is a step of a QoS 2 publish of the client.
    pub(super) fn is_inbound_qos2(&self) -> bool {
        match self {
            Self::Packet(Packet::Publish(publish)) => publish.qos == QoS::ExactlyOnce,
            Self::Oversized(publish) => publish.qos == QoS::ExactlyOnce,
            Self::Packet(packet) => matches!(packet, Packet::PubRel(_)),
            Self::Malformed(_) | Self::EndOfStream(_) => false,
        }
    }

    /// Returns whether this is a message, or a step in the acknowledgement of one.
    pub(super) fn is_part_of_message_flow(&self) -> bool {
        matches!(self, Self::Packet(Packet::Publish(_) | Packet::PubRel(_))) || self.is_acknowledgement()
    }

    fn is_publish(&self) -> bool {
        matches!(self, Self::Packet(Packet::Publish(_)) | Self::Oversized(_))
    }

    fn size_bytes(&self) -> usize {
        let Self::Packet(packet) = self else { return 0 };
        let filter_count = match packet {
            Packet::Subscribe(subscribe) => subscribe.filters.len(),
            Packet::Unsubscribe(unsubscribe) => unsubscribe.filters.len(),
            _ => 0,
        };
        encoded_len(packet, Version::V5).unwrap_or_default() + filter_count * DECODED_FILTER_BYTES
    }
}

/// The waiting input in arrival order. It takes no memory while there is none.
#[derive(Default)]
pub(super) struct InputBacklog(Option<Box<WaitingInput>>);

#[derive(Default)]
struct WaitingInput {
    /// Each item with the time at which it stops waiting for answers, if it ever does.
    items: VecDeque<(ClientInput, Option<BootTime>)>,
    size_bytes: usize,
    /// What the node could spare when the last item was added.
    max_bytes: usize,
    /// Whether the last item of the stream has passed its deadline.
    is_close_overdue: bool,
    /// No item has an earlier deadline than this.
    next_deadline: Option<BootTime>,
    /// Set while reading is stopped.
    next_stall_check_at: Option<BootTime>,
    /// The number of checks since the input last advanced. They are counted, so that a pause of the process is no stall.
    stalled_checks: u32,
    /// When the client was first found to have left. It is kept after the last item is taken.
    end_noticed_at: Option<BootTime>,
}

impl WaitingInput {
    fn is_unused(&self) -> bool {
        self.items.is_empty() && self.end_noticed_at.is_none()
    }

    fn is_full(&self) -> bool {
        self.items.len() >= MAX_BACKLOG_ITEMS || self.size_bytes > self.max_bytes || self.has_end()
    }

    fn has_end(&self) -> bool {
        self.items.back().is_some_and(|(input, _)| input.is_last())
    }
}

impl InputBacklog {
    pub(super) fn is_empty(&self) -> bool {
        self.0.as_ref().is_none_or(|waiting| waiting.items.is_empty())
    }

    pub(super) fn len(&self) -> usize {
        self.0.as_ref().map_or(0, |waiting| waiting.items.len())
    }

    pub(super) fn size_bytes(&self) -> usize {
        self.0.as_ref().map_or(0, |waiting| waiting.size_bytes)
    }

    /// Returns whether reading must stop, because a limit is reached or the stream is over.
    pub(super) fn is_full(&self) -> bool {
        self.0.as_ref().is_some_and(|waiting| waiting.is_full())
    }

    /// Returns whether the last item of the stream is waiting.
    pub(super) fn has_end(&self) -> bool {
        self.0.as_ref().is_some_and(|waiting| waiting.has_end())
    }

    pub(super) fn is_close_overdue(&self) -> bool {
        self.0.as_ref().is_some_and(|waiting| waiting.is_close_overdue)
    }

    /// Appends an item, which stops waiting for answers after `max_wait`. The backlog is full beyond `max_bytes`.
    pub(super) fn push(&mut self, input: ClientInput, max_wait: Option<Duration>, max_bytes: usize, now: BootTime) {
        let deadline = max_wait.map(|max_wait| now + max_wait);
        let waiting = self.0.get_or_insert_default();
        waiting.max_bytes = max_bytes.min(MAX_BACKLOG_BYTES);
        waiting.size_bytes += input.size_bytes();
        waiting.items.push_back((input, deadline));
        waiting.next_deadline = waiting.next_deadline.into_iter().chain(deadline).min();
        if waiting.is_full() {
            waiting.next_stall_check_at = Some(now + STALL_CHECK_INTERVAL);
            waiting.stalled_checks = 0;
        }
    }

    /// Returns whether reading has stopped since the last check for a stall, or was stopped at that check.
    pub(super) fn awaits_stall_check(&self) -> bool {
        self.0.as_ref().is_some_and(|waiting| waiting.next_stall_check_at.is_some())
    }

    /// Notes that the client has left, although its input may wait for some seconds more.
    pub(super) fn record_end(&mut self, now: BootTime) {
        self.0.get_or_insert_default().end_noticed_at.get_or_insert(now);
    }

    /// Returns the time of the first [`Self::record_end`].
    pub(super) fn end_noticed_at(&self) -> Option<BootTime> {
        self.0.as_ref()?.end_noticed_at
    }

    /// Notes that input before the backlog has taken effect.
    pub(super) fn record_progress(&mut self) {
        if let Some(waiting) = &mut self.0 {
            waiting.stalled_checks = 0;
        }
    }

    /// If a check is due, returns for how long the input has not advanced while reading was stopped.
    pub(super) fn poll_stall(&mut self, now: BootTime) -> Option<Duration> {
        let waiting = self.0.as_mut()?;
        waiting.next_stall_check_at.take_if(|at| *at <= now)?;
        if !waiting.is_full() {
            return None;
        }
        waiting.next_stall_check_at = Some(now + STALL_CHECK_INTERVAL);
        waiting.stalled_checks += 1;
        Some(STALL_CHECK_INTERVAL * waiting.stalled_checks)
    }

    pub(super) fn front(&self) -> Option<&ClientInput> {
        self.0.as_ref()?.items.front().map(|(input, _)| input)
    }

    pub(super) fn pop(&mut self) -> Option<ClientInput> {
        let waiting = self.0.as_mut()?;
        let (input, _) = waiting.items.pop_front()?;
        waiting.size_bytes -= input.size_bytes();
        waiting.stalled_checks = 0;
        self.0.take_if(|waiting| waiting.is_unused());
        Some(input)
    }

    pub(super) fn next_deadline(&self) -> Option<BootTime> {
        let waiting = self.0.as_ref()?;
        waiting.next_deadline.into_iter().chain(waiting.next_stall_check_at).min()
    }

    /// Clears the deadlines that have passed. Removes their PINGREQs, and returns how many they were.
    pub(super) fn expire(&mut self, now: BootTime) -> usize {
        let Some(waiting) = &mut self.0 else { return 0 };
        let count_before = waiting.items.len();
        waiting.items.retain_mut(|(input, deadline)| {
            let is_overdue = deadline.take_if(|deadline| *deadline <= now).is_some();
            waiting.is_close_overdue |= is_overdue && input.is_last();
            !(is_overdue && input.is_ping())
        });
        waiting.next_deadline = waiting.items.iter().filter_map(|(_, deadline)| *deadline).min();
        let ping_count = count_before - waiting.items.len();
        waiting.size_bytes -= ping_count * ClientInput::Packet(Packet::PingReq).size_bytes();
        self.0.take_if(|waiting| waiting.is_unused());
        ping_count
    }

    pub(super) fn publish_count(&self) -> usize {
        self.0.as_ref().map_or(0, |waiting| waiting.items.iter().filter(|(input, _)| input.is_publish()).count())
    }

    /// Discards all input, and returns the last item of the stream if that was among it.
    pub(super) fn take_end(&mut self) -> Option<ClientInput> {
        let WaitingInput { mut items, end_noticed_at, .. } = *self.0.take()?;
        if let Some(noticed_at) = end_noticed_at {
            self.record_end(noticed_at);
        }
        items.pop_back().map(|(input, _)| input).filter(ClientInput::is_last)
    }
}

#[cfg(test)]
mod tests {
    use rollcall_proto::packet::Disconnect;
    use rollcall_proto::reason::ReasonCode;

    use super::*;

    fn at(ms: u64) -> BootTime {
        BootTime::from_nanos(ms * 1_000_000)
    }

    #[test]
    fn stall_is_counted_in_checks_while_reading_is_stopped() {
        let mut backlog = InputBacklog::default();
        backlog.push(ClientInput::Packet(Packet::PingReq), None, usize::MAX, at(0));
        assert_eq!(backlog.next_deadline(), None);
        backlog.push(ClientInput::EndOfStream(EndOfStream::SocketClosed), None, usize::MAX, at(0));
        let mut stalled_secs = |ms| backlog.poll_stall(at(ms)).map(|stalled_for| stalled_for.as_secs());
        assert_eq!([999, 1_000, 60_000].map(&mut stalled_secs), [None, Some(1), Some(2)]);
        backlog.pop();
        assert_eq!(backlog.poll_stall(at(61_000)), Some(STALL_CHECK_INTERVAL));
    }

    #[test]
    fn overdue_pings_leave_and_overdue_disconnect_stays_last() {
        let after = |ms| Some(Duration::from_millis(ms));
        let disconnect = Box::new(Disconnect { reason: ReasonCode::Success, properties: Default::default() });
        let mut backlog = InputBacklog::default();
        backlog.push(ClientInput::Packet(Packet::PingReq), after(10), usize::MAX, at(0));
        backlog.push(ClientInput::Packet(Packet::PingReq), after(30), usize::MAX, at(0));
        assert!(!backlog.is_full());
        backlog.push(ClientInput::Packet(Packet::Disconnect(disconnect)), after(20), usize::MAX, at(0));
        assert!(backlog.is_full());
        assert_eq!((backlog.expire(at(10)), backlog.is_close_overdue()), (1, false));
        assert_eq!((backlog.expire(at(20)), backlog.is_close_overdue()), (0, true));
        assert_eq!(backlog.next_deadline(), Some(at(30)));
        assert!(backlog.take_end().is_some() && backlog.is_empty());
    }

    #[test]
    fn reading_stops_at_the_limit_and_resumes_below_it() {
        let mut backlog = InputBacklog::default();
        (0..MAX_BACKLOG_ITEMS)
            .for_each(|_| backlog.push(ClientInput::Packet(Packet::PingReq), None, usize::MAX, at(0)));
        assert!(backlog.is_full());
        assert!(backlog.pop().is_some() && !backlog.is_full());
    }
}
