//! Handling of a client's PUBLISH: rate limits, authorization, plug-in hooks, retention and routing, all in arrival
//! order.

use std::future::ready;
use std::sync::Arc;

use bytes::Bytes;
use rollcall_access::AccessRequest;
use rollcall_cluster::{ClusterError, MessageOrigin, NotAdmitted, ReachedLimit, SpillAllowance, WaitCause};
use rollcall_config::LowSpaceAction;
use rollcall_proto::client_id::ClientIdBuf;
use rollcall_proto::message::Message;
use rollcall_proto::packet::{PacketId, QoS, Version};
use rollcall_proto::reason::ReasonCode;
use rollcall_proto::tenant;
use rollcall_schema::shard::{CompleteQos2, shard_command};
use rollcall_util::clock::boottime;

use super::ClientHandle;
use super::client::ClientState;
use super::delay::{record_undelivered, refuse_delay, take_delay};
use super::deliver::DeliveryState;
use super::denial::record_denial;
use super::publish_queue::{
    CommitState, DeferredInput, InboundPublish, PendingAcks, PublishQueue, RetainedCommit, Unblocked, ack_reason_code,
    describe_publish_error, error_reason_code,
};
use super::publisher::{ActivePublisher, log_publish};
use super::requests::ConnectionResponse;
use crate::accounting::denials::shorten;
use crate::accounting::drop_cause::DropCause;
use crate::accounting::publish_log::{PublishOutcome, RateLimit};
use crate::plugin::PublishAction;
use crate::router::{DelayError, Qos2Receipt, RoutedPublish};

/// A connection may have this much in flight without waiting for room in a shard's queue. Otherwise a flood could keep a
/// device's last retained state waiting until the device has left.
const RETAINED_ALLOWANCE_BYTES: usize = 4 << 10;

/// A client's publishes, from their arrival until they are acknowledged.
#[derive(Default)]
pub(super) struct PublishState {
    /// Allocated at the client's first publish.
    publisher: Option<Box<ActivePublisher>>,
    pub queue: PublishQueue,
    pub pending_acks: PendingAcks,
}

impl PublishState {
    /// Returns whether any publish has arrived.
    pub(super) fn has_published(&self) -> bool {
        self.publisher.is_some()
    }

    #[inline]
    fn publisher(&mut self, client: &ClientState) -> &mut ActivePublisher {
        // `get_or_insert_with` is not inlined, and a message comes here several times.
        match &mut self.publisher {
            Some(publisher) => publisher,
            vacant @ None => vacant.insert(ActivePublisher::new(client)),
        }
    }

    /// Applies the rate limits and permissions to a publish, and passes it on if it is allowed. `has_left` is set if the
    /// client has closed its connection long ago.
    pub(super) fn handle_publish(
        &mut self,
        client: &mut ClientState,
        deliveries: &mut DeliveryState,
        publish: InboundPublish,
        has_left: bool,
    ) {
        self.publisher(client).on_arrival(client, publish.token);
        let publish = match client.session.tenant() {
            Some(tenant) => self.queue.throttle(publish, &client.listener.cluster.tenants().rates, tenant),
            None => Some(publish),
        };
        match publish {
            Some(publish) => self.handle_unthrottled_publish(client, deliveries, publish, has_left),
            None => client.mailbox.update_publish_log(|log| log.record_pause(RateLimit::Tenant, boottime())),
        }
    }

    fn end_pause(&mut self, client: &mut ClientState) {
        self.queue.end_pause();
        self.continue_rate_pause(client);
    }

    /// Continues the publish that has waited for its tenant's rates.
    fn take_tenant_turn(&mut self, client: &mut ClientState, deliveries: &mut DeliveryState) {
        let Some(publish) = self.queue.take_throttled() else { return };
        client.mailbox.update_publish_log(|log| log.record_pause(RateLimit::Tenant, boottime()));
        if self.has_lost_session(client) {
            return client.count_discarded_publishes(1);
        }
        self.handle_unthrottled_publish(client, deliveries, publish, false);
    }

    /// Pauses the input for the next part of the time that a rate limit demands, if any is left.
    #[cold]
    fn continue_rate_pause(&mut self, client: &mut ClientState) {
        let Some((limit, wait)) = self.publisher.as_mut().and_then(|publisher| publisher.next_pause(client)) else {
            return;
        };
        self.queue.pause_for_at_least(wait);
        client.mailbox.update_publish_log(|log| log.record_pause(limit, boottime() + wait));
    }

