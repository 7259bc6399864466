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
use rollcall_config::{self as config, Method, UnknownUsername, UsernameSource};
use rollcall_proto::session::ConnectRequest;

use super::{
    AccessPlugins, Authenticator, Authorizer, ClientAuthorizer, Directory, Login, Proof, Refusal, Rights, Shown, Who,
};
use password::Passwords;
use rehash::Rehasher;
use remote::permissions::HttpAuthorizer;
use remote::{Question, Remote};
use scram::Exchange;
use signature::Signatures;
use token::{TokenError, Tokens};

/// A method cannot be used as it is configured.
#[derive(Debug, thiserror::Error)]
pub enum SetupError {
    #[error("access.jwt: {0}")]
    Tokens(#[from] TokenError),
    #[error("{0}")]
    Http(String),
}

/// All methods that are configured; the listeners share them.
pub struct Authenticators {
    passwords: Arc<Passwords>,
    rehasher: Option<Rehasher>,
    tokens: Option<Arc<Tokens>>,
    signatures: Option<Signatures>,
    remote: Option<Remote>,
    authorizer: Option<Arc<HttpAuthorizer>>,
}

impl Authenticators {
    /// # Errors
    /// [`SetupError`] if a file with keys or the template of a request cannot be used.
    pub fn new(config: &config::Access) -> Result<Arc<Self>, SetupError> {
        let passwords = Arc::new(Passwords::new(config));
        Ok(Arc::new(Authenticators {
            rehasher: config.rehash.then(|| Rehasher::new(passwords.clone())),
            passwords,
            tokens: Tokens::new(&config.jwt)?,
            signatures: Signatures::new(&config.sas),
            remote: Remote::new(&config.http).map_err(SetupError::Http)?,
            authorizer: HttpAuthorizer::new(&config.http).map_err(SetupError::Http)?,
        }))
    }

    /// Checks the request templates of `access.http` alone.
    ///
    /// # Errors
    /// [`SetupError::Http`]
    pub fn check_http(config: &config::Authenticator) -> Result<(), SetupError> {
        Remote::new(config).map_err(SetupError::Http)?;
        HttpAuthorizer::new(config).map_err(SetupError::Http)?;
        Ok(())
    }

