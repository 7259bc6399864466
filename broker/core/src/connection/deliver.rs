//! Delivery of messages to the client, and the commit of its acknowledgements.
//!
//! Live messages are pushed through the mailbox. Stored messages (inbox, groups, events, retained) are pulled only as fast as
//! the client consumes them.

use bytes::Bytes;
use futures_util::future::join_all;
use rollcall_access::AccessRequest;
use rollcall_cluster::{ClusterError, RetainedMessagePage, Settlement};
use rollcall_proto::message::{Delivery, Message};
use rollcall_proto::packet::{PacketId, QoS};
use rollcall_proto::reason::{DisconnectReason, ReasonCode};
use rollcall_proto::session::{DeliveryOutcome, DropReason};
use rollcall_proto::time::BootTime;
use rollcall_proto::topic::TopicNameBuf;
use rollcall_schema::ids::GroupId;
use rollcall_schema::shard::{Acknowledge, DeliveryEndKind};
use rollcall_util::clock::boottime;

use super::client::ClientState;
use super::client::in_tenant;
use super::events::EventCursor;
use super::framed::FramedTransport;
use super::groups::{SharedGroupMemberships, is_group_packet_id};
use super::inbox::InboxCursor;
use super::inbox_progress::InboxCommit;
use super::lazy_queue::LazyQueue;
use super::requests::{CommittedSubscribe, ConnectionResponse};
use super::restrictions::PermissionCheck;
use super::retained::{RetainedScan, RetainedScanQueue, wait_to_enqueue};
use super::retained::{fit_to_tenant, shorten_page};
use crate::accounting::drop_cause::DropCause;

/// What a persistent session can do while its inbox is not open yet.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum InboxWait {
    /// Nothing is delivered or answered. A client may leave as soon as it has its answers, so its queued messages must precede
    /// them. A SUBSCRIBE can begin, because its SUBACK waits, and a publish at QoS 0 passes.
    HoldsAll,
    /// The shard is slow or unavailable, and the connection is ending. The packets that the client has sent take effect without
    /// the inbox. Nothing is delivered, so no message can overtake a queued one.
    Abandoned,
}

/// The sources of the stored messages that a client has subscribed to, with its position in each.
#[derive(Default)]
pub(super) struct DeliveryState {
    /// The read position in the inbox, if the session is persistent.
    pub inbox: Option<Box<InboxCursor>>,
    /// Set from the CONNACK until `inbox` is.
    pub inbox_wait: Option<InboxWait>,
    /// Set once the client has joined a shared subscription that has a queue.
    pub groups: Option<Box<SharedGroupMemberships>>,
    /// The read position in the event log, if the client subscribes to events or `$SYS`.
    pub events: Option<Box<EventCursor>>,
    pub retained: RetainedScanQueue,
    /// The SUBSCRIBEs whose SUBACKs wait for the retained messages of an earlier one.
    pub committed_subscribes: LazyQueue<CommittedSubscribe>,
}

impl DeliveryState {
    /// Sends the client a message regardless of its subscriptions.
    pub(super) fn send_direct(&mut self, client: &mut ClientState, topic: TopicNameBuf, payload: Bytes, qos: QoS) {
        let topic = in_tenant(client.session.tenant(), topic);
        let message = Message { recipient: Some(Box::default()), ..Message::from_server(topic, payload, qos) };
        self.deliver(client, Delivery::unsolicited(message.into(), qos), boottime());
    }

    /// Delivers a message, after authorizing it if the client's permissions require that.
    pub(super) fn deliver(&mut self, client: &mut ClientState, delivery: Delivery, now: BootTime) {
        if client.authorization.checks_delivery(&delivery.message.topic) {
            self.authorize_and_deliver(client, None, delivery, now);
        } else {
            client.send_delivery(delivery, now);
        }
    }

    /// Returns whether nothing is waiting to be sent to the client, so that stored messages can be read for it.
    pub(super) fn is_caught_up(&self, client: &ClientState, framed: &FramedTransport) -> bool {
        framed.is_flushed()
            && client.session.queued() == 0
            && !framed.is_broken()
            && !client.authorization.has_pending_deliveries()
    }

    /// Returns whether nothing more can be sent until the client reads or acknowledges. Call it after a flush.
    pub(super) fn is_waiting_for_client(&self, client: &ClientState, framed: &FramedTransport) -> bool {
        if framed.is_broken() {
            return !self.scans_for_next_connection(framed);
        }
        !framed.is_flushed()
            || client.session.queued() > 0
            || self.inbox.as_ref().is_some_and(|inbox| {
                let limits = &client.listener.cluster.config().inbox_limits;
                client.session.available_window() == 0 || inbox.progress.awaits_acks_for_page(limits)
            })
    }