    #[inline]
    fn handle_unthrottled_publish(
        &mut self,
        client: &mut ClientState,
        deliveries: &mut DeliveryState,
        mut publish: InboundPublish,
        has_left: bool,
    ) {
        let publisher = self.publisher(client);
        if !publisher.charge(&publish.message, has_left) {
            return client.session.disconnect_over_limit("it publishes faster than the listener's client_publish_rate");
        }
        if publisher.is_paused() {
            self.continue_rate_pause(client);
        }
        if client.listener.session_config.delayed_publishing
            && let Err(error) = take_delay(client, &mut publish)
        {
            return refuse_delay(client, &publish, error);
        }
        if !may_publish(client, &publish.message) {
            reject_forbidden_publish(client, deliveries, &publish);
        } else if client.authorization.has_external_authorizer() {
            self.authorize_publish_externally(client, deliveries, publish);
        } else {
            self.handle_authorized_publish(client, deliveries, publish);
        }
    }

    /// Runs the plug-in hooks on an allowed publish, and then routes it, or defers it if it has to wait.
    #[inline]
    pub(super) fn handle_authorized_publish(
        &mut self,
        client: &mut ClientState,
        deliveries: &mut DeliveryState,
        mut publish: InboundPublish,
    ) {
        if let Some(username) = client.authorization.proven_username(&client.session) {
            Arc::make_mut(&mut publish.message).username = username;
        }
        if publish.delay.is_some() {
            return self.handle_authorized_delay(client, deliveries, publish);
        }
        let commit = match run_publish_hooks(client, deliveries, &publish.message) {
            PublishAction::Route => None,
            PublishAction::RouteAfter(done) => Some(CommitState::Dialect(done)),
            PublishAction::Consume => return client.acknowledge(publish.token, ReasonCode::Success),
        };
        if publish.message.retain && direct_recipient(client, &publish.message).is_some() {
            // A direct message is never retained, because other clients could then read it.
            Arc::make_mut(&mut publish.message).retain = false;
        }
        if publish.message.retain {
            self.submit_retained(client, publish);
        } else if let Some(commit) = commit {
            self.queue.defer(DeferredInput::Publish(publish, commit));
        } else {
            self.route_in_order(client, deliveries, publish);
        }
    }

    /// Passes on an allowed publish that has a delay. It is not retained yet, and no dialect acts on it.
    #[cold]
    fn handle_authorized_delay(
        &mut self,
        client: &mut ClientState,
        deliveries: &DeliveryState,
        mut publish: InboundPublish,
    ) {
        if direct_recipient(client, &publish.message).is_some() {
            return refuse_delay(client, &publish, DelayError::DirectMessage);
        }
        if has_looped(client, &publish.message) {
            return client.acknowledge(publish.token, ReasonCode::Success);
        }
        if let Some(details) = &mut publish.delay {
            let ClientState { authorization, session, listener, peername, .. } = client;
            details.publisher =
                Some(authorization.delayed_publisher(session, &listener.access, peername.ip(), &publish.message));
        }
        self.route_in_order(client, deliveries, publish);
    }

    /// Routes a publish now, or after the input that is waiting before it.
    #[inline]
    fn route_in_order(&mut self, client: &mut ClientState, deliveries: &DeliveryState, publish: InboundPublish) {
        if self.queue.is_idle() {
            self.route(client, deliveries, publish);
        } else {
            self.queue.defer(DeferredInput::Publish(publish, CommitState::NotNeeded));
        }
    }

    /// Submits a retained message to its shard, and defers routing it until the shard has committed it.
    fn submit_retained(&mut self, client: &ClientState, publish: InboundPublish) {
        let commit = if self.queue.has_unsubmitted() {
            CommitState::NotSubmitted(Box::pin(ready(())))
        } else {
            let bytes_ahead = self.queue.size_bytes();
            try_submit_retained(
                client,
                &publish.message,
                bytes_ahead,
                &mut self.publisher(client).batch.spill_allowance,
            )
        };
        self.queue.defer(DeferredInput::Publish(publish, commit));
    }

