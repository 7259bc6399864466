//! Delivery of messages to the client, and the commit of its acknowledgements.
//!
//! Live messages are pushed through the mailbox. Stored messages (inbox, groups, events, retained) are pulled only as fast as
//! the client consumes them.

use futures_util::future::join_all;
use rollcall_access::AccessRequest;
use rollcall_cluster::{ClusterError, RetainedMessagePage, Settlement};
use rollcall_proto::message::{Delivery, OutgoingPublish};
use rollcall_proto::packet::{PacketId, QoS};
use rollcall_proto::reason::DisconnectReason;
use rollcall_proto::session::{DeliveryOutcome, SessionClose};
use rollcall_proto::time::BootTime;
use rollcall_util::clock::boottime;

use super::Connection;
use super::groups::is_group_packet_id;
use super::inbox::InboxCursor;
use super::inbox_progress::InboxCommit;
use super::requests::ConnectionResponse;
use super::restrictions::PermissionCheck;
use super::retained::RetainedScan;

impl Connection {
    /// Delivers the messages in the mailbox and handles its close, reauthorization and recording requests. Messages
    /// stay in the mailbox until the session is online.
    pub(super) fn process_mailbox(&mut self) -> Option<Box<SessionClose>> {
        let online = self.session.is_online();
        if self.mailbox.take_recording_started() {
            self.refresh_recordings();
        }
        if online && self.mailbox.take_groups_changed() {
            self.sync_group_memberships();
        }
        let takes_messages = online && !self.authorization.has_pending_deliveries();
        let close_request =
            if takes_messages { self.mailbox.take(&mut self.mailbox_buffer) } else { self.mailbox.close_request() };
        self.charge_mailbox_drops();
        if self.mailbox_buffer.len() > 1 {
            self.framed.reserve(self.mailbox_buffer.iter().map(|delivery| delivery.message.memory_bytes()).sum());
        }
        let now = boottime();
        let mut close = None;
        while let Some(delivery) = self.mailbox_buffer.pop_front() {
            self.deliver(delivery, now);
            close = close.or_else(|| self.handle_actions());
        }
        if let Some(request) = close_request {
            if !(online && request.is_graceful()) {
                self.session.disconnect(request.reason, request.server_reference.clone());
            }
            self.close_request = Some(Box::new(request));
        } else if online && self.mailbox.take_reauthorization_request() {
            self.reauthorize();
        }
        close
    }

    /// Delivers a message, after authorizing it if the client's permissions require that.
    pub(super) fn deliver(&mut self, delivery: Delivery, now: BootTime) {
        if self.authorization.checks_delivery(&delivery.message.topic) {
            self.authorize_and_deliver(None, delivery, now);
        } else {
            self.send_delivery(delivery, now);
        }
    }

