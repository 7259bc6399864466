//! A connection's place in the event log: subscriptions to events are read from there, not routed. When a device
//! connects or disconnects, there are two messages, one on `$events/…` and one in the [`StatusFormat`].

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;

use bytes::Bytes;
use bytestring::ByteString;
use rollcall_cluster::feed::EventFeed;
use rollcall_config::EventNode;
use rollcall_proto::ids::Seq;
use rollcall_proto::message::{Delivery, Message, SubscriptionIds};
use rollcall_proto::packet::{PacketId, QoS};
use rollcall_proto::trie::Trie;
use rollcall_state::inbox::PACKET_IDS;
use tokio::sync::watch;

use crate::events;
use crate::plugin::StatusFormat;
use crate::system_topics::cursor::SystemCursor;

/// The QoS of events, unless the subscription's own is lower. Each event has a `seq`, by which a subscriber knows one
/// that comes twice.
pub(super) const EVENT_QOS: QoS = QoS::AtLeastOnce;
/// Events that are read in one turn.
const EVENTS_PER_TURN: usize = 64;
/// Where a session has an inbox, its messages have the packet ids below this one, and events those from here on.
const FIRST_ID: u64 = PACKET_IDS + 1;
const IDS: u64 = u16::MAX as u64 - PACKET_IDS;
/// After so many events the cursor's position is recorded in the inbox, even if its client wanted none of them.
const RECORD_EVERY: u64 = 1_000;

#[derive(Debug)]
struct Followed {
    qos: QoS,
    id: Option<u32>,
    /// The last event when it was subscribed.
    since: Seq,
}

pub(super) struct EventCursor {
    followed: Trie<Followed>,
    /// How many of these filters are for status messages.
    status_filters: usize,
    /// The last event that was handled.
    position: Seq,
    /// Only the first message of the event after `position` has been sent.
    is_half_sent: bool,
    /// There may be more events than the last turn has read.
    has_more: bool,
    /// The next message has no packet id until the client acknowledges an old one.
    lacks_id: bool,
    last: watch::Receiver<Seq>,
    /// Where the session has an inbox: messages that the client has not acknowledged, by [`number`].
    in_flight: BTreeSet<u64>,
    /// Events up to this one may have been sent on an earlier connection.
    sent_before: Seq,
    /// The last event that was sent above QoS 0.
    sent: Seq,
    /// The last event that the inbox has on record.
    recorded: Seq,
    /// The subscriptions below `$SYS`, which have a place of their own in the log.
    system: Option<Box<SystemCursor>>,
}

fn is_for_status(filter: &str) -> bool {
    !filter.starts_with('$')
}

/// Numbers messages: each event may have two.
fn number(seq: Seq, which: u64) -> u64 {
    2 * seq.0 + which
}

fn seq_of(number: u64) -> Seq {
    Seq(number / 2)
}

/// Waits until there are events after `position`.
async fn more(last: &mut watch::Receiver<Seq>, position: Seq, has_more: bool) {
    while !has_more && *last.borrow_and_update() <= position {
        if last.changed().await.is_err() {
            // The node is stopping, and with it this connection.
            return std::future::pending().await;
        }
    }
}

/// A message about an event. It has a packet id where the session has an inbox and the QoS is above 0.
pub(super) type EventMessage = (Option<PacketId>, Delivery);

