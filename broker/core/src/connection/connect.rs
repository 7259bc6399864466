//! Connection setup from CONNECT to CONNACK: authenticates and authorizes the client, then claims its session.
//!
//! Re-authentication and reauthorization after a registry change are also here.

use bytestring::ByteString;
use futures_util::FutureExt as _;
use rollcall_access::{AccessRequest, EnhancedAuthStep, Proof, Refusal};
use rollcall_cluster::{ClaimOutcome, ClusterError, InboxReader, InboxState, NotReadyReason};
use rollcall_proto::ids::Seq;
use rollcall_proto::message::Message;
use rollcall_proto::packet::{Connect, Packet, PacketId, QoS, Will};
use rollcall_proto::reason::{DisconnectReason, ReasonCode};
use rollcall_proto::schema::roster::{self, Claim};
use rollcall_proto::session::ConnectRequest;
use rollcall_proto::time::BootTime;
use rollcall_state::message::to_body;
use rollcall_state::roster::level::ORDERED_CONNECTS;
use rollcall_state::routes::is_events_filter;
use rollcall_util::clock::boottime;
use tokio::time::{Instant, timeout};

use super::authorization::{EnhancedAuthentication, LostSubscriptions};
use super::events::EventCursor;
use super::inbox::InboxCursor;
use super::requests::ConnectionResponse;
use super::{ClientHandle, Connection, ListenerContext, span};

impl Connection {
    /// Adds a received packet to the client's packet recordings. For a CONNECT, first looks up whether the client is
    /// being recorded.
    pub(super) fn record_received(&mut self, packet: &Packet) {
        let recorder = &mut self.framed.recorder;
        let Packet::Connect(connect) = packet else { return recorder.record_received(packet) };
        recorder.refresh(&self.listener.router.recordings, &connect.client_id);
        if self.listener.access.is_secret_username(connect.username.as_deref()) {
            recorder.record_received(&Packet::Connect(Box::new(Connect { username: None, ..Connect::clone(connect) })));
        } else {
            recorder.record_received(packet);
        }
    }

    /// Looks up the recordings of this client again, because its client id has changed or a recording has started.
    pub(super) fn refresh_recordings(&mut self) {
        self.framed.recorder.refresh(&self.listener.router.recordings, self.session.client_id());
    }

    /// Starts to handle a valid CONNECT: authenticates it now, waits until the node is ready, or refuses it.
    pub(super) fn handle_connect(&mut self, request: Box<ConnectRequest>) {
        span::record_client_id(&request.client_id);
        if let Some(state) = &mut self.connect_state {
            state.connect_received_at = Some(Instant::now());
            if !state.handshake_permit.protect() {
                return self.session.give_way();
            }
        }
        self.begin_attempt(&request);
        if !self.continue_attempt() {
            return;
        }
        // A node that lags behind may have outdated credentials and rules.
        match self.listener.cluster.readiness() {
            Ok(()) => self.authenticate(request),
            // Wait instead of refusing: many clients give up permanently after a refusal, but retry after a timeout.
            Err(cause) if self.listener.cluster.should_client_wait(&cause) => {
                let cluster = self.listener.cluster.clone();
                self.requests.push(async move {
                    cluster.wait_until_ready().await;
                    ConnectionResponse::ReadinessWaitEnded(request)
                });
            }
            Err(cause) => self.refuse_not_ready(cause),
        }
    }

    /// Continues a CONNECT that has waited for the node to become ready.
    pub(super) fn on_readiness_wait_ended(&mut self, request: Box<ConnectRequest>) {
        if !self.continue_attempt() {
            return;
        }
        // Below this level, the roster cannot tell whether a client that has sent its packets and left is back elsewhere.
        let may_be_outdated = self.pending_connect().is_some_and(|pending| pending.has_stream_ended)
            && self.listener.cluster.roster().level() < ORDERED_CONNECTS;
        match self.listener.cluster.readiness() {
            Ok(()) if !may_be_outdated => self.authenticate(request),
            Err(cause) if !self.listener.cluster.should_client_wait(&cause) => self.refuse_not_ready(cause),
            Ok(()) | Err(_) => self.session.handle_closed(),
        }
    }

