//! How a client proves who it is: its listener's methods are tried in order, and the first that its credentials are
//! meant for decides.

pub mod password;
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
use rollcall_proto::session::ConnectRequest;

use super::{
    AccessPlugins, Authenticator, Authorizer, ClientAuthorizer, AccessDirectory, Login, Proof, Refusal, ClientPermissions, PeerCertificate, Principal,
};
use password::PasswordVerifier;
use rehash::PasswordRehasher;
use remote::permissions::HttpAuthorizer;
use remote::{HttpLoginRequest, HttpAuthenticator};
use scram::ScramExchange;
use signature::SasVerifier;
use token::{JwtKeyError, JwtVerifier};

/// A method cannot be used as it is configured.
#[derive(Debug, thiserror::Error)]
pub enum AuthenticationSetupError {
    #[error("access.jwt: {0}")]
    Jwt(#[from] JwtKeyError),
    #[error("{0}")]
    Http(String),
}

/// All methods that are configured; the listeners share them.
pub struct AuthenticationBackends {
    passwords: Arc<PasswordVerifier>,
    rehasher: Option<PasswordRehasher>,
    tokens: Option<Arc<JwtVerifier>>,
    signatures: Option<SasVerifier>,
    remote: Option<HttpAuthenticator>,
    authorizer: Option<Arc<HttpAuthorizer>>,
}

impl AuthenticationBackends {
    /// # Errors
    /// [`AuthenticationSetupError`] if a file with keys or the template of a request cannot be used.
    pub fn new(config: &config::AccessSection) -> Result<Arc<Self>, AuthenticationSetupError> {
        let passwords = Arc::new(PasswordVerifier::new(config));
        Ok(Arc::new(AuthenticationBackends {
            rehasher: config.rehash_passwords.then(|| PasswordRehasher::new(passwords.clone())),
            passwords,
            tokens: JwtVerifier::new(&config.jwt)?,
            signatures: SasVerifier::new(&config.sas),
            remote: HttpAuthenticator::new(&config.http).map_err(AuthenticationSetupError::Http)?,
            authorizer: HttpAuthorizer::new(&config.http).map_err(AuthenticationSetupError::Http)?,
        }))
    }

    /// Checks the request templates of `access.http` alone.
    ///
    /// # Errors
    /// [`AuthenticationSetupError::Http`]
    pub fn check_http(config: &config::HttpAuthSection) -> Result<(), AuthenticationSetupError> {
        HttpAuthenticator::new(config).map_err(AuthenticationSetupError::Http)?;
        HttpAuthorizer::new(config).map_err(AuthenticationSetupError::Http)?;
        Ok(())
    }

    /// Reads the keys for tokens again and again, as long as the node runs.
    pub async fn refresh_keys_periodically(self: Arc<Self>) {
        if let Some(tokens) = self.tokens.clone() {
            tokens.refresh_keys_periodically().await;
        }
    }
}

/// Who may connect on one listener.
pub struct ListenerAccessControl {
    /// The name of the listener.
    pub listener: Arc<str>,
    pub directory: Arc<AccessDirectory>,
    backends: Arc<AuthenticationBackends>,
    /// Tried before `methods`.
    custom_methods: Vec<Arc<dyn Authenticator>>,
    methods: Vec<AuthenticationMethod>,
    authorizer: Option<Arc<dyn Authorizer>>,
    allows_anonymous: bool,
    unknown_username: UnknownUsernameAction,
    /// A valid certificate is enough to connect.
    certificate_authenticates: bool,
    username_source: UsernameSource,
    pub client_id_from_username: bool,
    /// Whether clients may do what no policy is about.
    pub allows_by_default: bool,
    /// A will that is not allowed is left out; otherwise its client is refused.
    drops_forbidden_wills: bool,
    /// For each client in the registry. 0: any number.
    pub max_sessions_per_client: u32,
    /// Clients connect over TLS.
    is_encrypted: bool,
}

/// What follows from one step of an enhanced authentication [MQTT 5.0 §4.12].
pub enum EnhancedAuthStep {
    Challenge(Box<ScramExchange>, Bytes),
    /// The client is known. The bytes are the last data that its method sends to it, if there are any.
    Authenticated(Box<Proof>, Option<Bytes>),
}

/// Azure's names for methods whose data are a token.
const TOKEN_METHODS: [&str; 2] = ["OAUTH2-JWT", "CUSTOM-JWT"];

impl ListenerAccessControl {
    pub fn new(
        config: &config::AccessSection,
        name: &str,
        listener: &config::ListenerSection,
        directory: Arc<AccessDirectory>,
        backends: Arc<AuthenticationBackends>,
        plugins: AccessPlugins,
    ) -> Self {
        let uses_http = listener.authentication.contains(&AuthenticationMethod::Http);
        let http_authorizer = backends.authorizer.clone().filter(|_| uses_http);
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
            client_id_from_username: listener.client_id_from_username,
            allows_by_default: config.default == config::AccessDefault::Allow && !plugins.policies_only,
            drops_forbidden_wills: config.deny_action == config::access::DenyAction::Drop,
            max_sessions_per_client: config.max_sessions_per_client,
            is_encrypted: listener.r#type.is_encrypted(),
        }
    }

