//! Who the client is and what it may do: found out at its CONNECT, and again when the registry has changed.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use rollcall_access::client::ClientEntry;
use rollcall_access::registry::parse_value;
use rollcall_access::{
    ListenerAccessControl, Account, ClientAttributes, DeviceIdentity, ScramExchange, NO_ATTRIBUTES, Proof, Refusal, ClientPermissions, PeerCertificate, Principal, AccessRequest,
};
use rollcall_cluster::Cluster;
use rollcall_proto::message::Message;
use rollcall_proto::packet::{QoS, Will};
use rollcall_proto::session::{ConnectRequest, Session};
use rollcall_proto::time::BootTime;
use rollcall_util::clock::{boottime, wall_ms};

use super::restrictions::{AccessGrants, PendingDeliveries, ClientRestrictions, PermissionCheck};

/// Takes little memory for an anonymous client that may do everything.
pub(super) struct ClientAuthorization {
    certificate: Option<Arc<PeerCertificate>>,
    /// The host name that the client has connected to. Only needed until it is authenticated.
    host: Option<Box<str>>,
    proof: Option<Box<Proof>>,
    /// The client's entry in the registry.
    client: Option<Box<RegisteredClient>>,
    /// `None` where nothing is forbidden.
    restrictions: Option<Box<ClientRestrictions>>,
    enhanced_authentication: Option<Box<EnhancedAuthentication>>,
    /// The directory's generation when the rights were found out.
    directory_generation: u64,
    /// Why this node has refused the client, or disconnected it later.
    refusal: Option<Refusal>,
    /// When the credentials expire.
    expires_at: Option<BootTime>,
}

struct RegisteredClient {
    entry: ClientEntry,
    /// For topic spaces.
    variables: ClientAttributes,
}

/// An enhanced authentication that has not finished [MQTT 5.0 §4.12].
#[derive(Default)]
pub(super) struct EnhancedAuthentication {
    pub exchange: Option<Box<ScramExchange>>,
    /// The CONNECT that goes on once the client is known; `None` when it is online already and authenticates anew.
    pub request: Option<Box<ConnectRequest>>,
}

impl ClientAuthorization {
    pub(super) fn new(certificate: Option<Arc<PeerCertificate>>, host: Option<Box<str>>) -> Self {
        ClientAuthorization {
            certificate,
            host,
            proof: None,
            client: None,
            restrictions: None,
            enhanced_authentication: None,
            directory_generation: 0,
            refusal: None,
            expires_at: None,
        }
    }

    pub(super) fn certificate(&self) -> Option<Arc<PeerCertificate>> {
        self.certificate.clone()
    }

    pub(super) fn take_host(&mut self) -> Option<Box<str>> {
        self.host.take()
    }

    pub(super) fn set_enhanced_authentication(&mut self, enhanced: Box<EnhancedAuthentication>) {
        self.enhanced_authentication = Some(enhanced);
    }

    pub(super) fn take_enhanced_authentication(&mut self) -> Box<EnhancedAuthentication> {
        self.enhanced_authentication.take().unwrap_or_default()
    }

    pub(super) fn is_registered(&self) -> bool {
        self.client.is_some()
    }

    pub(super) fn device(&self) -> Option<&Arc<dyn DeviceIdentity>> {
        self.proof.as_ref()?.device.as_ref()
    }

    /// A message that the client's authentication has for it: topic and payload.
    pub(super) fn take_first_message(&mut self) -> Option<(&'static str, Bytes)> {
        self.proof.as_mut()?.first_word.take()
    }

    /// Whether the client has shown to be the user of `proof` before.
    pub(super) fn is_same_user(&self, proof: &Proof) -> bool {
        self.proof.as_ref().and_then(|known| known.username.as_ref()) == proof.username.as_ref()
    }

    pub(super) fn set_refusal(&mut self, refusal: Refusal) {
        self.refusal = Some(refusal);
    }

    pub(super) fn refusal(&self) -> Option<Refusal> {
        self.refusal
    }

    pub(super) fn expires_at(&self) -> Option<BootTime> {
        self.expires_at
    }

    pub(super) fn is_expired(&self) -> bool {
        self.expires_at.is_some_and(|at| at <= boottime())
    }