    fn authenticate(&mut self, mut request: Box<ConnectRequest>) {
        if !self.listener.quotas.try_admit_connection(boottime()) {
            return self.refuse(Refusal::ConnectRateExceeded);
        }
        if self.listener.access.is_secret_username(request.username.as_deref()) {
            self.session.set_username(None);
        }
        if let Some(detector) = &self.listener.loop_detector
            && let Some((name, value)) = detector.connack_property(&request)
        {
            self.session.add_connack_property(name, value);
        }
        if let Some(authentication) = request.authentication.take() {
            let enhanced = Box::new(EnhancedAuthentication { request: Some(request), exchange: None });
            let client_id = self.session.client_id();
            let source = self.peername.ip();
            let step = self.listener.access.begin_enhanced_auth(
                &authentication.method,
                &authentication.data,
                client_id,
                source,
            );
            return self.on_authentication_step(enhanced, step);
        }
        let listener = self.listener.clone();
        let source = self.peername.ip();
        let certificate = self.authorization.certificate();
        let host = self.connect_state.as_mut().and_then(|connect_state| connect_state.host.take());
        self.requests.push(async move {
            // Without a route lease this node may not know a user that was just added. The client would be admitted as
            // anonymous, and then disconnected once the node has caught up.
            let lease =
                timeout(listener.cluster.config().claim_timeout, listener.cluster.leases().wait_for_route_lease())
                    .await;
            let proof = match lease {
                Ok(()) => listener.access.authenticate(&request, certificate.as_deref(), host.as_deref(), source).await,
                Err(_) => Err(Refusal::Busy),
            };
            ConnectionResponse::Authenticated(request, proof)
        });
    }

    pub(super) fn on_authenticated(&mut self, mut request: Box<ConnectRequest>, proof: Result<Proof, Refusal>) {
        let admitted = proof.and_then(|proof| {
            let access = &self.listener.access;
            let replaces_client_id = access.client_id_from_username || proof.client_id.is_some();
            let admitted = self.authorization.admit(proof, &mut request, &mut self.session, access, self.peername.ip());
            if replaces_client_id {
                span::record_client_id(&request.client_id);
            }
            admitted
        });
        match admitted {
            Ok(()) if self.authorization.has_external_authorizer() => self.authorize_will_externally(request),
            Ok(()) => self.claim(*request),
            Err(refusal) => self.refuse_connect(&request, refusal),
        }
    }

    /// Refuses a CONNECT, and records the denial if its will is the reason.
    pub(super) fn refuse_connect(&mut self, request: &ConnectRequest, refusal: Refusal) {
        self.refuse(refusal);
        if let Some(will) = request.will.as_ref().filter(|_| refusal == Refusal::WillNotAuthorized) {
            self.record_denial(AccessRequest::to_publish_will(will));
        }
    }

    /// Asks the cluster for ownership of the client's session.
    pub(super) fn claim(&mut self, request: ConnectRequest) {
        if !self.continue_attempt() {
            return;
        }
        let Some(pending) = self.pending_connect_mut() else { return };
        pending.is_claiming = true;
        let attempt = pending.attempt.clone();
        if request.username.is_some() && !self.authorization.is_proven() {
            self.mailbox.mark_username_unproven();
        }
        // Clients with a keep alive are not probed, because that would wake a sleeping device.
        if request.keep_alive_secs == 0 && !self.listener.tcp_keepalive.is_zero() {
            self.framed.enable_tcp_keepalive(self.listener.tcp_keepalive);
        }
        self.service_period = Some(self.listener.cluster.leases().start_service_period());
        let inherited = self.inherited_subscriptions(&request);
        let automatic = self.automatic_subscriptions(&request);
        let will = request.will.as_ref().map(|will| to_roster_will(will, request.client_id.clone()));
        let claim = Claim {
            client_id: request.client_id.to_string(),
            connection: self.connection_number,
            protocol_level: request.version.level().into(),
            clean_start: request.clean_start,
            keep_alive_secs: request.keep_alive_secs.into(),
            session_expiry_secs: request.session_expiry_secs,
            username: request.username.map(|name| name.to_string()),
            peername: self.peername.to_string(),
            sockname: self.sockname(),
            will,
            registered: self.authorization.is_registered(),
            max_sessions: self.listener.access.max_sessions_per_client,
            device: self.authorization.device().is_some(),
            assigned_id: request.client_id_assigned,
            ..Claim::default()
        };
        let claiming = self.listener.cluster.claim_for_attempt(claim, attempt);
        if inherited.is_none() && automatic.is_none() {
            return self.requests.push(claiming.map(ConnectionResponse::Claimed));
        }
        let mut claiming = claiming.boxed();
        if let Some(inherited) = inherited {
            claiming = inherited.authorize_after_claim(claiming).boxed();
        }
        if let Some(automatic) = automatic {
            claiming = automatic.subscribe_after_claim(claiming).boxed();
        }
        self.requests.push(claiming.map(ConnectionResponse::Claimed));
    }

