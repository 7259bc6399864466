//! Connection setup from CONNECT to CONNACK: authenticates and authorizes the client, then claims its session.
//!
//! Re-authentication is also here.

use std::future::ready;
use std::time::Duration;

use bytes::Bytes;
use bytestring::ByteString;
use futures_util::FutureExt as _;
use rollcall_access::TenantError;
use rollcall_access::{AccessRequest, EnhancedAuthStep, LoginError, NameProof, Proof, Refusal, VerifiedLogin};
use rollcall_cluster::ReachedLimit;
use rollcall_cluster::{ClaimOutcome, ClusterError, GrantedInbox, InboxGrant, InboxReader, NotReadyReason};
use rollcall_proto::client_id::{ClientId, ClientIdBuf};
use rollcall_proto::message::Message;
use rollcall_proto::packet::{Connect, Packet, PacketId, QoS, Will};
use rollcall_proto::reason::{DisconnectReason, ReasonCode};
use rollcall_proto::session::{ConnectRequest, SessionClose};
use rollcall_proto::tenant::Tenant;
use rollcall_proto::time::BootTime;
use rollcall_proto::topic::TopicNameBuf;
use rollcall_schema::ids::Seq;
use rollcall_schema::roster::{self, Claim};
use rollcall_state::message::to_body;
use rollcall_util::clock::boottime;
use tokio::time::{Instant, timeout};

use super::attempt::PendingConnect;
use super::authorization::TenantLogin;
use super::authorization::{EnhancedAuthentication, rename_session};
use super::client_handle::automatic_subscriptions;
use super::deliver::InboxWait;
use super::denial::record_denial;
use super::inbox::InboxCursor;
use super::inherited::{drop_inherited_live_messages, inherited_subscriptions};
use super::queue_filters::record_inherited_queue_filters;
use super::reauthorization::{confirm_authorization, reauthorize};
use super::requests::{ConnectionResponse, PendingRequests, ResponseFuture};
use super::subscribe::resume_events;
use super::system::resume_system_topics;
use super::{Connection, span};
use crate::router::mailbox::CloseRequest;

/// How often a connection whose inbox is not open checks whether it is ending. Its remaining input may take longer than this, so
/// none is discarded.
const INBOX_CHECK_INTERVAL: Duration = Duration::from_millis(500);

impl Connection {
    pub(super) fn pending_connect(&self) -> Option<&PendingConnect> {
        self.connect_state.as_ref()?.pending.as_ref()
    }

    pub(super) fn pending_connect_mut(&mut self) -> Option<&mut PendingConnect> {
        self.connect_state.as_mut()?.pending.as_mut()
    }

    /// Returns whether the transport is read only to see whether the stream ends.
    pub(super) fn may_read_ahead(&self) -> bool {
        self.client.session.is_claiming()
            && self.pending_connect().is_some_and(|pending| pending.may_read_ahead(&self.framed))
    }

    /// Reads what has arrived behind the CONNECT, and closes the session if the client has given up. Returns whether the
    /// attempt goes on.
    pub(super) fn continue_attempt(&mut self) -> bool {
        if let Some(pending) = self.connect_state.as_mut().and_then(|state| state.pending.as_mut()) {
            if self.client.session.is_claiming() {
                pending.read_ahead(&mut self.framed);
            }
            if pending.is_over() {
                self.client.session.handle_closed();
            }
        }
        !self.client.session.is_closed()
    }

    /// Stops the work for a CONNECT whose connection is closing, such as its wait for a password hash.
    pub(super) fn cancel_attempt(&mut self) {
        let Some(pending) = self.pending_connect() else { return };
        pending.attempt.abandon();
        if !pending.is_claiming {
            self.client.requests = PendingRequests::default();
        }
    }

