//! A client's identity and permissions. They are resolved at CONNECT, and again whenever the registry changes.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use bytestring::ByteString;
use rollcall_access::client::ClientEntry;
use rollcall_access::registry::parse_value;
use rollcall_access::{
    AccessRequest, Account, ClientAttributes, ClientPermissions, DeviceIdentity, ListenerAccessControl, LoginError,
    NO_ATTRIBUTES, NameProof, PeerCertificate, Principal, Proof, Refusal, ScramExchange, VerifiedLogin,
};
use rollcall_access::{ClaimedIdentity, TenantError};
use rollcall_cluster::Cluster;
use rollcall_proto::client_id::ClientId;
use rollcall_proto::message::Message;
use rollcall_proto::packet::{QoS, Will};
use rollcall_proto::session::{ConnectRequest, Session};
use rollcall_proto::tenant::{self, Tenant};
use rollcall_proto::time::BootTime;
use rollcall_proto::topic::is_derived;
use rollcall_state::tenants::TenantMode;
use rollcall_util::clock::{boottime, wall_ms};

use super::lazy_queue::LazyQueue;
use super::restrictions::{AccessGrants, AuthorizationState, PendingDeliveries, PermissionCheck};

/// The credentials and permissions of one client. All large parts are boxed, so an anonymous, unrestricted client takes
/// little memory.
pub(super) struct ClientAuthorization {
    certificate: Option<Arc<PeerCertificate>>,
    /// The result of authentication, kept only if it has to be checked again later.
    proof: Option<Box<Proof>>,
    /// The client's entry in the registry, if it has one.
    registered_client: Option<Box<RegisteredClient>>,
    /// `None` if the client may do everything.
    restrictions: Option<Box<AuthorizationState>>,
    enhanced_authentication: Option<Box<EnhancedAuthentication>>,
    /// The directory's generation at the time the permissions were resolved.
    /// Only its low bits are kept, which is enough to see that it has changed.
    directory_generation: u32,
    /// Whether the cluster had tenants at that time.
    pub knows_tenants: bool,
    access_loss: Option<Box<AccessLoss>>,
    /// When the credentials expire. Boxed, because most never do.
    expires_at: Option<Box<BootTime>>,
    /// The subscriptions that were proposed and may not be in the roster yet, oldest first. A revocation covers them.
    pub proposed_subscriptions: LazyQueue<(ByteString, QoS)>,
}

/// What the end of a connection must report about the client's access.
#[derive(Default)]
struct AccessLoss {
    /// Why this node refused the client or later disconnected it.
    refusal: Option<LoginError>,
    /// Whether a change of the rules has forbidden its will.
    is_will_revoked: bool,
}

/// A client's registry entry.
struct RegisteredClient {
    entry: ClientEntry,
    /// The values for the variables in topic space templates.
    variables: ClientAttributes,
}

impl RegisteredClient {
    fn new(entry: ClientEntry) -> Box<Self> {
        Box::new(RegisteredClient { variables: entry.variables(), entry })
    }
}

/// A successful login with its tenant, if it has one.
pub(super) struct TenantLogin {
    login: VerifiedLogin,
    tenant: Option<Tenant>,
}

impl TenantLogin {
    /// # Errors
    /// Returns the reason if the login should have a tenant, but has none or two.
    pub(super) fn resolve(
        login: VerifiedLogin,
        claimed: ClaimedIdentity<'_>,
        access: &ListenerAccessControl,
    ) -> Result<Self, LoginError> {
        Ok(TenantLogin { tenant: access.tenant_of(claimed, &login)?, login })
    }

    pub(super) fn is_name_only_trusted(&self) -> bool {
        self.login.is_name_only_trusted()
    }

    /// Returns whether [`Self::enable_tenants`] must precede the admission.
    pub(super) fn is_first_of_tenants(&self, cluster: &Cluster) -> bool {
        self.tenant.is_some() && cluster.replica().tenant_mode() != TenantMode::On
    }

