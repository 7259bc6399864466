//! A connection's cursor in the event log. Subscriptions to events are served by reading the log, not by the router.
//!
//! A device's connect or disconnect produces two messages: one on `$events/…` and one in the [`StatusFormat`](crate::plugin::StatusFormat).

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;

use rollcall_cluster::feed::EventFeed;
use rollcall_proto::message::{Delivery, Message, SubscriptionIds};
use rollcall_proto::packet::{PacketId, QoS};
use rollcall_proto::session::FIRST_GROUP_PACKET_ID;
use rollcall_proto::topic::{TopicName, TopicNameBuf};
use rollcall_proto::trie::TopicTrie;
use rollcall_schema::ids::Seq;
use rollcall_state::inbox::MAX_INBOX_PACKET_ID;
use rollcall_util::watch::WatchReceiverExt as _;
use tokio::sync::watch;

use super::client::{ClientState, in_tenant};
use crate::events;
use crate::system_topics::cursor::SystemCursor;

/// The maximum QoS of event messages. Subscribers can detect duplicates by each event's `seq`.
pub(super) const EVENT_QOS: QoS = QoS::AtLeastOnce;
/// The maximum number of events read in one turn.
const MAX_EVENTS_PER_TURN: usize = 64;
/// The first packet id used for events in a session with an inbox. Lower ids belong to inbox messages.
const FIRST_EVENT_PACKET_ID: u64 = MAX_INBOX_PACKET_ID + 1;
/// The number of packet ids available for events.
const EVENT_PACKET_ID_COUNT: u64 = FIRST_GROUP_PACKET_ID as u64 - FIRST_EVENT_PACKET_ID;
/// The cursor's position is committed to the inbox at least once per this many events, even if none matched a
/// subscription.
const COMMIT_INTERVAL_EVENTS: u64 = 1_000;

/// One subscription to events.
#[derive(Debug)]
struct EventSubscription {
    qos: QoS,
    subscription_id: Option<u32>,
    /// The newest event at the time of the subscription. Only later events match.
    since: Seq,
}

/// A connection's subscriptions to events, and its position in the event log.
pub(super) struct EventCursor {
    subscriptions: TopicTrie<EventSubscription>,
    /// The number of subscriptions to status messages, as opposed to `$events/…`.
    status_filter_count: usize,
    /// The last event that was fully handled.
    position: Seq,
    /// Whether the first of the two messages of the event after `position` has been sent.
    is_half_sent: bool,
    /// Whether the last read filled its batch, so that more events may be available.
    has_more: bool,
    /// Whether the next message must wait for an acknowledgement to free its packet id.
    is_out_of_packet_ids: bool,
    /// Whether the next message must wait for room in the client's window.
    is_out_of_window: bool,
    latest_seq: watch::Receiver<Seq>,
    /// The unacknowledged messages, by [`message_number`]. Used only in a session with an inbox.
    in_flight: BTreeSet<u64>,
    /// Events up to this one may have been sent on an earlier connection, so they get the DUP flag.
    previously_sent: Seq,
    /// The last event that was sent above QoS 0.
    sent: Seq,
    /// The last position committed to the inbox.
    committed: Seq,
    /// The subscriptions to `$SYS`, which have their own position in the log.
    system: Option<Box<SystemCursor>>,
}

/// Returns whether a filter for events is for status messages, as opposed to `$events/…`.
fn is_status_filter(filter: &str) -> bool {
    !filter.starts_with('$')
}

/// Returns a sequential number for message 0 or 1 of an event.
fn message_number(seq: Seq, index_in_event: u64) -> u64 {
    2 * seq.0 + index_in_event
}

/// Returns the event to which a [`message_number`] belongs.
fn seq_of(number: u64) -> Seq {
    Seq(number / 2)
}

/// Waits until the log has events after `position`. Returns immediately if `has_more` is set.
async fn wait_for_events(latest_seq: &mut watch::Receiver<Seq>, position: Seq, has_more: bool) {
    while !has_more && latest_seq.get_and_update() <= position {
        if latest_seq.changed().await.is_err() {
            // The node is stopping, which also ends this connection.
            return std::future::pending().await;
        }
    }
}

/// A message for an event. It has a packet id if the session has an inbox and the QoS is above 0.
pub(super) type EventMessage = (Option<PacketId>, Delivery);

