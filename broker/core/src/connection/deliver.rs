//! What the client is sent: live messages out of its mailbox, and as fast as it keeps up its inbox, events and retained
//! messages. And the record of what it has acknowledged.

use futures_util::future::join_all;
use rollcall_access::Wish;
use rollcall_cluster::{RetainedMessages, Unavailable};
use rollcall_proto::message::{Delivery, Outgoing};
use rollcall_proto::packet::{PacketId, QoS};
use rollcall_proto::reason::DisconnectReason;
use rollcall_proto::session::{Close, Delivered, DropReason};
use rollcall_proto::time::BootTime;
use rollcall_util::clock::boottime;

use super::Connection;
use super::inbox::InboxCursor;
use super::requests::Response;
use super::restricted::Verdict;
use super::retained::RetainedQuery;

impl Connection {
    /// Takes everything out of the mailbox. Messages for a session whose CONNACK is still to come stay there.
    pub(super) fn collect(&mut self) -> Option<Box<Close>> {
        let online = self.session.is_online();
        if self.mailbox.take_recorded() {
            self.look_for_recordings();
        }
        let takes = online && !self.authorization.holds_deliveries();
        let ending = if takes { self.mailbox.take(&mut self.collected) } else { self.mailbox.ending() };
        if self.collected.len() > 1 {
            self.framed.reserve(self.collected.iter().map(|delivery| delivery.message.weight()).sum());
        }
        let now = boottime();
        let mut close = None;
        while let Some(delivery) = self.collected.pop_front() {
            self.deliver(delivery, now);
            close = close.or_else(|| self.handle_actions());
        }
        if let Some(end) = ending {
            if !(online && end.is_graceful()) {
                self.session.disconnect(end.reason, end.server_reference.clone());
            }
            self.ending = Some(Box::new(end));
        } else if online && self.mailbox.take_reauthorize() {
            self.reauthorize();
        }
        close
    }

    pub(super) fn deliver(&mut self, delivery: Delivery, now: BootTime) {
        if self.authorization.checks_deliveries() {
            self.deliver_checked(None, delivery, now);
        } else {
            self.send_delivery(delivery, now);
        }
    }

    #[inline]
    pub(super) fn send_delivery(&mut self, mut delivery: Delivery, now: BootTime) {
        if delivery.share.is_some() && delivery.qos > QoS::AtMostOnce && self.session.is_full_for(&delivery) {
            match self.shared.router.try_pass_on(delivery) {
                Ok(()) => return,
                Err(kept) => delivery = kept,
            }
        }
        match self.session.deliver(delivery, now) {
            Delivered::Sent | Delivered::Queued => {}
            Delivered::Dropped(why) => self.count_drop(why),
        }
    }

    pub(super) fn count_drop(&self, why: DropReason) {
        let dropped = &self.shared.meters.dropped;
        let counter = match why {
            DropReason::Congested => &dropped.client_slow,
            DropReason::QueueFull => &dropped.queue_full,
            DropReason::Offline => &dropped.offline,
            DropReason::Expired => &dropped.expired,
            DropReason::TooLarge => &dropped.too_large,
        };
        counter.increment(1);
    }

    pub(super) fn write_publish(&mut self, outgoing: &Outgoing) {
        self.shared.meters.delivery.left(&outgoing.delivery.message);
        if let Err(error) = self.framed.write_publish(outgoing, self.session.version()) {
            tracing::error!(%error, topic = %outgoing.delivery.message.topic, "a message cannot be encoded");
            self.session.handle_closed();
        }
    }

    /// Whether the client has taken everything that it was sent, so that there is room for stored messages.
    pub(super) fn keeps_up(&self) -> bool {
        self.framed.is_flushed()
            && self.session.queued() == 0
            && !self.framed.is_broken()
            && !self.authorization.holds_deliveries()
    }

    /// Sends stored messages to a client that keeps up.
    pub(super) fn send_stored(&mut self) {
        self.send_inbox();
        self.send_events();
        if self.may_query_retained() {
            self.query_retained();
        }
    }

    fn send_inbox(&mut self) {
        let room = self.session.room();
        let Some(inbox) = self
            .inbox
            .as_mut()
            .filter(|_| room > 0 && self.framed.is_flushed() && !self.authorization.holds_deliveries())
        else {
            return;
        };
        let messages = match inbox.next_messages(room) {
            Ok(messages) => messages,
            Err(error) => {
                tracing::error!(%error, client_id = %self.session.client_id(), "an inbox cannot be read");
                return self.session.disconnect(DisconnectReason::ServerInternalError, None);
            }
        };
        let now = boottime();
        for (id, message) in messages {
            let Some(body) = message.message else {
                self.session.release_numbered(id);
                continue;
            };
            let dup = self.inbox.as_ref().is_some_and(|inbox| inbox.is_repeated(message.position));
            let qos = message.qos;
            let retain = message.retain;
            let subscription_ids = message.subscription_ids;
            let delivery = Delivery { message: body, qos, retain, dup, subscription_ids, share: None };
            if self.is_overtaken_copy(&delivery) {
                self.on_settled(id);
            } else {
                self.deliver_numbered(id, delivery, now);
            }
        }
    }

    /// Whether this is the copy of a retained message, and a newer value has passed the inbox meanwhile because it has QoS 0.
    fn is_overtaken_copy(&self, delivery: &Delivery) -> bool {
        let cluster = &self.shared.cluster;
        let topic = &delivery.message.topic;
        let is_copy = delivery.retain && delivery.message.retained_at == 0 && !delivery.dup;
        let page = self.inbox.as_ref().and_then(|inbox| inbox.retained_page).filter(|_| is_copy);
        page.is_some_and(|(shard, index)| {
            shard == cluster.shard_of(topic) && cluster.newest().has_newer_than(topic, index.0)
        })
    }

