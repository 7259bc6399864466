//! Who the client is and what it may do: found out at its CONNECT, and again when the registry has changed.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use rollcall_access::client::Entry;
use rollcall_access::registry::parsed;
use rollcall_access::{
    Access, Account, Attributes, Device, Exchange, NO_ATTRIBUTES, Proof, Refusal, Rights, Shown, Who, Wish,
};
use rollcall_cluster::Cluster;
use rollcall_proto::message::Message;
use rollcall_proto::packet::{QoS, Will};
use rollcall_proto::session::{ConnectRequest, Session};
use rollcall_proto::time::BootTime;
use rollcall_util::clock::{boottime, wall_ms};

use super::restricted::{Granted, Held, Restricted, Verdict};

/// Takes little memory for an anonymous client that may do everything.
pub(super) struct Authorization {
    certificate: Option<Arc<Shown>>,
    /// The host name that the client has connected to. Only needed until it is authenticated.
    host: Option<Box<str>>,
    proof: Option<Box<Proof>>,
    /// The client's entry in the registry.
    client: Option<Box<RegisteredClient>>,
    /// `None` where nothing is forbidden.
    restricted: Option<Box<Restricted>>,
    enhanced: Option<Box<EnhancedAuthentication>>,
    /// The directory's generation when the rights were found out.
    generation: u64,
    /// Why this node has refused the client, or disconnected it later.
    refusal: Option<Refusal>,
    /// When the credentials expire.
    expires_at: Option<BootTime>,
}

struct RegisteredClient {
    entry: Entry,
    /// For topic spaces.
    variables: Attributes,
}

/// An enhanced authentication that has not finished [MQTT 5.0 §4.12].
#[derive(Default)]
pub(super) struct EnhancedAuthentication {
    pub exchange: Option<Box<Exchange>>,
    /// The CONNECT that goes on once the client is known; `None` when it is online already and authenticates anew.
    pub request: Option<Box<ConnectRequest>>,
}

impl Authorization {
    pub(super) fn new(certificate: Option<Arc<Shown>>, host: Option<Box<str>>) -> Self {
        Authorization {
            certificate,
            host,
            proof: None,
            client: None,
            restricted: None,
            enhanced: None,
            generation: 0,
            refusal: None,
            expires_at: None,
        }
    }

    pub(super) fn certificate(&self) -> Option<Arc<Shown>> {
        self.certificate.clone()
    }

    pub(super) fn take_host(&mut self) -> Option<Box<str>> {
        self.host.take()
    }

    pub(super) fn set_enhanced(&mut self, enhanced: Box<EnhancedAuthentication>) {
        self.enhanced = Some(enhanced);
    }

    pub(super) fn take_enhanced(&mut self) -> Box<EnhancedAuthentication> {
        self.enhanced.take().unwrap_or_default()
    }

    pub(super) fn is_registered(&self) -> bool {
        self.client.is_some()
    }

    pub(super) fn device(&self) -> Option<&Arc<dyn Device>> {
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
        let restricted = self.restricted.as_mut();
        restricted.is_none_or(|restricted| restricted.may_publish(&message.topic, message.qos, message.retain))
    }

    /// Whether the operator's server decides where no policy fits. Then `may_publish` and `may_subscribe` only tell that no
    /// policy denies it, and [`Self::verdict`] has the last word.
    pub(super) fn asks_server(&self) -> bool {
        self.restricted.as_ref().is_some_and(|restricted| restricted.server.is_some())
    }

    pub(super) fn verdict(&self, wish: Wish<'_>) -> Verdict {
        self.restricted.as_ref().map_or(Verdict::Known(true), |restricted| restricted.verdict(wish))
    }

    pub(super) fn checks_deliveries(&self) -> bool {
        let Some(restricted) = &self.restricted else { return false };
        !restricted.rights.receive_all()
            || restricted.server.is_some()
            || !restricted.held.is_empty()
            || self.device().is_some()
    }

    pub(super) fn holds_deliveries(&self) -> bool {
        self.restricted.as_ref().is_some_and(|restricted| !restricted.held.is_empty())
    }

    pub(super) fn held(&mut self) -> Option<&mut Held> {
        self.restricted.as_mut().map(|restricted| &mut restricted.held)
    }

    pub(super) fn is_restricted(&self) -> bool {
        self.restricted.is_some()
    }