    /// Passes an authorized message to the session. If the session's queue is full, a message of a shared subscription
    /// is first offered to another member.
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
            DeliveryOutcome::Dropped(reason) => self.count_session_drop(reason),
        }
    }

    pub(super) fn write_publish(&mut self, outgoing: &OutgoingPublish) {
        self.listener.meters.delivery_latency.on_delivery(&outgoing.delivery.message);
        if let Err(error) = self.framed.write_publish(outgoing, self.session.version()) {
            let client_id = self.session.client_id();
            let topic = &outgoing.delivery.message.topic;
            tracing::error!(%client_id, peername = %self.peername, %topic, %error, "failed to encode PUBLISH");
            self.session.handle_closed();
        }
    }

    /// Returns whether nothing is waiting to be sent to the client, so that stored messages can be read for it.
    pub(super) fn is_caught_up(&self) -> bool {
        self.framed.is_flushed()
            && self.session.queued() == 0
            && !self.framed.is_broken()
            && !self.authorization.has_pending_deliveries()
    }

    /// Returns whether nothing more can be sent until the client reads or acknowledges. Call it after a flush.
    pub(super) fn is_waiting_for_client(&self) -> bool {
        !self.framed.is_flushed()
            || self.framed.is_broken()
            || self.session.queued() > 0
            || (self.inbox.is_some() && self.session.available_window() == 0)
    }

    /// Sends the pending messages of the inbox and the groups' queues, and events, and requests the next page of
    /// retained messages, as far as the client has capacity.
    pub(super) fn send_stored_messages(&mut self) {
        match &mut self.groups {
            None => self.send_inbox_messages(),
            Some(groups) => {
                groups.goes_first = !groups.goes_first;
                if groups.goes_first {
                    self.send_group_messages();
                    self.send_inbox_messages();
                } else {
                    self.send_inbox_messages();
                    self.send_group_messages();
                }
                if let Some(groups) = &mut self.groups {
                    groups.exactly_once.awaits_inbox &= self.inbox.as_ref().is_some_and(|inbox| inbox.has_unsent());
                }
            }
        }
        self.send_events();
        if self.may_scan_retained() {
            self.request_retained_page();
        }
    }

    fn send_inbox_messages(&mut self) {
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
                let client_id = self.session.client_id();
                tracing::error!(%client_id, peername = %self.peername, %error, "failed to read inbox");
                return self.session.disconnect(DisconnectReason::ServerInternalError, None);
            }
        };
        let now = boottime();
        for (id, message) in messages {
            let Some(body) = message.message else {
                self.session.resend_pubrel(id);
                continue;
            };
            let dup = self.inbox.as_ref().is_some_and(|inbox| inbox.progress.is_redelivery(message.position));
            let qos = message.qos;
            if qos == QoS::ExactlyOnce
                && let Some(groups) = &mut self.groups
            {
                groups.exactly_once.on_inbox_message(id, &body);
            }
            let retain = message.retain;
            let subscription_ids = message.subscription_ids;
            let delivery = Delivery { message: body, qos, retain, dup, subscription_ids, share: None };
            if self.is_stale_retained_copy(&delivery) {
                self.on_settled(id);
            } else {
                self.deliver_with_packet_id(id, delivery, now);
            }
        }
    }

    /// Returns whether this is an inbox copy of a retained message that a newer QoS 0 message, which bypasses the
    /// inbox, has superseded.
    fn is_stale_retained_copy(&self, delivery: &Delivery) -> bool {
        let cluster = &self.listener.cluster;
        let topic = &delivery.message.topic;
        let is_copy = delivery.retain && delivery.message.retained_index == 0 && !delivery.dup;
        let page = self.inbox.as_ref().and_then(|inbox| inbox.retained_read_point).filter(|_| is_copy);
        page.is_some_and(|(shard, index)| {
            shard == cluster.shard_of(topic) && cluster.retained_watermarks().has_newer_than(topic, index.0)
        })
    }

    fn send_events(&mut self) {
        let is_caught_up = self.is_caught_up();
        let Some(events) = self.events.as_mut().filter(|events| is_caught_up && events.is_active()) else { return };
        let capacity = self.inbox.as_ref().map(|_| self.session.available_window());
        let status_format = self.listener.status_format.as_deref();
        let messages = match events.next_messages(
            self.listener.cluster.events(),
            self.listener.event_node_format,
            status_format,
            capacity,
        ) {
            Ok(messages) => messages,
            Err(error) => {
                let client_id = self.session.client_id();
                tracing::error!(%client_id, peername = %self.peername, %error, "failed to read event log");
                return self.session.disconnect(DisconnectReason::ServerInternalError, None);
            }
        };
        let now = boottime();
        for (id, delivery) in messages {
            match id {
                Some(id) => self.deliver_with_packet_id(id, delivery, now),
                None => self.deliver(delivery, now),
            }
        }
    }

    /// Delivers a message whose packet id was assigned by the inbox, a group or the event cursor instead of the session.
    pub(super) fn deliver_with_packet_id(&mut self, id: PacketId, delivery: Delivery, now: BootTime) {
        if self.authorization.is_restricted() {
            self.authorize_and_deliver(Some(id), delivery, now);
        } else {
            self.send_with_packet_id(id, delivery, now);
        }
    }

    /// Passes an authorized message with an assigned packet id to the session, and settles it if it is dropped.
    pub(super) fn send_with_packet_id(&mut self, id: PacketId, delivery: Delivery, now: BootTime) {
        if is_group_packet_id(id) {
            return self.send_group_message(id, delivery, now);
        }
        match self.session.deliver_with_id(delivery, id, now) {
            DeliveryOutcome::Sent | DeliveryOutcome::Queued => {}
            DeliveryOutcome::Dropped(reason) => {
                self.count_session_drop(reason);
                self.on_settled(id);
            }
        }
    }

    /// Marks a stored message or an event as finished: the client acknowledged it, or it was dropped.
    pub(super) fn on_settled(&mut self, id: PacketId) {
        if is_group_packet_id(id) {
            return self.settle_group_message(id, Settlement::Completed);
        }
        if let Some(groups) = &mut self.groups {
            groups.on_inbox_message_settled(id);
        }
        if let Some(inbox) = &mut self.inbox
            && !inbox.progress.on_settled(id)
            && let Some(events) = &mut self.events
        {
            events.on_settled(id);
        }
    }

    /// Commits the client's acknowledgements to the inbox's shard. Only one urgent commit is in flight at a time, so
    /// they are batched under load.
    pub(super) fn commit_acks(&mut self) {
        let Some(inbox) = &mut self.inbox else { return };
        if let Some((acknowledged, sent)) = self.events.as_mut().and_then(|events| events.take_progress()) {
            inbox.progress.set_event_progress(acknowledged.0, sent.0);
        }
        let cluster = &self.listener.cluster;
        let commit = inbox.progress.begin_commit(inbox.has_unsent());
        let address = |acks| inbox.address(acks, self.session.client_id(), self.epoch);
        let (response, pubrec_ids) = match commit {
            None => return,
            Some(InboxCommit::Lazy(acks)) => return cluster.acknowledge_lazily(inbox.shard(), address(acks)),
            Some(InboxCommit::Urgent(acks, pubrec_ids)) => {
                (cluster.acknowledge(inbox.shard(), address(acks)), pubrec_ids)
            }
        };
        self.requests.push(async move { ConnectionResponse::AcksCommitted(pubrec_ids, response.await.map(|_| ())) });
    }

    /// Completes a commit of acknowledgements, and sends the PUBRELs that waited for it.
    pub(super) fn on_acks_committed(&mut self, pubrec_ids: Vec<PacketId>, result: Result<(), ClusterError>) {
        if let Some(inbox) = &mut self.inbox {
            inbox.progress.finish_commit();
        }
        match result {
            Ok(()) => pubrec_ids.into_iter().for_each(|id| self.session.send_pubrel(id)),
            // This node is cut off from the cluster, so the connection is about to be closed.
            Err(error) => tracing::debug!(%error, "failed to commit acknowledgements"),
        }
    }

    /// Returns whether the next page of retained messages can be read. If the session has an inbox, that must be
    /// drained first, because a full inbox would drop messages.
    pub(super) fn may_scan_retained(&self) -> bool {
        let is_drained = |inbox: &InboxCursor| self.session.available_window() > 0 && !inbox.has_unsent();
        self.retained.has_next() && self.is_caught_up() && self.inbox.as_deref().is_none_or(is_drained)
    }

    fn request_retained_page(&mut self) {
        let Some(mut scan) = self.retained.next() else { return };
        let cluster = self.listener.cluster.clone();
        self.requests.push(async move {
            let page = scan.read_page(&cluster).await;
            ConnectionResponse::RetainedPage(Box::new(scan), page)
        });
    }

    /// Delivers a page of retained messages, through the inbox for QoS 1 and 2 if the session has one.
    pub(super) fn on_retained_page(&mut self, scan: RetainedScan, page: Result<RetainedMessagePage, ClusterError>) {
        let page = match page {
            Ok(page) => page,
            Err(error) => {
                tracing::debug!(%error, shard = scan.shard.0, "failed to read retained messages, retrying");
                self.retained.release_input();
                return self.retained.on_page_delivered();
            }
        };
        if self.retained.is_current_cancelled() {
            return self.retained.on_page_delivered();
        }
        self.retained.use_allowance(page.messages.len());
        let read_point = scan.read_point;
        if let Some(inbox) = &mut self.inbox {
            inbox.retained_read_point = read_point.map(|read_point| (scan.shard, read_point.index));
        }
        let (mut deliveries, rest) = scan.into_deliveries(page, self.listener.cluster.retained_watermarks());
        // Drop denied messages now, so that they take no space in the inbox.
        deliveries.retain(|delivery| {
            !matches!(
                self.authorization.decide(AccessRequest::to_receive(&delivery.message)),
                PermissionCheck::Known(false)
            )
        });
        self.retained.on_page_read(rest);
        let now = boottime();
        let mut enqueued = Vec::new();
        for delivery in deliveries {
            match &self.inbox {
                Some(inbox) if delivery.qos > QoS::AtMostOnce => {
                    let client_id = self.session.client_id();
                    let incarnation = inbox.incarnation();
                    enqueued.push(self.listener.cluster.enqueue_for_session(
                        inbox.shard(),
                        client_id,
                        incarnation,
                        &delivery,
                        read_point,
                    ));
                }
                Some(_) | None => self.deliver(delivery, now),
            }
        }
        if enqueued.is_empty() {
            return self.retained.on_page_delivered();
        }
        self.requests.push(async move {
            // Errors can be ignored: they mean that the connection is closing or the node is cut off from the cluster.
            join_all(enqueued).await;
            ConnectionResponse::RetainedEnqueued
        });
    }
}
