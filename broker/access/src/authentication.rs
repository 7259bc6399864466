//! Authentication of MQTT clients.
//!
//! Each listener has an ordered list of methods (password, JWT, SAS, database, HTTP). The first method that recognizes
//! the client's credentials decides.

pub mod account;
mod backends;
mod breaker;
mod cache;
mod database;
mod enhanced;
mod hashing_queue;
mod password;
mod rehash;
pub mod remote;
pub mod scram;
mod signature;
pub mod token;

use std::borrow::Cow;
use std::net::IpAddr;
use std::sync::Arc;

use bytes::Bytes;
use rollcall_config::{self as config, AuthenticationMethod, UnknownUsernameAction, UsernameSource};
use rollcall_proto::message::Message;
use rollcall_proto::packet::QoS;
use rollcall_proto::session::ConnectRequest;
use rollcall_proto::session::Session;

use super::identity::UsernameOrigin;
use super::{
    AccessDirectory, AccessPlugins, Authenticator, Authorizer, ClaimedIdentity, ClientAuthorizer, ClientPermissions,
    CompiledRules, Login, LoginError, PeerCertificate, Principal, Proof, Refusal, VerifiedLogin,
};
pub use backends::{AuthenticationBackends, AuthenticationOutage, AuthenticationSetupError};
pub use database::DatabaseWeaknesses;
pub use enhanced::EnhancedAuthStep;
use remote::HttpLoginRequest;

/// Authenticates the clients of one listener and computes their permissions.
pub struct ListenerAccessControl {
    /// The name of the listener.
    pub listener: Arc<str>,
    pub directory: Arc<AccessDirectory>,
    backends: Arc<AuthenticationBackends>,
    /// Authenticators from plugins, which are tried before `methods`.
    custom_methods: Vec<Arc<dyn Authenticator>>,
    methods: Vec<AuthenticationMethod>,
    authorizer: Option<Arc<dyn Authorizer>>,
    allows_anonymous: bool,
    unknown_username: UnknownUsernameAction,
    /// Whether a valid client certificate is enough to authenticate.
    certificate_authenticates: bool,
    username_source: UsernameSource,
    /// Whether usernames come from the certificates that a proxy has verified. A client without one is never anonymous.
    takes_name_from_proxy: bool,
    /// Whether a client's username replaces its client id.
    client_id_from_username: bool,
    /// Whether requests that match no policy are allowed (`access.default`).
    pub allows_by_default: bool,
    /// Whether `access.default` is ignored.
    pub(crate) uses_only_policies: bool,
    /// Whether a forbidden will is silently dropped. Otherwise the client is refused.
    drops_forbidden_wills: bool,
    /// The maximum number of sessions for each client in the registry, or 0 for no limit.
    pub max_sessions_per_client: u32,
    /// `listeners.NAME.tenant`.
    pub(crate) tenant_template: Option<String>,
    /// Whether the listener uses TLS.
    is_encrypted: bool,
}

impl ListenerAccessControl {
    /// Creates the access control for the listener called `name`.
    pub fn new(
        config: &config::AccessSection,
        name: &str,
        listener: &config::ListenerSection,
        directory: Arc<AccessDirectory>,
        backends: Arc<AuthenticationBackends>,
        plugins: AccessPlugins,
    ) -> Self {
        let uses_http = listener.authentication.contains(&AuthenticationMethod::Http);
        let http_authorizer = backends.http_authorizer.clone().filter(|_| uses_http);
        let authorizer = plugins.authorizer.or(http_authorizer.map(|http| http as Arc<dyn Authorizer>));
        ListenerAccessControl {
            listener: name.into(),
            directory,
            backends,
            custom_methods: plugins.authenticators,
            methods: listener.authentication.clone(),
            authorizer: authorizer.filter(|_| !plugins.policies_only),
            allows_anonymous: listener.allows_anonymous(config),
            unknown_username: listener.unknown_username,
            certificate_authenticates: listener.tls.client_cert_authenticates,
            username_source: listener.tls.username_from,
            takes_name_from_proxy: listener.takes_name_from_proxy(),
            client_id_from_username: listener.client_id_from_username,
            allows_by_default: config.default == config::AccessDefault::Allow && !plugins.policies_only,
            uses_only_policies: plugins.policies_only,
            drops_forbidden_wills: config.deny_action == config::access::DenyAction::Drop,
            max_sessions_per_client: config.max_sessions_per_client,
            tenant_template: listener.tenant.clone(),
            is_encrypted: listener.r#type.is_encrypted(),
        }
    }