    /// Whether the client may publish the message.
    pub(super) fn may_publish(&mut self, message: &Message) -> bool {
        let restricted = self.restrictions.as_mut();
        restricted.is_none_or(|restricted| restricted.may_publish(&message.topic, message.qos, message.retain))
    }

    /// Whether the operator's server decides where no policy fits. Then `may_publish` and `may_subscribe` only tell that no
    /// policy denies it, and [`Self::decide`] has the last word.
    pub(super) fn has_external_authorizer(&self) -> bool {
        self.restrictions.as_ref().is_some_and(|restricted| restricted.authorizer.is_some())
    }

    pub(super) fn decide(&self, request: AccessRequest<'_>) -> PermissionCheck {
        self.restrictions.as_ref().map_or(PermissionCheck::Known(true), |restricted| restricted.decide(request))
    }

    pub(super) fn checks_deliveries(&self) -> bool {
        let Some(restricted) = &self.restrictions else { return false };
        !restricted.rights.may_receive_all()
            || restricted.authorizer.is_some()
            || !restricted.pending_deliveries.is_empty()
            || self.device().is_some()
    }

    pub(super) fn has_pending_deliveries(&self) -> bool {
        self.restrictions.as_ref().is_some_and(|restricted| !restricted.pending_deliveries.is_empty())
    }

    pub(super) fn pending_deliveries_mut(&mut self) -> Option<&mut PendingDeliveries> {
        self.restrictions.as_mut().map(|restricted| &mut restricted.pending_deliveries)
    }

    pub(super) fn is_restricted(&self) -> bool {
        self.restrictions.is_some()
    }

    /// `None` if the client may do everything.
    pub(super) fn grants(&self) -> Option<AccessGrants> {
        self.restrictions.as_ref().map(|restricted| (restricted.rights.clone(), restricted.authorizer.clone()))
    }

    /// Whether the client is a gateway that may publish the message for a device behind it.
    pub(super) fn may_publish_as_gateway(&self, message: &Message) -> bool {
        let Some(restricted) = &self.restrictions else { return false };
        let own_topic = self.delegate(&restricted.rights, AccessRequest::to_publish(message));
        own_topic.is_some_and(|topic| restricted.rights.may_publish(&topic, message.qos, message.retain))
    }

    /// A gateway's own equivalent of a request for a device behind it. An explicit deny cannot be bypassed in this way.
    fn delegate(&self, rights: &ClientPermissions, request: AccessRequest<'_>) -> Option<String> {
        self.device().filter(|_| rights.policy_decision(request) != Some(false))?.delegate(request)
    }

    /// See [`DeviceIdentity::is_foreign`].
    pub(super) fn is_foreign(&self, request: AccessRequest<'_>) -> bool {
        self.device().is_some_and(|device| device.is_foreign(request))
    }

    pub(super) fn may_log_refusal(&mut self) -> bool {
        self.restrictions.as_deref_mut().is_some_and(ClientRestrictions::may_log_refusal)
    }

    pub(super) fn may_subscribe(&self, filter: &str, qos: QoS) -> bool {
        self.restrictions.as_ref().is_none_or(|restricted| self.rights_allow_subscription(&restricted.rights, filter, qos))
    }

    /// A gateway may subscribe for the devices behind it, too.
    fn rights_allow_subscription(&self, rights: &ClientPermissions, filter: &str, qos: QoS) -> bool {
        let allowed_as_gateway = || {
            let own = self.delegate(rights, AccessRequest::Subscribe { filter, qos })?;
            Some(rights.may_subscribe(&own, qos))
        };
        rights.may_subscribe(filter, qos) || allowed_as_gateway().unwrap_or(false)
    }

    /// The session's subscriptions that `rights` do not allow.
    fn filters_forbidden_by(&self, session: &Session, cluster: &Cluster, rights: &ClientPermissions) -> Vec<String> {
        if rights.is_unrestricted() {
            return Vec::new();
        }
        let roster = cluster.roster();
        let Some(session) = roster.session(session.client_id()) else { return Vec::new() };
        let forbidden = session.subscriptions.iter().filter(|(filter, options)| {
            let qos = QoS::from_bits(options.qos as u8).unwrap_or_default();
            !self.rights_allow_subscription(rights, filter, qos)
        });
        forbidden.map(|(filter, _)| filter.to_string()).collect()
    }