    /// Judges the credentials in a CONNECT. `certificate`: a good one that the client has shown. `host`: the name that it
    /// asked for in its TLS handshake.
    ///
    /// # Errors
    /// [`Refusal`]
    pub async fn authenticate(
        &self,
        request: &ConnectRequest,
        certificate: Option<&PeerCertificate>,
        host: Option<&str>,
        source: IpAddr,
    ) -> Result<Proof, Refusal> {
        let mut request = Cow::Borrowed(request);
        if let Some(name) = self.username_from_certificate(certificate)? {
            if self.certificate_authenticates {
                return Ok(Proof::of_user(name));
            }
            request.to_mut().username = Some(name.into());
        }
        let request = &*request;
        for authenticator in &self.custom_methods {
            let login =
                Login { request, certificate, host, source, listener: &self.listener, is_encrypted: self.is_encrypted };
            if let Some(proof) = authenticator.authenticate(login).await? {
                return Ok(proof);
            }
        }
        for method in &self.methods {
            let result = match method {
                AuthenticationMethod::Password => self.authenticate_by_password(request, source).await?,
                AuthenticationMethod::Jwt => self.authenticate_by_jwt(request)?,
                AuthenticationMethod::Sas => self.authenticate_by_sas(request)?,
                AuthenticationMethod::Http => self.authenticate_by_http(request, certificate, source).await?,
            };
            if let Some(proof) = result {
                return Ok(proof);
            }
        }
        if self.allows_anonymous || (certificate.is_some() && self.certificate_authenticates) {
            match (request.username.as_deref(), self.unknown_username) {
                (None, _) | (_, UnknownUsernameAction::Anonymous) => return Ok(Proof::default()),
                (Some(name), UnknownUsernameAction::Trust) => return Ok(Proof::of_user(name)),
                (Some(_), UnknownUsernameAction::Refuse) => {}
            }
        }
        if let Some(password) = &request.password {
            // Neither the time that this takes nor the answer shows whether there is such a user.
            self.backends.passwords.check_unknown_user(password.to_vec(), source).await?;
        }
        Err(Refusal::NotAuthenticated)
    }

