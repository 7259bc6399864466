//! Authentication by the operator's own HTTP server (`access.http`).
//!
//! The server can speak Rollcall's own format, EMQX's or mosquitto-go-auth's. Its decisions are cached.

pub(super) mod compat;
pub mod permissions;
mod server;
mod template;

use std::net::IpAddr;
use std::sync::Arc;

use rollcall_config as config;
use rollcall_config::access::{GoAuthResponseMode, HttpFormat, HttpMethod};
use rollcall_outbound::SecretUrl;
use rollcall_outbound::trust::CaFileError;
use rollcall_util::clock::wall_ms;
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::{Map, Value};
use ureq::http::Request;

use super::cache::LoginCache;
use crate::{ClientAttributes, Policy, Proof, Refusal};
use compat::ClientFieldsError;
use server::{AuthServerClient, AuthServerError, ResponseError};
use template::{RequestTemplate, RequestTemplateConfig, RequestTemplateError};

const URL_CONFIG_KEY: &str = "access.http.url";

/// The settings under `access.http` are invalid.
#[derive(Debug, thiserror::Error)]
pub enum HttpAuthConfigError {
    #[error("access.http.superuser_url and response_mode need access.http.format = go-auth")]
    RequiresGoAuthFormat,
    #[error("access.http.method, headers and body need access.http.format = emqx or go-auth")]
    RequiresTemplateFormat,
    #[error("the request to {config_key}: {source}")]
    Template { config_key: &'static str, source: RequestTemplateError },
    #[error(transparent)]
    Ca(#[from] CaFileError),
}

/// A client's credentials as sent to the server. In the native format, this is the JSON body of the request.
#[derive(Clone, Debug, Serialize)]
pub struct HttpLoginRequest {
    pub client_id: String,
    pub username: Option<String>,
    /// The password, with invalid UTF-8 replaced.
    pub password: Option<String>,
    pub address: IpAddr,
    /// The common name in the client's certificate.
    #[serde(skip)]
    pub common_name: Option<String>,
    /// The full subject of the client's certificate.
    #[serde(skip)]
    pub subject: Option<String>,
}

/// The JSON body of the server's response in the native format.
#[derive(Clone, Debug, Deserialize)]
struct HttpLoginResponse {
    result: LoginVerdict,
    /// Overrides the username that the client sent.
    username: Option<String>,
    /// The values of `${Claim.…}` in policies.
    #[serde(default)]
    attributes: ClientAttributes,
    #[serde(default)]
    policies: Vec<Policy>,
    /// When the login expires, in milliseconds since the Unix epoch.
    expires_at: Option<u64>,
    /// Null is kept, so that it can be refused.
    #[serde(default, deserialize_with = "deserialize_present")]
    tenant: Option<Value>,
}

fn deserialize_present<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<Value>, D::Error> {
    Value::deserialize(deserializer).map(Some)
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
enum LoginVerdict {
    Allow,
    Deny,
    /// Leave the decision to the listener's next authentication method.
    Ignore,
}

/// The result of an HTTP login. `Ok(None)` leaves the decision to the next authentication method.
type HttpLoginResult = Result<Option<Proof>, Refusal>;

/// The protocol that the server speaks, with what is needed to build its requests.
enum RequestFormat {
    Native { url: SecretUrl, token: Option<config::SecretString> },
    Emqx(RequestTemplate),
    GoAuth { user: RequestTemplate, superuser: Option<RequestTemplate>, response_mode: GoAuthResponseMode },
}

impl RequestFormat {
    fn new(config: &config::HttpAuthSection, url: &SecretUrl) -> Result<Self, HttpAuthConfigError> {
        let settings = RequestTemplateConfig {
            config_key: URL_CONFIG_KEY,
            url: url.expose(),
            method: config.method,
            headers: &config.headers,
            body: &config.body,
            token: config.token.as_ref(),
            default_fields: &["username", "password", "clientid"],
            extra_placeholders: &["password"],
        };
        if config.format != HttpFormat::GoAuth
            && (config.superuser_url.is_some() || config.response_mode != GoAuthResponseMode::Status)
        {
            return Err(HttpAuthConfigError::RequiresGoAuthFormat);
        }
        let has_template = config.method != HttpMethod::Post || !config.headers.is_empty() || !config.body.is_empty();
        match config.format {
            HttpFormat::Rollcall if has_template => Err(HttpAuthConfigError::RequiresTemplateFormat),
            HttpFormat::Rollcall => Ok(RequestFormat::Native { url: url.clone(), token: config.token.clone() }),
            HttpFormat::Emqx => RequestTemplate::new(settings).map(RequestFormat::Emqx),
            HttpFormat::GoAuth => {
                let superuser = config.superuser_url.as_ref().map(|url| {
                    RequestTemplate::new(RequestTemplateConfig {
                        config_key: "access.http.superuser_url",
                        url: url.expose(),
                        body: &[],
                        default_fields: &["username"],
                        ..settings
                    })
                });
                Ok(RequestFormat::GoAuth {
                    user: RequestTemplate::new(settings)?,
                    superuser: superuser.transpose()?,
                    response_mode: config.response_mode,
                })
            }
        }
    }
}

/// Authenticates clients by sending their credentials to an HTTP server.
pub struct HttpAuthenticator {
    pub server: Arc<AuthServerClient>,
    format: RequestFormat,
    cache: LoginCache<HttpLoginResult>,
}

impl HttpAuthenticator {
    /// Creates the authenticator, or returns `None` if `access.http.url` is not set.
    ///
    /// # Errors
    /// Fails if the settings of `access.http` contradict each other or a request template is invalid.
    pub fn new(config: &config::HttpAuthSection) -> Result<Option<Self>, HttpAuthConfigError> {
        let Some(url) = &config.url else { return Ok(None) };
        Ok(Some(HttpAuthenticator {
            server: AuthServerClient::new(config, config.format == HttpFormat::Rollcall)?,
            format: RequestFormat::new(config, url)?,
            cache: LoginCache::new(config.cache_ttl),
        }))
    }

    /// Returns the cached result for these credentials, or requests one from the server.
    ///
    /// # Errors
    /// Returns [`Refusal::NotAuthenticated`] if the server denies the login, and [`Refusal::Busy`] if it is
    /// unavailable.
    pub async fn authenticate(&self, login: HttpLoginRequest, revocations: u64) -> HttpLoginResult {
        let key = self.cache_key(&login, revocations);
        if let Some(decision) = self.cache.get(&key) {
            return decision;
        }
        let decision = match &self.format {
            RequestFormat::Native { url, token } => self.request_native(url, token.as_ref(), &login).await,
            RequestFormat::Emqx(template) => self.request_emqx(template, &login).await,
            RequestFormat::GoAuth { user, superuser, response_mode } => {
                self.request_go_auth(user, superuser.as_ref(), *response_mode, &login).await
            }
        };
        if matches!(decision, Err(Refusal::Busy)) {
            return decision;
        }
        self.cache.put(key, decision.clone());
        decision
    }

    /// Returns whether the server sees the client id that it allows.
    pub fn sends_client_id(&self) -> bool {
        match &self.format {
            RequestFormat::Native { .. } => true,
            RequestFormat::Emqx(template) | RequestFormat::GoAuth { user: template, .. } => {
                template.uses_placeholder("clientid")
            }
        }
    }

    fn cache_key(&self, login: &HttpLoginRequest, revocations: u64) -> [u8; 32] {
        let HttpLoginRequest { client_id, username, password, address, subject, .. } = login;
        let address = address.to_string();
        let parts = [Some(client_id), username.as_ref(), password.as_ref(), subject.as_ref(), Some(&address)];
        self.cache.key(revocations, &parts.map(|part| part.map(String::as_bytes)))
    }

    async fn request_native(
        &self,
        url: &SecretUrl,
        token: Option<&config::SecretString>,
        login: &HttpLoginRequest,
    ) -> HttpLoginResult {
        let mut request = Request::post(url.expose()).header("content-type", "application/json");
        if let Some(token) = token {
            request = request.header("authorization", format!("Bearer {}", &**token));
        }
        let request = request.body(serde_json::to_vec(login).unwrap_or_default());
        let request =
            request.map_err(|error| self.server.record_failure(URL_CONFIG_KEY, login.client_name(), &error.into()))?;
        let pending = self.server.request(URL_CONFIG_KEY, login.client_name(), request, |reply| match reply.status {
            200 => serde_json::from_slice(&reply.body).map(Some).map_err(ResponseError::InvalidJson),
            status @ 400..500 => {
                let error = AuthServerError::Response(ResponseError::Status(status));
                self.server.log_client_error(URL_CONFIG_KEY, &error);
                Ok(None)
            }
            status => Err(ResponseError::Status(status)),
        });
        to_login_result(pending.await?.ok_or(Refusal::NotAuthenticated)?)
    }

    async fn request_emqx(&self, template: &RequestTemplate, login: &HttpLoginRequest) -> HttpLoginResult {
        let request = login.to_http_request(template)?;
        match self
            .server
            .request(URL_CONFIG_KEY, login.client_name(), request, |reply| compat::parse_emqx_response(&reply))
            .await?
        {
            (Some(true), fields) => {
                let tenant = fields.get("tenant").cloned();
                login.accept_proof(template, compat::build_proof(fields).map(|proof| proof.with_tenant_field(tenant)))
            }
            (Some(false), _) => Err(Refusal::NotAuthenticated),
            (None, _) => Ok(None),
        }
    }

    async fn request_go_auth(
        &self,
        user: &RequestTemplate,
        superuser: Option<&RequestTemplate>,
        response_mode: GoAuthResponseMode,
        login: &HttpLoginRequest,
    ) -> HttpLoginResult {
        let parse_response = |reply| compat::parse_go_auth_response(&reply, response_mode);
        // mosquitto-go-auth never sends a request without a username and a password, so its servers do not expect one.
        let has_both = login.username.is_some() && login.password.is_some();
        if !has_both
            || !self
                .server
                .request(URL_CONFIG_KEY, login.client_name(), login.to_http_request(user)?, parse_response)
                .await?
        {
            return Err(Refusal::NotAuthenticated);
        }
        let is_superuser = match superuser.filter(|_| user.uses_placeholder("username")) {
            Some(template) => {
                self.server
                    .request(template.config_key, login.client_name(), login.to_http_request(template)?, parse_response)
                    .await?
            }
            None => false,
        };
        login.accept_proof(user, compat::build_proof(Map::new()).map(|proof| Proof { is_superuser, ..proof }))
    }
}

impl HttpLoginRequest {
    fn client_name(&self) -> &str {
        self.username.as_deref().unwrap_or(&self.client_id)
    }

    fn to_http_request(&self, template: &RequestTemplate) -> Result<Request<Vec<u8>>, Refusal> {
        let address = self.address.to_canonical().to_string();
        let request = template.render(&|name| match name {
            "clientid" => Some(self.client_id.as_str()),
            "username" => self.username.as_deref(),
            "password" => self.password.as_deref(),
            "peerhost" => Some(address.as_str()),
            "cert_common_name" => self.common_name.as_deref(),
            "cert_subject" => self.subject.as_deref(),
            _ => None,
        });
        request.ok_or(Refusal::NotAuthenticated)
    }

    /// Turns the proof from an allowing response into a login result. The username only counts as proven if the request
    /// contained it.
    fn accept_proof(&self, template: &RequestTemplate, proof: Result<Proof, ClientFieldsError>) -> HttpLoginResult {
        let proof = proof.map_err(|error| {
            if let Some(suppressed) = crate::refusal_log::admit_line(None) {
                tracing::warn!(%error, suppressed, "refusing client: invalid fields in the access.http response");
            }
            Refusal::NotAuthenticated
        })?;
        if proof.expires_at_ms.is_some_and(|expires_at_ms| expires_at_ms <= wall_ms()) {
            return Err(Refusal::Expired);
        }
        Ok(Some(Proof { username: self.username.clone().filter(|_| template.uses_placeholder("username")), ..proof }))
    }
}

fn to_login_result(response: HttpLoginResponse) -> HttpLoginResult {
    match response.result {
        LoginVerdict::Ignore => Ok(None),
        LoginVerdict::Deny => Err(Refusal::NotAuthenticated),
        LoginVerdict::Allow => {
            if let Err(error) = response.policies.iter().try_for_each(Policy::check) {
                if let Some(suppressed) = crate::refusal_log::admit_line(None) {
                    tracing::warn!(%error, suppressed, "refusing client: invalid policies in the access.http response");
                }
                return Err(Refusal::NotAuthenticated);
            }
            let attributes =
                response.attributes.into_iter().map(|(name, value)| (format!("Claim.{name}"), value)).collect();
            let proof = Proof {
                username: response.username,
                attributes,
                policies: response.policies.into(),
                expires_at_ms: response.expires_at,
                ..Proof::of_bearer()
            };
            Ok(Some(proof.with_tenant_field(response.tenant)))
        }
    }
}

#[cfg(test)]
mod tests {
    use std::io::{Read as _, Write as _};
    use std::net::TcpListener;
    use std::sync::Arc;
    use std::sync::atomic::{AtomicUsize, Ordering};

    use super::*;
    use crate::authentication::breaker::MAX_CONSECUTIVE_FAILURES;

    /// Starts a server that responds according to the username. Returns its URL and a counter of requests.
    fn start_mock_server() -> (String, Arc<AtomicUsize>) {
        let listener = TcpListener::bind("127.0.0.1:0").expect("failed to bind");
        let url = format!("http://{}/", listener.local_addr().expect("invalid address"));
        let request_count = Arc::new(AtomicUsize::new(0));
        let counter = request_count.clone();
        std::thread::spawn(move || {
            for stream in listener.incoming() {
                let mut stream = stream.expect("failed to accept");
                let mut text = String::new();
                let mut buffer = [0; 4096];
                while !text.ends_with('}') {
                    let read = stream.read(&mut buffer).expect("failed to read request");
                    text.push_str(&String::from_utf8_lossy(&buffer[..read]));
                }
                counter.fetch_add(1, Ordering::SeqCst);
                let (status, body) = match text {
                    text if text.contains("good") => ("200 OK", r#"{"result":"allow","attributes":{"site":"a"}}"#),
                    text if text.contains("bad") => ("200 OK", r#"{"result":"deny"}"#),
                    text if text.contains("other") => ("200 OK", r#"{"result":"ignore"}"#),
                    text if text.contains("odd") => ("500 Exception", ""),
                    text if text.contains("crash") => continue,
                    _ => ("503 Unavailable", ""),
                };
                let head = format!("HTTP/1.1 {status}\r\nconnection: close\r\ncontent-length: {}\r\n\r\n", body.len());
                stream.write_all((head + body).as_bytes()).expect("failed to write response");
            }
        });
        (url, request_count)
    }

    fn login_request(username: &str) -> HttpLoginRequest {
        let username = Some(username.to_owned());
        HttpLoginRequest {
            client_id: "c".into(),
            username,
            password: None,
            common_name: None,
            subject: None,
            address: [127, 0, 0, 1].into(),
        }
    }

    #[tokio::test]
    async fn responses_are_cached_and_failures_open_the_circuit_breaker() {
        let (url, request_count) = start_mock_server();
        let set = ["timeout=5s", "cache_ttl=1m", "circuit_breaker_timeout=1m", &format!("url={url}")]
            .map(|key| format!("access.http.{key}"));
        let sources = config::ConfigSources { set: set.into(), ..config::ConfigSources::default() };
        let config = config::EffectiveConfig::load(&sources).expect("input should be valid").config.access.http;
        let remote = HttpAuthenticator::new(&config).expect("invalid settings").expect("a URL is configured");
        for _ in 0..3 {
            let proof = remote
                .authenticate(login_request("good"), 0)
                .await
                .expect("login should succeed")
                .expect("client should be authenticated");
            assert_eq!(proof.attributes["Claim.site"], "a");
            assert_eq!(remote.authenticate(login_request("bad"), 0).await.err(), Some(Refusal::NotAuthenticated));
            assert!(remote.authenticate(login_request("other"), 0).await.expect("login should be ignored").is_none());
        }
        assert_eq!(request_count.swap(0, Ordering::SeqCst), 3);
        for name in [["odd"; 10], ["crash"; 10]].concat() {
            assert_eq!(remote.authenticate(login_request(name), 0).await.err(), Some(Refusal::Busy));
        }
        assert!(remote.authenticate(login_request("good"), 1).await.is_ok(), "one client has opened the breaker");
        assert_eq!(request_count.swap(0, Ordering::SeqCst), 21);
        for _ in 0..10 {
            assert_eq!(remote.authenticate(login_request("broken"), 0).await.err(), Some(Refusal::Busy));
        }
        assert_eq!(request_count.load(Ordering::SeqCst), MAX_CONSECUTIVE_FAILURES as usize);
        assert_eq!(remote.server.outage().expect("missing outage").cause, "access.http.url answers 503");
        assert!(remote.authenticate(login_request("good"), 0).await.is_ok(), "cached results stay usable");
    }
}