impl EventCursor {
    /// Makes a cursor where there is none yet: most clients follow no events, and need no memory for it.
    pub(super) fn get_or_new<'a>(place: &'a mut Option<Box<Self>>, feed: &EventFeed) -> &'a mut Self {
        place.get_or_insert_with(|| Box::new(Self::new(feed.watch())))
    }

    fn new(last: watch::Receiver<Seq>) -> Self {
        EventCursor {
            followed: Trie::new(),
            status_filters: 0,
            position: Seq(0),
            is_half_sent: false,
            has_more: false,
            lacks_id: false,
            last,
            in_flight: BTreeSet::new(),
            sent_before: Seq(0),
            sent: Seq(0),
            recorded: Seq(0),
            system: None,
        }
    }

    pub(super) fn is_active(&self) -> bool {
        !self.followed.is_empty() || self.system.is_some()
    }

    pub(super) fn system_or(&mut self, new: impl FnOnce() -> SystemCursor) -> &mut SystemCursor {
        self.system.get_or_insert_with(|| Box::new(new()))
    }

    /// Waits until there are events to read.
    pub(super) async fn changed(&mut self) {
        let last = &mut self.last;
        let position = self.position;
        let has_more = self.has_more;
        let follows = !self.followed.is_empty() && !self.lacks_id;
        let Some(system) = &mut self.system else {
            return if follows { more(last, position, has_more).await } else { std::future::pending().await };
        };
        // Boxed: every persistent session keeps room for this future.
        let either = Box::pin(async move {
            tokio::select! {
                () = system.changed() => {}
                () = more(last, position, has_more), if follows => {}
            }
        });
        either.await;
    }

    /// Follows a filter, from the event after `since` on.
    pub(super) fn follow(&mut self, filter: &str, qos: QoS, id: Option<u32>, since: Seq) {
        if self.followed.is_empty() {
            self.position = since;
        }
        let followed = self.followed.get_or_insert_with(filter, || {
            self.status_filters += usize::from(is_for_status(filter));
            Followed { qos, id, since }
        });
        followed.qos = qos;
        followed.id = id;
    }

    pub(super) fn unfollow(&mut self, filter: &str) {
        if self.followed.remove(filter).is_some() {
            self.status_filters -= usize::from(is_for_status(filter));
        }
        self.system.take_if(|system| !system.unfollow(filter));
    }

    /// Continues after `position`. The client may have been sent events up to `sent` before.
    pub(super) fn resume(&mut self, position: Seq, sent: Seq) {
        (self.position, self.recorded, self.sent_before, self.sent) = (position, position, sent, sent);
    }

    /// The next messages for this client. `room` is how many above QoS 0 a session with an inbox can take.
    pub(super) fn next_messages(
        &mut self,
        feed: &EventFeed,
        node: EventNode,
        status_format: Option<&dyn StatusFormat>,
        room: Option<usize>,
    ) -> io::Result<Vec<EventMessage>> {
        let mut due = Vec::new();
        if let Some(system) = &mut self.system {
            due.extend(system.next_messages(EVENTS_PER_TURN)?.into_iter().map(|delivery| (None, delivery)));
        }
        if self.followed.is_empty() {
            return Ok(due);
        }
        let events = feed.read(self.position, EVENTS_PER_TURN)?;
        self.has_more = events.len() == EVENTS_PER_TURN;
        self.lacks_id = false;
        for recorded in &events {
            let event = &recorded.event;
            if !self.is_half_sent {
                let topic = ByteString::from_static(events::topic(event));
                let payload = || recorded.rendered(|event| events::render(event, node)).clone();
                if !self.add_message(event.seq(), 0, topic, payload, room, &mut due) {
                    break;
                }
            }
            if self.status_filters > 0
                && let Some(status) = status_format
                && let Some(topic) = status.topic(event)
            {
                self.is_half_sent = true;
                if !self.add_message(event.seq(), 1, topic.into(), || status.payload(event), room, &mut due) {
                    break;
                }
            }
            self.position = event.seq();
            self.is_half_sent = false;
        }
        Ok(due)
    }

    /// Adds one message of an event, if the client wants it; false when there is no room for it yet.
    fn add_message(
        &mut self,
        seq: Seq,
        which: u64,
        topic: ByteString,
        payload: impl FnOnce() -> Bytes,
        room: Option<usize>,
        due: &mut Vec<EventMessage>,
    ) -> bool {
        let Some((qos, subscription_ids)) = self.wanted(&topic, seq) else { return true };
        let mut id = None;
        if let Some(room) = room.filter(|_| qos > QoS::AtMostOnce) {
            let number = number(seq, which);
            let oldest = self.in_flight.first().copied().unwrap_or(number);
            self.lacks_id = number >= oldest + IDS;
            if self.lacks_id || due.iter().filter(|(id, _)| id.is_some()).count() >= room {
                self.has_more = false;
                return false;
            }
            id = PacketId::new((FIRST_ID + number % IDS) as u16);
            self.in_flight.insert(number);
            self.sent = self.sent.max(seq);
        }
        let message = Arc::new(Message::from_server(topic, payload(), EVENT_QOS));
        let dup = id.is_some() && seq <= self.sent_before;
        due.push((id, Delivery { dup, subscription_ids, ..Delivery::unasked(message, qos) }));
        true
    }

    /// The client has acknowledged the message with this packet id, or will never get it.
    pub(super) fn on_settled(&mut self, id: PacketId) {
        let of_id = |number: &&u64| FIRST_ID + **number % IDS == u64::from(id.get());
        if let Some(number) = self.in_flight.iter().find(of_id).copied() {
            self.in_flight.remove(&number);
            self.lacks_id = false;
        }
    }

    /// What is to be recorded in the inbox: the client has acknowledged all events up to the first number, and may have
    /// been sent those up to the second. `None` while that would not be worth a record.
    pub(super) fn progress(&mut self) -> Option<(Seq, Seq)> {
        let done = self.in_flight.first().map_or(self.position, |number| seq_of(*number).previous());
        let worth_it = done.0 >= self.recorded.0 + RECORD_EVERY || (done > self.recorded && self.sent > self.recorded);
        if !worth_it {
            return None;
        }
        self.recorded = done;
        Some((done, self.sent))
    }

    fn wanted(&self, topic: &str, seq: Seq) -> Option<(QoS, SubscriptionIds)> {
        let mut best = None;
        let mut ids = Vec::new();
        self.followed.for_each_match(topic, |followed| {
            if followed.since < seq {
                best = best.max(Some(followed.qos));
                ids.extend(followed.id);
            }
        });
        best.map(|qos| (qos, SubscriptionIds::from(ids.as_slice())))
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;

    #[test]
    fn a_cursor_without_a_free_packet_id_sleeps_until_the_client_acknowledges() {
        let (_feed, last) = watch::channel(Seq(IDS));
        let mut cursor = EventCursor::new(last);
        let mut due = Vec::new();
        cursor.follow("$events/#", EVENT_QOS, None, Seq(0));
        let added =
            [Seq(1), Seq(IDS)].map(|seq| cursor.add_message(seq, 0, "$events/a".into(), Bytes::new, Some(9), &mut due));
        assert_eq!(added, [true, false]);
        assert!(cursor.changed().now_or_never().is_none());
        cursor.on_settled(due[0].0.unwrap());
        assert!(cursor.changed().now_or_never().is_some());
    }
}