    /// The session's subscriptions that are not allowed now.
    pub(super) fn forbidden_filters(&self, session: &Session, cluster: &Cluster) -> Vec<String> {
        let restricted = self.restrictions.as_deref();
        restricted.map_or_else(Vec::new, |restricted| self.filters_forbidden_by(session, cluster, &restricted.rights))
    }

    /// Finds out what a client may do that is authenticated now.
    ///
    /// # Errors
    /// [`Refusal`]: it may not connect.
    pub(super) fn admit(
        &mut self,
        proof: Proof,
        request: &mut ConnectRequest,
        session: &mut Session,
        access: &ListenerAccessControl,
        source: IpAddr,
    ) -> Result<(), Refusal> {
        if let Some(username) = &proof.username {
            session.set_username(Some(username.as_str().into()));
        }
        if access.client_id_from_username {
            let username = session.username().filter(|name| !name.is_empty());
            request.client_id = username.ok_or(Refusal::NotAuthorized)?.clone();
            session.set_client_id(request.client_id.clone());
        }
        if let Some(client_id) = &proof.client_id {
            request.client_id = client_id.as_str().into();
            session.set_client_id(request.client_id.clone());
        }
        if proof.first_word.is_some() && proof.device.is_none() {
            // It connects for that message alone, and leaves no session behind.
            request.clean_start = true;
            request.session_expiry = 0;
        }
        self.set_proof(proof);
        self.load_registered_client(session, access)?;
        request.username = session.username().cloned();
        self.directory_generation = access.directory.generation();
        let (rights, authorizer) = self.resolve_grants(session, access, source)?;
        let is_forbidden = |will: &Will| {
            !rights.may_publish(&will.topic, will.qos, will.retain) || self.is_foreign(AccessRequest::to_leave(will))
        };
        if request.will.as_ref().is_some_and(is_forbidden) {
            access.handle_forbidden_will(request)?;
        }
        self.set_grants((rights, authorizer));
        Ok(())
    }

    /// The claim was granted. The registry may have changed since [`Self::admit`], without anybody looking for this
    /// connection yet.
    ///
    /// # Errors
    /// [`Refusal`]: the client may no longer be connected, or has just lost the right to a subscription.
    pub(super) fn confirm(
        &mut self,
        session: &mut Session,
        access: &ListenerAccessControl,
        cluster: &Cluster,
        source: IpAddr,
    ) -> Result<(), Refusal> {
        self.check_device()?;
        self.load_registered_client(session, access)?;
        let is_current = self.directory_generation == access.directory.generation();
        if !is_current || self.certificate.is_some() {
            self.set_grants(self.resolve_grants(session, access, source)?);
        }
        if self.forbidden_filters(session, cluster).is_empty() { Ok(()) } else { Err(Refusal::NotAuthorized) }
    }

    /// The registry has changed. Returns the filters that a gateway has to lose, as it no longer acts for their devices.
    ///
    /// # Errors
    /// [`Refusal`]: the client may no longer be connected, or has a subscription that is no longer allowed.
    pub(super) fn refresh(
        &mut self,
        session: &mut Session,
        access: &ListenerAccessControl,
        cluster: &Cluster,
        source: IpAddr,
    ) -> Result<Vec<String>, Refusal> {
        if self.has_account_changed(session, access) && !self.adopt_changed_account(access) {
            return Err(Refusal::NotAuthenticated);
        }
        self.check_device()?;
        let was_registered = self.is_registered();
        self.load_registered_client(session, access)?;
        if was_registered && !self.is_registered() {
            return Err(Refusal::Removed);
        }
        let (rights, authorizer) = self.resolve_grants(session, access, source)?;
        let forbidden = self.filters_forbidden_by(session, cluster, &rights);
        if !forbidden.iter().all(|filter| self.was_delegated(filter)) {
            return Err(Refusal::NotAuthorized);
        }
        self.set_grants((rights, authorizer));
        Ok(forbidden)
    }

    /// Whether a subscription was only allowed because the client is a gateway.
    fn was_delegated(&self, filter: &str) -> bool {
        let is_own = |restrictions: &ClientRestrictions| {
            [QoS::AtMostOnce, QoS::AtLeastOnce].iter().any(|qos| restrictions.rights.may_subscribe(filter, *qos))
        };
        self.device().is_some() && self.restrictions.as_deref().is_some_and(|restricted| !is_own(restricted))
    }

