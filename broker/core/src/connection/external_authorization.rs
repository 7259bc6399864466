//! Authorization of wills, publishes, subscriptions and deliveries by an external authorizer, such as
//! `access.http.acl_url`.
//!
//! The authorizer responds asynchronously. Order is preserved: nothing overtakes an item that awaits a decision.

use std::collections::VecDeque;

use futures_util::FutureExt as _;
use futures_util::future::maybe_done;
use rollcall_access::{AccessRequest, Refusal};
use rollcall_cluster::Settlement;
use rollcall_proto::message::Delivery;
use rollcall_proto::packet::PacketId;
use rollcall_proto::reason::ReasonCode;
use rollcall_proto::session::SubscribeRequest;
use rollcall_proto::time::BootTime;
use rollcall_proto::tracker::DeliveryStage;
use rollcall_schema::shard::DeliveryEndKind;
use rollcall_state::inbox::MAX_INBOX_PACKET_ID;
use rollcall_util::clock::boottime;

use super::client::ClientState;
use super::deliver::DeliveryState;
use super::groups::is_group_packet_id;
use super::inherited::decide_stored_delivery;
use super::publish::{PublishState, reject_forbidden_publish};
use super::publish_queue::{AuthorizerResponse, DeferredInput, InboundPublish};
use super::requests::{ConnectionResponse, PendingSubscribe};
use super::restrictions::PermissionCheck;
use super::subscribe::subscribe_allowed;
use crate::accounting::drop_cause::DropCause;

const AUTHORIZER_FAILURE: &str = "the authorization server did not respond";

/// Two for the topic of a message, and two for each of its original topics.
const MAX_DELIVERY_REQUESTS: usize = 6;

impl PublishState {
    /// Authorizes a publish. If the decision is not cached, later input is deferred until the authorizer responds.
    pub(super) fn authorize_publish_externally(
        &mut self,
        client: &mut ClientState,
        deliveries: &mut DeliveryState,
        publish: InboundPublish,
    ) {
        match client.authorization.decide(AccessRequest::to_publish(&publish.message)) {
            PermissionCheck::Known(true) => self.handle_authorized_publish(client, deliveries, publish),
            PermissionCheck::Known(false) => reject_forbidden_publish(client, deliveries, &publish),
            PermissionCheck::NeedsAuthorizer(authorizer) => {
                let authorizing = async move {
                    let decision = authorizer.authorize(AccessRequest::to_publish(&publish.message)).await;
                    AuthorizerResponse::Publish(publish, decision)
                };
                self.queue.defer(DeferredInput::Authorization(Box::pin(maybe_done(authorizing.boxed()))));
            }
        }
    }

    /// Authorizes each filter of a SUBSCRIBE, and defers later input until all are decided.
    pub(super) fn authorize_subscribe_externally(&mut self, client: &mut ClientState, request: SubscribeRequest) {
        let checks = request.filters.iter().map(|(filter, options)| {
            client.authorization.decide(AccessRequest::Subscribe { filter, qos: options.qos })
        });
        let checks: Vec<PermissionCheck> = checks.collect();
        let authorizing = async move {
            let mut allowed = Vec::with_capacity(checks.len());
            for ((filter, options), check) in request.filters.iter().zip(checks) {
                let Ok(is_allowed) = check.resolve(AccessRequest::Subscribe { filter, qos: options.qos }).await else {
                    break;
                };
                allowed.push(is_allowed);
            }
            let is_complete = allowed.len() == request.filters.len();
            AuthorizerResponse::Subscribe(request, is_complete.then_some(allowed))
        };
        self.queue.defer(DeferredInput::Authorization(Box::pin(maybe_done(authorizing.boxed()))));
    }

    /// Continues the publish or SUBSCRIBE for which the authorizer has responded.
    pub(super) fn on_authorizer_response(
        &mut self,
        client: &mut ClientState,
        deliveries: &mut DeliveryState,
        response: AuthorizerResponse,
    ) {
        match response {
            // Check the policies again, because they may have changed during the request.
            AuthorizerResponse::Publish(publish, Ok(true)) if client.authorization.may_publish(&publish.message) => {
                self.handle_authorized_publish(client, deliveries, publish);
            }
            AuthorizerResponse::Publish(publish, Ok(_)) => reject_forbidden_publish(client, deliveries, &publish),
            // This code disconnects an MQTT 3 client, which then resends the message.
            AuthorizerResponse::Publish(publish, Err(_)) => {
                client.count_drop(DropCause::AuthorizerUnavailable);
                client.refuse_publish(publish.token, ReasonCode::UnspecifiedError, AUTHORIZER_FAILURE.into());
            }
            AuthorizerResponse::Subscribe(request, Some(allowed)) => {
                subscribe_allowed(client, vec![PendingSubscribe::new(allowed, request)])
            }
            AuthorizerResponse::Subscribe(request, None) => {
                client.session.acknowledge_subscribe(
                    request.packet_id,
                    &vec![ReasonCode::UnspecifiedError; request.filters.len()],
                );
            }
        }
    }
}

