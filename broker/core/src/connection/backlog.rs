//! The input of a client that waits until its earlier packets have taken effect and are answered.

use std::collections::VecDeque;

use rollcall_proto::codec::{DecodeError, OversizedPublish, encoded_len};
use rollcall_proto::packet::{Packet, Version};
use rollcall_proto::time::BootTime;

use super::framed::EndOfStream;

/// Reading stops when this many items wait.
const MAX_BACKLOG_ITEMS: usize = 256;
/// Reading stops when the waiting packets take this many bytes.
const MAX_BACKLOG_BYTES: usize = 1 << 20;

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

    /// Returns whether this is a message, or a step in the acknowledgement of one.
    pub(super) fn is_part_of_message_flow(&self) -> bool {
        matches!(self, Self::Packet(Packet::Publish(_) | Packet::PubRel(_))) || self.is_acknowledgement()
    }

    fn size_bytes(&self) -> usize {
        match self {
            Self::Packet(packet) => encoded_len(packet, Version::V5).unwrap_or_default(),
            Self::Oversized(_) | Self::Malformed(_) | Self::EndOfStream(_) => 0,
        }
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
    /// Whether the last item of the stream has passed its deadline.
    is_close_overdue: bool,
}

impl InputBacklog {
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_none()
    }

    pub(super) fn len(&self) -> usize {
        self.0.as_ref().map_or(0, |waiting| waiting.items.len())
    }

    /// Returns whether reading must stop, because a limit is reached or the stream is over.
    pub(super) fn is_full(&self) -> bool {
        self.0.as_ref().is_some_and(|waiting| {
            waiting.items.len() >= MAX_BACKLOG_ITEMS
                || waiting.size_bytes >= MAX_BACKLOG_BYTES
                || waiting.items.back().is_some_and(|(input, _)| input.is_last())
        })
    }

    pub(super) fn is_close_overdue(&self) -> bool {
        self.0.as_ref().is_some_and(|waiting| waiting.is_close_overdue)
    }

    pub(super) fn push(&mut self, input: ClientInput, deadline: Option<BootTime>) {
        let waiting = self.0.get_or_insert_default();
        waiting.size_bytes += input.size_bytes();
        waiting.items.push_back((input, deadline));
    }

    pub(super) fn front(&self) -> Option<&ClientInput> {
        self.0.as_ref()?.items.front().map(|(input, _)| input)
    }

    pub(super) fn pop(&mut self) -> Option<ClientInput> {
        let waiting = self.0.as_mut()?;
        let (input, _) = waiting.items.pop_front()?;
        waiting.size_bytes -= input.size_bytes();
        self.0.take_if(|waiting| waiting.items.is_empty());
        Some(input)
    }

    pub(super) fn next_deadline(&self) -> Option<BootTime> {
        self.0.as_ref()?.items.iter().filter_map(|(_, deadline)| *deadline).min()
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
        let ping_count = count_before - waiting.items.len();
        waiting.size_bytes -= ping_count * ClientInput::Packet(Packet::PingReq).size_bytes();
        self.0.take_if(|waiting| waiting.items.is_empty());
        ping_count
    }

    /// Discards all input, and returns the last item if it is a DISCONNECT.
    pub(super) fn take_disconnect(&mut self) -> Option<Packet> {
        let (ClientInput::Packet(last), _) = self.0.take()?.items.pop_back()? else { return None };
        matches!(last, Packet::Disconnect(_)).then_some(last)
    }
}

#[cfg(test)]
mod tests {
    use rollcall_proto::packet::Disconnect;
    use rollcall_proto::reason::ReasonCode;

    use super::*;

    #[test]
    fn overdue_pings_leave_and_overdue_disconnect_stays_last() {
        let at = |ms: u64| BootTime::from_nanos(ms * 1_000_000);
        let disconnect = Box::new(Disconnect { reason: ReasonCode::Success, properties: Default::default() });
        let mut backlog = InputBacklog::default();
        backlog.push(ClientInput::Packet(Packet::PingReq), Some(at(10)));
        backlog.push(ClientInput::Packet(Packet::PingReq), Some(at(30)));
        assert!(!backlog.is_full());
        backlog.push(ClientInput::Packet(Packet::Disconnect(disconnect)), Some(at(20)));
        assert!(backlog.is_full());
        assert_eq!((backlog.expire(at(10)), backlog.is_close_overdue()), (1, false));
        assert_eq!((backlog.expire(at(20)), backlog.is_close_overdue()), (0, true));
        assert_eq!(backlog.next_deadline(), Some(at(30)));
        assert!(backlog.take_disconnect().is_some() && backlog.is_empty());
    }

    #[test]
    fn reading_stops_at_the_limit_and_resumes_below_it() {
        let mut backlog = InputBacklog::default();
        (0..MAX_BACKLOG_ITEMS).for_each(|_| backlog.push(ClientInput::Packet(Packet::PingReq), None));
        assert!(backlog.is_full());
        assert!(backlog.pop().is_some() && !backlog.is_full());
    }
}