    pub(super) fn on_claim_response(&mut self, claimed: Result<ClaimOutcome, ClusterError>) {
        match claimed {
            Ok(ClaimOutcome::Granted { epoch, session_present, inbox }) => {
                self.epoch = epoch;
                if !self.continue_attempt() {
                    return;
                }
                if self.framed.recorder.is_off() {
                    // Authentication may have changed the client id from the one in the CONNECT.
                    self.refresh_recordings();
                }
                self.open_session(session_present, inbox.map(|reader| *reader));
                self.confirm_authorization();
                if session_present {
                    self.drop_inherited_live_messages();
                }
                self.finish_device_connect();
                self.process_mailbox();
                let meters = &self.listener.meters;
                meters.connected.increment(1);
                let sessions = if session_present { &meters.session_resumed } else { &meters.session_created };
                sessions.increment(1);
            }
            Ok(ClaimOutcome::Refused(reason)) => {
                let reason = DisconnectReason::from(reason);
                if reason == DisconnectReason::TakenOver {
                    let publishes = self.framed.peek_packets().filter(|packet| matches!(packet, Packet::Publish(_)));
                    self.count_discarded_publishes(publishes.count());
                }
                let code = match reason {
                    DisconnectReason::TooManyConnections => ReasonCode::QuotaExceeded,
                    DisconnectReason::NotAuthorized => ReasonCode::NotAuthorized,
                    _ => ReasonCode::ServerUnavailable,
                };
                self.session.refuse_connection(reason, code, None);
            }
            Err(error) => {
                tracing::debug!(%error, "refused connection: failed to claim session");
                let code = match error {
                    ClusterError::DiskFull => ReasonCode::QuotaExceeded,
                    _ => ReasonCode::ServerUnavailable,
                };
                self.session.refuse_connection(DisconnectReason::ServerInternalError, code, None);
            }
        }
        if let Some(at) = self.connect_state.as_mut().and_then(|state| state.connect_received_at.take()) {
            self.listener.meters.connect_seconds.record(at.elapsed());
        }
        if self.session.is_online() {
            self.connect_state = None;
        }
    }

    /// Brings the session online, which queues the CONNACK, and attaches the inbox of a persistent session.
    fn open_session(&mut self, session_present: bool, inbox: Option<InboxReader>) {
        let Some(reader) = inbox else { return self.session.accept_connection(session_present, boottime()) };
        if session_present {
            self.resume_events(reader.state());
            self.resume_system_topics();
        }
        let awaiting_pubrel: Vec<PacketId> =
            reader.state().inbound_qos2_ids.iter().copied().filter_map(PacketId::new).collect();
        self.session.accept_connection_with_inbox(session_present, awaiting_pubrel, boottime());
        self.inbox = Some(Box::new(InboxCursor::new(reader, &self.listener.cluster.config().inbox_limits)));
        if session_present {
            self.sync_group_memberships();
        }
    }