impl DeliveryState {
    /// Delivers a message if the client may receive it, or queues it behind deliveries that await a decision. `id` is
    /// the packet id, if the inbox, a group or the event log has assigned one.
    pub(super) fn authorize_and_deliver(
        &mut self,
        client: &mut ClientState,
        id: Option<PacketId>,
        delivery: Delivery,
        now: BootTime,
    ) {
        if !client.authorization.has_pending_deliveries()
            && let Some(is_allowed) = check_delivery(client, id, &delivery)
        {
            self.deliver_if_allowed(client, is_allowed, id, delivery, now);
        } else if let Some(pending) = client.authorization.pending_deliveries_mut() {
            pending.push_back((id, delivery));
        }
    }

    /// Applies the authorizer's decision to the first pending delivery, and continues with the others. Returns whether
    /// none is left.
    pub(super) fn on_delivery_authorized(&mut self, client: &mut ClientState, decision: Result<bool, Refusal>) -> bool {
        let mut decision = decision.ok();
        if decision.is_none() {
            // Without a decision the message can be neither sent nor dropped. A persistent session keeps it.
            client.session.disconnect_after_failure(AUTHORIZER_FAILURE);
            return false;
        }
        while let Some((id, delivery)) = client.authorization.pending_deliveries_mut().and_then(VecDeque::pop_front) {
            let Some(is_allowed) = decision.take().or_else(|| check_delivery(client, id, &delivery)) else {
                if let Some(pending) = client.authorization.pending_deliveries_mut() {
                    pending.push_front((id, delivery));
                }
                return false;
            };
            self.deliver_if_allowed(client, is_allowed, id, delivery, boottime());
        }
        let Some(pending) = client.authorization.pending_deliveries_mut() else { return false };
        pending.shrink_to_fit();
        true
    }

    /// Sends an allowed message. A denied one that has a packet id is settled, so that it is not sent again
    /// or goes to another member.
    fn deliver_if_allowed(
        &mut self,
        client: &mut ClientState,
        is_allowed: bool,
        id: Option<PacketId>,
        delivery: Delivery,
        now: BootTime,
    ) {
        match (is_allowed, id) {
            (true, Some(id)) => self.send_with_packet_id(client, id, delivery, now),
            (true, None) => client.send_delivery(delivery, now),
            (false, Some(id)) if is_group_packet_id(id) => self.settle_group_message(id, Settlement::Forbidden),
            (false, Some(id)) => {
                client.count_drop(DropCause::ReceiveForbidden);
                self.on_dropped(id, DeliveryEndKind::Forbidden);
            }
            (false, None) => delivery.set_stage(DeliveryStage::Forbidden),
        }
    }
}

/// Returns whether the client may receive the message, or `None` if a request to the authorizer was started.
fn check_delivery(client: &mut ClientState, id: Option<PacketId>, delivery: &Delivery) -> Option<bool> {
    let request = AccessRequest::to_receive(&delivery.message);
    let is_foreign = |request| client.authorization.belongs_to_another_device(request);
    let originals = request.original_topics(client.authorization.knows_tenants);
    let original = request.for_original_topics(&originals).last();
    if delivery.message.recipient.is_none() && is_foreign(original.unwrap_or(request)) {
        return Some(false);
    }
    let is_from_inbox = id.is_some_and(|id| u64::from(id.get()) <= MAX_INBOX_PACKET_ID);
    let requests = delivery_requests(delivery, &originals);
    let checks: [_; MAX_DELIVERY_REQUESTS] = std::array::from_fn(|index| match index {
        0 => is_from_inbox.then(|| decide_stored_delivery(client, delivery)),
        _ => requests[index].map(|request| client.authorization.decide(request)),
    });
    if checks.iter().flatten().any(|check| matches!(check, PermissionCheck::Known(false))) {
        return Some(false);
    }
    if checks.iter().flatten().all(|check| matches!(check, PermissionCheck::Known(true))) {
        return Some(true);
    }
    let delivery = delivery.clone();
    let authorizing = async move {
        for (check, request) in checks.into_iter().zip(delivery_requests(&delivery, &originals)) {
            if let Some((check, request)) = check.zip(request)
                && !check.resolve(request).await?
            {
                return Ok(false);
            }
        }
        Ok(true)
    };
    client.requests.push(authorizing.map(ConnectionResponse::DeliveryAuthorized));
    None
}

/// Returns the requests that a delivery may need: subscribing to its topic and receiving from it, and for a dead letter
/// or receipt the same for its original topic.
fn delivery_requests<'a>(
    delivery: &'a Delivery,
    originals: &'a [String],
) -> [Option<AccessRequest<'a>>; MAX_DELIVERY_REQUESTS] {
    let receive = AccessRequest::to_receive(&delivery.message);
    let mut requests = [AccessRequest::subscribe_from_delivery(delivery), receive]
        .into_iter()
        .chain(receive.for_original_topics(originals));
    std::array::from_fn(|_| requests.next())
}
