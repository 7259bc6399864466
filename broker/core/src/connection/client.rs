//! What every part of a connection needs to know about its client.

use std::net::SocketAddr;
use std::sync::Arc;

use bytestring::ByteString;
use rollcall_access::PeerCertificate;
use rollcall_cluster::ReachedLimit;
use rollcall_cluster::SubscriptionLimits;
use rollcall_proto::message::Delivery;
use rollcall_proto::packet::QoS;
use rollcall_proto::reason::ReasonCode;
use rollcall_proto::session::{DeliveryOutcome, DropReason, PublishToken, Session};
use rollcall_proto::tenant::Tenant;
use rollcall_proto::time::BootTime;
use rollcall_proto::topic::TopicName;
use rollcall_proto::topic::TopicNameBuf;
use rollcall_schema::ids::Epoch;
use rollcall_state::roster::presence::PresenceGroupCandidate;
use rollcall_state::tenants::describe_refusal;

use super::ListenerContext;
use super::accounting::{ConnectionAccounting, cause_of_session_drop};
use super::authorization::ClientAuthorization;
use super::framed::FramedTransport;
use super::requests::{ConnectionResponse, PendingRequests};
use crate::accounting::drop_cause::DropCause;
use crate::router::mailbox::{CloseRequest, Mailbox};

/// A client's identity, session and permissions, and its ways to and from the rest of the node. It does no I/O.
pub(super) struct ClientState {
    pub listener: Arc<ListenerContext>,
    pub connection_number: u64,
    pub peername: SocketAddr,
    pub session: Session,
    /// The epoch of the granted claim, or 0 until the claim is granted.
    pub epoch: Epoch,
    pub authorization: ClientAuthorization,
    pub mailbox: Arc<Mailbox>,
    /// Set when another task has requested that this connection close.
    pub close_request: Option<Box<CloseRequest>>,
    pub requests: PendingRequests,
    pub accounting: ConnectionAccounting,
}

impl ClientState {
    pub(super) fn new(
        listener: Arc<ListenerContext>,
        connection_number: u64,
        peername: SocketAddr,
        certificate: Option<Arc<PeerCertificate>>,
        accepted_at: BootTime,
    ) -> Self {
        ClientState {
            connection_number,
            peername,
            session: Session::new(listener.session_config.clone(), accepted_at),
            epoch: Epoch(0),
            mailbox: Arc::new(Mailbox::new(listener.mailbox_limits).with_certificate(certificate.clone())),
            authorization: ClientAuthorization::new(certificate),
            close_request: None,
            requests: PendingRequests::default(),
            accounting: ConnectionAccounting::default(),
            listener,
        }
    }

    /// Returns whether the connection has been granted its session.
    pub(super) fn has_claimed(&self) -> bool {
        self.epoch.0 != 0
    }

    /// Returns whether another task has requested a graceful close, before which the client's pending input is handled.
    pub(super) fn is_close_requested(&self) -> bool {
        self.close_request.is_some() && self.session.is_online()
    }

    /// Unsubscribes the session from filters that it is no longer authorized for.
    pub(super) fn revoke_subscriptions(&mut self, filters: Vec<String>) {
        let cluster = self.listener.cluster.clone();
        let client_id = self.session.client_id().clone();
        let epoch = self.epoch;
        self.requests.push(async move {
            ConnectionResponse::SubscriptionsRevoked(cluster.sessions().unsubscribe(&client_id, epoch, filters).await)
        });
    }

    /// Passes an authorized message to the session. If the session's queue is full, a message of a shared subscription
    /// is first offered to another member.
    #[inline]
    pub(super) fn send_delivery(&mut self, mut delivery: Delivery, now: BootTime) {
        // Tenants can be switched on while the client is connected. One that has no backlog is spared the check.
        if self.session.queued() > 0 && self.listener.cluster.has_tenants() {
            self.session.divide_queue_among_tenants();
        }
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

    /// Returns whether one of the session's subscriptions matches the topic.
    pub(super) fn is_subscribed(&self, topic: &TopicName) -> bool {
        self.listener.cluster.replica().routes().is_subscribed(self.session.client_id(), topic)
    }

    /// Returns whether the client may get an event about this client id. That is empty for an event about no client.
    pub(super) fn may_see_events_of(&self, client_id: &str) -> bool {
        let tenant = self.listener.cluster.tenant_of(client_id);
        match self.session.tenant() {
            Some(own) => tenant == Some(own.name()),
            None => tenant.is_none_or(|name| self.authorization.may_see_tenant(name)),
        }
    }

    /// Returns the limits for the subscriptions that the client's current permissions allow.
    pub(super) fn subscription_limits(&self) -> SubscriptionLimits {
        SubscriptionLimits {
            is_checked_for_tenants: self.authorization.knows_tenants,
            ..self.listener.subscription_limits
        }
    }

    /// Acknowledges a publish with `code`. Does nothing for QoS 0, which has no token.
    pub(super) fn acknowledge(&mut self, token: Option<PublishToken>, code: ReasonCode) {
        if let Some(token) = token {
            self.session.acknowledge_publish(token, code);
        }
    }

    /// Like [`Self::acknowledge`] with an error code. MQTT 5 clients and the event of an MQTT 3 client get the `cause`.
    pub(super) fn refuse_publish(&mut self, token: Option<PublishToken>, code: ReasonCode, cause: ByteString) {
        if let Some(token) = token {
            self.session.refuse_publish(token, code, cause);
        }
    }

    /// Returns whether every login with this client's username gets its client id.
    pub(super) fn is_named_after_user(&self) -> bool {
        let client_id = self.session.client_id();
        let own_id = self.session.tenant().and_then(|tenant| tenant.own_name(client_id)).unwrap_or(client_id);
        self.listener.has_client_ids_from_usernames && self.session.username().is_some_and(|name| **name == *own_id)
    }

    pub(super) fn presence_group_candidate(&self) -> PresenceGroupCandidate<'_> {
        PresenceGroupCandidate {
            client_id: self.session.client_id(),
            username: self.session.username().map(|name| &**name),
            registered: self.authorization.is_registered(),
        }
    }

