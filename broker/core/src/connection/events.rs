//! A connection's place in the event log: subscriptions to events are read from there, not routed. When a device
//! connects or disconnects, there are two messages, one on `$events/…` and one in the [`StatusFormat`].

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;

use bytes::Bytes;
use bytestring::ByteString;
use rollcall_cluster::feed::EventFeed;
use rollcall_config::EventNodeFormat;
use rollcall_proto::ids::Seq;
use rollcall_proto::message::{Delivery, Message, SubscriptionIds};
use rollcall_proto::packet::{PacketId, QoS};
use rollcall_proto::trie::TopicTrie;
use rollcall_state::inbox::MAX_INBOX_PACKET_ID;
use tokio::sync::watch;

use crate::events;
use crate::plugin::StatusFormat;
use crate::system_topics::cursor::SystemCursor;

/// The QoS of events, unless the subscription's own is lower. Each event has a `seq`, by which a subscriber knows one
/// that comes twice.
pub(super) const EVENT_QOS: QoS = QoS::AtLeastOnce;
/// Events that are read in one turn.
const MAX_EVENTS_PER_TURN: usize = 64;
/// Where a session has an inbox, its messages have the packet ids below this one, and events those from here on.
const FIRST_EVENT_PACKET_ID: u64 = MAX_INBOX_PACKET_ID + 1;
const EVENT_PACKET_ID_COUNT: u64 = u16::MAX as u64 - MAX_INBOX_PACKET_ID;
/// After so many events the cursor's position is recorded in the inbox, even if its client wanted none of them.
const COMMIT_INTERVAL_EVENTS: u64 = 1_000;

#[derive(Debug)]
struct EventSubscription {
    qos: QoS,
    subscription_id: Option<u32>,
    /// The last event when it was subscribed.
    since: Seq,
}

pub(super) struct EventCursor {
    subscriptions: TopicTrie<EventSubscription>,
    /// How many of these filters are for status messages.
    status_filter_count: usize,
    /// The last event that was handled.
    position: Seq,
    /// Only the first message of the event after `position` has been sent.
    is_half_sent: bool,
    /// There may be more events than the last turn has read.
    has_more: bool,
    /// The next message has no packet id until the client acknowledges an old one.
    is_out_of_packet_ids: bool,
    latest_seq: watch::Receiver<Seq>,
    /// Where the session has an inbox: messages that the client has not acknowledged, by [`message_number`].
    in_flight: BTreeSet<u64>,
    /// Events up to this one may have been sent on an earlier connection.
    previously_sent: Seq,
    /// The last event that was sent above QoS 0.
    sent: Seq,
    /// The last event that the inbox has on record.
    committed: Seq,
    /// The subscriptions below `$SYS`, which have a place of their own in the log.
    system: Option<Box<SystemCursor>>,
}

fn is_status_filter(filter: &str) -> bool {
    !filter.starts_with('$')
}

/// Numbers messages: each event may have two.
fn message_number(seq: Seq, index_in_event: u64) -> u64 {
    2 * seq.0 + index_in_event
}

fn seq_of(number: u64) -> Seq {
    Seq(number / 2)
}

/// Waits until there are events after `position`.
async fn wait_for_events(latest_seq: &mut watch::Receiver<Seq>, position: Seq, has_more: bool) {
    while !has_more && *latest_seq.borrow_and_update() <= position {
        if latest_seq.changed().await.is_err() {
            // The node is stopping, and with it this connection.
            return std::future::pending().await;
        }
    }
}

/// A message about an event. It has a packet id where the session has an inbox and the QoS is above 0.
pub(super) type EventMessage = (Option<PacketId>, Delivery);