    /// Adds a received packet to the client's packet recordings. For a CONNECT, first looks up whether the client is
    /// being recorded.
    pub(super) fn record_received(&mut self, packet: &Packet) {
        let recorder = &mut self.framed.recorder;
        let Packet::Connect(connect) = packet else { return recorder.record_received(packet) };
        recorder.refresh(&self.client.listener.monitoring.recordings, ClientId::from_validated(&connect.client_id));
        if self.client.listener.access.is_secret_username(connect.username.as_deref()) {
            recorder.record_received(&Packet::Connect(Box::new(Connect { username: None, ..Connect::clone(connect) })));
        } else {
            recorder.record_received(packet);
        }
    }

    /// Looks up the recordings of this client again, because its client id has changed or a recording has started.
    pub(super) fn refresh_recordings(&mut self) {
        self.framed.recorder.refresh(&self.client.listener.monitoring.recordings, self.client.session.client_id());
    }

    /// Starts to handle a valid CONNECT: authenticates it now, waits until the node is ready, or refuses it.
    pub(super) fn handle_connect(&mut self, request: Box<ConnectRequest>) {
        self.use_claimed_names(&request);
        span::record_client_id(self.client.session.client_id());
        if let Some(state) = &mut self.connect_state {
            state.connect_received_at = Some(Instant::now());
            if !state.handshake_permit.protect() {
                return self.client.session.handle_evicted();
            }
            state.pending = Some(PendingConnect::new(&request, &self.framed));
        }
        if !self.continue_attempt() {
            return;
        }
        // A node that lags behind may have outdated credentials and rules.
        match self.client.listener.cluster.lifecycle().readiness() {
            Ok(()) => self.authenticate(request),
            // Wait instead of refusing: many clients give up permanently after a refusal, but retry after a timeout.
            Err(cause) if self.client.listener.cluster.lifecycle().should_client_wait(&cause) => {
                let cluster = self.client.listener.cluster.clone();
                self.client.requests.push(async move {
                    cluster.lifecycle().wait_until_ready().await;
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
        match self.client.listener.cluster.lifecycle().readiness() {
            Ok(()) => self.authenticate(request),
            Err(cause) if !self.client.listener.cluster.lifecycle().should_client_wait(&cause) => {
                self.refuse_not_ready(cause)
            }
            Err(_) => self.client.session.handle_closed(),
        }
    }

    /// Names the session as the client asks, so that a refusal is reported under the client id that it would have had.
    fn use_claimed_names(&mut self, request: &ConnectRequest) {
        let certificate = self.client.authorization.certificate();
        let source = self.client.peername.ip();
        let claimed = self.client.listener.access.claimed_identity(request, certificate.as_deref(), source);
        rename_session(
            &mut self.client.session,
            ClientId::from_validated(claimed.client_id()),
            claimed.displayed_username(),
        );
    }

    fn authenticate(&mut self, mut request: Box<ConnectRequest>) {
        if let Some(reservation) = self.connect_state.as_mut().and_then(|state| state.reservation.take()) {
            reservation.consume();
        } else if !self.client.listener.quotas.try_admit_connection(boottime()) {
            return self.refuse(Refusal::ConnectRateExceeded);
        }
        if let Some(detector) = &self.client.listener.loop_detector
            && let Some((name, value)) = detector.connack_property(&request)
        {
            self.client.session.add_connack_property(name, value);
        }
        if let Some(authentication) = request.authentication.take() {
            let source = self.client.peername.ip();
            let step = self.client.listener.access.begin_enhanced_auth(
                &authentication.method,
                &authentication.data,
                &request.client_id,
                source,
            );
            let enhanced = Box::new(EnhancedAuthentication { request: Some(request), exchange: None });
            return self.on_authentication_step(enhanced, step);
        }
        let listener = self.client.listener.clone();
        let source = self.client.peername.ip();
        let certificate = self.client.authorization.certificate();
        let host = self.connect_state.as_mut().and_then(|connect_state| connect_state.host.take());
        self.client.requests.push(async move {
            // Without a route lease this node may not know a user that was just added. The client would be admitted as
            // anonymous, and then disconnected once the node has caught up.
            let lease =
                timeout(listener.cluster.config().claim_timeout, listener.cluster.leases().wait_for_route_lease())
                    .await;
            let login = match lease {
                Ok(()) => listener.access.authenticate(&request, certificate.as_deref(), host.as_deref(), source).await,
                Err(_) => Err(Refusal::Busy.into()),
            };
            ConnectionResponse::Authenticated(request, login)
        });
    }

    pub(super) fn on_authenticated(
        &mut self,
        mut request: Box<ConnectRequest>,
        login: Result<VerifiedLogin, LoginError>,
    ) {
        let access = &self.client.listener.access;
        let certificate = self.client.authorization.certificate();
        let claimed = access.claimed_identity(&request, certificate.as_deref(), self.client.peername.ip());
        let login = match login.and_then(|login| TenantLogin::resolve(login, claimed, access)) {
            Ok(login) => login,
            Err(error) => return self.refuse(error),
        };
        if login.is_first_of_tenants(&self.client.listener.cluster) {
            let cluster = self.client.listener.cluster.clone();
            let enabling =
                async move { ConnectionResponse::Authenticated(request, login.enable_tenants(&cluster).await) };
            return self.client.requests.push(enabling);
        }
        let claimed_client_id = self.client.session.client_id().clone();
        let is_name_only_trusted = login.is_name_only_trusted();
        let admitted = self.client.authorization.admit(
            login,
            &mut request,
            &mut self.client.session,
            access,
            self.client.peername.ip(),
        );
        if *self.client.session.client_id() != claimed_client_id {
            span::record_client_id(self.client.session.client_id());
        }
        let name_proof = match admitted {
            Ok(name_proof) => name_proof,
            Err(error) => return self.refuse_connect(&request, error),
        };
        if let Some(pending) = self.pending_connect_mut() {
            pending.name_proof = name_proof;
            pending.is_name_only_trusted = is_name_only_trusted;
        }
        if self.client.authorization.has_external_authorizer() {
            self.authorize_will_externally(request);
        } else {
            self.claim(*request);
        }
    }

    /// Refuses a CONNECT, and records the denial if its will is the reason.
    pub(super) fn refuse_connect(&mut self, request: &ConnectRequest, error: LoginError) {
        let refusal = error.refusal();
        self.refuse(error);
        if let Some(will) = request.will.as_ref().filter(|_| refusal == Refusal::WillNotAuthorized) {
            record_denial(&mut self.client, AccessRequest::to_publish_will(will));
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
        let name_proof = pending.name_proof;
        if request.username.is_some() && !self.client.authorization.is_proven() {
            self.client.mailbox.mark_username_unproven();
        }
        // Clients with a keep alive are not probed, because that would wake a sleeping device.
        if request.keep_alive_secs == 0 && !self.client.listener.tcp_keepalive.is_zero() {
            self.framed.enable_tcp_keepalive(self.client.listener.tcp_keepalive);
            // TCP sends no probes while output is pending, and would retransmit that for a quarter of an hour.
            self.framed.set_stall_timeout(2 * self.client.listener.tcp_keepalive);
        }
        self.service_period = Some(self.client.listener.cluster.leases().start_service_period());
        let inherited = inherited_subscriptions(&self.client, &request);
        let automatic = automatic_subscriptions(&self.client, &request);
        let username = self.client.authorization.proven_username(&self.client.session).unwrap_or_default();
        let will = request.will.as_ref().map(|will| {
            let is_allowed_without_policy = self.allows_will_without_policy(will);
            roster::SessionWill {
                is_allowed_without_policy,
                ..to_roster_will(will, ClientIdBuf::from_validated(request.client_id.clone()), username)
            }
        });
        let claim = Claim {
            client_id: request.client_id.to_string(),
            connection: self.client.connection_number,
            protocol_level: request.version.level().into(),
            clean_start: request.clean_start,
            keep_alive_secs: request.keep_alive_secs.into(),
            session_expiry_secs: request.session_expiry_secs,
            username: request.username.map(|name| name.to_string()),
            peername: self.client.peername.to_string(),
            sockname: self.sockname(),
            will,
            registered: self.client.authorization.is_registered(),
            max_sessions: self.client.listener.access.max_sessions_per_client,
            device: self.client.authorization.device().is_some(),
            assigned_id: request.client_id_assigned,
            has_proved_name: name_proof == NameProof::Proved,
            is_named_without_proof: name_proof == NameProof::MissingForClientId,
            is_checked_for_tenants: self.client.authorization.knows_tenants,
            ..Claim::default()
        };
        if let Some(tenant) = self.client.session.tenant()
            && let Err(limit) = self.client.listener.cluster.charge_connect(tenant, &claim)
        {
            return self.client.requests.push(ready(ConnectionResponse::Claimed(Err(limit.into()))));
        }
        let claiming = self.client.listener.cluster.sessions().claim_for_attempt(claim, attempt);
        if inherited.is_none() && automatic.is_none() {
            return self.client.requests.push(claiming.map(ConnectionResponse::Claimed));
        }
        let mut claiming = claiming.boxed();
        if let Some(inherited) = inherited {
            claiming = inherited.authorize_after_claim(claiming).boxed();
        }
        if let Some(automatic) = automatic {
            claiming = automatic.subscribe_after_claim(claiming).boxed();
        }
        self.client.requests.push(claiming.map(ConnectionResponse::Claimed));
    }

    /// Returns what other nodes need to check the will against new rules, or `None` if they are not to check it.
    fn allows_will_without_policy(&self, will: &Will) -> Option<bool> {
        let listener = &self.client.listener;
        let principal =
            self.client.authorization.principal(&self.client.session, &listener.access, self.client.peername.ip());
        (!principal.is_superuser)
            .then(|| listener.access.allows_without_policy(principal, &will.topic, will.qos, will.retain))
    }

    pub(super) fn on_claim_response(&mut self, claimed: Result<ClaimOutcome, ClusterError>) {
        match claimed {
            Ok(ClaimOutcome::Granted { epoch, session_present, inbox }) => {
                self.client.epoch = epoch;
                if !self.continue_attempt() {
                    return;
                }
                if self.framed.recorder.is_off() || self.client.session.tenant().is_some() {
                    // Authentication may have changed the client id from the one in the CONNECT.
                    self.refresh_recordings();
                }
                self.open_session(session_present, inbox);
                confirm_authorization(&mut self.client, &mut self.deliveries);
                if session_present {
                    drop_inherited_live_messages(&self.client);
                    record_inherited_queue_filters(&self.client);
                }
                self.record_login();
                self.finish_device_connect();
                self.process_mailbox();
                let meters = &self.client.listener.meters;
                meters.connected.increment(1);
                let sessions = if session_present { &meters.session_resumed } else { &meters.session_created };
                sessions.increment(1);
            }
            Ok(ClaimOutcome::Refused(reason)) => {
                let reason = DisconnectReason::from(reason);
                if reason == DisconnectReason::TakenOver {
                    let publishes = self.framed.peek_packets().filter(|packet| matches!(packet, Packet::Publish(_)));
                    self.client.count_discarded_publishes(publishes.count());
                }
                let code = match reason {
                    DisconnectReason::TooManyConnections => ReasonCode::QuotaExceeded,
                    DisconnectReason::NotAuthorized => ReasonCode::NotAuthorized,
                    _ => ReasonCode::ServerUnavailable,
                };
                self.client.session.refuse_connection(reason, code, None);
            }
            Err(ClusterError::Refused(ReachedLimit::Disk)) => {
                let reason = DisconnectReason::ServerInternalError;
                self.client.session.refuse_connection(reason, ReasonCode::QuotaExceeded, None);
            }
            Err(ClusterError::Refused(limit)) => {
                let reason = self.client.report_refusal(self.client.session.tenant().map(Tenant::name), limit);
                self.client.session.refuse_connection_over_quota(reason);
            }
            Err(error) => {
                tracing::debug!(%error, "refused connection: failed to claim session");
                let reason = DisconnectReason::ServerInternalError;
                self.client.session.refuse_connection(reason, ReasonCode::ServerUnavailable, None);
            }
        }
        if let Some(at) = self.connect_state.as_mut().and_then(|state| state.connect_received_at.take()) {
            self.client.listener.meters.connect_seconds.record(at.elapsed());
        }
        if self.client.session.is_online() {
            self.connect_state = None;
        }
    }

    /// Records that the client's user has connected, if the client has proved to be one.
    fn record_login(&self) {
        let is_checked = self.pending_connect().is_some_and(|pending| !pending.is_name_only_trusted);
        if is_checked && let Some(username) = self.client.authorization.proven_username(&self.client.session) {
            self.client.listener.access.directory.record_login(&username);
        }
    }

    /// Brings the session online, which queues the CONNACK, and attaches or opens the inbox of a persistent session.
    fn open_session(&mut self, session_present: bool, inbox: Option<GrantedInbox>) {
        let Some(inbox) = inbox else {
            return self.client.session.accept_connection(session_present, boottime());
        };
        self.client.session.accept_connection_with_inbox(session_present, boottime());
        let last_event = self.client.listener.cluster.events().last();
        // This precedes any SUBSCRIBE of this connection, which would otherwise move the start of these subscriptions.
        if session_present {
            resume_events(&self.client, &mut self.deliveries, last_event);
            resume_system_topics(&self.client, &mut self.deliveries, last_event);
        }
        match inbox {
            GrantedInbox::Open(reader) => self.attach_inbox(*reader, session_present, last_event),
            GrantedInbox::Unopened(grant) => self.open_inbox_after_connack(grant, last_event),
        }
    }

    /// Requests the inbox, and holds deliveries and input until it is open.
    fn open_inbox_after_connack(&mut self, grant: InboxGrant, last_event: Seq) {
        self.deliveries.inbox_wait = Some(InboxWait::HoldsAll);
        let cluster = self.client.listener.cluster.clone();
        let client_id = self.client.session.client_id().clone();
        let deadline = Instant::now() + cluster.config().claim_timeout;
        let opening = async move {
            let opened = cluster.inboxes().open(&client_id, grant).await;
            ConnectionResponse::InboxOpened(opened.map(Box::new), last_event)
        };
        self.wait_for_inbox(opening.boxed(), deadline);
    }

    fn wait_for_inbox(&mut self, mut opening: ResponseFuture, deadline: Instant) {
        self.client.requests.push(async move {
            let opened = timeout(INBOX_CHECK_INTERVAL, &mut opening).await;
            opened.unwrap_or(ConnectionResponse::InboxOverdue(opening, deadline))
        });
    }

    /// Goes on waiting, unless the connection is ending. It does so at the `deadline`, when a CONNECT that had waited for the inbox
    /// would have been refused. The client's next CONNECT does wait, because this connection is not settled.
    pub(super) fn on_inbox_overdue(&mut self, opening: ResponseFuture, deadline: Instant) {
        let has_client_left = self.backlog.end_noticed_at().is_some();
        if !has_client_left && self.client.close_request.is_none() {
            if Instant::now() < deadline {
                return self.wait_for_inbox(opening, deadline);
            }
            tracing::debug!("closing connection: timed out opening inbox");
            // A request instead of a disconnect, so that the input which has arrived is handled first.
            let request =
                CloseRequest { reason: DisconnectReason::ServerInternalError, server_reference: None, released: false };
            self.client.close_request = Some(Box::new(request));
        }
        self.deliveries.inbox_wait = Some(InboxWait::Abandoned);
        // The inbox may still open in time for packets at QoS 2.
        self.client.requests.push(opening);
    }

    /// Starts the deliveries and lets the input pass that have waited for the inbox since the CONNACK.
    pub(super) fn on_inbox_opened(
        &mut self,
        opened: Result<Box<InboxReader>, ClusterError>,
        last_event: Seq,
    ) -> Option<Box<SessionClose>> {
        match opened {
            Ok(reader) => {
                self.deliveries.inbox_wait = None;
                self.attach_inbox(*reader, true, last_event);
                // A client may acknowledge an earlier connection's messages at once, so those are resent before its input.
                self.deliveries.send_stored_messages(&mut self.client, &self.framed);
                self.process_mailbox()
            }
            Err(error) => {
                tracing::debug!(%error, "closing connection: failed to open inbox");
                self.skip_to_disconnect();
                self.client.session.disconnect_after_failure("the queue of the session could not be opened");
                None
            }
        }
    }

    /// `last_event` is the last event before the CONNACK.
    fn attach_inbox(&mut self, reader: InboxReader, session_present: bool, last_event: Seq) {
        if let Some(events) = &mut self.deliveries.events {
            let state = reader.state();
            let sent = if state.unclean { last_event } else { Seq(state.events_sent_up_to) };
            events.resume(Seq(state.events_acked_up_to.unwrap_or(0)), sent);
        }
        self.client
            .session
            .restore_inbound_qos2(reader.state().inbound_qos2_ids.iter().copied().filter_map(PacketId::new));
        for id in reader.state().possibly_completed_qos2_ids.iter().copied().filter_map(PacketId::new) {
            self.client.session.mark_publish_possibly_completed(id);
        }
        self.deliveries.inbox =
            Some(Box::new(InboxCursor::new(reader, &self.client.listener.cluster.config().inbox_limits)));
        if session_present {
            self.deliveries.sync_group_memberships(&self.client);
        }
    }

    /// Sends the authenticator's initial message, if any, and notifies the dialect that a device has connected.
    fn finish_device_connect(&mut self) {
        if let Some((topic, payload)) = self.client.authorization.take_initial_message() {
            // A device may have an inbox, and then only the inbox may assign packet ids, so it gets QoS 0.
            let qos = if self.client.authorization.device().is_some() { QoS::AtMostOnce } else { QoS::AtLeastOnce };
            self.deliveries.send_direct(&mut self.client, TopicNameBuf::from_static(topic), payload, qos);
        }
        if let Some(device) = self.client.authorization.device()
            && let Some(dialect) = &self.client.listener.dialect
        {
            dialect.on_device_connected(&**device);
        }
    }

    /// Handles the data of an AUTH packet. `is_reauthentication` is set when an online client starts a new exchange.
    pub(super) fn continue_authentication(&mut self, data: &[u8], is_reauthentication: bool) {
        let mut enhanced = self.client.authorization.take_enhanced_authentication();
        let access = &self.client.listener.access;
        let source = self.client.peername.ip();
        let step = match (enhanced.exchange.take(), self.client.session.authentication_method()) {
            (Some(exchange), _) if !is_reauthentication => access.finish_enhanced_auth(*exchange, data, source),
            (_, Some(method)) => {
                let session = &self.client.session;
                access.begin_enhanced_auth(method, data, session.own_name(session.client_id()), source)
            }
            (_, None) => Err(Refusal::UnsupportedMethod.into()),
        };
        self.on_authentication_step(enhanced, step);
    }

    pub(super) fn on_token_verified(
        &mut self,
        enhanced: Box<EnhancedAuthentication>,
        proof: Result<Box<Proof>, LoginError>,
    ) {
        self.on_authentication_step(enhanced, proof.map(|proof| EnhancedAuthStep::Authenticated(proof, None)));
    }

    fn on_authentication_step(
        &mut self,
        mut enhanced: Box<EnhancedAuthentication>,
        step: Result<EnhancedAuthStep, LoginError>,
    ) {
        match step {
            Ok(EnhancedAuthStep::Challenge(exchange, data)) => {
                if let Some(request) = &mut enhanced.request {
                    request.username = Some(exchange.username.as_str().into());
                    self.use_claimed_names(request);
                }
                enhanced.exchange = Some(exchange);
                self.client.authorization.set_enhanced_authentication(enhanced);
                self.client.session.send_challenge(data);
            }
            Ok(EnhancedAuthStep::Verifying(verifying)) => {
                self.client
                    .requests
                    .push(verifying.map(|proof| ConnectionResponse::TokenVerified(enhanced, proof.map(Box::new))));
            }
            Ok(EnhancedAuthStep::Authenticated(proof, final_data)) => match enhanced.request {
                Some(request) => {
                    self.client.session.complete_authentication(final_data);
                    let login = self.client.listener.access.enhanced_login(*proof);
                    self.on_authenticated(request, Ok(login));
                }
                // An online client may re-authenticate only as the same user.
                None if self.client.authorization.is_same_user(&proof) => self.on_reauthenticated(*proof, final_data),
                None => self.client.session.disconnect(DisconnectReason::NotAuthenticated, None),
            },
            Err(error) if enhanced.request.is_some() => self.refuse(error),
            Err(error) => self.client.session.disconnect(error.refusal().disconnect_reason(), None),
        }
    }

    /// Adopts the new proof of an online client, unless it is for another tenant.
    fn on_reauthenticated(&mut self, proof: Proof, final_data: Option<Bytes>) {
        let access = &self.client.listener.access;
        let login = access.enhanced_login(proof);
        let certificate = self.client.authorization.certificate();
        let claimed =
            access.identity_of_session(&self.client.session, certificate.as_deref(), self.client.peername.ip());
        if !access.tenant_of(claimed, &login).is_ok_and(|tenant| tenant.as_ref() == self.client.session.tenant()) {
            self.client.authorization.set_refusal(TenantError::Changed.into());
            return self.client.session.disconnect(DisconnectReason::NotAuthorized, None);
        }
        self.client.authorization.set_proof(login.proof);
        self.client.session.complete_authentication(final_data);
        reauthorize(&mut self.client, &mut self.deliveries);
    }

    /// Refuses the CONNECT for an authentication or authorization failure.
    pub(super) fn refuse(&mut self, error: impl Into<LoginError>) {
        // Without a route lease this node's registry may be outdated, so report "unavailable": another node may admit
        // the client.
        if !self.client.listener.cluster.leases().may_route() {
            return self.refuse_not_ready(NotReadyReason::CatchingUp);
        }
        let error = error.into();
        tracing::debug!(%error, "refused connection");
        let (reason, code) = error.reason_and_code();
        self.client.authorization.set_refusal(error);
        self.client.session.refuse_connection(reason, code, None);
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
        self.client.session.refuse_connection(reason, ReasonCode::ServerUnavailable, None);
    }

    /// Authorizes the will of the CONNECT, if it has one, and then claims the session.
    pub(super) fn authorize_will_externally(&mut self, request: Box<ConnectRequest>) {
        let Some(will) = request.will.clone() else { return self.claim(*request) };
        let check = self.client.authorization.decide(AccessRequest::to_publish_will(&will));
        self.client.requests.push(async move {
            ConnectionResponse::WillAuthorized(request, check.resolve(AccessRequest::to_publish_will(&will)).await)
        });
    }

    pub(super) fn on_will_authorized(&mut self, mut request: Box<ConnectRequest>, decision: Result<bool, Refusal>) {
        match decision.and_then(|is_allowed| {
            if is_allowed { Ok(()) } else { self.client.listener.access.handle_forbidden_will(&mut request) }
        }) {
            Ok(()) => self.claim(*request),
            Err(refusal) => self.refuse_connect(&request, refusal.into()),
        }
    }
}

/// Converts a will to its form in the roster. The delay and expiry remain durations, because only the roster knows when
/// they start.
fn to_roster_will(will: &Will, client_id: ClientIdBuf, username: ByteString) -> roster::SessionWill {
    let message = Message { expires_at: None, username, ..Message::from_will(will, client_id, BootTime::default()) };
    roster::SessionWill {
        message: to_body(&message),
        retain: will.retain,
        delay_secs: will.properties.delay_interval.unwrap_or(0),
        expires_in_ms: will.properties.message_expiry.map(|seconds| u64::from(seconds) * 1000),
        is_allowed_without_policy: None,
    }
}
