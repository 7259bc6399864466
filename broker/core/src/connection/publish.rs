//! A client's PUBLISH on its way to the router: in order, and held back where it has to be.

use std::sync::Arc;

use bytes::Bytes;
use rollcall_cluster::{Turn, Unavailable};
use rollcall_config::WhenLow;
use rollcall_proto::message::Message;
use rollcall_proto::packet::{PacketId, QoS, Version};
use rollcall_proto::reason::ReasonCode;
use rollcall_proto::schema::shard::{Complete, command};
use rollcall_proto::session::PublishToken;
use rollcall_util::clock::boottime;

use super::publishing::{Charge, Commit, Deferred, Publication, Resume, code_for, code_for_error};
use super::requests::Response;
use super::{ClientHandle, Connection};
use crate::plugin::PublishAction;
use crate::router::{Hold, Receipt, Routed};

impl Connection {
    pub(super) fn publish(&mut self, publication: Publication) {
        match self.publishing.charge(&publication.message, &self.shared.quotas, self.shared.excess) {
            Charge::Nothing => {}
            Charge::Pause => self.session.hold(boottime()),
            Charge::Disconnect => {
                return self.session.exceeded("it publishes faster than the listener's client_publish_rate");
            }
        }
        if !self.may_publish(&publication.message) {
            self.forbid(&publication);
        } else if self.authorization.asks_server() {
            self.ask_about_publish(publication);
        } else {
            self.publish_allowed(publication);
        }
    }

    #[inline]
    pub(super) fn publish_allowed(&mut self, mut publication: Publication) {
        let commit = match self.run_publish_hooks(&publication.message) {
            PublishAction::Route => None,
            PublishAction::RouteAfter(done) => Some(Commit::Dialect(done)),
            PublishAction::Consume => return self.acknowledge(publication.token, ReasonCode::Success),
        };
        if publication.message.retain && self.addressee(&publication.message).is_some() {
            // Nobody else may find it later.
            Arc::make_mut(&mut publication.message).retain = false;
        }
        if publication.message.retain {
            self.retain(publication);
        } else if let Some(commit) = commit {
            self.defer(Deferred::Publish(publication, commit));
        } else if self.publishing.is_idle() {
            self.route(publication);
        } else {
            self.defer(Deferred::Publish(publication, Commit::NotNeeded));
        }
    }

    #[inline]
    fn run_publish_hooks(&mut self, message: &Arc<Message>) -> PublishAction {
        if message.properties.is_some()
            && let Some(detector) = &self.shared.loop_detector
            && detector.has_looped(message)
        {
            return PublishAction::Consume;
        }
        let Some(dialect) = self.shared.dialect.clone() else { return PublishAction::Route };
        dialect.on_publish(ClientHandle(self), message)
    }

