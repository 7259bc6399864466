//! What the client is sent: live messages out of its mailbox, and as fast as it keeps up its inbox, events and retained
//! messages. And the record of what it has acknowledged.

use futures_util::future::join_all;
use rollcall_access::AccessRequest;
use rollcall_cluster::{RetainedMessagePage, ClusterError};
use rollcall_proto::message::{Delivery, OutgoingPublish};
use rollcall_proto::packet::{PacketId, QoS};
use rollcall_proto::reason::DisconnectReason;
use rollcall_proto::session::{SessionClose, DeliveryOutcome, DropReason};
use rollcall_proto::time::BootTime;
use rollcall_util::clock::boottime;

use super::Connection;
use super::inbox::InboxCursor;
use super::requests::ConnectionResponse;
use super::restrictions::PermissionCheck;
use super::retained::RetainedScan;

impl Connection {
    /// Takes everything out of the mailbox. Messages for a session whose CONNACK is still to come stay there.
    pub(super) fn process_mailbox(&mut self) -> Option<Box<SessionClose>> {
        let online = self.session.is_online();
        if self.mailbox.take_recording_started() {
            self.refresh_recordings();
        }
        let takes_messages = online && !self.authorization.has_pending_deliveries();
        let close_request = if takes_messages { self.mailbox.take(&mut self.mailbox_buffer) } else { self.mailbox.close_request() };
        if self.mailbox_buffer.len() > 1 {
            self.framed.reserve(self.mailbox_buffer.iter().map(|delivery| delivery.message.weight()).sum());
        }
        let now = boottime();
        let mut close = None;
        while let Some(delivery) = self.mailbox_buffer.pop_front() {
            self.deliver(delivery, now);
            close = close.or_else(|| self.handle_actions());
        }
        if let Some(end) = close_request {
            if !(online && end.is_graceful()) {
                self.session.disconnect(end.reason, end.server_reference.clone());
            }
            self.close_request = Some(Box::new(end));
        } else if online && self.mailbox.take_reauthorization_request() {
            self.reauthorize();
        }
        close
    }

    pub(super) fn deliver(&mut self, delivery: Delivery, now: BootTime) {
        if self.authorization.checks_deliveries() {
            self.authorize_and_deliver(None, delivery, now);
        } else {
            self.send_delivery(delivery, now);
        }
    }

    #[inline]
    pub(super) fn send_delivery(&mut self, mut delivery: Delivery, now: BootTime) {
        if delivery.share.is_some() && delivery.qos > QoS::AtMostOnce && self.session.is_full_for(&delivery) {
            match self.listener.router.try_redeliver(delivery) {
                Ok(()) => return,
                Err(kept) => delivery = kept,
            }
        }
        match self.session.deliver(delivery, now) {
            DeliveryOutcome::Sent | DeliveryOutcome::Queued => {}
            DeliveryOutcome::Dropped(reason) => self.count_drop(reason),
        }
    }

    pub(super) fn count_drop(&self, reason: DropReason) {
        let dropped = &self.listener.meters.dropped;
        let counter = match reason {
            DropReason::Congested => &dropped.client_slow,
            DropReason::QueueFull => &dropped.queue_full,
            DropReason::Offline => &dropped.offline,
            DropReason::Expired => &dropped.expired,
            DropReason::TooLarge => &dropped.too_large,
        };
        counter.increment(1);
    }

    pub(super) fn write_publish(&mut self, outgoing: &OutgoingPublish) {
        self.listener.meters.delivery.on_delivery(&outgoing.delivery.message);
        if let Err(error) = self.framed.write_publish(outgoing, self.session.version()) {
            tracing::error!(%error, topic = %outgoing.delivery.message.topic, "a message cannot be encoded");
            self.session.handle_closed();
        }
    }

    /// Whether the client has taken everything that it was sent, so that there is room for stored messages.
    pub(super) fn is_caught_up(&self) -> bool {
        self.framed.is_flushed()
            && self.session.queued() == 0
            && !self.framed.is_broken()
            && !self.authorization.has_pending_deliveries()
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
        let capacity = self.session.available_window();
        let Some(inbox) = self
            .inbox
            .as_mut()
            .filter(|_| capacity > 0 && self.framed.is_flushed() && !self.authorization.has_pending_deliveries())
        else {
            return;
        };
        let messages = match inbox.next_messages(capacity) {
            Ok(messages) => messages,
            Err(error) => {
                tracing::error!(%error, client_id = %self.session.client_id(), "an inbox cannot be read");
                return self.session.disconnect(DisconnectReason::ServerInternalError, None);
            }
        };
        let now = boottime();
        for (id, message) in messages {
            let Some(body) = message.message else {
                self.session.resend_pubrel(id);
                continue;
            };
            let dup = self.inbox.as_ref().is_some_and(|inbox| inbox.is_redelivery(message.position));
            let qos = message.qos;
            let retain = message.retain;
            let subscription_ids = message.subscription_ids;
            let delivery = Delivery { message: body, qos, retain, dup, subscription_ids, share: None };
            if self.is_stale_retained_copy(&delivery) {
                self.on_settled(id);
            } else {
                self.deliver_numbered(id, delivery, now);
            }
        }
    }