    /// Switches tenants on, and returns the login for another attempt.
    pub(super) async fn enable_tenants(self, cluster: &Cluster) -> Result<VerifiedLogin, LoginError> {
        let enabled = cluster.enable_tenants_for_login().await;
        enabled.map(|()| self.login).map_err(|error| TenantError::NotEnabled(error.to_string()).into())
    }
}

/// An enhanced authentication in progress [MQTT 5.0 §4.12].
#[derive(Default)]
pub(super) struct EnhancedAuthentication {
    pub exchange: Option<Box<ScramExchange>>,
    /// The CONNECT to continue after authentication, or `None` if an online client is re-authenticating.
    pub request: Option<Box<ConnectRequest>>,
}

/// The subscriptions that a client may no longer have after a registry change.
pub(super) enum LostSubscriptions {
    None,
    /// The filters of sub-devices for which a gateway no longer acts. They are removed.
    Delegated(Vec<String>),
    /// The first of the client's own. The client is disconnected.
    Own {
        filter: String,
        qos: QoS,
    },
}

impl ClientAuthorization {
    pub(super) fn new(certificate: Option<Arc<PeerCertificate>>) -> Self {
        ClientAuthorization {
            certificate,
            proposed_subscriptions: LazyQueue::default(),
            proof: None,
            registered_client: None,
            restrictions: None,
            enhanced_authentication: None,
            directory_generation: 0,
            knows_tenants: false,
            access_loss: None,
            expires_at: None,
        }
    }

    pub(super) fn certificate(&self) -> Option<Arc<PeerCertificate>> {
        self.certificate.clone()
    }

    pub(super) fn set_enhanced_authentication(&mut self, enhanced: Box<EnhancedAuthentication>) {
        self.enhanced_authentication = Some(enhanced);
    }

    pub(super) fn take_enhanced_authentication(&mut self) -> Box<EnhancedAuthentication> {
        self.enhanced_authentication.take().unwrap_or_default()
    }

    pub(super) fn is_registered(&self) -> bool {
        self.registered_client.is_some()
    }

    pub(super) fn device(&self) -> Option<&Arc<dyn DeviceIdentity>> {
        self.proof.as_ref()?.device.as_ref()
    }

    /// Takes the topic and payload of the message that the authenticator wants sent after the CONNACK.
    pub(super) fn take_initial_message(&mut self) -> Option<(&'static str, Bytes)> {
        self.proof.as_mut()?.initial_message.take()
    }

    /// Returns whether `proof` is for the same user as the client's previous authentication.
    pub(super) fn is_same_user(&self, proof: &Proof) -> bool {
        self.proof.as_ref().and_then(|known| known.username.as_ref()) == proof.username.as_ref()
    }

    pub(super) fn set_refusal(&mut self, refusal: LoginError) {
        self.access_loss.get_or_insert_default().refusal = Some(refusal);
    }

    pub(super) fn refusal(&self) -> Option<Refusal> {
        self.access_loss.as_ref()?.refusal.as_ref().map(LoginError::refusal)
    }

    pub(super) fn refusal_detail(&self) -> Option<String> {
        self.access_loss.as_ref()?.refusal.as_ref()?.detail()
    }

    pub(super) fn expires_at(&self) -> Option<BootTime> {
        self.expires_at.as_deref().copied()
    }

    pub(super) fn is_expired(&self) -> bool {
        self.expires_at().is_some_and(|at| at <= boottime())
    }

    /// Returns whether the policies allow the client to publish the message.
    pub(super) fn may_publish(&mut self, message: &Message) -> bool {
        let restrictions = self.restrictions.as_mut();
        restrictions.is_none_or(|restrictions| restrictions.may_publish(&message.topic, message.qos, message.retain))
    }

    /// Returns whether an external authorizer decides the requests that no policy matches. If so, `may_publish` and
    /// `may_subscribe` only mean that no policy denies the request, and [`Self::decide`] gives the final decision.
    pub(super) fn has_external_authorizer(&self) -> bool {
        self.restrictions.as_ref().is_some_and(|restrictions| restrictions.authorizer.is_some())
    }