    /// Continues the publish, deferred input or paused input that has become unblocked. Returns whether less is waiting now.
    pub(super) fn on_unblocked(
        &mut self,
        client: &mut ClientState,
        deliveries: &mut DeliveryState,
        unblocked: Unblocked,
    ) -> bool {
        let waiting_before = self.queue.len();
        match unblocked {
            Unblocked::BlockedPublish => self.retry_blocked_publish(client, deliveries),
            Unblocked::PauseElapsed => self.end_pause(client),
            Unblocked::TenantTurn => self.take_tenant_turn(client, deliveries),
            Unblocked::Deferred(result) => self.handle_first_deferred(client, deliveries, result),
        }
        self.queue.len() < waiting_before
    }

    fn handle_first_deferred(
        &mut self,
        client: &mut ClientState,
        deliveries: &mut DeliveryState,
        result: Result<Option<Box<RetainedCommit>>, ClusterError>,
    ) {
        match (self.queue.pop_front(), result) {
            (None, _) => {}
            (Some(unsubmitted @ DeferredInput::Publish(_, CommitState::NotSubmitted(_))), _) => {
                self.queue.push_front(unsubmitted);
                if !self.has_lost_session(client)
                    && let Some(publisher) = &mut self.publisher
                {
                    let spill = &mut publisher.batch.spill_allowance;
                    self.queue.retry_unsubmitted(|message, ahead| try_submit_retained(client, message, ahead, spill));
                }
                return;
            }
            (Some(DeferredInput::Publish(mut publish, _)), Ok(retained)) => {
                if let Some(permit) = retained.as_ref().and_then(|retained| retained.ordering_permit.as_ref()) {
                    Arc::make_mut(&mut publish.message).retained_index = permit.index().0;
                }
                self.route(client, deliveries, InboundPublish { retained, ..publish });
            }
            (Some(DeferredInput::Publish(publish, _)), Err(error)) => refuse_publish(client, &publish, &error),
            (Some(DeferredInput::Authorization(mut authorizing)), _) => {
                if self.has_lost_session(client) {
                    return;
                }
                if let Some(response) = authorizing.as_mut().take_output() {
                    self.on_authorizer_response(client, deliveries, response);
                }
            }
        }
        self.route_deferred(client, deliveries);
    }

    /// Routes the publishes at the front of the queue that were deferred only to keep their order.
    fn route_deferred(&mut self, client: &mut ClientState, deliveries: &DeliveryState) {
        while let Some(publish) = self.queue.take_routable() {
            self.route(client, deliveries, publish);
        }
    }

    fn retry_blocked_publish(&mut self, client: &mut ClientState, deliveries: &DeliveryState) {
        let Some(publish) = self.queue.take_blocked() else { return };
        if self.has_lost_session(client) {
            return client.count_discarded_publishes(1);
        }
        self.route(client, deliveries, publish);
        self.route_deferred(client, deliveries);
    }

    /// Routes a publish, or blocks the connection on it if the router holds it back.
    fn route(&mut self, client: &mut ClientState, deliveries: &DeliveryState, publish: InboundPublish) {
        let receipt = qos2_receipt(client, deliveries, &publish);
        let router = &client.listener.router;
        let message = &publish.message;
        let recipient = direct_recipient(client, message);
        let origin = origin_of(client);
        let batch = &mut self.publisher(client).batch;
        let routed = match (&publish.delay, recipient) {
            // The packet id of a QoS 2 message is not stored. That would be a commit in another shard, and if only that one
            // succeeded, the retransmission would be taken for a duplicate.
            (Some(details), _) => router.route_delayed(batch, message, origin, details),
            (None, Some(client_id)) => {
                router.route_to_session(batch, &client_id, message, origin, receipt).map(|(routed, _)| routed)
            }
            (None, None) => router.route(
                batch,
                message,
                origin,
                receipt,
                publish.retained.as_ref().map_or(&[], |retained| &retained.copied),
            ),
        };
        match routed {
            Ok(routed) => self.on_routed(client, publish, routed),
            Err(NotAdmitted::Wait(cause)) => self.queue.block(publish, client.listener.router.hold_back(cause)),
            Err(NotAdmitted::Refuse(limit)) => refuse_publish(client, &publish, &limit.into()),
        }
    }

    /// Passes the routed messages to their subscribers. This must happen before any acknowledgement is written.
    pub(super) fn flush_batch(&mut self, client: &ClientState) {
        if let Some(publisher) = &mut self.publisher {
            publisher.end_turn(client);
        }
    }