    fn send_events(&mut self) {
        let keeps_up = self.keeps_up();
        let Some(events) = self.events.as_mut().filter(|events| keeps_up && events.is_active()) else { return };
        let room = self.inbox.as_ref().map(|_| self.session.room());
        let status_format = self.shared.status_format.as_deref();
        let messages =
            match events.next_messages(self.shared.cluster.events(), self.shared.event_node, status_format, room) {
                Ok(messages) => messages,
                Err(error) => {
                    tracing::error!(%error, "the event log cannot be read");
                    return self.session.disconnect(DisconnectReason::ServerInternalError, None);
                }
            };
        let now = boottime();
        for (id, delivery) in messages {
            match id {
                Some(id) => self.deliver_numbered(id, delivery, now),
                None => self.deliver(delivery, now),
            }
        }
    }

    /// Delivers a message whose packet id the inbox or the event log has chosen, not the session.
    fn deliver_numbered(&mut self, id: PacketId, delivery: Delivery, now: BootTime) {
        if self.authorization.is_restricted() {
            self.deliver_checked(Some(id), delivery, now);
        } else {
            self.send_numbered(id, delivery, now);
        }
    }

    pub(super) fn send_numbered(&mut self, id: PacketId, delivery: Delivery, now: BootTime) {
        match self.session.deliver_numbered(delivery, id, now) {
            Delivered::Sent | Delivered::Queued => {}
            Delivered::Dropped(why) => {
                self.count_drop(why);
                self.on_settled(id);
            }
        }
    }

    /// The client has acknowledged a numbered message, or will never get it.
    pub(super) fn on_settled(&mut self, id: PacketId) {
        if let Some(inbox) = &mut self.inbox
            && !inbox.on_settled(id)
            && let Some(events) = &mut self.events
        {
            events.on_settled(id);
        }
    }

    /// Records what the client has acknowledged. One record is committed at a time, so that under load each carries
    /// much.
    pub(super) fn record(&mut self) {
        let Some(inbox) = &mut self.inbox else { return };
        if let Some((acknowledged, sent)) = self.events.as_mut().and_then(|events| events.progress()) {
            inbox.on_events(acknowledged.0, sent.0);
        }
        let Some((received, record)) = inbox.next_record(self.session.client_id(), self.epoch) else { return };
        let answer = self.shared.cluster.acknowledge(inbox.shard(), record);
        self.requests.push(async move { Response::Recorded(received, answer.await.map(|_| ())) });
    }

    pub(super) fn on_recorded(&mut self, received: Vec<PacketId>, result: Result<(), Unavailable>) {
        if let Some(inbox) = &mut self.inbox {
            inbox.recorded();
        }
        match result {
            Ok(()) => received.into_iter().for_each(|id| self.session.recorded(id)),
            // This node is cut off from the cluster, and the connection about to end.
            Err(error) => tracing::debug!(%error, "acknowledgements were not recorded"),
        }
    }

    /// Whether another page of retained messages can be read. Where they go through the inbox, the client has to have
    /// taken all that is there: a full inbox would drop messages.
    pub(super) fn may_query_retained(&self) -> bool {
        let has_taken_all = |inbox: &InboxCursor| self.session.room() > 0 && !inbox.has_unsent();
        self.retained.has_next() && self.keeps_up() && self.inbox.as_deref().is_none_or(has_taken_all)
    }

    fn query_retained(&mut self) {
        let Some(mut query) = self.retained.next() else { return };
        let cluster = self.shared.cluster.clone();
        self.requests.push(async move {
            let page = query.page(&cluster).await;
            Response::Retained(Box::new(query), page)
        });
    }

    pub(super) fn on_retained(&mut self, query: RetainedQuery, page: Result<RetainedMessages, Unavailable>) {
        let page = match page {
            Ok(page) => page,
            Err(error) => {
                tracing::debug!(%error, shard = query.shard.0, "retained messages cannot be read now");
                return self.retained.page_delivered();
            }
        };
        if self.retained.is_current_forgotten() {
            return self.retained.page_delivered();
        }
        let mark = query.mark;
        if let Some(inbox) = &mut self.inbox {
            inbox.retained_page = mark.map(|mark| (query.shard, mark.index));
        }
        let (mut deliveries, rest) = query.deliveries(page, self.shared.cluster.newest());
        // Already here, so that they take no room in the inbox.
        deliveries.retain(|delivery| {
            !matches!(self.authorization.verdict(Wish::to_receive(&delivery.message)), Verdict::Known(false))
        });
        self.retained.page_read(rest);
        let now = boottime();
        let mut enqueued = Vec::new();
        for delivery in deliveries {
            match &self.inbox {
                Some(inbox) if delivery.qos > QoS::AtMostOnce => {
                    let client_id = self.session.client_id();
                    let incarnation = inbox.incarnation();
                    enqueued.push(self.shared.cluster.enqueue_for(
                        inbox.shard(),
                        client_id,
                        incarnation,
                        &delivery,
                        mark,
                    ));
                }
                Some(_) | None => self.deliver(delivery, now),
            }
        }
        if enqueued.is_empty() {
            return self.retained.page_delivered();
        }
        self.requests.push(async move {
            // If one of them fails, the connection ends, or its node is cut off from the cluster.
            join_all(enqueued).await;
            Response::Enqueued
        });
    }
}
