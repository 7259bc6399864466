//! Handling of a client's PUBLISH: rate limits, authorization, plug-in hooks, retention and routing, all in arrival
//! order.

use std::sync::Arc;

use bytes::Bytes;
use rollcall_access::AccessRequest;
use rollcall_cluster::{ClusterError, OrderingPermit};
use rollcall_config::LowSpaceAction;
use rollcall_proto::message::Message;
use rollcall_proto::packet::{PacketId, QoS, Version};
use rollcall_proto::reason::ReasonCode;
use rollcall_proto::schema::shard::{CompleteQos2, shard_command};
use rollcall_proto::session::PublishToken;

use super::publish_queue::{CommitState, DeferredInput, InboundPublish, Unblocked, ack_reason_code, error_reason_code};
use super::requests::ConnectionResponse;
use super::{ClientHandle, Connection};
use crate::accounting::drop_cause::DropCause;
use crate::plugin::PublishAction;
use crate::router::{Backpressure, Qos2Receipt, RoutedPublish};

impl Connection {
    /// Applies the rate limits and permissions to a publish, and passes it on if it is allowed.
    pub(super) fn handle_publish(&mut self, publish: InboundPublish) {
        let action = self.listener.rate_limit_action;
        let has_left = self.backlog.is_close_overdue();
        if !self.publish_queue.charge_quotas(&publish.message, &self.listener.quotas, action, has_left) {
            self.session.disconnect_over_limit("it publishes faster than the listener's client_publish_rate");
        } else if !self.may_publish(&publish.message) {
            self.reject_forbidden_publish(&publish);
        } else if self.authorization.has_external_authorizer() {
            self.authorize_publish_externally(publish);
        } else {
            self.handle_authorized_publish(publish);
        }
    }

    /// Runs the plug-in hooks on an allowed publish, and then routes it, or defers it if it has to wait.
    #[inline]
    pub(super) fn handle_authorized_publish(&mut self, mut publish: InboundPublish) {
        let commit = match self.run_publish_hooks(&publish.message) {
            PublishAction::Route => None,
            PublishAction::RouteAfter(done) => Some(CommitState::Dialect(done)),
            PublishAction::Consume => return self.acknowledge(publish.token, ReasonCode::Success),
        };
        if publish.message.retain && self.direct_recipient(&publish.message).is_some() {
            // A direct message is never retained, because other clients could then read it.
            Arc::make_mut(&mut publish.message).retain = false;
        }
        if publish.message.retain {
            self.submit_retained(publish);
        } else if let Some(commit) = commit {
            self.publish_queue.defer(DeferredInput::Publish(publish, commit));
        } else if self.publish_queue.is_idle() {
            self.route(publish);
        } else {
            self.publish_queue.defer(DeferredInput::Publish(publish, CommitState::NotNeeded));
        }
    }

    /// Runs loop detection and the dialect's publish hook.
    #[inline]
    fn run_publish_hooks(&mut self, message: &Arc<Message>) -> PublishAction {
        if message.properties.is_some()
            && let Some(detector) = &self.listener.loop_detector
            && detector.has_looped(message)
        {
            return PublishAction::Consume;
        }
        let Some(dialect) = self.listener.dialect.clone() else { return PublishAction::Route };
        dialect.on_publish(ClientHandle(self), message)
    }