    /// Acknowledges a routed publish, or queues it until all its destinations have confirmed it.
    fn on_routed(
        &mut self,
        client: &mut ClientState,
        InboundPublish { token, retained, message, .. }: InboundPublish,
        mut routed: RoutedPublish,
    ) {
        let outcome = match (routed.has_recipients, message.retain) {
            (true, _) => PublishOutcome::Delivered,
            (false, true) => PublishOutcome::Retained,
            (false, false) => PublishOutcome::Unmatched,
        };
        self.publisher(client).record(client, &message.topic, outcome);
        if !routed.has_recipients {
            record_undelivered(client, &message.topic);
        }
        if let Some(permit) = retained.and_then(|retained| retained.ordering_permit) {
            routed.hold_permit(permit);
        }
        if routed.is_confirmed() && self.pending_acks.is_empty() {
            client.acknowledge(token, ack_reason_code(&routed));
        } else if let Some(token) = token {
            self.pending_acks.push(token, routed);
        } else {
            routed.finish_in_background();
        }
    }

    /// Returns whether the roster has taken the session away, for example in a takeover while this node was
    /// partitioned. If so, drops the deferred input and closes the session.
    pub(super) fn has_lost_session(&mut self, client: &mut ClientState) -> bool {
        if !client.mailbox.is_released() {
            return false;
        }
        self.discard_publish_queue(client);
        if let Some(request) = client.mailbox.close_request() {
            client.session.disconnect(request.reason, request.server_reference.clone());
            client.close_request = Some(Box::new(request));
        }
        true
    }

    /// Discards and counts the publishes that are blocked or deferred.
    pub(super) fn discard_publish_queue(&mut self, client: &mut ClientState) {
        // While a SUBSCRIBE is pending, the queue has only requests to the authorizer about filters.
        if !client.session.has_pending_requests() {
            client.count_discarded_publishes(self.queue.len());
        }
        self.queue.clear();
    }
}

/// Passes a retained message to its shard, unless it must be refused or has to wait. `bytes_ahead` is the size of the
/// connection's earlier publishes that are not routed yet.
fn try_submit_retained(
    client: &ClientState,
    message: &Arc<Message>,
    bytes_ahead: usize,
    spill: &mut SpillAllowance,
) -> CommitState {
    let router = &client.listener.router;
    let is_urgent = bytes_ahead + message.memory_bytes() <= RETAINED_ALLOWANCE_BYTES;
    match router.admit_retained(message, origin_of(client), is_urgent, spill) {
        Ok(permit) => {
            // Copies must not overtake the connection's earlier publishes, and are not admitted on their own.
            let may_copy = bytes_ahead == 0 && is_urgent && permit.has_disk_room();
            let targets = if may_copy { router.inboxes_to_copy_to(message) } else { Vec::new() };
            let retained = client.listener.cluster.retained();
            CommitState::Submitted(retained.retain(message, client.connection_number, permit, targets.clone()), targets)
        }
        Err(NotAdmitted::Wait(WaitCause::Disk(_)) | NotAdmitted::Refuse(ReachedLimit::Disk))
            if message.qos == QoS::AtMostOnce =>
        {
            // Deliver the message, but clear the topic's retained message instead of storing it [MQTT-3.3.1-7 of 3.1.1].
            // A deletion needs no disk space, so this does not repeat.
            let deletion = Message { payload: Bytes::new(), ..Message::clone(message) };
            try_submit_retained(client, &Arc::new(deletion), bytes_ahead, spill)
        }
        Err(NotAdmitted::Wait(cause)) => CommitState::NotSubmitted(Box::pin(router.hold_back(cause))),
        Err(NotAdmitted::Refuse(limit)) => CommitState::Submitted(Box::pin(ready(Err(limit.into()))), Vec::new()),
    }
}

/// Runs loop detection and the dialect's publish hook.
#[inline]
fn run_publish_hooks(
    client: &mut ClientState,
    deliveries: &mut DeliveryState,
    message: &Arc<Message>,
) -> PublishAction {
    if has_looped(client, message) {
        return PublishAction::Consume;
    }
    let Some(dialect) = client.listener.dialect.clone() else { return PublishAction::Route };
    dialect.on_publish(ClientHandle { client, deliveries }, message)
}