impl EventCursor {
    /// Returns the cursor in `slot`, creating it if necessary. Most clients never subscribe to events and so allocate
    /// none.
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
            is_out_of_window: false,
            latest_seq,
            in_flight: BTreeSet::new(),
            previously_sent: Seq(0),
            sent: Seq(0),
            committed: Seq(0),
            system: None,
        }
    }

    /// Returns whether the client has any subscription to events or `$SYS`.
    pub(super) fn is_active(&self) -> bool {
        !self.subscriptions.is_empty() || self.system.is_some()
    }

    pub(super) fn system_cursor_or_insert_with(&mut self, new: impl FnOnce() -> SystemCursor) -> &mut SystemCursor {
        self.system.get_or_insert_with(|| Box::new(new()))
    }

    /// Waits until there are events to read. `has_window` says whether the client may get a message above QoS 0.
    pub(super) async fn changed(&mut self, has_window: bool) {
        let latest_seq = &mut self.latest_seq;
        let position = self.position;
        let has_more = self.has_more;
        let is_blocked = self.is_out_of_packet_ids || (self.is_out_of_window && !has_window);
        let can_read = !self.subscriptions.is_empty() && !is_blocked;
        let Some(system) = &mut self.system else {
            return if can_read {
                wait_for_events(latest_seq, position, has_more).await
            } else {
                std::future::pending().await
            };
        };
        // Boxed, because otherwise every persistent session would reserve space for this future.
        let either = Box::pin(async move {
            tokio::select! {
                () = system.changed() => {}
                () = wait_for_events(latest_seq, position, has_more), if can_read => {}
            }
        });
        either.await;
    }

    /// Adds or updates a subscription. A new one starts with the event after `since`.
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

    /// Like [`Self::subscribe`], for one of several subscriptions from an earlier connection.
    pub(super) fn restore(&mut self, filter: &str, qos: QoS, subscription_id: Option<u32>, since: Seq) {
        self.subscribe(filter, qos, subscription_id, since);
        self.position = self.position.min(since);
    }

    /// Skips the events up to `acknowledged`. Those up to `sent` may have been sent on an earlier connection.
    pub(super) fn resume(&mut self, acknowledged: Seq, sent: Seq) {
        let position = self.position.max(acknowledged);
        self.position = position;
        self.committed = position;
        self.previously_sent = sent;
        self.sent = sent;
    }

    /// Reads the next events and returns the messages for this client. For a session with an inbox, `capacity` limits
    /// the number of messages above QoS 0.
    pub(super) fn next_messages(
        &mut self,
        client: &ClientState,
        capacity: Option<usize>,
    ) -> io::Result<Vec<EventMessage>> {
        let feed = client.listener.cluster.events();
        let node_format = client.listener.event_node_format;
        let tenant = client.session.tenant();
        // Status messages are about the devices of products, which belong to no tenant.
        let status_format = client.listener.status_format.as_deref().filter(|_| tenant.is_none());
        let mut messages = Vec::new();
        if let Some(system) = &mut self.system {
            let deliveries =
                system.next_messages(MAX_EVENTS_PER_TURN, |event| client.may_see_events_of(&event.client_id))?;
            messages.extend(deliveries.into_iter().map(|delivery| (None, delivery)));
        }
        if self.subscriptions.is_empty() {
            return Ok(messages);
        }
        let events = feed.read(self.position, MAX_EVENTS_PER_TURN)?;
        self.has_more = events.len() == MAX_EVENTS_PER_TURN;
        self.is_out_of_packet_ids = false;
        self.is_out_of_window = false;
        for recorded in &events {
            let event = &recorded.event;
            if !self.is_half_sent && client.may_see_events_of(&event.client_id) {
                let topic = TopicNameBuf::from_static(events::topic(event));
                let message = |topic| {
                    let payload = match tenant {
                        Some(tenant) => events::render(&events::as_seen_by(tenant, event), node_format),
                        None => recorded.rendered(|event| events::render(event, node_format)).clone(),
                    };
                    Message::from_server(in_tenant(tenant, topic), payload, EVENT_QOS)
                };
                if !self.add_message(event.seq(), 0, topic, message, capacity, &mut messages) {
                    break;
                }
            }
            if self.status_filter_count > 0
                && let Some(status) = status_format
                && let Some(topic) = status.topic(event)
            {
                self.is_half_sent = true;
                if !self.add_message(
                    event.seq(),
                    1,
                    TopicNameBuf::from_validated(topic),
                    |topic| Message::from_server(topic, status.payload(event), EVENT_QOS),
                    capacity,
                    &mut messages,
                ) {
                    break;
                }
            }
            self.position = event.seq();
            self.is_half_sent = false;
        }
        Ok(messages)
    }

    /// Appends one message of an event if a subscription matches it. Returns `false` if it must wait for capacity or a
    /// packet id.
    fn add_message(
        &mut self,
        seq: Seq,
        index_in_event: u64,
        topic: TopicNameBuf,
        message: impl FnOnce(TopicNameBuf) -> Message,
        capacity: Option<usize>,
        messages: &mut Vec<EventMessage>,
    ) -> bool {
        let Some((qos, subscription_ids)) = self.match_subscriptions(&topic, seq) else { return true };
        let mut id = None;
        if let Some(capacity) = capacity.filter(|_| qos > QoS::AtMostOnce) {
            let number = message_number(seq, index_in_event);
            let oldest = self.in_flight.first().copied().unwrap_or(number);
            self.is_out_of_packet_ids = number >= oldest + EVENT_PACKET_ID_COUNT;
            self.is_out_of_window = messages.iter().filter(|(id, _)| id.is_some()).count() >= capacity;
            if self.is_out_of_packet_ids || self.is_out_of_window {
                self.has_more = false;
                return false;
            }
            id = PacketId::new((FIRST_EVENT_PACKET_ID + number % EVENT_PACKET_ID_COUNT) as u16);
            self.in_flight.insert(number);
            self.sent = self.sent.max(seq);
        }
        let message = Arc::new(message(topic));
        let dup = id.is_some() && seq <= self.previously_sent;
        messages.push((id, Delivery { dup, subscription_ids, ..Delivery::unsolicited(message, qos) }));
        true
    }

    /// Frees the packet id of a message that was acknowledged or dropped.
    pub(super) fn on_settled(&mut self, id: PacketId) {
        let has_packet_id =
            |number: &&u64| FIRST_EVENT_PACKET_ID + **number % EVENT_PACKET_ID_COUNT == u64::from(id.get());
        if let Some(number) = self.in_flight.iter().find(has_packet_id).copied() {
            self.in_flight.remove(&number);
            self.is_out_of_packet_ids = false;
        }
    }

    /// Returns the progress to commit to the inbox: the event up to which all are acknowledged, and the last event
    /// sent. Returns `None` if there is too little progress for a commit.
    pub(super) fn take_progress(&mut self) -> Option<(Seq, Seq)> {
        let acknowledged = self.acknowledged();
        let should_commit = acknowledged.0 >= self.committed.0 + COMMIT_INTERVAL_EVENTS
            || (acknowledged > self.committed && self.sent > self.committed);
        if !should_commit {
            return None;
        }
        self.committed = acknowledged;
        Some((acknowledged, self.sent))
    }

    /// Like [`Self::take_progress`], for the end of the connection. Events that were only sent count as progress then, because
    /// the next connection must repeat them with the DUP flag [MQTT-3.3.1-1].
    pub(super) fn final_progress(&self) -> Option<(Seq, Seq)> {
        (self.sent > self.committed).then(|| (self.acknowledged(), self.sent))
    }

    /// Returns the event up to which all are acknowledged.
    fn acknowledged(&self) -> Seq {
        self.in_flight.first().map_or(self.position, |number| seq_of(*number).previous())
    }

    /// Returns the highest QoS and the identifiers of the subscriptions that match an event, or `None` if none does.
    fn match_subscriptions(&self, topic: &TopicName, seq: Seq) -> Option<(QoS, SubscriptionIds)> {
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

    fn empty_message(topic: TopicNameBuf) -> Message {
        Message::from_server(topic, "", EVENT_QOS)
    }

    #[test]
    fn cursor_without_free_packet_id_waits_for_an_ack() {
        let (_feed, latest_seq) = watch::channel(Seq(EVENT_PACKET_ID_COUNT));
        let mut cursor = EventCursor::new(latest_seq);
        let mut messages = Vec::new();
        cursor.subscribe("$events/#", EVENT_QOS, None, Seq(0));
        let added = [Seq(1), Seq(EVENT_PACKET_ID_COUNT)].map(|seq| {
            cursor.add_message(seq, 0, TopicNameBuf::from_validated("$events/a"), empty_message, Some(9), &mut messages)
        });
        assert_eq!(added, [true, false]);
        assert!(cursor.changed(true).now_or_never().is_none());
        cursor.on_settled(messages[0].0.unwrap());
        assert!(cursor.changed(true).now_or_never().is_some());
    }

    #[test]
    fn cursor_without_window_waits_until_there_is_one() {
        let (_feed, latest_seq) = watch::channel(Seq(1));
        let mut cursor = EventCursor::new(latest_seq);
        cursor.subscribe("$events/#", EVENT_QOS, None, Seq(0));
        assert!(!cursor.add_message(
            Seq(1),
            0,
            TopicNameBuf::from_validated("$events/a"),
            empty_message,
            Some(0),
            &mut Vec::new()
        ));
        assert!(cursor.changed(false).now_or_never().is_none());
        assert!(cursor.changed(true).now_or_never().is_some());
    }
}
