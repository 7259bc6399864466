//! Wills, publishes, subscriptions and deliveries that wait until the operator's server has said whether they are allowed
//! (`access.http.acl_url`). Nothing overtakes what waits.

use futures_util::FutureExt as _;
use futures_util::future::maybe_done;
use rollcall_access::{Refusal, Wish};
use rollcall_proto::message::Delivery;
use rollcall_proto::packet::PacketId;
use rollcall_proto::reason::{DisconnectReason, ReasonCode};
use rollcall_proto::session::{Close, ConnectRequest, SubscribeRequest};
use rollcall_proto::time::BootTime;
use rollcall_state::inbox::PACKET_IDS;
use rollcall_util::clock::boottime;

use super::Connection;
use super::publishing::{Answered, Deferred, Publication};
use super::requests::Response;
use super::restricted::Verdict;

impl Connection {
    /// Claims the session once it is known whether the client may have its will.
    pub(super) fn ask_about_will(&mut self, request: Box<ConnectRequest>) {
        let Some(will) = request.will.clone() else { return self.claim(*request) };
        let verdict = self.authorization.verdict(Wish::to_leave(&will));
        self.requests.push(async move { Response::WillJudged(request, verdict.settle(Wish::to_leave(&will)).await) });
    }

    pub(super) fn on_will_judged(&mut self, mut request: Box<ConnectRequest>, answer: Result<bool, Refusal>) {
        match answer.and_then(|may| if may { Ok(()) } else { self.shared.access.forbid_will(&mut request) }) {
            Ok(()) => self.claim(*request),
            Err(refusal) => self.refuse(refusal),
        }
    }

    pub(super) fn ask_about_publish(&mut self, publication: Publication) {
        match self.authorization.verdict(Wish::to_publish(&publication.message)) {
            Verdict::Known(true) => self.publish_allowed(publication),
            Verdict::Known(false) => self.forbid(&publication),
            Verdict::Ask(server) => {
                let asking = async move {
                    let answer = server.authorize(Wish::to_publish(&publication.message)).await;
                    Answered::Publish(publication, answer)
                };
                self.defer(Deferred::Question(Box::pin(maybe_done(asking.boxed()))));
            }
        }
    }

    pub(super) fn ask_about_subscribe(&mut self, request: SubscribeRequest) {
        let verdicts = request
            .filters
            .iter()
            .map(|(filter, options)| self.authorization.verdict(Wish::Subscribe { filter, qos: options.qos }));
        let verdicts: Vec<Verdict> = verdicts.collect();
        let asking = async move {
            let mut allowed = Vec::with_capacity(verdicts.len());
            for ((filter, options), verdict) in request.filters.iter().zip(verdicts) {
                let Ok(may) = verdict.settle(Wish::Subscribe { filter, qos: options.qos }).await else { break };
                allowed.push(may);
            }
            let is_complete = allowed.len() == request.filters.len();
            Answered::Subscribe(request, is_complete.then_some(allowed))
        };
        // Everything before the SUBSCRIBE has been handled, but later packets may be waiting already.
        self.publishing.put_first(Deferred::Question(Box::pin(maybe_done(asking.boxed()))));
        if self.publishing.blocks_reading() {
            self.session.hold(boottime());
        }
    }

    pub(super) fn on_answered(&mut self, answered: Answered) {
        match answered {
            // A policy may have changed meanwhile.
            Answered::Publish(publication, Ok(true)) if self.authorization.may_publish(&publication.message) => {
                self.publish_allowed(publication);
            }
            Answered::Publish(publication, Ok(_)) => self.forbid(&publication),
            // A client of 3.x is disconnected by this code, and so publishes the message again.
            Answered::Publish(publication, Err(_)) => {
                self.shared.meters.dropped.forbidden.increment(1);
                self.acknowledge(publication.token, ReasonCode::UnspecifiedError);
            }
            Answered::Subscribe(request, Some(allowed)) => self.subscribe_allowed(request, allowed),
            Answered::Subscribe(request, None) => {
                self.session.subscribed(request.packet_id, &vec![ReasonCode::UnspecifiedError; request.filters.len()]);
            }
        }
    }

    /// Delivers a message if the client may receive it. `id`: its packet id, if it is a numbered one.
    pub(super) fn deliver_checked(&mut self, id: Option<PacketId>, delivery: Delivery, now: BootTime) {
        if !self.authorization.holds_deliveries()
            && let Some(may) = self.may_receive(id, &delivery)
        {
            self.deliver_if(may, id, delivery, now);
        } else if let Some(held) = self.authorization.held() {
            held.push_back((id, delivery));
        }
    }

    /// `None` if the server is asked now.
    fn may_receive(&mut self, id: Option<PacketId>, delivery: &Delivery) -> Option<bool> {
        let request = Wish::to_receive(&delivery.message);
        if delivery.message.recipient.is_none() && self.authorization.is_foreign(request) {
            return Some(false);
        }
        let is_from_inbox = id.is_some_and(|id| u64::from(id.get()) <= PACKET_IDS);
        let may_read = if is_from_inbox { self.verdict_on_stored(delivery) } else { Verdict::Known(true) };
        match (may_read, self.authorization.verdict(request)) {
            (Verdict::Known(false), _) | (_, Verdict::Known(false)) => Some(false),
            (Verdict::Known(true), Verdict::Known(true)) => Some(true),
            (may_read, may_receive) => {
                let delivery = delivery.clone();
                let asking = async move {
                    let may_read = may_read.settle(Wish::to_subscribe_for(&delivery)).await?;
                    Ok(may_read && may_receive.settle(Wish::to_receive(&delivery.message)).await?)
                };
                self.requests.push(asking.map(Response::DeliveryJudged));
                None
            }
        }
    }

    /// The server has answered about the first of the deliveries that wait.
    pub(super) fn on_delivery_judged(&mut self, answer: Result<bool, Refusal>) -> Option<Box<Close>> {
        let mut answer = answer.ok();
        if answer.is_none() {
            // The message can be neither sent nor dropped. A persistent session keeps it.
            self.session.disconnect(DisconnectReason::ServerInternalError, None);
            return None;
        }
        while let Some((id, delivery)) = self.authorization.held()?.pop_front() {
            let Some(may) = answer.take().or_else(|| self.may_receive(id, &delivery)) else {
                self.authorization.held()?.push_front((id, delivery));
                return None;
            };
            self.deliver_if(may, id, delivery, boottime());
        }
        self.authorization.held()?.shrink_to_fit();
        // Stored messages first, so that a steady stream of live ones cannot keep them waiting.
        self.send_stored();
        self.collect()
    }

    fn deliver_if(&mut self, may: bool, id: Option<PacketId>, delivery: Delivery, now: BootTime) {
        match (may, id) {
            (true, Some(id)) => self.send_numbered(id, delivery, now),
            (true, None) => self.send_delivery(delivery, now),
            (false, Some(id)) => {
                self.shared.meters.dropped.forbidden.increment(1);
                self.on_settled(id);
            }
            (false, None) => {}
        }
    }
}