#[inline]
fn has_looped(client: &ClientState, message: &Message) -> bool {
    message.properties.is_some()
        && client.listener.loop_detector.as_ref().is_some_and(|detector| detector.has_looped(message))
}

/// Returns the client id of the only recipient, if the dialect treats this as a direct message.
fn direct_recipient(client: &ClientState, message: &Message) -> Option<ClientIdBuf> {
    let dialect = client.listener.dialect.as_ref()?;
    client.listener.router.direct_recipient(&message.topic, |topic| dialect.direct_recipient_from_topic(topic))
}

fn may_publish(client: &mut ClientState, message: &Message) -> bool {
    // The session knows only the client's own reserved topics. Not even a superuser may forge a tenant's.
    if client.authorization.knows_tenants
        && client.session.tenant().is_none()
        && tenant::is_reserved_topic(&message.topic)
    {
        return false;
    }
    client.authorization.may_publish(message) || client.authorization.may_publish_as_gateway(message)
}

/// Drops an unauthorized publish, and has the session send an error code or disconnect the client.
pub(super) fn reject_forbidden_publish(
    client: &mut ClientState,
    deliveries: &mut DeliveryState,
    publish: &InboundPublish,
) {
    let message = &publish.message;
    count_denied_publish(client, &message.topic);
    if let Some(dialect) = client.listener.dialect.clone() {
        dialect.on_forbidden_publish(ClientHandle { client, deliveries }, message);
    }
    client.session.reject_forbidden_publish(publish.token);
    record_denial(client, AccessRequest::to_publish(message));
}

/// Counts a publish that the client may not make, and logs it within the limit for such lines.
pub(super) fn count_denied_publish(client: &mut ClientState, topic: &str) {
    let client_id = client.session.client_id();
    if let Some(suppressed) = client.listener.monitoring.accounting.denied_publish_log.admit(client_id) {
        tracing::info!(%client_id, topic = %shorten(topic), suppressed, "dropped publish: no authorization");
    }
    client.count_drop(DropCause::PublishForbidden);
    log_publish(client, topic, PublishOutcome::Denied);
    record_undelivered(client, topic);
}

/// Returns the receipt for a QoS 2 publish of a persistent session, whose shard deduplicates it by packet id.
fn qos2_receipt(client: &ClientState, deliveries: &DeliveryState, publish: &InboundPublish) -> Option<Qos2Receipt> {
    let inbox = deliveries.inbox.as_ref().filter(|_| publish.message.qos == QoS::ExactlyOnce)?;
    Some(Qos2Receipt {
        shard: inbox.shard(),
        incarnation: inbox.incarnation(),
        epoch: client.epoch,
        packet_id: publish.packet_id?,
    })
}

/// Commits the PUBREL of a QoS 2 publish to the session's shard, which frees its packet id.
pub(super) fn commit_pubrel(client: &mut ClientState, deliveries: &DeliveryState, id: PacketId) {
    let Some(inbox) = &deliveries.inbox else { return };
    let complete = CompleteQos2 {
        client_id: client.session.client_id().to_string(),
        incarnation: inbox.incarnation().0,
        epoch: client.epoch.0,
        packet_id: id.get().into(),
    };
    let response = client.listener.cluster.shards().submit(inbox.shard(), shard_command::Kind::CompleteQos2(complete));
    client.requests.push(async move { ConnectionResponse::PubRelCommitted(id, response.await.map(|_| ())) });
}

#[inline]
fn origin_of(client: &ClientState) -> MessageOrigin {
    let is_refused =
        client.listener.low_space_action == LowSpaceAction::Refuse && client.session.version() == Version::V5;
    if is_refused { MessageOrigin::Publisher } else { MessageOrigin::WaitingPublisher }
}

fn refuse_publish(client: &mut ClientState, publish: &InboundPublish, error: &ClusterError) {
    tracing::debug!(%error, "refused publish");
    let mut reason = describe_publish_error(error);
    if let ClusterError::Refused(limit) = *error {
        if let Some(cause) = DropCause::of_refusal(limit) {
            client.count_drop(cause);
        }
        reason = client.report_refusal(tenant::name_in(&publish.message.topic), limit);
    }
    client.refuse_publish(publish.token, error_reason_code(error), reason);
}