    /// Restores a resumed session's subscriptions to events. Above QoS 0 they continue at the stored position, and at
    /// QoS 0 with the next event.
    fn resume_events(&mut self, inbox: &InboxState) {
        let feed = self.listener.cluster.events();
        let last = feed.last();
        let roster = self.listener.cluster.roster();
        let Some(session) = roster.session(self.session.client_id()) else { return };
        let mut oldest = last;
        for (filter, options) in session.subscriptions.iter().filter(|(filter, _)| is_events_filter(filter)) {
            let qos = QoS::from_bits(options.qos as u8).unwrap_or_default();
            let id = (options.subscription_id > 0).then_some(options.subscription_id);
            let since = if qos == QoS::AtMostOnce { last } else { Seq(options.events_after_seq) };
            oldest = oldest.min(since);
            EventCursor::get_or_insert(&mut self.events, feed).subscribe(filter, qos, id, since);
        }
        let sent = if inbox.unclean { last } else { Seq(inbox.events_sent_up_to) };
        let position = inbox.events_acked_up_to.unwrap_or(oldest.0).max(oldest.0);
        EventCursor::get_or_insert(&mut self.events, feed).resume(Seq(position), sent);
    }

    /// Disconnects the client if it lost its access while the claim was in progress.
    fn confirm_authorization(&mut self) {
        let access = &self.listener.access;
        let cluster = &self.listener.cluster;
        let source = self.peername.ip();
        if self.authorization.has_account_changed(&self.session, access) {
            return self.reauthorize();
        }
        if let Err(refusal) = self.authorization.recheck_after_claim(&mut self.session, access, cluster, source) {
            self.session.disconnect(refusal.disconnect_reason(), None);
        }
    }

    /// Unsubscribes the session from filters that it is no longer authorized for.
    pub(super) fn revoke_subscriptions(&mut self, filters: Vec<String>) {
        let cluster = self.listener.cluster.clone();
        let client_id = self.session.client_id().clone();
        let epoch = self.epoch;
        self.requests.push(async move {
            ConnectionResponse::SubscriptionsRevoked(cluster.unsubscribe(&client_id, epoch, filters).await)
        });
    }

    /// Sends the authenticator's initial message, if any, and notifies the dialect that a device has connected.
    fn finish_device_connect(&mut self) {
        if let Some((topic, payload)) = self.authorization.take_initial_message() {
            // A device may have an inbox, and then only the inbox may assign packet ids, so it gets QoS 0.
            let qos = if self.authorization.device().is_some() { QoS::AtMostOnce } else { QoS::AtLeastOnce };
            self.send_direct(ByteString::from_static(topic), payload, qos);
        }
        if let Some(device) = self.authorization.device()
            && let Some(dialect) = &self.listener.dialect
        {
            dialect.on_device_connected(&**device);
        }
    }

    /// Handles the data of an AUTH packet. `is_reauthentication` is set when an online client starts a new exchange.
    pub(super) fn continue_authentication(&mut self, data: &[u8], is_reauthentication: bool) {
        let mut enhanced = self.authorization.take_enhanced_authentication();
        let access = &self.listener.access;
        let source = self.peername.ip();
        let step = match (enhanced.exchange.take(), self.session.authentication_method()) {
            (Some(exchange), _) if !is_reauthentication => access.finish_enhanced_auth(*exchange, data, source),
            (_, Some(method)) => access.begin_enhanced_auth(method, data, self.session.client_id(), source),
            (_, None) => Err(Refusal::UnsupportedMethod),
        };
        self.on_authentication_step(enhanced, step);
    }

    pub(super) fn on_token_verified(
        &mut self,
        enhanced: Box<EnhancedAuthentication>,
        proof: Result<Box<Proof>, Refusal>,
    ) {
        self.on_authentication_step(enhanced, proof.map(|proof| EnhancedAuthStep::Authenticated(proof, None)));
    }