    /// Decides a request from the policies and the authorizer's cache.
    pub(super) fn decide(&self, request: AccessRequest<'_>) -> PermissionCheck {
        self.restrictions.as_ref().map_or(PermissionCheck::Known(true), |restrictions| restrictions.decide(request))
    }

    /// Returns whether a message on this topic has to be authorized before it is delivered to this client.
    pub(super) fn checks_delivery(&self, topic: &str) -> bool {
        let Some(restrictions) = &self.restrictions else { return false };
        !restrictions.permissions.may_receive_all()
            || restrictions.authorizer.is_some()
            || !restrictions.pending_deliveries.is_empty()
            || self.device().is_some()
            || is_derived(topic)
            || (self.knows_tenants && tenant::is_derived(topic))
    }

    pub(super) fn has_pending_deliveries(&self) -> bool {
        self.restrictions.as_ref().is_some_and(|restrictions| !restrictions.pending_deliveries.is_empty())
    }

    pub(super) fn pending_deliveries_mut(&mut self) -> Option<&mut PendingDeliveries> {
        self.restrictions.as_mut().map(|restrictions| &mut restrictions.pending_deliveries)
    }

    /// Returns whether a client of the platform may get the events about the clients of this tenant.
    pub(super) fn may_see_tenant(&self, name: &str) -> bool {
        self.restrictions.as_ref().is_none_or(|restrictions| restrictions.permissions.may_see_tenant(name))
    }

    pub(super) fn is_restricted(&self) -> bool {
        self.restrictions.is_some()
    }

    /// Returns the client's permissions, or `None` if it may do everything.
    pub(super) fn grants(&self) -> Option<AccessGrants> {
        self.restrictions
            .as_ref()
            .map(|restrictions| (restrictions.permissions.clone(), restrictions.authorizer.clone()))
    }

    /// Returns whether the client is a gateway that may publish the message for one of its sub-devices.
    pub(super) fn may_publish_as_gateway(&self, message: &Message) -> bool {
        let Some(restrictions) = &self.restrictions else { return false };
        let own_topic = self.delegated_topic(&restrictions.permissions, AccessRequest::to_publish(message));
        own_topic.is_some_and(|topic| restrictions.permissions.may_publish(&topic, message.qos, message.retain))
    }

    /// Maps a gateway's request for a sub-device to the equivalent topic of the gateway itself. Returns `None` if a
    /// policy explicitly denies the request, so that delegation cannot bypass a deny.
    fn delegated_topic(&self, permissions: &ClientPermissions, request: AccessRequest<'_>) -> Option<String> {
        self.device().filter(|_| permissions.policy_decision(request) != Some(false))?.delegate(request)
    }

    /// Returns whether the client is a device and the message belongs to another device. See
    /// [`DeviceIdentity::is_foreign`].
    pub(super) fn belongs_to_another_device(&self, request: AccessRequest<'_>) -> bool {
        self.device().is_some_and(|device| device.is_foreign(request))
    }

    /// Describes what has denied a request.
    pub(super) fn denied_by(&self, request: AccessRequest<'_>) -> String {
        let Some(AuthorizationState { permissions, authorizer, .. }) = self.restrictions.as_deref() else {
            return "a policy that has changed since".to_owned();
        };
        permissions.denying_policy(request).unwrap_or_else(|| match authorizer {
            _ if self.belongs_to_another_device(request) => {
                "the rule that a device uses only its own topics".to_owned()
            }
            Some(_) if permissions.default_decision(request) => "the authorization server".to_owned(),
            Some(_) | None => permissions.describe_default(request).to_owned(),
        })
    }

    /// Keeps the description of the denial that is closing the connection, for its disconnect event.
    pub(super) fn set_closing_denial(&mut self, description: String) {
        if let Some(restrictions) = &mut self.restrictions {
            restrictions.closing_denial = Some(description.into());
        }
    }

