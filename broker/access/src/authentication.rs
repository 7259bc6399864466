//! Authentication of MQTT clients.
//!
//! Each listener has an ordered list of methods (password, JWT, SAS, database, HTTP). The first method that recognizes
//! the client's credentials decides. This module also handles MQTT 5 enhanced authentication.

pub mod account;
mod breaker;
mod cache;
mod database;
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
use futures_util::future::BoxFuture;
use rollcall_config::{self as config, AuthenticationMethod, UnknownUsernameAction, UsernameSource};
use rollcall_outbound::trust::{self, CaFileError};
use rollcall_proto::session::ConnectRequest;
use rollcall_util::clock::wall_ms;
use rollcall_util::text::escape_controls;

use super::{
    AccessDirectory, AccessPlugins, AssumedIdentity, Authenticator, Authorizer, ClientAuthorizer, ClientPermissions,
    Login, LoginError, PeerCertificate, Principal, Proof, Refusal,
};
use database::{DatabaseAuthenticator, DatabaseConfigError, DatabaseLogin};
use password::PasswordVerifier;
use rehash::PasswordRehasher;
use remote::permissions::HttpAuthorizer;
use remote::{HttpAuthConfigError, HttpAuthenticator, HttpLoginRequest};
use scram::ScramExchange;
use signature::SasVerifier;
use token::{JwtKeyError, JwtVerifier};