    /// Whether this is the copy of a retained message, and a newer value has passed the inbox meanwhile because it has QoS 0.
    fn is_stale_retained_copy(&self, delivery: &Delivery) -> bool {
        let cluster = &self.listener.cluster;
        let topic = &delivery.message.topic;
        let is_copy = delivery.retain && delivery.message.retained_index == 0 && !delivery.dup;
        let page = self.inbox.as_ref().and_then(|inbox| inbox.retained_page).filter(|_| is_copy);
        page.is_some_and(|(shard, index)| {
            shard == cluster.shard_of(topic) && cluster.retained_watermarks().has_newer_than(topic, index.0)
        })
    }

    fn send_events(&mut self) {
        let is_caught_up = self.is_caught_up();
        let Some(events) = self.events.as_mut().filter(|events| is_caught_up && events.is_active()) else { return };
        let capacity = self.inbox.as_ref().map(|_| self.session.available_window());
        let status_format = self.listener.status_format.as_deref();
        let messages =
            match events.next_messages(self.listener.cluster.events(), self.listener.event_node, status_format, capacity) {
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
            self.authorize_and_deliver(Some(id), delivery, now);
        } else {
            self.send_numbered(id, delivery, now);
        }
    }

    pub(super) fn send_numbered(&mut self, id: PacketId, delivery: Delivery, now: BootTime) {
        match self.session.deliver_with_id(delivery, id, now) {
            DeliveryOutcome::Sent | DeliveryOutcome::Queued => {}
            DeliveryOutcome::Dropped(reason) => {
                self.count_drop(reason);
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
    pub(super) fn commit_acks(&mut self) {
        let Some(inbox) = &mut self.inbox else { return };
        if let Some((acknowledged, sent)) = self.events.as_mut().and_then(|events| events.take_progress()) {
            inbox.set_event_progress(acknowledged.0, sent.0);
        }
        let Some((received, acks)) = inbox.begin_commit(self.session.client_id(), self.epoch) else { return };
        let response = self.listener.cluster.acknowledge(inbox.shard(), acks);
        self.requests.push(async move { ConnectionResponse::AcksCommitted(received, response.await.map(|_| ())) });
    }

    pub(super) fn on_acks_committed(&mut self, received: Vec<PacketId>, result: Result<(), ClusterError>) {
        if let Some(inbox) = &mut self.inbox {
            inbox.finish_commit();
        }
        match result {
            Ok(()) => received.into_iter().for_each(|id| self.session.send_pubrel(id)),
            // This node is cut off from the cluster, and the connection about to end.
            Err(error) => tracing::debug!(%error, "acknowledgements were not recorded"),
        }
    }

    /// Whether another page of retained messages can be read. Where they go through the inbox, the client has to have
    /// taken all that is there: a full inbox would drop messages.
    pub(super) fn may_query_retained(&self) -> bool {
        let is_drained = |inbox: &InboxCursor| self.session.available_window() > 0 && !inbox.has_unsent();
        self.retained.has_next() && self.is_caught_up() && self.inbox.as_deref().is_none_or(is_drained)
    }

    fn query_retained(&mut self) {
        let Some(mut query) = self.retained.next() else { return };
        let cluster = self.listener.cluster.clone();
        self.requests.push(async move {
            let page = query.read_page(&cluster).await;
            ConnectionResponse::RetainedPage(Box::new(query), page)
        });
    }

    pub(super) fn on_retained_page(&mut self, query: RetainedScan, page: Result<RetainedMessagePage, ClusterError>) {
        let page = match page {
            Ok(page) => page,
            Err(error) => {
                tracing::debug!(%error, shard = query.shard.0, "retained messages cannot be read now");
                return self.retained.on_page_delivered();
            }
        };
        if self.retained.is_current_cancelled() {
            return self.retained.on_page_delivered();
        }
        let mark = query.mark;
        if let Some(inbox) = &mut self.inbox {
            inbox.retained_page = mark.map(|mark| (query.shard, mark.index));
        }
        let (mut deliveries, rest) = query.into_deliveries(page, self.listener.cluster.retained_watermarks());
        // Already here, so that they take no room in the inbox.
        deliveries.retain(|delivery| {
            !matches!(self.authorization.decide(AccessRequest::to_receive(&delivery.message)), PermissionCheck::Known(false))
        });
        self.retained.on_page_read(rest);
        let now = boottime();
        let mut enqueued = Vec::new();
        for delivery in deliveries {
            match &self.inbox {
                Some(inbox) if delivery.qos > QoS::AtMostOnce => {
                    let client_id = self.session.client_id();
                    let incarnation = inbox.incarnation();
                    enqueued.push(self.listener.cluster.enqueue_for(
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
            return self.retained.on_page_delivered();
        }
        self.requests.push(async move {
            // If one of them fails, the connection ends, or its node is cut off from the cluster.
            join_all(enqueued).await;
            ConnectionResponse::RetainedEnqueued
        });
    }
}