    pub(super) fn closing_denial(&self) -> Option<&str> {
        self.restrictions.as_ref()?.closing_denial.as_deref()
    }

    pub(super) fn may_subscribe(&self, filter: &str, qos: QoS) -> bool {
        self.restrictions
            .as_ref()
            .is_none_or(|restrictions| self.rights_allow_subscription(&restrictions.permissions, filter, qos))
    }

    /// Returns whether `permissions` allow the subscription, either directly or for a sub-device of this gateway.
    fn rights_allow_subscription(&self, permissions: &ClientPermissions, filter: &str, qos: QoS) -> bool {
        let allowed_as_gateway = || {
            let own_filter = self.delegated_topic(permissions, AccessRequest::Subscribe { filter, qos })?;
            Some(permissions.may_subscribe(&own_filter, qos))
        };
        permissions.may_subscribe(filter, qos) || allowed_as_gateway().unwrap_or(false)
    }

    /// Returns the session's subscriptions that `permissions` do not allow.
    fn subscriptions_forbidden_by(
        &self,
        session: &Session,
        cluster: &Cluster,
        permissions: &ClientPermissions,
    ) -> Vec<(String, QoS)> {
        if permissions.is_unrestricted() {
            return Vec::new();
        }
        // The roster must not stay locked, because a gateway's plugin reads it to check the sub-devices.
        let subscriptions =
            cluster.roster().sessions().get(session.client_id()).map(|session| session.subscriptions.clone());
        let Some(subscriptions) = subscriptions else { return Vec::new() };
        let all = subscriptions.iter();
        let all = all.map(|(filter, options)| (&filter[..], QoS::from_bits(options.qos as u8).unwrap_or_default()));
        let all = all.chain(self.proposed_subscriptions.iter().map(|(filter, qos)| (&filter[..], *qos)));
        let forbidden = all.filter(|(filter, qos)| !self.rights_allow_subscription(permissions, filter, *qos));
        forbidden.map(|(filter, qos)| (filter.to_string(), qos)).collect()
    }

    /// Returns the filters of the session's subscriptions that the client's current permissions do not allow.
    pub(super) fn forbidden_filters(&self, session: &Session, cluster: &Cluster) -> Vec<String> {
        let Some(restrictions) = &self.restrictions else { return Vec::new() };
        let forbidden = self.subscriptions_forbidden_by(session, cluster, &restrictions.permissions);
        forbidden.into_iter().map(|(filter, _)| filter).collect()
    }

    /// Applies a successful authentication: sets the client's username and client id, resolves its permissions and
    /// checks its will.
    ///
    /// # Errors
    /// Returns the reason if the client may not connect.
    pub(super) fn admit(
        &mut self,
        login: TenantLogin,
        request: &mut ConnectRequest,
        session: &mut Session,
        access: &ListenerAccessControl,
        source: IpAddr,
    ) -> Result<NameProof, LoginError> {
        let TenantLogin { login, tenant } = login;
        let name_proof = self.settle_identity(&login, request, session, access, source)?;
        // This is read before the rules are, so they are never older. Tenants are on by now if the login has one.
        self.knows_tenants = access.directory.cluster.has_tenants();
        if self.knows_tenants && tenant::is_reserved_client_id(session.client_id()) {
            return Err(LoginError::ReservedClientId);
        }
        if let Some(tenant) = tenant {
            session.enter_tenant(tenant, request)?;
        }
        let proof = login.proof;
        if proof.initial_message.is_some() && proof.device.is_none() {
            // The client connects only to receive that message, so it must not leave a session behind.
            request.clean_start = true;
            request.session_expiry_secs = 0;
        }
        self.set_proof(proof);
        self.directory_generation = access.directory.generation() as u32;
        let (permissions, authorizer) = self.resolve_grants(session, access, source)?;
        let is_forbidden = |will: &Will| {
            !permissions.may_publish(&will.topic, will.qos, will.retain)
                || access.directory.cluster.is_reserved_topic(&will.topic)
                || self.belongs_to_another_device(AccessRequest::to_publish_will(will))
        };
        let has_forbidden_will = request.will.as_ref().is_some_and(is_forbidden);
        self.set_grants((permissions, authorizer));
        if has_forbidden_will {
            access.handle_forbidden_will(request)?;
        }
        Ok(name_proof)
    }