    /// `None` if the client may do everything.
    pub(super) fn granted(&self) -> Option<Granted> {
        self.restricted.as_ref().map(|restricted| (restricted.rights.clone(), restricted.server.clone()))
    }

    /// Whether the client is a gateway that may publish the message for a device behind it.
    pub(super) fn may_publish_as_gateway(&self, message: &Message) -> bool {
        let Some(restricted) = &self.restricted else { return false };
        let own_topic = self.delegate(&restricted.rights, Wish::to_publish(message));
        own_topic.is_some_and(|topic| restricted.rights.may_publish(&topic, message.qos, message.retain))
    }

    /// A gateway's own equivalent of a request for a device behind it. An explicit deny cannot be bypassed in this way.
    fn delegate(&self, rights: &Rights, request: Wish<'_>) -> Option<String> {
        self.device().filter(|_| rights.say(request) != Some(false))?.delegate(request)
    }

    /// See [`Device::is_foreign`].
    pub(super) fn is_foreign(&self, request: Wish<'_>) -> bool {
        self.device().is_some_and(|device| device.is_foreign(request))
    }

    pub(super) fn may_log_refusal(&mut self) -> bool {
        self.restricted.as_deref_mut().is_some_and(Restricted::may_log_refusal)
    }

    pub(super) fn may_subscribe(&self, filter: &str, qos: QoS) -> bool {
        self.restricted.as_ref().is_none_or(|restricted| self.do_rights_allow(&restricted.rights, filter, qos))
    }

    /// A gateway may subscribe for the devices behind it, too.
    fn do_rights_allow(&self, rights: &Rights, filter: &str, qos: QoS) -> bool {
        let for_other = || {
            let own = self.delegate(rights, Wish::Subscribe { filter, qos })?;
            Some(rights.may_subscribe(&own, qos))
        };
        rights.may_subscribe(filter, qos) || for_other().unwrap_or(false)
    }

    /// The session's subscriptions that `rights` do not allow.
    fn forbidden_filters(&self, session: &Session, cluster: &Cluster, rights: &Rights) -> Vec<String> {
        if rights.are_unlimited() {
            return Vec::new();
        }
        let roster = cluster.roster();
        let Some(session) = roster.session(session.client_id()) else { return Vec::new() };
        let forbidden = session.subscriptions.iter().filter(|(filter, options)| {
            let qos = QoS::from_bits(options.qos as u8).unwrap_or_default();
            !self.do_rights_allow(rights, filter, qos)
        });
        forbidden.map(|(filter, _)| filter.to_string()).collect()
    }

    /// The session's subscriptions that are not allowed now.
    pub(super) fn lost_filters(&self, session: &Session, cluster: &Cluster) -> Vec<String> {
        let restricted = self.restricted.as_deref();
        restricted.map_or_else(Vec::new, |restricted| self.forbidden_filters(session, cluster, &restricted.rights))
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
        access: &Access,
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
        self.look_up_client(session, access)?;
        request.username = session.username().cloned();
        self.generation = access.directory.generation();
        let (rights, server) = self.rights(session, access, source)?;
        let is_forbidden = |will: &Will| {
            !rights.may_publish(&will.topic, will.qos, will.retain) || self.is_foreign(Wish::to_leave(will))
        };
        if request.will.as_ref().is_some_and(is_forbidden) {
            access.forbid_will(request)?;
        }
        self.set_rights((rights, server));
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
        access: &Access,
        cluster: &Cluster,
        source: IpAddr,
    ) -> Result<(), Refusal> {
        self.check_device()?;
        self.look_up_client(session, access)?;
        let is_current = self.generation == access.directory.generation();
        if !is_current || self.certificate.is_some() {
            self.set_rights(self.rights(session, access, source)?);
        }
        if self.lost_filters(session, cluster).is_empty() { Ok(()) } else { Err(Refusal::NotAuthorized) }
    }

    /// The registry has changed. Returns the filters that a gateway has to lose, as it no longer acts for their devices.
    ///
    /// # Errors
    /// [`Refusal`]: the client may no longer be connected, or has a subscription that is no longer allowed.
    pub(super) fn renew(
        &mut self,
        session: &mut Session,
        access: &Access,
        cluster: &Cluster,
        source: IpAddr,
    ) -> Result<Vec<String>, Refusal> {
        if self.has_another_account(session, access) && !self.follow_account(access) {
            return Err(Refusal::NotAuthenticated);
        }
        self.check_device()?;
        let was_registered = self.is_registered();
        self.look_up_client(session, access)?;
        if was_registered && !self.is_registered() {
            return Err(Refusal::Removed);
        }
        let (rights, server) = self.rights(session, access, source)?;
        let forbidden = self.forbidden_filters(session, cluster, &rights);
        if !forbidden.iter().all(|filter| self.was_delegated(filter)) {
            return Err(Refusal::NotAuthorized);
        }
        self.set_rights((rights, server));
        Ok(forbidden)
    }