    /// Counts a message that the session has dropped instead of sending it.
    pub(super) fn count_session_drop(&mut self, reason: DropReason) {
        let has_max_messages = self.session.queued() >= self.listener.session_config.max_queued_messages;
        self.count_drop(cause_of_session_drop(reason, has_max_messages));
    }

    /// Counts a dropped message in the metrics. It is charged to the client by the next [`Self::charge_drops`].
    pub(super) fn count_drop(&mut self, cause: DropCause) {
        if let Some(counter) = cause.counter(&self.listener.meters.dropped) {
            counter.increment(1);
        }
        self.accounting.add_drop(&self.listener.monitoring, self.session.client_id(), cause);
    }

    /// Charges the drops that were counted since the last call to the client.
    pub(super) fn charge_drops(&mut self) {
        self.accounting.charge_drops(&self.listener.monitoring, self.session.client_id());
    }

    /// Charges the messages that did not fit into the mailbox. The router has counted them in the metrics.
    pub(super) fn charge_mailbox_drops(&self) {
        if let Some((count, limit)) = self.mailbox.take_drops() {
            let drops = &self.listener.monitoring.accounting.drops;
            drops.charge(self.session.client_id(), DropCause::MailboxFull(limit), count.into());
        }
    }

    /// Counts publishes that are discarded because their connection ends before they could be routed.
    pub(super) fn count_discarded_publishes(&self, count: usize) {
        if count > 0 {
            let client_id = self.session.client_id();
            tracing::info!(%client_id, count, "discarding held publishes of a connection that has ended");
            self.listener.meters.dropped.publisher_closed.increment(count as u64);
        }
    }

    /// Adds the traffic since the last call to the counters of the node, the connection, the client and its presence
    /// groups.
    #[inline]
    pub(super) fn flush_counters(&mut self, framed: &mut FramedTransport) {
        let monitoring = &self.listener.monitoring;
        if monitoring.presence_groups.meters.has_groups() {
            let candidate = PresenceGroupCandidate {
                client_id: self.session.client_id(),
                username: self.session.username().map(|name| &**name),
                registered: self.authorization.is_registered(),
            };
            self.accounting.count_for_presence_groups(&self.listener, candidate, framed.uncounted_traffic());
        }
        if self.has_claimed() {
            framed.uncounted_traffic().add_to(&monitoring.accounting, self.session.client_id());
        }
        framed.flush_traffic_counters(&self.mailbox.traffic);
        self.charge_drops();
    }

    /// Reports the length of the session's queue to the node's gauge and to the mailbox.
    pub(super) fn report_queue_len(&mut self, queued: usize) {
        if let Some(change) = self.accounting.update_queue_len(queued as u32) {
            self.listener.meters.queued.increment(change);
            let limits = &self.listener.session_config;
            let by_count = 100 * queued / limits.max_queued_messages.max(1);
            let by_size = 100 * self.session.queued_bytes() / limits.max_queued_bytes.max(1);
            self.mailbox.set_session_queue_len(queued as u32, by_count.max(by_size).min(100) as u8);
        }
    }

    /// Counts a refusal by a quota of `tenant`, and returns the reason string for any limit.
    pub(super) fn report_refusal(&self, tenant: Option<&str>, limit: ReachedLimit) -> ByteString {
        let ReachedLimit::Tenant(quota) = limit else { return limit.to_string().into() };
        let tenant = tenant.unwrap_or_default();
        self.listener.router.count_quota_refusal(tenant, quota);
        describe_refusal(tenant, quota).into()
    }
}

/// Returns the full name of a topic on which the server sends something to one client.
pub(super) fn in_tenant(tenant: Option<&Tenant>, topic: TopicNameBuf) -> TopicNameBuf {
    match tenant {
        Some(tenant) => TopicNameBuf::from_validated(tenant.full_name(&topic)),
        None => topic,
    }
}