/// An authentication method cannot be set up with the given configuration.
#[derive(Debug, thiserror::Error)]
pub enum AuthenticationSetupError {
    #[error("access.jwt: {0}")]
    Jwt(#[from] JwtKeyError),
    #[error(transparent)]
    Http(#[from] HttpAuthConfigError),
    #[error(transparent)]
    Ca(#[from] CaFileError),
    #[error(transparent)]
    Database(#[from] DatabaseConfigError),
}

/// A source of keys or decisions whose last request has failed.
#[derive(Clone, Debug)]
pub struct AuthenticationOutage {
    /// The setting that names the source.
    pub config_key: &'static str,
    /// When the failures began, in milliseconds since the Unix epoch.
    pub since_ms: u64,
    /// The last error. It contains no secret and no text from a client.
    pub cause: String,
}

impl AuthenticationOutage {
    /// Records a failure, which begins an outage or continues the `current` one.
    fn record(current: &mut Option<Self>, config_key: &'static str, cause: &str) {
        let since_ms = current.as_ref().map_or_else(wall_ms, |outage| outage.since_ms);
        *current = Some(AuthenticationOutage { config_key, since_ms, cause: escape_controls(cause) });
    }
}

/// The state of all configured authentication methods, shared by all listeners of a node.
pub struct AuthenticationBackends {
    passwords: Arc<PasswordVerifier>,
    rehasher: Option<PasswordRehasher>,
    jwt: Option<Arc<JwtVerifier>>,
    sas: Option<SasVerifier>,
    database: Option<DatabaseAuthenticator>,
    http_authenticator: Option<HttpAuthenticator>,
    http_authorizer: Option<Arc<HttpAuthorizer>>,
}

impl AuthenticationBackends {
    /// Sets up every method that `config` enables.
    ///
    /// # Errors
    /// Fails if a JWT key file, a CA file, a database setting or an HTTP request template is invalid.
    pub fn new(config: &config::AccessSection) -> Result<Arc<Self>, AuthenticationSetupError> {
        if let Some(path) = config.ocsp_ca.as_deref() {
            trust::from_file("access.ocsp_ca", Some(path))?;
        }
        let passwords = Arc::new(PasswordVerifier::new(config));
        Ok(Arc::new(AuthenticationBackends {
            rehasher: config.rehash_passwords.then(|| PasswordRehasher::new(passwords.clone())),
            database: DatabaseAuthenticator::new(&config.database)?,
            passwords,
            jwt: JwtVerifier::new(&config.jwt)?,
            sas: SasVerifier::new(&config.sas),
            http_authenticator: HttpAuthenticator::new(&config.http)?,
            http_authorizer: HttpAuthorizer::new(&config.http)?,
        }))
    }

    /// Validates the request templates of `access.http` without setting up anything else.
    ///
    /// # Errors
    /// Returns [`AuthenticationSetupError::Http`] if a template is invalid.
    pub fn check_http(config: &config::HttpAuthSection) -> Result<(), AuthenticationSetupError> {
        HttpAuthenticator::new(config)?;
        HttpAuthorizer::new(config)?;
        Ok(())
    }

    /// Validates the URL and the queries of `access.database` without connecting.
    ///
    /// # Errors
    /// Returns [`AuthenticationSetupError::Database`] if one is invalid.
    pub fn check_database(config: &config::database::DatabaseAuthSection) -> Result<(), AuthenticationSetupError> {
        DatabaseAuthenticator::new(config)?;
        Ok(())
    }

    /// Returns what the database would grant a client with the right password, or `None` if that cannot be known.
    pub async fn look_up_in_database(&self, identity: AssumedIdentity<'_>) -> Option<Result<Proof, LoginError>> {
        let AssumedIdentity { client_id, username, address, .. } = identity;
        let login = DatabaseLogin { client_id, username, password: None, address, certificate: None };
        self.database.as_ref()?.look_up(login).await
    }

    /// Reloads the JWT keys periodically for as long as the node runs. Returns at once if there is nothing to reload.
    pub async fn refresh_keys_periodically(self: Arc<Self>) {
        if let Some(tokens) = self.jwt.clone() {
            tokens.keys.clone().refresh_periodically().await;
        }
    }

    /// Returns the servers and key files on which the node depends for judging clients, and that are failing.
    pub fn outages(&self) -> Vec<AuthenticationOutage> {
        let sources = [
            self.jwt.as_ref().and_then(|tokens| tokens.keys.outage()),
            self.database.as_ref().and_then(DatabaseAuthenticator::outage),
            self.http_authenticator.as_ref().and_then(|http| http.server.outage()),
            self.http_authorizer.as_ref().and_then(|http| http.server.outage()),
        ];
        sources.into_iter().flatten().collect()
    }
}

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
    pub client_id_from_username: bool,
    /// Whether requests that match no policy are allowed (`access.default`).
    pub allows_by_default: bool,
    /// Whether a forbidden will is silently dropped. Otherwise the client is refused.
    drops_forbidden_wills: bool,
    /// The maximum number of sessions for each client in the registry, or 0 for no limit.
    pub max_sessions_per_client: u32,
    /// Whether the listener uses TLS.
    is_encrypted: bool,
}

/// The result of one step of an enhanced authentication [MQTT 5.0 §4.12].
pub enum EnhancedAuthStep {
    /// The client must respond to this challenge. Pass the exchange to [`ListenerAccessControl::finish_enhanced_auth`].
    Challenge(Box<ScramExchange>, Bytes),
    /// The client is authenticated. The bytes, if any, are the method's final data for the client.
    Authenticated(Box<Proof>, Option<Bytes>),
    /// The client's token is being verified, which ends the exchange.
    Verifying(BoxFuture<'static, Result<Proof, Refusal>>),
}

/// Azure's names for the enhanced authentication methods whose data is a JWT.
const JWT_METHOD_NAMES: [&str; 2] = ["OAUTH2-JWT", "CUSTOM-JWT"];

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
            drops_forbidden_wills: config.deny_action == config::access::DenyAction::Drop,
            max_sessions_per_client: config.max_sessions_per_client,
            is_encrypted: listener.r#type.is_encrypted(),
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
    ) -> Result<Proof, LoginError> {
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
        let mut unrecognized = LoginError::Refused(Refusal::NotAuthenticated);
        for method in &self.methods {
            let result = match method {
                AuthenticationMethod::Password => self.authenticate_by_password(request, source).await?,
                AuthenticationMethod::Jwt => self.authenticate_by_jwt(request).await?,
                AuthenticationMethod::Sas => self.authenticate_by_sas(request)?,
                AuthenticationMethod::Database => {
                    match self.authenticate_by_database(request, certificate, source).await {
                        Err(LoginError::RowMissing) => {
                            unrecognized = LoginError::RowMissing;
                            None
                        }
                        result => result?,
                    }
                }
                AuthenticationMethod::Http => self.authenticate_by_http(request, certificate, source).await?,
            };
            if let Some(proof) = result {
                return Ok(proof);
            }
        }
        let allows_anonymous = self.allows_anonymous && (certificate.is_some() || !self.takes_name_from_proxy);
        // Deleting a device's row must not turn it into an anonymous client, which may have more rights.
        let has_unknown_login =
            unrecognized == LoginError::RowMissing && (request.username.is_some() || request.password.is_some());
        if (allows_anonymous && !has_unknown_login) || (certificate.is_some() && self.certificate_authenticates) {
            match (request.username.as_deref(), self.unknown_username) {
                (None, _) | (_, UnknownUsernameAction::Anonymous) => return Ok(Proof::default()),
                (Some(name), UnknownUsernameAction::Trust) => return Ok(Proof::of_user(name)),
                (Some(_), UnknownUsernameAction::Refuse) => {}
            }
        }
        if let Some(password) = &request.password {
            // Hash anyway, so that neither the timing nor the response reveals whether the user exists.
            let username = request.username.as_deref().unwrap_or_default();
            let checked = self.backends.passwords.check(username, None, password, source).await;
            checked.map_err(|refusal| LoginError::of_password_check(refusal, unrecognized))?;
        }
        Err(unrecognized)
    }

    /// Returns the name in the client's certificate, if the listener is configured to use it as the username.
    fn username_from_certificate<'a>(
        &self,
        certificate: Option<&'a PeerCertificate>,
    ) -> Result<Option<&'a str>, Refusal> {
        let Some(certificate) = certificate else { return Ok(None) };
        let name = match self.username_source {
            UsernameSource::Connect => return Ok(None),
            UsernameSource::CommonName => &certificate.common_name,
            UsernameSource::Subject => certificate.subject(),
        };
        let is_usable = !name.is_empty() && !name.contains(char::is_control);
        if is_usable { Ok(Some(name)) } else { Err(Refusal::NotAuthenticated) }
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
        request: &ConnectRequest,
        source: IpAddr,
    ) -> Result<Option<Proof>, Refusal> {
        let Some(username) = request.username.as_deref() else { return Ok(None) };
        let Some(account) = self.account(username) else { return Ok(None) };
        let password = request.password.as_deref().ok_or(Refusal::NotAuthenticated)?;
        self.backends.passwords.check(username, Some(&account), password, source).await?;
        if let Some(rehasher) = &self.backends.rehasher {
            rehasher.on_login(&self.directory.cluster, username, &account, password);
        }
        Ok(Some(Proof::of_password(username, account)))
    }