    /// Whether a subscription was only allowed because the client is a gateway.
    fn was_delegated(&self, filter: &str) -> bool {
        let is_own = |it: &Restricted| {
            [QoS::AtMostOnce, QoS::AtLeastOnce].iter().any(|qos| it.rights.may_subscribe(filter, *qos))
        };
        self.device().is_some() && self.restricted.as_deref().is_some_and(|restricted| !is_own(restricted))
    }

    /// Whether the client's user was changed, added or removed.
    pub(super) fn has_another_account(&self, session: &Session, access: &Access) -> bool {
        let shown = match &self.proof {
            Some(proof) if proof.is_bearer => return false,
            Some(proof) => proof.account.as_ref(),
            None => None,
        };
        // The registered client may have another name than the user whose password it has shown.
        let proven = self.proof.as_ref().and_then(|proof| proof.username.as_deref());
        let name = proven.or(session.username().map(|name| &**name));
        let account = name.and_then(|name| access.account(name));
        account.as_ref() != shown
    }

    /// Takes over the user's changed entry if the password is still the same. Returns whether it is.
    fn follow_account(&mut self, access: &Access) -> bool {
        let Some(proof) = &mut self.proof else { return false };
        let now = proof.username.as_deref().and_then(|name| access.account(name));
        let read = |account: &Option<Bytes>| account.as_ref().and_then(parsed::<Account>);
        let is_same = read(&now).zip(read(&proof.account)).is_some_and(|(now, shown)| now.has_password_of(&shown));
        if is_same {
            proof.account = now;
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
    fn look_up_client(&mut self, session: &mut Session, access: &Access) -> Result<(), Refusal> {
        let name = session.username().map(|name| &**name);
        let entry = access.directory.client(name, self.certificate.as_deref(), self.has_proven_username())?;
        if let Some(entry) = &entry {
            session.set_username(Some(entry.name.as_str().into()));
        }
        self.client = entry.map(|entry| Box::new(RegisteredClient { variables: entry.variables(), entry }));
        Ok(())
    }

    fn has_proven_username(&self) -> bool {
        self.proof.as_ref().is_some_and(|proof| proof.username.is_some())
    }

    fn rights(&self, session: &Session, access: &Access, source: IpAddr) -> Result<Granted, Refusal> {
        let client_id = &**session.client_id();
        let Authorization { certificate, proof, client, .. } = self;
        if let Some(shown) = certificate {
            access.directory.stands(shown, client_id)?;
        }
        let who = Who {
            client_id,
            username: session.username().map(|name| &**name),
            is_proven: client.is_some() || self.has_proven_username(),
            is_superuser: self.is_superuser(),
            address: source,
            listener: &access.listener,
            attributes: [
                certificate.as_ref().map_or(&NO_ATTRIBUTES, |shown| &shown.attributes),
                proof.as_ref().map_or(&NO_ATTRIBUTES, |proof| &proof.attributes),
                client.as_ref().map_or(&NO_ATTRIBUTES, |client| &client.variables),
            ],
            client: client.as_ref().map(|client| &client.entry),
            policies: proof.as_ref().map_or(&[], |proof| &proof.policies),
        };
        access.admit(who)
    }

    pub(super) fn set_proof(&mut self, proof: Proof) {
        let certificate = self.certificate.as_ref().map(|shown| shown.expires_at);
        let expires_at = proof.expires_at.into_iter().chain(certificate).min();
        // The two clocks have different origins: only the time that is left can be taken over.
        self.expires_at = expires_at.map(|at| boottime() + Duration::from_millis(at.saturating_sub(wall_ms())));
        let is_needed = proof.account.is_some() || proof.is_bearer;
        self.proof = is_needed.then(|| Box::new(proof));
    }

    fn set_rights(&mut self, granted: Granted) {
        self.restricted = Restricted::new(granted, self.restricted.take());
    }
}