    /// Reads the keys for tokens again and again, as long as the node runs.
    pub async fn keep_fresh(self: Arc<Self>) {
        if let Some(tokens) = self.tokens.clone() {
            tokens.keep_fresh().await;
        }
    }
}

/// Who may connect on one listener.
pub struct Access {
    /// The name of the listener.
    pub listener: Arc<str>,
    pub directory: Arc<Directory>,
    authenticators: Arc<Authenticators>,
    /// Tried before `methods`.
    custom_methods: Vec<Arc<dyn Authenticator>>,
    methods: Vec<Method>,
    authorizer: Option<Arc<dyn Authorizer>>,
    anonymous: bool,
    unknown_username: UnknownUsername,
    /// A valid certificate is enough to connect.
    certificate_authenticates: bool,
    username_source: UsernameSource,
    pub client_id_from_username: bool,
    /// Whether clients may do what no policy is about.
    pub allows: bool,
    /// A will that is not allowed is left out; otherwise its client is refused.
    drops_wills: bool,
    /// For each client in the registry. 0: any number.
    pub sessions_per_client: u32,
    /// Clients connect over TLS.
    is_encrypted: bool,
}

/// What follows from one step of an enhanced authentication [MQTT 5.0 §4.12].
pub enum Step {
    Challenge(Box<Exchange>, Bytes),
    /// The client is known. The bytes are the last data that its method sends to it, if there are any.
    Known(Box<Proof>, Option<Bytes>),
}

/// Azure's names for methods whose data are a token.
const TOKEN_METHODS: [&str; 2] = ["OAUTH2-JWT", "CUSTOM-JWT"];

impl Access {
    pub fn new(
        config: &config::Access,
        name: &str,
        listener: &config::Listener,
        directory: Arc<Directory>,
        authenticators: Arc<Authenticators>,
        plugins: AccessPlugins,
    ) -> Self {
        let uses_http = listener.authentication.contains(&Method::Http);
        let http_authorizer = authenticators.authorizer.clone().filter(|_| uses_http);
        let authorizer = plugins.authorizer.or(http_authorizer.map(|http| http as Arc<dyn Authorizer>));
        Access {
            listener: name.into(),
            directory,
            authenticators,
            custom_methods: plugins.authenticators,
            methods: listener.authentication.clone(),
            authorizer: authorizer.filter(|_| !plugins.policies_only),
            anonymous: listener.allows_anonymous(config),
            unknown_username: listener.unknown_username,
            certificate_authenticates: listener.tls.client_cert_authenticates,
            username_source: listener.tls.username_from,
            client_id_from_username: listener.client_id_from_username,
            allows: config.default == config::AccessDefault::Allow && !plugins.policies_only,
            drops_wills: config.forbidden == config::access::Forbidden::Drop,
            sessions_per_client: config.sessions_per_client,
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
        certificate: Option<&Shown>,
        host: Option<&str>,
        source: IpAddr,
    ) -> Result<Proof, Refusal> {
        let mut request = Cow::Borrowed(request);
        if let Some(name) = self.username_in(certificate)? {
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
            let known = match method {
                Method::Password => self.by_password(request, source).await?,
                Method::Jwt => self.by_token(request)?,
                Method::Sas => self.by_signature(request)?,
                Method::Http => self.by_remote(request, certificate, source).await?,
            };
            if let Some(proof) = known {
                return Ok(proof);
            }
        }
        if self.anonymous || (certificate.is_some() && self.certificate_authenticates) {
            match (request.username.as_deref(), self.unknown_username) {
                (None, _) | (_, UnknownUsername::Anonymous) => return Ok(Proof::default()),
                (Some(name), UnknownUsername::Trust) => return Ok(Proof::of_user(name)),
                (Some(_), UnknownUsername::Refuse) => {}
            }
        }
        if let Some(password) = &request.password {
            // Neither the time that this takes nor the answer shows whether there is such a user.
            self.authenticators.passwords.check_nobody(password.to_vec(), source).await?;
        }
        Err(Refusal::NotAuthenticated)
    }

    /// The name in the client's certificate, if the listener uses it as the username.
    fn username_in<'a>(&self, certificate: Option<&'a Shown>) -> Result<Option<&'a str>, Refusal> {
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
        if !self.methods.contains(&Method::Password) {
            return None;
        }
        self.directory.account(&self.listener, username)
    }

    /// Whoever gives the name of a user must also give that user's password.
    async fn by_password(&self, request: &ConnectRequest, source: IpAddr) -> Result<Option<Proof>, Refusal> {
        let Some(username) = request.username.as_deref() else { return Ok(None) };
        let Some(account) = self.account(username) else { return Ok(None) };
        let password = request.password.as_deref().ok_or(Refusal::NotAuthenticated)?;
        self.authenticators.passwords.check(&account, password, source).await?;
        if let Some(rehasher) = &self.authenticators.rehasher
            && let Some(cluster) = self.directory.cluster.get()
        {
            rehasher.logged_in(cluster, username, &account, password);
        }
        Ok(Some(Proof::of_password(username, account)))
    }

    fn by_token(&self, request: &ConnectRequest) -> Result<Option<Proof>, Refusal> {
        let Some(tokens) = &self.authenticators.tokens else { return Ok(None) };
        let token = tokens.find(request.username.as_deref(), request.password.as_deref());
        token.map(|token| tokens.judge(token, &request.client_id)).transpose()
    }