    /// Gives the session and the request their final client id and username, and loads the registry entry of that name.
    fn settle_identity(
        &mut self,
        login: &VerifiedLogin,
        request: &mut ConnectRequest,
        session: &mut Session,
        access: &ListenerAccessControl,
        source: IpAddr,
    ) -> Result<NameProof, LoginError> {
        let certificate = self.certificate.as_deref();
        let claimed = access.claimed_identity(request, certificate, source);
        // A username that is not proved stays with the session, because rules that deny apply to it.
        let proved_name = login.proof.username.as_deref();
        let username = proved_name.or(claimed.displayed_username());
        let entry = access.directory.authenticate_client(username, certificate, proved_name);
        let registered = entry.as_ref().ok().and_then(Option::as_ref);
        let proved = match access.identify(claimed, login, registered) {
            Ok(proved) => proved,
            // The registry's reason, such as a disabled client, is the more precise one.
            Err(error) => return Err(entry.err().unwrap_or(error)),
        };
        let name_proof = proved.name_proof();
        rename_session(session, ClientId::from_validated(proved.client_id()), proved.username().or(username));
        // The registry's refusal is returned only now, so that it is reported under these names.
        self.registered_client = entry?.map(RegisteredClient::new);
        request.client_id_assigned &= request.client_id == *session.client_id();
        request.client_id = session.client_id().clone().into_inner();
        request.username = session.username().cloned();
        Ok(name_proof)
    }

    /// Makes the release of the session discard the will.
    pub(super) fn revoke_will(&mut self) {
        self.access_loss.get_or_insert_default().is_will_revoked = true;
    }

    pub(super) fn is_will_revoked(&self) -> bool {
        self.access_loss.as_ref().is_some_and(|loss| loss.is_will_revoked)
    }

    /// Returns whether the rules have changed since [`Self::admit`].
    pub(super) fn have_rules_changed(&self, access: &ListenerAccessControl) -> bool {
        self.directory_generation != access.directory.generation() as u32
    }

    /// Returns whether tenants have been switched on since the permissions were resolved.
    #[inline]
    pub(super) fn predates_tenants(&self, cluster: &Cluster) -> bool {
        !self.knows_tenants && cluster.has_tenants()
    }

    /// Checks the client again after its claim was granted. A registry change between [`Self::admit`] and the claim
    /// would otherwise be missed, because the connection could not be looked up yet.
    ///
    /// # Errors
    /// Returns the reason if the client may no longer be connected, or if one of its subscriptions is no longer
    /// allowed.
    pub(super) fn recheck_after_claim(
        &mut self,
        session: &mut Session,
        access: &ListenerAccessControl,
        cluster: &Cluster,
        source: IpAddr,
    ) -> Result<(), LoginError> {
        self.check_device()?;
        self.load_registered_client(session, access)?;
        if self.have_rules_changed(access) || self.certificate.is_some() {
            self.set_grants(self.resolve_grants(session, access, source)?);
        }
        if self.forbidden_filters(session, cluster).is_empty() { Ok(()) } else { Err(Refusal::NotAuthorized.into()) }
    }