    fn on_authentication_step(
        &mut self,
        mut enhanced: Box<EnhancedAuthentication>,
        step: Result<EnhancedAuthStep, Refusal>,
    ) {
        match step {
            Ok(EnhancedAuthStep::Challenge(exchange, data)) => {
                enhanced.exchange = Some(exchange);
                self.authorization.set_enhanced_authentication(enhanced);
                self.session.send_challenge(data);
            }
            Ok(EnhancedAuthStep::Verifying(verifying)) => {
                self.requests
                    .push(verifying.map(|proof| ConnectionResponse::TokenVerified(enhanced, proof.map(Box::new))));
            }
            Ok(EnhancedAuthStep::Authenticated(proof, final_data)) => match enhanced.request {
                Some(request) => {
                    self.session.complete_authentication(final_data);
                    self.on_authenticated(request, Ok(*proof));
                }
                // An online client may re-authenticate only as the same user.
                None if self.authorization.is_same_user(&proof) => {
                    self.authorization.set_proof(*proof);
                    self.session.complete_authentication(final_data);
                    self.reauthorize();
                }
                None => self.session.disconnect(DisconnectReason::NotAuthenticated, None),
            },
            Err(refusal) if enhanced.request.is_some() => self.refuse(refusal),
            Err(refusal) => self.session.disconnect(refusal.disconnect_reason(), None),
        }
    }

    /// Checks the client's access again after a registry change. Disconnects it if it may no longer be connected, or
    /// has a subscription that is no longer allowed.
    pub(super) fn reauthorize(&mut self) {
        // The attributes of a registered client also select its presence groups.
        self.group_membership = None;
        self.groups.iter().for_each(|groups| groups.report_permissions_changed());
        if let Some(dialect) = self.listener.dialect.clone() {
            dialect.on_registry_changed(ClientHandle(self));
        }
        let ListenerContext { access, cluster, .. } = &*self.listener;
        match self.authorization.refresh(&mut self.session, access, cluster, self.peername.ip()) {
            Ok(LostSubscriptions::None) => {}
            Ok(LostSubscriptions::Delegated(filters)) => self.revoke_subscriptions(filters),
            Ok(LostSubscriptions::Own { filter, qos }) => {
                self.disconnect_unauthorized(Refusal::NotAuthorized);
                self.record_denial(AccessRequest::Subscribe { filter: &filter, qos });
            }
            Err(refusal) => self.disconnect_unauthorized(refusal),
        }
    }

    fn disconnect_unauthorized(&mut self, refusal: Refusal) {
        let client_id = self.session.client_id();
        tracing::info!(%client_id, %refusal, "disconnecting client that is no longer authorized");
        self.authorization.set_refusal(refusal);
        self.session.disconnect(refusal.disconnect_reason(), None);
    }

    /// Refuses the CONNECT for an authentication or authorization failure.
    pub(super) fn refuse(&mut self, refusal: Refusal) {
        // Without a route lease this node's registry may be outdated, so report "unavailable": another node may admit
        // the client.
        if !self.listener.cluster.leases().may_route() {
            return self.refuse_not_ready(NotReadyReason::CatchingUp);
        }
        tracing::debug!(%refusal, "refused connection");
        self.authorization.set_refusal(refusal);
        self.session.refuse_connection(refusal.disconnect_reason(), refusal.connack_reason_code(), None);
    }

    fn refuse_not_ready(&mut self, cause: NotReadyReason) {
        let reason = match cause {
            NotReadyReason::Draining => DisconnectReason::GoAway,
            NotReadyReason::Joining
            | NotReadyReason::CatchingUp
            | NotReadyReason::Fenced
            | NotReadyReason::DiskStalled
            | NotReadyReason::Failed(_) => DisconnectReason::ServerInternalError,
        };
        self.session.refuse_connection(reason, ReasonCode::ServerUnavailable, None);
    }
}

/// Converts a will to its form in the roster. The delay and expiry remain durations, because only the roster knows when
/// they start.
fn to_roster_will(will: &Will, client_id: ByteString) -> roster::SessionWill {
    let message = Message { expires_at: None, ..Message::from_will(will, client_id, BootTime::default()) };
    roster::SessionWill {
        message: to_body(&message),
        retain: will.retain,
        delay_secs: will.properties.delay_interval.unwrap_or(0),
        expires_in_ms: will.properties.message_expiry.map(|seconds| u64::from(seconds) * 1000),
    }
}