    /// Returns whether retained messages are read into the inbox although the socket is broken. The client's remaining input
    /// could otherwise replace them before its next connection gets them.
    fn scans_for_next_connection(&self, framed: &FramedTransport) -> bool {
        framed.is_broken() && self.retained.holds_input() && self.inbox.is_some()
    }

    /// Sends the pending messages of the inbox and the groups' queues, and events, and requests the next page of
    /// retained messages, as far as the client has capacity.
    pub(super) fn send_stored_messages(&mut self, client: &mut ClientState, framed: &FramedTransport) {
        match &mut self.groups {
            None => self.send_inbox_messages(client, framed),
            Some(groups) => {
                groups.goes_first = !groups.goes_first;
                if groups.goes_first {
                    self.send_group_messages(client);
                    self.send_inbox_messages(client, framed);
                } else {
                    self.send_inbox_messages(client, framed);
                    self.send_group_messages(client);
                }
                if let Some(groups) = &mut self.groups {
                    groups.exactly_once.awaits_inbox &= self.inbox.as_ref().is_some_and(|inbox| inbox.has_unsent());
                }
            }
        }
        self.send_events(client, framed);
        if self.may_scan_retained(client, framed) {
            self.request_retained_page(client);
        }
    }

    fn send_inbox_messages(&mut self, client: &mut ClientState, framed: &FramedTransport) {
        let capacity = client.session.available_window();
        let may_send = capacity > 0 && framed.is_flushed() && !client.authorization.has_pending_deliveries();
        let Some(inbox) = self.inbox.as_mut().filter(|_| may_send) else { return };
        let messages = match inbox.next_messages(capacity, client.listener.cluster.memory()) {
            Ok(messages) => messages,
            Err(error) => {
                let client_id = client.session.client_id();
                tracing::error!(%client_id, peername = %client.peername, %error, "failed to read inbox");
                return client.session.disconnect_after_failure("a queued message could not be read");
            }
        };
        let now = boottime();
        for (id, message) in messages {
            let Some(body) = message.message else {
                client.session.resend_pubrel(id);
                continue;
            };
            let progress = self.inbox.as_ref().map(|inbox| &inbox.progress);
            let can_expire = progress.is_some_and(|progress| progress.can_expire(message.position));
            // The session drops an expired message unless it is a duplicate.
            let dup = progress.is_some_and(|progress| progress.is_redelivery(message.position))
                && !(can_expire && body.is_expired(now));
            let qos = message.qos;
            if qos == QoS::ExactlyOnce
                && let Some(groups) = &mut self.groups
            {
                groups.exactly_once.on_inbox_message(id, &body);
            }
            let retain = message.retain;
            let subscription_ids = message.subscription_ids;
            let delivery = Delivery { message: body, qos, retain, dup, subscription_ids, share: None, tracker: None };
            if self.is_stale_retained_copy(client, &delivery) {
                self.on_dropped(id, DeliveryEndKind::Outdated);
            } else {
                self.deliver_with_packet_id(client, id, delivery, now);
            }
        }
    }

    /// Returns whether this is an inbox copy of a retained message that a newer QoS 0 message, which bypasses the
    /// inbox, has superseded.
    fn is_stale_retained_copy(&self, client: &ClientState, delivery: &Delivery) -> bool {
        let cluster = &client.listener.cluster;
        let topic = &delivery.message.topic;
        let is_copy = delivery.retain && delivery.message.retained_index == 0 && !delivery.dup;
        let page = self.inbox.as_ref().and_then(|inbox| inbox.retained_read_point).filter(|_| is_copy);
        page.is_some_and(|(range, index)| {
            range.contains(topic) && cluster.retained().watermarks().has_newer_than(topic, index.0)
        })
    }

    fn send_events(&mut self, client: &mut ClientState, framed: &FramedTransport) {
        let is_caught_up = self.is_caught_up(client, framed) && self.inbox_wait.is_none();
        let Some(events) = self.events.as_mut().filter(|events| is_caught_up && events.is_active()) else { return };
        let capacity = self.inbox.as_ref().map(|_| client.session.available_window());
        let messages = match events.next_messages(client, capacity) {
            Ok(messages) => messages,
            Err(error) => {
                let client_id = client.session.client_id();
                tracing::error!(%client_id, peername = %client.peername, %error, "failed to read event log");
                return client.session.disconnect_after_failure("the event log could not be read");
            }
        };
        let now = boottime();
        for (id, delivery) in messages {
            match id {
                Some(id) => self.deliver_with_packet_id(client, id, delivery, now),
                None => self.deliver(client, delivery, now),
            }
        }
    }

    /// Delivers a message whose packet id was assigned by the inbox, a group or the event cursor instead of the session.
    pub(super) fn deliver_with_packet_id(
        &mut self,
        client: &mut ClientState,
        id: PacketId,
        delivery: Delivery,
        now: BootTime,
    ) {
        if client.authorization.is_restricted() {
            self.authorize_and_deliver(client, Some(id), delivery, now);
        } else {
            self.send_with_packet_id(client, id, delivery, now);
        }
    }