    /// Resolves the permissions again after a registry change.
    ///
    /// # Errors
    /// Returns the reason if the client may no longer be connected.
    pub(super) fn refresh(
        &mut self,
        session: &mut Session,
        access: &ListenerAccessControl,
        cluster: &Cluster,
        source: IpAddr,
    ) -> Result<LostSubscriptions, LoginError> {
        self.knows_tenants = cluster.has_tenants();
        if self.has_account_changed(session, access) {
            self.adopt_changed_account(access)?;
        }
        if self.has_tenant_changed(session, access) {
            return Err(TenantError::Changed.into());
        }
        self.check_device()?;
        let was_registered = self.is_registered();
        self.load_registered_client(session, access)?;
        if was_registered && !self.is_registered() {
            return Err(Refusal::Removed.into());
        }
        let (permissions, authorizer) = self.resolve_grants(session, access, source)?;
        let forbidden = self.subscriptions_forbidden_by(session, cluster, &permissions);
        let lost = match forbidden.iter().find(|(filter, _)| !self.was_delegated(filter)).cloned() {
            Some((filter, qos)) => LostSubscriptions::Own { filter, qos },
            None if forbidden.is_empty() => LostSubscriptions::None,
            None => LostSubscriptions::Delegated(forbidden.into_iter().map(|(filter, _)| filter).collect()),
        };
        self.set_grants((permissions, authorizer));
        Ok(lost)
    }

    /// Returns whether a subscription was allowed only because the client is a gateway.
    fn was_delegated(&self, filter: &str) -> bool {
        let is_own = |restrictions: &AuthorizationState| {
            [QoS::AtMostOnce, QoS::AtLeastOnce].iter().any(|qos| restrictions.permissions.may_subscribe(filter, *qos))
        };
        self.device().is_some() && self.restrictions.as_deref().is_some_and(|restrictions| !is_own(restrictions))
    }

    /// Returns whether a client that has proved a user's name without its password is no longer in that user's tenant.
    pub(super) fn has_tenant_changed(&self, session: &Session, access: &ListenerAccessControl) -> bool {
        let proof = self.proof.as_deref();
        self.knows_tenants
            && proof.is_none_or(|proof| proof.account.is_none())
            && self.proven_username(session).is_some_and(|name| access.has_user_left(session.tenant(), &name, proof))
    }

    /// Returns whether the client's user account was changed, added or removed since it authenticated.
    pub(super) fn has_account_changed(&self, session: &Session, access: &ListenerAccessControl) -> bool {
        let authenticated_account = match &self.proof {
            Some(proof) if proof.is_bearer => return false,
            Some(proof) => proof.account.as_ref(),
            None => None,
        };
        // Prefer the authenticated username: the registered client may have a different name than the user whose
        // password it sent.
        let proven = self.proof.as_ref().and_then(|proof| proof.username.as_deref());
        let name = proven.or(session.username().map(|name| &**name));
        let account = name.and_then(|name| access.account(name));
        account.as_ref() != authenticated_account
    }

    /// Adopts the user's changed account if its password and its tenant are unchanged.
    fn adopt_changed_account(&mut self, access: &ListenerAccessControl) -> Result<(), LoginError> {
        let proof = self.proof.as_mut().ok_or(Refusal::NotAuthenticated)?;
        let current = proof.username.as_deref().and_then(|name| access.account(name));
        let read = |account: &Option<Bytes>| account.as_ref().and_then(parse_value::<Account>);
        let (changed, previous) = read(&current).zip(read(&proof.account)).ok_or(Refusal::NotAuthenticated)?;
        if !changed.has_same_password(&previous) {
            return Err(Refusal::NotAuthenticated.into());
        }
        if changed.tenant != previous.tenant {
            return Err(TenantError::Changed.into());
        }
        proof.account = current;
        Ok(())
    }

    fn is_superuser(&self) -> bool {
        let proof = self.proof.as_ref();
        proof.is_some_and(|proof| proof.is_superuser || proof.account.as_deref().is_some_and(Account::is_superuser))
    }

    /// Checks that the client's device still exists, is enabled and has the same secret.
    fn check_device(&self) -> Result<(), Refusal> {
        self.device().map_or(Ok(()), |device| device.revalidate())
    }

    /// Loads the client's registry entry, and sets the session's username to the spelling used there.
    fn load_registered_client(
        &mut self,
        session: &mut Session,
        access: &ListenerAccessControl,
    ) -> Result<(), LoginError> {
        let name = session.username().map(|name| &**name);
        let entry = access.directory.authenticate_client(name, self.certificate.as_deref(), self.name_in_proof())?;
        if let Some(entry) = &entry {
            session.set_username(Some(entry.name.as_str().into()));
        }
        self.registered_client = entry.map(RegisteredClient::new);
        Ok(())
    }