    fn by_signature(&self, request: &ConnectRequest) -> Result<Option<Proof>, Refusal> {
        let Some(signatures) = &self.authenticators.signatures else { return Ok(None) };
        let signature = signatures.find(request.password.as_deref());
        signature.map(|signature| signatures.judge(signature, &request.client_id)).transpose()
    }

    async fn by_remote(
        &self,
        request: &ConnectRequest,
        certificate: Option<&Shown>,
        source: IpAddr,
    ) -> Result<Option<Proof>, Refusal> {
        let Some(remote) = &self.authenticators.remote else { return Ok(None) };
        let question = Question {
            client_id: request.client_id.to_string(),
            username: request.username.as_ref().map(ToString::to_string),
            password: request.password.as_ref().map(|password| String::from_utf8_lossy(password).into_owned()),
            address: source,
            common_name: certificate.map(|shown| shown.common_name.clone()),
            subject: certificate.map(|shown| shown.subject().to_owned()),
        };
        // Boxed, so that it takes no memory where no server is asked.
        Box::pin(remote.judge(question)).await
    }

    /// What the policies allow the client, and who is asked where none of them fits.
    ///
    /// # Errors
    /// As [`Directory::admit`].
    pub fn admit(&self, who: Who<'_>) -> Result<(Rights, Option<Arc<dyn ClientAuthorizer>>), Refusal> {
        let rights = self.directory.admit(who, self.allows)?;
        let Some(authorizer) = self.authorizer.clone().filter(|_| !who.is_superuser) else { return Ok((rights, None)) };
        Ok((rights.without_default(), Some(authorizer.for_client(who, self.allows))))
    }

    /// The client may not publish its will.
    ///
    /// # Errors
    /// [`Refusal::Will`], unless it may connect without one.
    pub fn forbid_will(&self, request: &mut ConnectRequest) -> Result<(), Refusal> {
        if !self.drops_wills {
            return Err(Refusal::Will);
        }
        tracing::info!(client_id = %request.client_id, "a will that is not allowed is left out");
        request.will = None;
        Ok(())
    }

    /// Whether the username of a CONNECT is a token, and so must not be shown to anybody.
    pub fn is_secret(&self, username: Option<&str>) -> bool {
        self.authenticators.tokens.as_ref().is_some_and(|tokens| tokens.is_in_username(username))
    }

    /// Begins an enhanced authentication.
    ///
    /// # Errors
    /// [`Refusal::Method`] if the listener does not have this method.
    pub fn begin(&self, method: &str, data: &[u8], client_id: &str, source: IpAddr) -> Result<Step, Refusal> {
        if method == scram::METHOD && self.methods.contains(&Method::Password) {
            if !self.authenticators.passwords.may_try(source) {
                return Err(Refusal::Unchecked);
            }
            let account = |name: &str| self.account(name);
            // This key is the same on every node and after a restart, so that unknown users always get the same salt,
            // as real ones do.
            let key = self.directory.cluster_id().to_be_bytes();
            let (exchange, answer) = scram::begin(data, account, &key)?;
            return Ok(Step::Challenge(Box::new(exchange), answer));
        }
        let tokens = self.authenticators.tokens.as_ref().filter(|_| self.methods.contains(&Method::Jwt));
        let tokens = tokens.filter(|_| TOKEN_METHODS.contains(&method)).ok_or(Refusal::Method)?;
        let token = std::str::from_utf8(data).map_err(|_| Refusal::NotAuthenticated)?;
        Ok(Step::Known(Box::new(tokens.judge(token, client_id)?), None))
    }

    /// Judges the client's answer to a challenge.
    ///
    /// # Errors
    /// [`Refusal::NotAuthenticated`]
    pub fn finish(&self, exchange: Exchange, data: &[u8], source: IpAddr) -> Result<Step, Refusal> {
        let known = exchange.finish(data).inspect_err(|_| self.authenticators.passwords.was_wrong(source));
        known.map(|(username, account, last)| Step::Known(Box::new(Proof::of_password(&username, account)), Some(last)))
    }
}