    /// Passes an authorized message with an assigned packet id to the session, and settles it if it is dropped.
    pub(super) fn send_with_packet_id(
        &mut self,
        client: &mut ClientState,
        id: PacketId,
        delivery: Delivery,
        now: BootTime,
    ) {
        if is_group_packet_id(id) {
            if let Some(groups) = &mut self.groups {
                groups.send(client, self.inbox.as_deref(), id, delivery, now);
            }
            return;
        }
        match client.session.deliver_with_id(delivery, id, now) {
            DeliveryOutcome::Sent | DeliveryOutcome::Queued => {}
            DeliveryOutcome::Dropped(reason) => {
                let kind = match reason {
                    DropReason::Expired => DeliveryEndKind::Expired,
                    DropReason::TooLarge => DeliveryEndKind::TooLarge,
                    DropReason::OutsideTenant => DeliveryEndKind::Forbidden,
                    // The session keeps the message for its next connection.
                    DropReason::Offline | DropReason::Congested | DropReason::QueueFull => return,
                };
                client.count_session_drop(reason);
                self.on_dropped(id, kind);
            }
        }
    }

    /// Finishes a stored message or an event that will not be sent.
    pub(super) fn on_dropped(&mut self, id: PacketId, kind: DeliveryEndKind) {
        if let Some(inbox) = &mut self.inbox {
            inbox.progress.on_failed(id, kind, 0);
        }
        self.on_settled(id);
    }