    /// Returns whether the client has proved its username, by its credentials or as a registered client.
    pub(super) fn is_proven(&self) -> bool {
        self.is_registered() || self.name_in_proof().is_some()
    }

    /// Returns the session's username if the client has proved it.
    pub(super) fn proven_username(&self, session: &Session) -> Option<ByteString> {
        session.username().filter(|_| self.is_proven()).cloned()
    }

    fn name_in_proof(&self) -> Option<&str> {
        self.proof.as_ref()?.username.as_deref()
    }

    /// Checks the client's certificate and the block rules, and computes its permissions.
    fn resolve_grants(
        &self,
        session: &Session,
        access: &ListenerAccessControl,
        source: IpAddr,
    ) -> Result<AccessGrants, LoginError> {
        if let Some(presented) = &self.certificate {
            access.directory.revalidate_certificate(presented, session.client_id())?;
        }
        let principal = self.principal(session, access, source);
        if let Some((entry, certificate)) = principal.client.zip(self.certificate.as_deref()) {
            // The session has the registry's spelling, but an operator may have blocked the one that the device uses.
            let spellings = self.name_in_proof().into_iter().chain([&*certificate.common_name]);
            for name in spellings.filter(|name| *name != entry.name && name.eq_ignore_ascii_case(&entry.name)) {
                access
                    .directory
                    .rules()
                    .check_not_blocked(Principal { username: Some(name), ..principal }, wall_ms())?;
            }
        }
        access.admit(principal)
    }

    pub(super) fn principal<'a>(
        &'a self,
        session: &'a Session,
        access: &'a ListenerAccessControl,
        source: IpAddr,
    ) -> Principal<'a> {
        let ClientAuthorization { certificate, proof, registered_client, .. } = self;
        Principal {
            client_id: session.client_id(),
            username: session.username().map(|name| &**name),
            is_proven: self.is_proven(),
            is_superuser: self.is_superuser(),
            address: source,
            listener: &access.listener,
            attributes: [
                certificate.as_ref().map_or(&NO_ATTRIBUTES, |certificate| &certificate.attributes),
                proof.as_ref().map_or(&NO_ATTRIBUTES, |proof| &proof.attributes),
                registered_client.as_ref().map_or(&NO_ATTRIBUTES, |client| &client.variables),
            ],
            client: registered_client.as_ref().map(|client| &client.entry),
            policies: proof.as_ref().map_or(&[], |proof| &proof.policies),
        }
    }

    /// Stores the result of an authentication, and when it or the client certificate expires.
    pub(super) fn set_proof(&mut self, proof: Proof) {
        let certificate = self.certificate.as_ref().filter(|presented| !presented.is_from_proxy());
        let certificate = certificate.map(|presented| presented.expires_at_ms);
        let expires_at = proof.expires_at_ms.into_iter().chain(certificate).min();
        // The wall clock and the boot clock have different origins, so convert through the remaining time.
        let remaining = expires_at.map(|at| Duration::from_millis(at.saturating_sub(wall_ms())));
        self.expires_at = remaining.map(|remaining| Box::new(boottime() + remaining));
        let is_needed = proof.account.is_some() || proof.is_bearer;
        self.proof = is_needed.then(|| Box::new(proof));
    }

    fn set_grants(&mut self, grants: AccessGrants) {
        self.restrictions = AuthorizationState::new(grants, self.restrictions.take());
    }
}

/// Sets a session's names. Most are as the client has sent them, and then nothing is allocated.
pub(super) fn rename_session(session: &mut Session, client_id: &ClientId, username: Option<&str>) {
    if **session.client_id() != *client_id {
        session.set_client_id(client_id.into());
    }
    if session.username().map(|name| &**name) != username {
        session.set_username(username.map(Into::into));
    }
}