    /// The only client that gets the message, if there is such a one.
    fn addressee<'a>(&self, message: &'a Message) -> Option<&'a str> {
        self.shared.dialect.as_ref()?.direct_recipient(&message.topic)
    }

    fn may_publish(&mut self, message: &Message) -> bool {
        self.authorization.may_publish(message) || self.authorization.may_publish_as_gateway(message)
    }

    /// The client may not publish this. It is told so, or disconnected.
    pub(super) fn forbid(&mut self, publication: &Publication) {
        let message = &publication.message;
        if self.authorization.may_log_refusal() {
            tracing::info!(client_id = %self.session.client_id(), topic = %message.topic, "no authorization");
        }
        self.shared.meters.dropped.forbidden.increment(1);
        if let Some(dialect) = self.shared.dialect.clone() {
            dialect.on_forbidden_publish(ClientHandle(self), message);
        }
        self.session.forbidden(publication.token);
    }

    /// Submits a retained message to its shard; it is routed once that has committed it.
    fn retain(&mut self, publication: Publication) {
        let mut retained = publication.message.clone();
        let mut has_room = !self.shared.cluster.has_no_room_for(&retained);
        if !has_room && retained.qos == QoS::AtMostOnce {
            // Subscribers get the message, and the topic has no retained message any more [MQTT-3.3.1-7 of 3.1.1].
            Arc::make_mut(&mut retained).payload = Bytes::new();
            has_room = true;
        }
        if !has_room && self.refuses_when_low() {
            return self.refuse_publish(publication.token, &Unavailable::NoRoom);
        }
        let cluster = &self.shared.cluster;
        let commit = if has_room && cluster.leases().may_route() && !self.publishing.has_unsubmitted() {
            Commit::Submitted(cluster.retain(&retained, self.number))
        } else {
            Commit::NotSubmitted
        };
        self.defer(Deferred::Publish(publication, commit));
    }

    /// Has something that the client has sent wait until everything before it was handled.
    pub(super) fn defer(&mut self, item: Deferred) {
        if self.publishing.defer(item) {
            self.session.hold(boottime());
        }
    }

    /// Something that had to wait can go on.
    pub(super) fn resume(&mut self, resume: Resume) {
        match resume {
            Resume::Held => self.retry_held(),
            Resume::Reading => {
                self.publishing.end_pause();
                self.resume_keep_alive();
            }
            Resume::Deferred(result) => self.handle_first_deferred(result),
        }
    }

    /// The client's silence counts again, unless there is another reason not to read from it.
    fn resume_keep_alive(&mut self) {
        if !self.publishing.blocks_reading() {
            self.session.release(boottime());
        }
    }

    fn handle_first_deferred(&mut self, result: Result<Option<Turn>, Unavailable>) {
        match (self.publishing.take_first(), result) {
            (None, _) => {}
            (Some(Deferred::Publish(publication, Commit::NotSubmitted)), _) => {
                if !self.has_lost_session() {
                    let answer = self.shared.cluster.retain(&publication.message, self.number);
                    self.publishing.put_first(Deferred::Publish(publication, Commit::Submitted(answer)));
                }
                return;
            }
            (Some(Deferred::Publish(mut publication, _)), Ok(turn)) => {
                if let Some(turn) = &turn {
                    Arc::make_mut(&mut publication.message).retained_at = turn.index().0;
                }
                self.route(Publication { turn, ..publication });
            }
            (Some(Deferred::Publish(publication, _)), Err(error)) => self.refuse_publish(publication.token, &error),
            (Some(Deferred::Question(mut question)), _) => {
                if self.has_lost_session() {
                    return;
                }
                if let Some(answered) = question.as_mut().take_output() {
                    self.on_answered(answered);
                }
            }
            (Some(Deferred::Packet(packet)), _) => {
                // What the session asks for then is done before the next deferred item is handled.
                self.resume_keep_alive();
                return self.session.handle_packet(*packet, boottime());
            }
            (Some(Deferred::EndOfStream(end)), _) => return self.end_stream(end),
        }
        self.route_deferred();
        self.resume_keep_alive();
    }

    /// Routes the publishes that waited for nothing but the one before them.
    fn route_deferred(&mut self) {
        while let Some(publication) = self.publishing.take_routable() {
            self.route(publication);
        }
    }

    fn retry_held(&mut self) {
        let Some(publication) = self.publishing.take_held() else { return };
        if self.has_lost_session() {
            return;
        }
        self.resume_keep_alive();
        self.route(publication);
        self.route_deferred();
    }

    /// Routes a publish, or keeps it until it can be routed.
    fn route(&mut self, publication: Publication) {
        let receipt = self.receipt(&publication);
        let router = &self.shared.router;
        let message = &publication.message;
        let addressee = self.addressee(message);
        let batch = self.batch.get_or_insert_default();
        let routed = match addressee {
            Some(client_id) => router.route_only_to(batch, client_id, message, receipt),
            None => router.route(batch, message, receipt),
        };
        match routed {
            Ok(routed) => self.on_routed(publication, routed),
            Err(Hold::Disk(..)) if self.refuses_when_low() => {
                self.refuse_publish(publication.token, &Unavailable::NoRoom);
            }
            Err(hold) => {
                self.shared.router.count_hold(&hold);
                self.session.hold(boottime());
                self.publishing.hold(publication, hold.over());
            }
        }
    }

    /// Hands over what was routed. No acknowledgement may be written before that.
    pub(super) fn flush_batch(&mut self) {
        if let Some(batch) = &mut self.batch {
            self.shared.router.flush(batch);
        }
    }

    /// A persistent session's QoS 2 message is received by its own shard, which remembers its packet id.
    fn receipt(&self, publication: &Publication) -> Option<Receipt> {
        let inbox = self.inbox.as_ref().filter(|_| publication.message.qos == QoS::ExactlyOnce)?;
        Some(Receipt {
            shard: inbox.shard(),
            incarnation: inbox.incarnation(),
            epoch: self.epoch,
            packet_id: publication.packet_id?,
        })
    }

    fn on_routed(&mut self, Publication { token, turn, .. }: Publication, mut routed: Routed) {
        if let Some(turn) = turn {
            routed.keep(turn);
        }
        if routed.is_received() && self.unacknowledged.is_empty() {
            self.acknowledge(token, code_for(&routed));
        } else if let Some(token) = token {
            self.unacknowledged.push(token, routed);
        } else {
            routed.detach();
        }
    }

    /// The client has sent the PUBREL of a QoS 2 publish. Its packet id is free once that is recorded.
    pub(super) fn complete(&mut self, id: PacketId) {
        let Some(inbox) = &self.inbox else { return };
        let complete = Complete {
            client_id: self.session.client_id().to_string(),
            incarnation: inbox.incarnation().0,
            epoch: self.epoch.0,
            packet_id: id.get().into(),
        };
        let answer = self.shared.cluster.shards().submit(inbox.shard(), command::Kind::Complete(complete));
        self.requests.push(async move { Response::Completed(id, answer.await.map(|_| ())) });
    }

    /// Whether another connection has taken the session over while this node was out of touch. What this one has not
    /// routed yet no longer counts then, and nothing more is read from its client.
    pub(super) fn has_lost_session(&mut self) -> bool {
        if !self.mailbox.is_released() {
            return false;
        }
        self.publishing.drop_deferred();
        if let Some(end) = self.mailbox.ending() {
            self.session.disconnect(end.reason, end.server_reference.clone());
            self.ending = Some(Box::new(end));
        }
        true
    }

    /// Whether a publish is refused that would have to be stored on an almost full disk. A client before MQTT 5.0
    /// cannot be told so, and is held back.
    fn refuses_when_low(&self) -> bool {
        self.shared.when_disk_low == WhenLow::Refuse && self.session.version() == Version::V5
    }

    fn refuse_publish(&mut self, token: Option<PublishToken>, why: &Unavailable) {
        tracing::debug!(error = %why, peername = %self.peername, client_id = %self.session.client_id(), "a publish was refused");
        let dropped = &self.shared.meters.dropped;
        match why {
            Unavailable::NoRoom => dropped.disk_low.increment(1),
            Unavailable::TooManyRetained => dropped.retained_full.increment(1),
            _ => {}
        }
        self.acknowledge(token, code_for_error(why));
    }

    /// There is no token for QoS 0.
    pub(super) fn acknowledge(&mut self, token: Option<PublishToken>, code: ReasonCode) {
        if let Some(token) = token {
            self.session.published(token, code);
        }
    }
}