    /// The name in the client's certificate, if the listener uses it as the username.
    fn username_from_certificate<'a>(&self, certificate: Option<&'a PeerCertificate>) -> Result<Option<&'a str>, Refusal> {
        let Some(certificate) = certificate else { return Ok(None) };
        let name = match self.username_source {
            UsernameSource::Connect => return Ok(None),
            UsernameSource::CommonName => &certificate.common_name,
            UsernameSource::Subject => certificate.subject(),
        };
        let is_usable = !name.is_empty() && !name.contains(char::is_control);
        if is_usable { Ok(Some(name)) } else { Err(Refusal::NotAuthenticated) }
    }

    /// The stored account of a user who can sign in with a password on this listener.
    pub fn account(&self, username: &str) -> Option<Bytes> {
        if !self.methods.contains(&AuthenticationMethod::Password) {
            return None;
        }
        self.directory.account(&self.listener, username)
    }

    /// Whoever gives the name of a user must also give that user's password.
    async fn authenticate_by_password(&self, request: &ConnectRequest, source: IpAddr) -> Result<Option<Proof>, Refusal> {
        let Some(username) = request.username.as_deref() else { return Ok(None) };
        let Some(account) = self.account(username) else { return Ok(None) };
        let password = request.password.as_deref().ok_or(Refusal::NotAuthenticated)?;
        self.backends.passwords.check(&account, password, source).await?;
        if let Some(rehasher) = &self.backends.rehasher
            && let Some(cluster) = self.directory.cluster.get()
        {
            rehasher.on_login(cluster, username, &account, password);
        }
        Ok(Some(Proof::of_password(username, account)))
    }

    fn authenticate_by_jwt(&self, request: &ConnectRequest) -> Result<Option<Proof>, Refusal> {
        let Some(tokens) = &self.backends.tokens else { return Ok(None) };
        let token = tokens.find(request.username.as_deref(), request.password.as_deref());
        token.map(|token| tokens.verify(token, &request.client_id)).transpose()
    }

    fn authenticate_by_sas(&self, request: &ConnectRequest) -> Result<Option<Proof>, Refusal> {
        let Some(signatures) = &self.backends.signatures else { return Ok(None) };
        let signature = signatures.find(request.password.as_deref());
        signature.map(|signature| signatures.verify(signature, &request.client_id)).transpose()
    }

    async fn authenticate_by_http(
        &self,
        request: &ConnectRequest,
        certificate: Option<&PeerCertificate>,
        source: IpAddr,
    ) -> Result<Option<Proof>, Refusal> {
        let Some(remote) = &self.backends.remote else { return Ok(None) };
        let login = HttpLoginRequest {
            client_id: request.client_id.to_string(),
            username: request.username.as_ref().map(ToString::to_string),
            password: request.password.as_ref().map(|password| String::from_utf8_lossy(password).into_owned()),
            address: source,
            common_name: certificate.map(|peer| peer.common_name.clone()),
            subject: certificate.map(|peer| peer.subject().to_owned()),
        };
        // Boxed, so that it takes no memory where no server is asked.
        Box::pin(remote.authenticate(login)).await
    }

    /// What the policies allow the client, and who is asked where none of them fits.
    ///
    /// # Errors
    /// As [`AccessDirectory::admit`].
    pub fn admit(&self, principal: Principal<'_>) -> Result<(ClientPermissions, Option<Arc<dyn ClientAuthorizer>>), Refusal> {
        let rights = self.directory.admit(principal, self.allows_by_default)?;
        let Some(authorizer) = self.authorizer.clone().filter(|_| !principal.is_superuser) else { return Ok((rights, None)) };
        Ok((rights.with_default_allow(), Some(authorizer.for_client(principal, self.allows_by_default))))
    }

    /// The client may not publish its will.
    ///
    /// # Errors
    /// [`Refusal::Will`], unless it may connect without one.
    pub fn handle_forbidden_will(&self, request: &mut ConnectRequest) -> Result<(), Refusal> {
        if !self.drops_forbidden_wills {
            return Err(Refusal::Will);
        }
        tracing::info!(client_id = %request.client_id, "a will that is not allowed is left out");
        request.will = None;
        Ok(())
    }

    /// Whether the username of a CONNECT is a token, and so must not be shown to anybody.
    pub fn is_secret_username(&self, username: Option<&str>) -> bool {
        self.backends.tokens.as_ref().is_some_and(|tokens| tokens.is_in_username(username))
    }

    /// Begins an enhanced authentication.
    ///
    /// # Errors
    /// [`Refusal::Method`] if the listener does not have this method.
    pub fn begin_enhanced_auth(&self, method: &str, data: &[u8], client_id: &str, source: IpAddr) -> Result<EnhancedAuthStep, Refusal> {
        if method == scram::METHOD_NAME && self.methods.contains(&AuthenticationMethod::Password) {
            if !self.backends.passwords.allows_attempt(source) {
                return Err(Refusal::Unchecked);
            }
            let account = |name: &str| self.account(name);
            // This key is the same on every node and after a restart, so that unknown users always get the same salt,
            // as real ones do.
            let key = self.directory.cluster_id().to_be_bytes();
            let (exchange, challenge) = scram::begin(data, account, &key)?;
            return Ok(EnhancedAuthStep::Challenge(Box::new(exchange), challenge));
        }
        let tokens = self.backends.tokens.as_ref().filter(|_| self.methods.contains(&AuthenticationMethod::Jwt));
        let tokens = tokens.filter(|_| TOKEN_METHODS.contains(&method)).ok_or(Refusal::Method)?;
        let token = std::str::from_utf8(data).map_err(|_| Refusal::NotAuthenticated)?;
        Ok(EnhancedAuthStep::Authenticated(Box::new(tokens.verify(token, client_id)?), None))
    }

    /// Judges the client's answer to a challenge.
    ///
    /// # Errors
    /// [`Refusal::NotAuthenticated`]
    pub fn finish_enhanced_auth(&self, exchange: ScramExchange, data: &[u8], source: IpAddr) -> Result<EnhancedAuthStep, Refusal> {
        let verified = exchange.finish(data).inspect_err(|_| self.backends.passwords.record_failure(source));
        verified.map(|(username, account, server_final)| EnhancedAuthStep::Authenticated(Box::new(Proof::of_password(&username, account)), Some(server_final)))
    }
}