    async fn authenticate_by_jwt(&self, request: &ConnectRequest) -> Result<Option<Proof>, Refusal> {
        let Some(tokens) = &self.backends.jwt else { return Ok(None) };
        let Some(token) = tokens.extract_token(request.username.as_deref(), request.password.as_deref()) else {
            return Ok(None);
        };
        // Boxed, so that this large future takes no memory in other logins.
        Box::pin(tokens.verify(token, &request.client_id)).await.map(Some)
    }

    fn authenticate_by_sas(&self, request: &ConnectRequest) -> Result<Option<Proof>, Refusal> {
        let Some(signatures) = &self.backends.sas else { return Ok(None) };
        let signature = signatures.extract_signature(request.password.as_deref());
        signature.map(|signature| signatures.verify(signature, &request.client_id)).transpose()
    }

    async fn authenticate_by_database(
        &self,
        request: &ConnectRequest,
        certificate: Option<&PeerCertificate>,
        source: IpAddr,
    ) -> Result<Option<Proof>, LoginError> {
        let Some(database) = &self.backends.database else { return Ok(None) };
        let login = DatabaseLogin {
            client_id: &request.client_id,
            username: request.username.as_deref(),
            password: request.password.as_deref(),
            address: source,
            certificate,
        };
        // Boxed, so that this large future takes no memory in other logins.
        Box::pin(database.authenticate(login, &self.backends.passwords)).await
    }