    /// Returns the client id of the only recipient, if the dialect treats this as a direct message.
    fn direct_recipient<'a>(&self, message: &'a Message) -> Option<&'a str> {
        self.listener.dialect.as_ref()?.direct_recipient_from_topic(&message.topic)
    }

    fn may_publish(&mut self, message: &Message) -> bool {
        self.authorization.may_publish(message) || self.authorization.may_publish_as_gateway(message)
    }

    /// Drops an unauthorized publish, and has the session send an error code or disconnect the client.
    pub(super) fn reject_forbidden_publish(&mut self, publish: &InboundPublish) {
        let message = &publish.message;
        if self.authorization.may_log_refusal() {
            let client_id = self.session.client_id();
            tracing::info!(%client_id, topic = %message.topic, "dropped publish: no authorization");
        }
        self.count_drop(DropCause::PublishForbidden);
        if let Some(dialect) = self.listener.dialect.clone() {
            dialect.on_forbidden_publish(ClientHandle(self), message);
        }
        self.session.reject_forbidden_publish(publish.token);
        self.record_denial(AccessRequest::to_publish(message));
    }

    /// Submits a retained message to its shard, and defers routing it until the shard has committed it.
    fn submit_retained(&mut self, publish: InboundPublish) {
        let mut retained = publish.message.clone();
        let mut has_disk_space = !self.listener.cluster.is_disk_too_full_to_retain(&retained);
        if !has_disk_space && retained.qos == QoS::AtMostOnce {
            // Deliver the message, but clear the topic's retained message instead of storing it [MQTT-3.3.1-7 of
            // 3.1.1].
            Arc::make_mut(&mut retained).payload = Bytes::new();
            has_disk_space = true;
        }
        if !has_disk_space && self.refuses_when_disk_low() {
            return self.refuse_publish(publish.token, &ClusterError::DiskFull);
        }
        let cluster = &self.listener.cluster;
        let commit = if has_disk_space && cluster.leases().may_route() && !self.publish_queue.has_unsubmitted() {
            CommitState::Submitted(cluster.retain(&retained, self.connection_number))
        } else {
            CommitState::NotSubmitted
        };
        self.publish_queue.defer(DeferredInput::Publish(publish, commit));
    }

    /// Continues the publish, deferred input or paused input that has become unblocked.
    pub(super) fn on_unblocked(&mut self, unblocked: Unblocked) {
        let waiting_before = self.publish_queue.len();
        match unblocked {
            Unblocked::BlockedPublish => self.retry_blocked_publish(),
            Unblocked::PauseElapsed => self.publish_queue.end_pause(),
            Unblocked::Deferred(result) => self.handle_first_deferred(result),
        }
        if self.publish_queue.len() < waiting_before {
            self.backlog.record_progress();
        }
    }

    fn handle_first_deferred(&mut self, result: Result<Option<OrderingPermit>, ClusterError>) {
        match (self.publish_queue.pop_front(), result) {
            (None, _) => {}
            (Some(DeferredInput::Publish(publish, CommitState::NotSubmitted)), _) => {
                if self.has_lost_session() {
                    self.count_discarded_publishes(1);
                } else {
                    let response = self.listener.cluster.retain(&publish.message, self.connection_number);
                    self.publish_queue.push_front(DeferredInput::Publish(publish, CommitState::Submitted(response)));
                }
                return;
            }
            (Some(DeferredInput::Publish(mut publish, _)), Ok(permit)) => {
                if let Some(permit) = &permit {
                    Arc::make_mut(&mut publish.message).retained_index = permit.index().0;
                }
                self.route(InboundPublish { ordering_permit: permit, ..publish });
            }
            (Some(DeferredInput::Publish(publish, _)), Err(error)) => self.refuse_publish(publish.token, &error),
            (Some(DeferredInput::Authorization(mut authorizing)), _) => {
                if self.has_lost_session() {
                    return;
                }
                if let Some(response) = authorizing.as_mut().take_output() {
                    self.on_authorizer_response(response);
                }
            }
        }
        self.route_deferred();
    }

    /// Routes the publishes at the front of the queue that were deferred only to keep their order.
    fn route_deferred(&mut self) {
        while let Some(publish) = self.publish_queue.take_routable() {
            self.route(publish);
        }
    }

    fn retry_blocked_publish(&mut self) {
        let Some(publish) = self.publish_queue.take_blocked() else { return };
        if self.has_lost_session() {
            return self.count_discarded_publishes(1);
        }
        self.route(publish);
        self.route_deferred();
    }

    /// Routes a publish, or blocks the connection on it if the router reports backpressure.
    fn route(&mut self, publish: InboundPublish) {
        let receipt = self.qos2_receipt(&publish);
        let router = &self.listener.router;
        let message = &publish.message;
        let recipient = self.direct_recipient(message);
        let batch = self.batch.get_or_insert_default();
        let routed = match recipient {
            Some(client_id) => router.route_to_session_in_order(batch, client_id, message, receipt),
            None => router.route(batch, message, receipt),
        };
        match routed {
            Ok(routed) => self.on_routed(publish, routed),
            Err(Backpressure::Disk(..)) if self.refuses_when_disk_low() => {
                self.refuse_publish(publish.token, &ClusterError::DiskFull);
            }
            Err(Backpressure::QueueFull) => self.refuse_publish(publish.token, &ClusterError::QueueFull),
            Err(backpressure) => {
                self.listener.router.count_backpressure(&backpressure);
                self.publish_queue.block(publish, backpressure.wait_until_cleared());
            }
        }
    }

    /// Passes the routed messages to their subscribers. This must happen before any acknowledgement is written.
    pub(super) fn flush_batch(&mut self) {
        if let Some(batch) = &mut self.batch {
            self.listener.router.flush(batch);
        }
    }

    /// Returns the receipt for a QoS 2 publish of a persistent session, whose shard deduplicates it by packet id.
    fn qos2_receipt(&self, publish: &InboundPublish) -> Option<Qos2Receipt> {
        let inbox = self.inbox.as_ref().filter(|_| publish.message.qos == QoS::ExactlyOnce)?;
        Some(Qos2Receipt {
            shard: inbox.shard(),
            incarnation: inbox.incarnation(),
            epoch: self.epoch,
            packet_id: publish.packet_id?,
        })
    }

    /// Acknowledges a routed publish, or queues it until all its destinations have confirmed it.
    fn on_routed(
        &mut self,
        InboundPublish { token, ordering_permit: permit, .. }: InboundPublish,
        mut routed: RoutedPublish,
    ) {
        if let Some(permit) = permit {
            routed.hold_permit(permit);
        }
        if routed.is_confirmed() && self.pending_acks.is_empty() {
            self.acknowledge(token, ack_reason_code(&routed));
        } else if let Some(token) = token {
            self.pending_acks.push(token, routed);
        } else {
            routed.detach();
        }
    }

    /// Commits the PUBREL of a QoS 2 publish to the session's shard, which frees its packet id.
    pub(super) fn commit_pubrel(&mut self, id: PacketId) {
        let Some(inbox) = &self.inbox else { return };
        let complete = CompleteQos2 {
            client_id: self.session.client_id().to_string(),
            incarnation: inbox.incarnation().0,
            epoch: self.epoch.0,
            packet_id: id.get().into(),
        };
        let response =
            self.listener.cluster.shards().submit(inbox.shard(), shard_command::Kind::CompleteQos2(complete));
        self.requests.push(async move { ConnectionResponse::PubRelCommitted(id, response.await.map(|_| ())) });
    }

    /// Returns whether the roster has taken the session away, for example in a takeover while this node was
    /// partitioned. If so, drops the deferred input and closes the session.
    pub(super) fn has_lost_session(&mut self) -> bool {
        if !self.mailbox.is_released() {
            return false;
        }
        self.discard_publish_queue();
        if let Some(request) = self.mailbox.close_request() {
            self.session.disconnect(request.reason, request.server_reference.clone());
            self.close_request = Some(Box::new(request));
        }
        true
    }

    /// Discards and counts the publishes that are blocked or deferred.
    pub(super) fn discard_publish_queue(&mut self) {
        // While a SUBSCRIBE is pending, the queue has only requests to the authorizer about filters.
        if !self.session.has_pending_requests() {
            self.count_discarded_publishes(self.publish_queue.len());
        }
        self.publish_queue.clear();
    }

    /// Returns whether a publish that needs an almost full disk is refused instead of blocked. MQTT 3 has no error
    /// codes for publishes, so those clients are always blocked.
    fn refuses_when_disk_low(&self) -> bool {
        self.listener.low_space_action == LowSpaceAction::Refuse && self.session.version() == Version::V5
    }

    fn refuse_publish(&mut self, token: Option<PublishToken>, error: &ClusterError) {
        tracing::debug!(%error, "refused publish");
        match error {
            ClusterError::DiskFull => self.count_drop(DropCause::DiskLow),
            ClusterError::TooManyRetained => self.count_drop(DropCause::RetainedFull),
            _ => {}
        }
        self.acknowledge(token, error_reason_code(error));
    }

    /// Acknowledges a publish with `code`. Does nothing for QoS 0, which has no token.
    pub(super) fn acknowledge(&mut self, token: Option<PublishToken>, code: ReasonCode) {
        if let Some(token) = token {
            self.session.acknowledge_publish(token, code);
        }
    }
}