impl EventCursor {
    /// Makes a cursor where there is none yet: most clients follow no events, and need no memory for it.
    pub(super) fn get_or_insert<'a>(slot: &'a mut Option<Box<Self>>, feed: &EventFeed) -> &'a mut Self {
        slot.get_or_insert_with(|| Box::new(Self::new(feed.watch())))
    }

    fn new(latest_seq: watch::Receiver<Seq>) -> Self {
        EventCursor {
            subscriptions: TopicTrie::new(),
            status_filter_count: 0,
            position: Seq(0),
            is_half_sent: false,
            has_more: false,
            is_out_of_packet_ids: false,
            latest_seq,
            in_flight: BTreeSet::new(),
            previously_sent: Seq(0),
            sent: Seq(0),
            committed: Seq(0),
            system: None,
        }
    }

    pub(super) fn is_active(&self) -> bool {
        !self.subscriptions.is_empty() || self.system.is_some()
    }

    pub(super) fn system_cursor_or_insert_with(&mut self, new: impl FnOnce() -> SystemCursor) -> &mut SystemCursor {
        self.system.get_or_insert_with(|| Box::new(new()))
    }

    /// Waits until there are events to read.
    pub(super) async fn changed(&mut self) {
        let latest_seq = &mut self.latest_seq;
        let position = self.position;
        let has_more = self.has_more;
        let can_read = !self.subscriptions.is_empty() && !self.is_out_of_packet_ids;
        let Some(system) = &mut self.system else {
            return if can_read { wait_for_events(latest_seq, position, has_more).await } else { std::future::pending().await };
        };
        // Boxed: every persistent session keeps room for this future.
        let either = Box::pin(async move {
            tokio::select! {
                () = system.changed() => {}
                () = wait_for_events(latest_seq, position, has_more), if can_read => {}
            }
        });
        either.await;
    }

    /// Follows a filter, from the event after `since` on.
    pub(super) fn subscribe(&mut self, filter: &str, qos: QoS, subscription_id: Option<u32>, since: Seq) {
        if self.subscriptions.is_empty() {
            self.position = since;
        }
        let subscription = self.subscriptions.get_or_insert_with(filter, || {
            self.status_filter_count += usize::from(is_status_filter(filter));
            EventSubscription { qos, subscription_id, since }
        });
        subscription.qos = qos;
        subscription.subscription_id = subscription_id;
    }

    pub(super) fn unsubscribe(&mut self, filter: &str) {
        if self.subscriptions.remove(filter).is_some() {
            self.status_filter_count -= usize::from(is_status_filter(filter));
        }
        self.system.take_if(|system| !system.unsubscribe(filter));
    }

    /// Continues after `position`. The client may have been sent events up to `sent` before.
    pub(super) fn resume(&mut self, position: Seq, sent: Seq) {
        (self.position, self.committed, self.previously_sent, self.sent) = (position, position, sent, sent);
    }

    /// The next messages for this client. `room` is how many above QoS 0 a session with an inbox can take.
    pub(super) fn next_messages(
        &mut self,
        feed: &EventFeed,
        node: EventNodeFormat,
        status_format: Option<&dyn StatusFormat>,
        capacity: Option<usize>,
    ) -> io::Result<Vec<EventMessage>> {
        let mut messages = Vec::new();
        if let Some(system) = &mut self.system {
            messages.extend(system.next_messages(MAX_EVENTS_PER_TURN)?.into_iter().map(|delivery| (None, delivery)));
        }
        if self.subscriptions.is_empty() {
            return Ok(messages);
        }
        let events = feed.read(self.position, MAX_EVENTS_PER_TURN)?;
        self.has_more = events.len() == MAX_EVENTS_PER_TURN;
        self.is_out_of_packet_ids = false;
        for recorded in &events {
            let event = &recorded.event;
            if !self.is_half_sent {
                let topic = ByteString::from_static(events::topic(event));
                let payload = || recorded.rendered(|event| events::render(event, node)).clone();
                if !self.add_message(event.seq(), 0, topic, payload, capacity, &mut messages) {
                    break;
                }
            }
            if self.status_filter_count > 0
                && let Some(status) = status_format
                && let Some(topic) = status.topic(event)
            {
                self.is_half_sent = true;
                if !self.add_message(event.seq(), 1, topic.into(), || status.payload(event), capacity, &mut messages) {
                    break;
                }
            }
            self.position = event.seq();
            self.is_half_sent = false;
        }
        Ok(messages)
    }

    /// Adds one message of an event, if the client wants it; false when there is no room for it yet.
    fn add_message(
        &mut self,
        seq: Seq,
        index_in_event: u64,
        topic: ByteString,
        payload: impl FnOnce() -> Bytes,
        capacity: Option<usize>,
        messages: &mut Vec<EventMessage>,
    ) -> bool {
        let Some((qos, subscription_ids)) = self.match_subscriptions(&topic, seq) else { return true };
        let mut id = None;
        if let Some(capacity) = capacity.filter(|_| qos > QoS::AtMostOnce) {
            let number = message_number(seq, index_in_event);
            let oldest = self.in_flight.first().copied().unwrap_or(number);
            self.is_out_of_packet_ids = number >= oldest + EVENT_PACKET_ID_COUNT;
            if self.is_out_of_packet_ids || messages.iter().filter(|(id, _)| id.is_some()).count() >= capacity {
                self.has_more = false;
                return false;
            }
            id = PacketId::new((FIRST_EVENT_PACKET_ID + number % EVENT_PACKET_ID_COUNT) as u16);
            self.in_flight.insert(number);
            self.sent = self.sent.max(seq);
        }
        let message = Arc::new(Message::from_server(topic, payload(), EVENT_QOS));
        let dup = id.is_some() && seq <= self.previously_sent;
        messages.push((id, Delivery { dup, subscription_ids, ..Delivery::unsolicited(message, qos) }));
        true
    }

    /// The client has acknowledged the message with this packet id, or will never get it.
    pub(super) fn on_settled(&mut self, id: PacketId) {
        let has_packet_id = |number: &&u64| FIRST_EVENT_PACKET_ID + **number % EVENT_PACKET_ID_COUNT == u64::from(id.get());
        if let Some(number) = self.in_flight.iter().find(has_packet_id).copied() {
            self.in_flight.remove(&number);
            self.is_out_of_packet_ids = false;
        }
    }

    /// What is to be recorded in the inbox: the client has acknowledged all events up to the first number, and may have
    /// been sent those up to the second. `None` while that would not be worth a record.
    pub(super) fn take_progress(&mut self) -> Option<(Seq, Seq)> {
        let acknowledged = self.in_flight.first().map_or(self.position, |number| seq_of(*number).previous());
        let should_commit = acknowledged.0 >= self.committed.0 + COMMIT_INTERVAL_EVENTS || (acknowledged > self.committed && self.sent > self.committed);
        if !should_commit {
            return None;
        }
        self.committed = acknowledged;
        Some((acknowledged, self.sent))
    }

    fn match_subscriptions(&self, topic: &str, seq: Seq) -> Option<(QoS, SubscriptionIds)> {
        let mut max_qos = None;
        let mut ids = Vec::new();
        self.subscriptions.for_each_match(topic, |subscription| {
            if subscription.since < seq {
                max_qos = max_qos.max(Some(subscription.qos));
                ids.extend(subscription.subscription_id);
            }
        });
        max_qos.map(|qos| (qos, SubscriptionIds::from(ids.as_slice())))
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;

    #[test]
    fn cursor_without_free_packet_id_waits_for_an_ack() {
        let (_feed, latest_seq) = watch::channel(Seq(EVENT_PACKET_ID_COUNT));
        let mut cursor = EventCursor::new(latest_seq);
        let mut messages = Vec::new();
        cursor.subscribe("$events/#", EVENT_QOS, None, Seq(0));
        let added =
            [Seq(1), Seq(EVENT_PACKET_ID_COUNT)].map(|seq| cursor.add_message(seq, 0, "$events/a".into(), Bytes::new, Some(9), &mut messages));
        assert_eq!(added, [true, false]);
        assert!(cursor.changed().now_or_never().is_none());
        cursor.on_settled(messages[0].0.unwrap());
        assert!(cursor.changed().now_or_never().is_some());
    }
}