    async fn authenticate_by_http(
        &self,
        request: &ConnectRequest,
        certificate: Option<&PeerCertificate>,
        source: IpAddr,
    ) -> Result<Option<Proof>, Refusal> {
        let Some(remote) = &self.backends.http_authenticator else { return Ok(None) };
        let login = HttpLoginRequest {
            client_id: request.client_id.to_string(),
            username: request.username.as_ref().map(ToString::to_string),
            password: request.password.as_ref().map(|password| String::from_utf8_lossy(password).into_owned()),
            address: source,
            common_name: certificate.map(|peer| peer.common_name.clone()),
            subject: certificate.map(|peer| peer.subject().to_owned()),
        };
        // Boxed, so that this large future takes no memory on listeners without HTTP authentication.
        Box::pin(remote.authenticate(login)).await
    }

    /// Checks that an authenticated client may connect. Returns its permissions, and the external authorizer that
    /// decides requests which match no policy.
    ///
    /// # Errors
    /// See [`AccessDirectory::admit`].
    pub fn admit(
        &self,
        principal: Principal<'_>,
    ) -> Result<(ClientPermissions, Option<Arc<dyn ClientAuthorizer>>), Refusal> {
        let permissions = self.directory.admit(principal, self.allows_by_default)?;
        let Some(authorizer) = self.authorizer.clone().filter(|_| !principal.is_superuser) else {
            return Ok((permissions, None));
        };
        Ok((permissions.with_default_allow(), Some(authorizer.for_client(principal, self.allows_by_default))))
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

    /// Starts an enhanced authentication with the client's initial data.
    ///
    /// # Errors
    /// Returns [`Refusal::UnsupportedMethod`] if the listener does not offer `method`, and other refusals for invalid credentials.
    pub fn begin_enhanced_auth(
        &self,
        method: &str,
        data: &[u8],
        client_id: &str,
        source: IpAddr,
    ) -> Result<EnhancedAuthStep, Refusal> {
        if method == scram::METHOD_NAME && self.methods.contains(&AuthenticationMethod::Password) {
            let account = |name: &str| self.account(name);
            // This key is the same on every node and after a restart, so that unknown users always get the same salt,
            // as real ones do.
            let key = self.directory.cluster.roster().cluster_id().to_be_bytes();
            let (exchange, challenge) = scram::begin(data, account, &key)?;
            if !self.backends.passwords.allows_attempt(&exchange.username, source) {
                return Err(Refusal::TooManyFailedLogins);
            }
            return Ok(EnhancedAuthStep::Challenge(Box::new(exchange), challenge));
        }
        let tokens = self.backends.jwt.clone().filter(|_| self.methods.contains(&AuthenticationMethod::Jwt));
        let tokens = tokens.filter(|_| JWT_METHOD_NAMES.contains(&method)).ok_or(Refusal::UnsupportedMethod)?;
        let token = std::str::from_utf8(data).map_err(|_| Refusal::NotAuthenticated)?.to_owned();
        let client_id = client_id.to_owned();
        Ok(EnhancedAuthStep::Verifying(Box::pin(async move { tokens.verify(&token, &client_id).await })))
    }

    /// Verifies the client's response to a SCRAM challenge.
    ///
    /// # Errors
    /// Returns [`Refusal::NotAuthenticated`] if the response is invalid.
    pub fn finish_enhanced_auth(
        &self,
        exchange: ScramExchange,
        data: &[u8],
        source: IpAddr,
    ) -> Result<EnhancedAuthStep, Refusal> {
        let passwords = &self.backends.passwords;
        let claimed = exchange.username.clone();
        // Check again: a client can open many exchanges before the first one fails.
        if !passwords.allows_attempt(&claimed, source) {
            return Err(Refusal::TooManyFailedLogins);
        }
        let verified = exchange.finish(data).inspect_err(|_| passwords.record_failure(&claimed, source));
        verified.map(|(username, account, server_final)| {
            EnhancedAuthStep::Authenticated(Box::new(Proof::of_password(&username, account)), Some(server_final))
        })
    }
}