    /// Whether the client's user was changed, added or removed.
    pub(super) fn has_account_changed(&self, session: &Session, access: &ListenerAccessControl) -> bool {
        let authenticated_account = match &self.proof {
            Some(proof) if proof.is_bearer => return false,
            Some(proof) => proof.account.as_ref(),
            None => None,
        };
        // The registered client may have another name than the user whose password it has shown.
        let proven = self.proof.as_ref().and_then(|proof| proof.username.as_deref());
        let name = proven.or(session.username().map(|name| &**name));
        let account = name.and_then(|name| access.account(name));
        account.as_ref() != authenticated_account
    }

    /// Takes over the user's changed entry if the password is still the same. Returns whether it is.
    fn adopt_changed_account(&mut self, access: &ListenerAccessControl) -> bool {
        let Some(proof) = &mut self.proof else { return false };
        let current = proof.username.as_deref().and_then(|name| access.account(name));
        let read = |account: &Option<Bytes>| account.as_ref().and_then(parse_value::<Account>);
        let is_same = read(&current).zip(read(&proof.account)).is_some_and(|(current, previous)| current.has_same_password(&previous));
        if is_same {
            proof.account = current;
        }
        is_same
    }

    fn is_superuser(&self) -> bool {
        let proof = self.proof.as_ref();
        proof.is_some_and(|proof| proof.is_superuser || proof.account.as_deref().is_some_and(Account::is_superuser))
    }

    /// A device's secret may have been changed, or the device disabled or removed.
    fn check_device(&self) -> Result<(), Refusal> {
        self.device().map_or(Ok(()), |device| device.revalidate())
    }

    /// Finds the client's entry in the registry. The session has its username as it is written there.
    fn load_registered_client(&mut self, session: &mut Session, access: &ListenerAccessControl) -> Result<(), Refusal> {
        let name = session.username().map(|name| &**name);
        let entry = access.directory.authenticate_client(name, self.certificate.as_deref(), self.has_proven_username())?;
        if let Some(entry) = &entry {
            session.set_username(Some(entry.name.as_str().into()));
        }
        self.client = entry.map(|entry| Box::new(RegisteredClient { variables: entry.variables(), entry }));
        Ok(())
    }

    fn has_proven_username(&self) -> bool {
        self.proof.as_ref().is_some_and(|proof| proof.username.is_some())
    }

    fn resolve_grants(&self, session: &Session, access: &ListenerAccessControl, source: IpAddr) -> Result<AccessGrants, Refusal> {
        let client_id = &**session.client_id();
        let ClientAuthorization { certificate, proof, client, .. } = self;
        if let Some(presented) = certificate {
            access.directory.revalidate_certificate(presented, client_id)?;
        }
        let principal = Principal {
            client_id,
            username: session.username().map(|name| &**name),
            is_proven: client.is_some() || self.has_proven_username(),
            is_superuser: self.is_superuser(),
            address: source,
            listener: &access.listener,
            attributes: [
                certificate.as_ref().map_or(&NO_ATTRIBUTES, |certificate| &certificate.attributes),
                proof.as_ref().map_or(&NO_ATTRIBUTES, |proof| &proof.attributes),
                client.as_ref().map_or(&NO_ATTRIBUTES, |client| &client.variables),
            ],
            client: client.as_ref().map(|client| &client.entry),
            policies: proof.as_ref().map_or(&[], |proof| &proof.policies),
        };
        access.admit(principal)
    }

    pub(super) fn set_proof(&mut self, proof: Proof) {
        let certificate = self.certificate.as_ref().map(|presented| presented.expires_at);
        let expires_at = proof.expires_at.into_iter().chain(certificate).min();
        // The two clocks have different origins: only the time that is left can be taken over.
        self.expires_at = expires_at.map(|at| boottime() + Duration::from_millis(at.saturating_sub(wall_ms())));
        let is_needed = proof.account.is_some() || proof.is_bearer;
        self.proof = is_needed.then(|| Box::new(proof));
    }

    fn set_grants(&mut self, grants: AccessGrants) {
        self.restrictions = ClientRestrictions::new(grants, self.restrictions.take());
    }
}