    /// Returns the names that a CONNECT asks for. `certificate` is the client's already verified certificate.
    pub fn claimed_identity<'a>(
        &self,
        request: &'a ConnectRequest,
        certificate: Option<&'a PeerCertificate>,
        address: IpAddr,
    ) -> ClaimedIdentity<'a> {
        let in_certificate = certificate.and_then(|certificate| match self.username_source {
            UsernameSource::Connect => None,
            UsernameSource::CommonName => Some(&*certificate.common_name),
            UsernameSource::Subject => Some(certificate.subject()),
        });
        let is_usable = |name: &&str| !name.is_empty() && !name.contains(char::is_control);
        let in_connect = request.username.as_deref();
        let (username, username_origin) = match in_certificate {
            Some(_) => (in_certificate.filter(is_usable), UsernameOrigin::Certificate),
            None if self.is_secret_username(in_connect) => (in_connect, UsernameOrigin::Token),
            None => (in_connect, UsernameOrigin::Connect),
        };
        ClaimedIdentity {
            sent_client_id: &request.client_id,
            username,
            username_origin,
            client_id_from_username: self.client_id_from_username,
            address,
            certificate,
        }
    }

    /// Like [`Self::claimed_identity`], for a client that is online and authenticates again.
    pub fn identity_of_session<'a>(
        &self,
        session: &'a Session,
        certificate: Option<&'a PeerCertificate>,
        address: IpAddr,
    ) -> ClaimedIdentity<'a> {
        ClaimedIdentity {
            sent_client_id: session.own_name(session.client_id()),
            username: session.username().map(|name| &**name),
            username_origin: UsernameOrigin::Connect,
            client_id_from_username: self.client_id_from_username,
            address,
            certificate,
        }
    }

    /// Verifies the credentials in a CONNECT and returns what the client has proved.
    ///
    /// `certificate` is the client's already verified certificate, and `host` the server name from its TLS handshake
    /// (SNI).
    ///
    /// # Errors
    /// Returns the reason why the client is refused.
    pub async fn authenticate(
        &self,
        request: &ConnectRequest,
        certificate: Option<&PeerCertificate>,
        host: Option<&str>,
        source: IpAddr,
    ) -> Result<VerifiedLogin, LoginError> {
        let claimed = self.claimed_identity(request, certificate, source);
        if claimed.username_origin == UsernameOrigin::Certificate {
            let name = claimed.username.ok_or(LoginError::CertificateMismatch)?;
            if self.certificate_authenticates {
                return Ok(self.verified_login(Proof::of_user(name), 0));
            }
        }
        if let Some(proof) = self.authenticate_by_plugins(claimed, request, host).await? {
            return Ok(self.verified_login(proof, 0));
        }
        let password = request.password.as_deref();
        let mut has_missing_row = false;
        for (index, method) in self.methods.iter().enumerate() {
            let result = match method {
                AuthenticationMethod::Password => self.authenticate_by_password(claimed, password).await,
                AuthenticationMethod::Jwt => self.authenticate_by_jwt(claimed, password).await,
                AuthenticationMethod::Sas => self.authenticate_by_sas(claimed, password),
                AuthenticationMethod::Database => self.authenticate_by_database(claimed, password).await,
                AuthenticationMethod::Http => self.authenticate_by_http(claimed, password).await,
            };
            if matches!(result, Err(LoginError::RowMissing)) {
                has_missing_row = true;
            } else if let Some(proof) = result? {
                return Ok(self.verified_login(proof, index + 1));
            }
        }
        let proof = self.authenticate_unrecognized(claimed, password, has_missing_row).await?;
        let is_name_only_trusted = claimed.username_origin != UsernameOrigin::Certificate;
        Ok(VerifiedLogin { is_name_only_trusted, ..self.verified_login(proof, self.methods.len()) })
    }

    /// Completes a proof for which the first `asked_count` of the listener's methods were tried.
    fn verified_login(&self, proof: Proof, asked_count: usize) -> VerifiedLogin {
        let backends = [
            (AuthenticationMethod::Database, self.backends.database.is_some()),
            (AuthenticationMethod::Http, self.backends.http_authenticator.is_some()),
        ];
        // All listeners share client ids, so a backend counts even if only another listener uses it. That does not hold for
        // anonymous clients, because a listener that is meant to be open would then refuse everybody.
        let was_asked = |method| self.methods.iter().take(asked_count).any(|asked| *asked == method);
        let has_skipped_backend =
            proof.is_bearer && backends.into_iter().any(|(method, is_configured)| is_configured && !was_asked(method));
        VerifiedLogin { proof, has_skipped_backend, is_name_only_trusted: false }
    }

    pub(crate) fn certificate_authenticates(&self) -> bool {
        self.certificate_authenticates
    }

    /// Decides about a client that no method has recognized.
    async fn authenticate_unrecognized(
        &self,
        claimed: ClaimedIdentity<'_>,
        password: Option<&[u8]>,
        has_missing_row: bool,
    ) -> Result<Proof, LoginError> {
        let has_certificate = claimed.certificate.is_some();
        let has_credentials = claimed.username.is_some() || password.is_some();
        let allows_anonymous = self.allows_anonymous && (has_certificate || !self.takes_name_from_proxy);
        // Deleting a device's row must not turn it into an anonymous client, which may have more rights.
        let has_unknown_login = has_missing_row && has_credentials;
        if (allows_anonymous && !has_unknown_login) || (has_certificate && self.certificate_authenticates) {
            match (claimed.username, self.unknown_username) {
                (None, _) | (_, UnknownUsernameAction::Anonymous) => return Ok(Proof::default()),
                (Some(name), UnknownUsernameAction::Trust) => return Ok(Proof::of_user(name)),
                (Some(_), UnknownUsernameAction::Refuse) => {}
            }
        }
        let cause = match (has_missing_row, has_credentials) {
            (true, _) => LoginError::RowMissing,
            (false, true) => LoginError::UnknownUser,
            (false, false) => LoginError::NoCredentials,
        };
        if let Some(password) = password {
            // Hash anyway, so that neither the timing nor the response reveals whether the user exists.
            let username = claimed.username.unwrap_or_default();
            let checked = self.backends.passwords.check(username, None, password, claimed.address).await;
            checked.map_err(|refusal| cause.clone().explaining(refusal))?;
        }
        Err(cause)
    }

    async fn authenticate_by_plugins(
        &self,
        claimed: ClaimedIdentity<'_>,
        request: &ConnectRequest,
        host: Option<&str>,
    ) -> Result<Option<Proof>, Refusal> {
        for authenticator in &self.custom_methods {
            let mut request = Cow::Borrowed(request);
            if request.username.as_deref() != claimed.username {
                request.to_mut().username = claimed.username.map(Into::into);
            }
            if request.client_id != claimed.client_id() && !authenticator.verifies_sent_client_id() {
                request.to_mut().client_id = claimed.client_id().into();
            }
            let login = Login {
                request: &request,
                certificate: claimed.certificate,
                host,
                source: claimed.address,
                listener: &self.listener,
                is_encrypted: self.is_encrypted,
            };
            if let Some(proof) = authenticator.authenticate(login).await? {
                return Ok(Some(proof));
            }
        }
        Ok(None)
    }

    /// Returns the serialized account of a user, if the user can log in with a password on this listener.
    pub fn account(&self, username: &str) -> Option<Bytes> {
        if !self.methods.contains(&AuthenticationMethod::Password) {
            return None;
        }
        self.directory.account(&self.listener, username)
    }

    /// Checks the password if the username belongs to a known user. Returns `Ok(None)` for other usernames.
    async fn authenticate_by_password(
        &self,
        claimed: ClaimedIdentity<'_>,
        password: Option<&[u8]>,
    ) -> Result<Option<Proof>, LoginError> {
        let Some(username) = claimed.username else { return Ok(None) };
        let Some(account) = self.account(username) else { return Ok(None) };
        let password = password.ok_or(LoginError::NoPassword)?;
        let checked = self.backends.passwords.check(username, Some(&account), password, claimed.address).await;
        checked.map_err(|refusal| LoginError::WrongPassword.explaining(refusal))?;
        if let Some(rehasher) = &self.backends.rehasher {
            rehasher.on_login(&self.directory.cluster, username, &account, password);
        }
        Ok(Some(Proof::of_password(username, account)))
    }

    async fn authenticate_by_jwt(
        &self,
        claimed: ClaimedIdentity<'_>,
        password: Option<&[u8]>,
    ) -> Result<Option<Proof>, LoginError> {
        let Some(tokens) = &self.backends.jwt else { return Ok(None) };
        let Some(token) = tokens.extract_token(claimed.username, password) else { return Ok(None) };
        // Boxed, so that this large future takes no memory in other logins.
        let verified = Box::pin(tokens.verify(token, claimed.sent_client_id)).await;
        verified.map(Some).map_err(|refusal| LoginError::InvalidToken.explaining(refusal))
    }

    fn authenticate_by_sas(
        &self,
        claimed: ClaimedIdentity<'_>,
        password: Option<&[u8]>,
    ) -> Result<Option<Proof>, LoginError> {
        let Some(signatures) = &self.backends.sas else { return Ok(None) };
        let Some(signature) = signatures.extract_signature(password) else { return Ok(None) };
        let verified = signatures.verify(signature, claimed.sent_client_id);
        verified.map(Some).map_err(|refusal| LoginError::InvalidToken.explaining(refusal))
    }

    async fn authenticate_by_database(
        &self,
        claimed: ClaimedIdentity<'_>,
        password: Option<&[u8]>,
    ) -> Result<Option<Proof>, LoginError> {
        let Some(database) = &self.backends.database else { return Ok(None) };
        let revocations = self.directory.revocations();
        // Boxed, so that this large future takes no memory in other logins.
        let proof = Box::pin(database.authenticate(claimed, password, &self.backends.passwords, revocations)).await?;
        // The row's spelling may be the name of a user, although the client's is not.
        let mut earlier = self.methods.iter().take_while(|earlier| **earlier != AuthenticationMethod::Database);
        let stored_name = proof.as_ref().and_then(|proof| proof.username.as_deref());
        let is_taken = earlier.any(|earlier| *earlier == AuthenticationMethod::Password)
            && stored_name.is_some_and(|name| self.account(name).is_some());
        if is_taken { Err(LoginError::NameOfAnotherUser) } else { Ok(proof) }
    }

    async fn authenticate_by_http(
        &self,
        claimed: ClaimedIdentity<'_>,
        password: Option<&[u8]>,
    ) -> Result<Option<Proof>, LoginError> {
        let Some(remote) = &self.backends.http_authenticator else { return Ok(None) };
        let login = HttpLoginRequest {
            client_id: claimed.client_id().to_owned(),
            username: claimed.username.map(str::to_owned),
            password: password.map(|password| String::from_utf8_lossy(password).into_owned()),
            address: claimed.address,
            common_name: claimed.certificate.map(|peer| peer.common_name.clone()),
            subject: claimed.certificate.map(|peer| peer.subject().to_owned()),
        };
        // Boxed, so that this large future takes no memory on listeners without HTTP authentication.
        let decision = Box::pin(remote.authenticate(login, self.directory.revocations())).await;
        let mut proof = decision.map_err(|refusal| LoginError::DeniedByServer.explaining(refusal))?;
        // A server that names no user has still allowed this client id, which is the username here.
        let is_id_username =
            claimed.client_id_from_username && claimed.displayed_username() == Some(claimed.client_id());
        if let Some(proof) = proof.as_mut().filter(|proof| proof.username.is_none()) {
            proof.client_id = (is_id_username && remote.sends_client_id()).then(|| claimed.client_id().to_owned());
        }
        Ok(proof)
    }

    /// Checks that an authenticated client may connect. Returns its permissions, and the external authorizer that
    /// decides requests which match no policy.
    ///
    /// # Errors
    /// See [`AccessDirectory::admit`].
    pub fn admit(
        &self,
        principal: Principal<'_>,
    ) -> Result<(ClientPermissions, Option<Arc<dyn ClientAuthorizer>>), LoginError> {
        let permissions = self.directory.admit(principal, self.allows_by_default)?;
        let Some(authorizer) = self.authorizer.clone().filter(|_| !principal.is_superuser) else {
            return Ok((permissions, None));
        };
        Ok((permissions.with_default_allow(), Some(authorizer.for_client(principal, self.allows_by_default))))
    }

    /// Returns whether the policies forbid the will of a connected client, whether or not it may stay connected.
    pub fn forbids_will(&self, principal: Principal<'_>, will: &Message) -> bool {
        let permissions = self.directory.rules().permissions(principal, self.allows_unmatched_wills());
        !permissions.may_publish(&will.topic, will.qos, will.retain)
    }

    /// Returns whether the client's own token or rows, or else the default, allow its will.
    pub fn allows_without_policy(&self, principal: Principal<'_>, topic: &str, qos: QoS, retain: bool) -> bool {
        self.own_permissions(principal).may_publish(topic, qos, retain)
    }

    /// Returns what a client would be allowed if the cluster had no policies.
    pub(crate) fn own_permissions(&self, principal: Principal<'_>) -> ClientPermissions {
        let no_rules = CompiledRules::default().with_tenants(self.directory.cluster.has_tenants());
        no_rules.permissions(principal, self.allows_unmatched_wills())
    }

    /// Returns whether an accepted will stays allowed if no policy matches it. An authorizer is not asked again.
    fn allows_unmatched_wills(&self) -> bool {
        self.allows_by_default || self.has_authorizer()
    }

    pub(crate) fn has_authorizer(&self) -> bool {
        self.authorizer.is_some()
    }

    /// Handles a will that the client may not publish: removes it from `request` if `access.deny_action` is `drop`.
    ///
    /// # Errors
    /// Returns [`Refusal::WillNotAuthorized`] if the client must be refused instead.
    pub fn handle_forbidden_will(&self, request: &mut ConnectRequest) -> Result<(), Refusal> {
        if !self.drops_forbidden_wills {
            return Err(Refusal::WillNotAuthorized);
        }
        tracing::info!(client_id = %request.client_id, "dropping unauthorized will");
        request.will = None;
        Ok(())
    }

    /// Returns whether the username of a CONNECT is a token, which must not be logged or displayed.
    pub fn is_secret_username(&self, username: Option<&str>) -> bool {
        self.backends.jwt.as_ref().is_some_and(|tokens| tokens.is_token_in_username(username))
    }
}