    /// Finishes one that the client has answered with an error code.
    pub(super) fn on_refused(&mut self, client: &mut ClientState, id: PacketId, reason: ReasonCode) {
        if let Some(inbox) = &mut self.inbox {
            inbox.progress.on_failed(id, DeliveryEndKind::Refused, reason as u8);
        }
        client.count_drop(DropCause::Refused);
        self.on_settled(id);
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

    /// Commits the client's acknowledgements to the inbox's shard. They accumulate while a commit is in flight.
    pub(super) fn commit_acks(&mut self, client: &mut ClientState) {
        let Some(inbox) = &mut self.inbox else { return };
        if let Some((acknowledged, sent)) = self.events.as_mut().and_then(|events| events.take_progress()) {
            inbox.progress.set_event_progress(acknowledged.0, sent.0);
        }
        let cluster = &client.listener.cluster;
        let commit = inbox.progress.begin_commit(inbox.has_unsent());
        let address = |acks| inbox.address(acks, client.session.client_id(), client.epoch);
        let response = match commit {
            None => return,
            Some(InboxCommit::Lazy(acks)) => return cluster.inboxes().acknowledge_lazily(inbox.shard(), address(acks)),
            Some(InboxCommit::Urgent(acks)) => cluster.inboxes().acknowledge(inbox.shard(), address(acks)),
        };
        client.requests.push(async move { ConnectionResponse::AcksCommitted(response.await.map(|_| ())) });
    }

    /// Adds the position in the event log to the last acknowledgements, which [`Self::close`] returns.
    pub(super) fn record_final_event_progress(&mut self) {
        if let Some(inbox) = &mut self.inbox
            && let Some((acknowledged, sent)) = self.events.as_ref().and_then(|events| events.final_progress())
        {
            inbox.progress.set_event_progress(acknowledged.0, sent.0);
        }
    }

    /// Ends the reading of stored messages. Returns the last acknowledgements for the inbox's shard.
    pub(super) fn close(&mut self, client: &ClientState, reason: DisconnectReason) -> Option<(GroupId, Acknowledge)> {
        self.queue_unacknowledged_scans();
        // Leave the queues now, so that other members get this one's messages while the session is being released.
        if let Some(groups) = self.groups.take() {
            groups.leave(reason, &client.session);
        }
        let client_id = client.session.client_id();
        if let Some(inbox) = self.inbox.take() {
            return Some((inbox.shard(), inbox.into_final_acks(client_id, client.epoch)));
        }
        self.inbox_wait?;
        // An open that is on its way must be followed by a close, or all queued messages would count as sent.
        let cluster = &client.listener.cluster;
        let incarnation = cluster.roster().sessions().get(client_id)?.incarnation;
        let close = Acknowledge {
            client_id: client_id.to_string(),
            incarnation: incarnation.0,
            epoch: client.epoch.0,
            closed: true,
            ..Acknowledge::default()
        };
        // A later incarnation belongs to another connection.
        (incarnation <= client.epoch).then(|| (cluster.shard_of(client_id), close))
    }

    /// Completes a commit of acknowledgements, and sends the PUBRELs that waited for it.
    pub(super) fn on_acks_committed(&mut self, client: &mut ClientState, result: Result<(), ClusterError>) {
        if let Err(error) = &result {
            // This node is cut off from the cluster, so the connection is about to be closed.
            tracing::debug!(%error, "failed to commit acknowledgements");
        }
        let Some(inbox) = &mut self.inbox else { return };
        inbox.progress.finish_commit(result.is_ok()).into_iter().for_each(|id| client.session.send_pubrel(id));
    }

    /// Returns whether later input and SUBACKs wait for retained messages. They do not if the inbox is abandoned,
    /// because this connection will not get those messages.
    pub(super) fn is_input_held_by_retained(&self) -> bool {
        self.retained.holds_input() && self.inbox_wait != Some(InboxWait::Abandoned)
    }

    /// Returns whether the next page of retained messages can be read. If the session has an inbox, that must be
    /// drained first, because a full inbox would drop messages.
    pub(super) fn may_scan_retained(&self, client: &ClientState, framed: &FramedTransport) -> bool {
        let is_drained = |inbox: &InboxCursor| {
            let limits = &client.listener.cluster.config().inbox_limits;
            client.session.available_window() > 0 && !inbox.has_unsent() && inbox.progress.leaves_room_for_page(limits)
        };
        self.retained.has_next()
            && self.inbox_wait.is_none()
            && (self.scans_for_next_connection(framed)
                || (self.is_caught_up(client, framed) && self.inbox.as_deref().is_none_or(is_drained)))
    }

    fn request_retained_page(&mut self, client: &mut ClientState) {
        let Some(mut scan) = self.retained.next() else { return };
        let cluster = client.listener.cluster.clone();
        let inbox_shard = self.inbox.as_ref().filter(|_| scan.qos > QoS::AtMostOnce).map(|inbox| inbox.shard());
        let client_id = client.session.client_id().clone();
        client.requests.push(async move {
            let reading = async {
                let mut page = scan.read_page(&cluster).await?;
                if let Some(shard) = inbox_shard {
                    wait_to_enqueue(&cluster, shard, &page).await;
                    fit_to_tenant(&cluster, &client_id, shard, &mut page).await?;
                }
                Ok(page)
            };
            let page = reading.await;
            ConnectionResponse::RetainedPage(Box::new(scan), page)
        });
    }

    /// Delivers a page of retained messages, through the inbox for QoS 1 and 2 if the session has one.
    pub(super) fn on_retained_page(
        &mut self,
        client: &mut ClientState,
        framed: &FramedTransport,
        scan: RetainedScan,
        page: Result<RetainedMessagePage, ClusterError>,
    ) {
        let mut page = match page {
            Ok(page) => page,
            Err(error) => {
                tracing::debug!(%error, shard = scan.range.shard.0, "failed to read retained messages, retrying");
                self.retained.release_input();
                return self.retained.on_page_delivered();
            }
        };
        if self.retained.is_current_cancelled() {
            return self.retained.on_page_delivered();
        }
        // A client whose socket is broken makes no more room, so it gets what the shard can take.
        if let Some(inbox) = self.inbox.as_mut().filter(|_| scan.qos > QoS::AtMostOnce && !framed.is_broken()) {
            let count = inbox.progress.count_fitting(&page.messages, &client.listener.cluster.config().inbox_limits);
            if !shorten_page(&mut page, count) {
                return self.retained.on_page_delivered();
            }
        }
        self.retained.use_allowance(page.messages.len());
        let read_point = scan.read_point;
        if let Some(inbox) = &mut self.inbox {
            inbox.retained_read_point = read_point.map(|read_point| (scan.range, read_point.index));
        }
        let (mut deliveries, rest) = scan.into_deliveries(page, client.listener.cluster.retained().watermarks());
        // Drop denied messages now, so that they take no space in the inbox.
        deliveries.retain(|delivery| {
            !matches!(
                client.authorization.decide(AccessRequest::to_receive(&delivery.message)),
                PermissionCheck::Known(false)
            )
        });
        self.retained.on_page_read(rest);
        let now = boottime();
        let mut enqueued = Vec::new();
        for delivery in deliveries {
            match &self.inbox {
                Some(inbox) if delivery.qos > QoS::AtMostOnce => {
                    let client_id = client.session.client_id();
                    let incarnation = inbox.incarnation();
                    enqueued.push(client.listener.cluster.inboxes().enqueue_for_session(
                        inbox.shard(),
                        client_id,
                        incarnation,
                        &delivery,
                        read_point,
                    ));
                }
                Some(_) | None => self.deliver(client, delivery, now),
            }
        }
        if enqueued.is_empty() {
            return self.retained.on_page_delivered();
        }
        client.requests.push(async move {
            // Errors can be ignored: they mean that the connection is closing or the node is cut off from the cluster.
            join_all(enqueued).await;
            ConnectionResponse::RetainedEnqueued
        });
    }
}
