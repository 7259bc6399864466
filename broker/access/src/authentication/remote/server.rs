//! The HTTP client for the operator's authentication server, with a concurrency limit and a circuit breaker.

use std::io::ErrorKind::{BrokenPipe, ConnectionReset, UnexpectedEof};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use rollcall_config as config;
use rollcall_outbound::SecretUrl;
use rollcall_outbound::trust::{self, CaFileError};
use rollcall_outbound::web::{self, WebError};
use rollcall_util::blocking::spawn_blocking;
use tokio::sync::Semaphore;
use tokio::task::JoinError;
use tokio::time::timeout;
use ureq::Agent;
use ureq::http::{HeaderValue, Method, Request};

use crate::authentication::breaker::CircuitBreaker;
use crate::{AuthenticationOutage, Refusal};

/// The size above which a failed request is blamed on the client's input. Servers and proxies commonly refuse request
/// lines and headers from about this size on.
const MAX_ORDINARY_REQUEST_BYTES: usize = 4 << 10;

/// The server responded, but not with a decision.
#[derive(Debug, thiserror::Error)]
pub enum ResponseError {
    #[error("unexpected status {0}")]
    Status(u16),
    #[error("invalid response body: {0}")]
    InvalidJson(serde_json::Error),
    #[error("the response body is not a JSON object")]
    NotJsonObject,
}

/// A request to the server has failed.
#[derive(Debug, thiserror::Error)]
pub enum AuthServerError {
    #[error("failed to build the request: {0}")]
    InvalidRequest(#[from] ureq::http::Error),
    #[error(transparent)]
    Web(WebError),
    #[error(transparent)]
    Response(ResponseError),
    #[error(transparent)]
    Task(JoinError),
}

impl AuthServerError {
    /// Returns whether the server is unreachable or overloaded. Any other error can come from an exception that one
    /// client's name has caused: the server then answers 500 or closes the connection, and its proxy answers 502.
    fn is_outage(&self) -> bool {
        let AuthServerError::Web(error) = self else { return false };
        match error {
            WebError::Status { status, .. } => matches!(status, 503 | 504),
            WebError::NoResponse { source, .. } | WebError::Unreadable { source, .. } => match &**source {
                ureq::Error::Io(cause) => !matches!(cause.kind(), UnexpectedEof | ConnectionReset | BrokenPipe),
                ureq::Error::Protocol(_) | ureq::Error::BodyExceedsLimit(_) => false,
                _ => true,
            },
            WebError::InvalidJson { .. } => false,
        }
    }

    /// Describes the error without quoting the response, which may repeat what a client has sent.
    fn redacted(&self) -> String {
        if matches!(self, AuthServerError::Response(ResponseError::InvalidJson(_))) {
            return "the response body is not the expected JSON".to_owned();
        }
        self.to_string()
    }
}

/// Sends requests to the operator's authentication or authorization server.
pub struct AuthServerClient {
    agent: Agent,
    has_found_route: AtomicBool,
    timeout: Duration,
    request_permits: Arc<Semaphore>,
    breaker: CircuitBreaker,
}

/// The server's HTTP response.
pub struct AuthServerResponse {
    pub status: u16,
    /// Whether the content type is `application/x-www-form-urlencoded`.
    pub is_form: bool,
    pub body: Vec<u8>,
}

impl AuthServerClient {
    /// # Errors
    /// Fails if `access.http.ca` is unreadable or invalid.
    pub fn new(config: &config::HttpAuthSection, follows_redirects: bool) -> Result<Arc<Self>, CaFileError> {
        let trusted = trust::from_file("access.http.ca", config.ca.as_deref())?;
        let max_redirects = if follows_redirects { web::MAX_REDIRECTS } else { 0 };
        Ok(Arc::new(AuthServerClient {
            agent: web::pooling_agent(config.timeout, trusted, max_redirects),
            has_found_route: AtomicBool::new(false),
            timeout: config.timeout,
            request_permits: Arc::new(Semaphore::new(config.max_concurrent_requests)),
            breaker: CircuitBreaker::new(config.circuit_breaker_timeout),
        }))
    }

    /// Sends `request` and converts the response with `parse`. Logs show `config_key` instead of the URL, which may
    /// contain a password.
    ///
    /// # Errors
    /// Returns [`Refusal::Busy`] if the server is unavailable or `parse` fails.
    pub async fn request<T>(
        self: &Arc<Self>,
        config_key: &'static str,
        client_name: &str,
        request: Request<Vec<u8>>,
        parse: impl FnOnce(AuthServerResponse) -> Result<T, ResponseError>,
    ) -> Result<T, Refusal> {
        if self.breaker.is_open_for(client_name) {
            return Err(Refusal::Busy);
        }
        // The semaphore is never closed.
        let Ok(Ok(permit)) = timeout(self.timeout, self.request_permits.clone().acquire_owned()).await else {
            return Err(Refusal::Busy);
        };
        let server = self.clone();
        let owned_name = client_name.to_owned();
        let has_unusual_input = has_unusual_input(&request);
        // The caller is cancelled when its client disconnects. The request still counts towards the limit until it ends,
        // and its failure towards the circuit breaker.
        let sending = spawn_blocking(move || {
            let _permit = permit;
            send_blocking(&server.agent, config_key, request).map_err(|error| {
                server.on_error(config_key, &owned_name, &AuthServerError::Web(error), has_unusual_input)
            })
        });
        let on_error = |error| self.on_error(config_key, client_name, &error, has_unusual_input);
        let response = sending.await.map_err(|error| on_error(AuthServerError::Task(error)))??;
        let status = response.status;
        if status == 429 {
            self.breaker.record_doubtful_response(config_key, "it answers 429 to every request");
            self.log_client_error(config_key, &AuthServerError::Response(ResponseError::Status(429)));
            return Err(Refusal::Busy);
        }
        let parsed = parse(response).map_err(|error| on_error(AuthServerError::Response(error)))?;
        // Some servers deny with these statuses, but one that never answers otherwise has no such route.
        if matches!(status, 404 | 405) && !self.has_found_route.load(Ordering::Relaxed) {
            self.breaker.record_doubtful_response(config_key, &format!("it has only answered {status}: check the URL"));
        } else {
            self.has_found_route.store(true, Ordering::Relaxed);
            self.breaker.record_success();
        }
        Ok(parsed)
    }

    /// Records a failed request, and returns the refusal for the client.
    fn on_error(
        &self,
        config_key: &'static str,
        client_name: &str,
        error: &AuthServerError,
        has_unusual_input: bool,
    ) -> Refusal {
        // An unauthenticated client must not be able to open the circuit breaker for everyone by sending input that the
        // server cannot handle.
        if has_unusual_input || !error.is_outage() {
            self.breaker.record_doubtful_response(config_key, &error.redacted());
            self.log_client_error(config_key, error);
            return Refusal::Busy;
        }
        self.record_failure(config_key, client_name, error)
    }

    /// Returns the outage, if the last request has failed.
    pub fn outage(&self) -> Option<AuthenticationOutage> {
        self.breaker.outage()
    }

    /// Logs an error that concerns only one client. It does not count as a failure of the server.
    pub fn log_client_error(&self, config_key: &str, error: &AuthServerError) {
        if self.breaker.should_log_client_error() {
            tracing::warn!(key = config_key, %error, "access.http server rejected the request for a client");
        }
    }

    /// Logs a failure of the server and counts it towards the circuit breaker. Returns the refusal for the client.
    pub fn record_failure(&self, config_key: &'static str, client_name: &str, error: &AuthServerError) -> Refusal {
        if let Some(pause) = self.breaker.record_failure(config_key, client_name, &error.redacted()) {
            tracing::warn!(
            key = config_key,
            %error,
            ?pause,
            "access.http server keeps failing; opening the circuit breaker and refusing clients"
            );
        } else {
            tracing::warn!(key = config_key, %error, "access.http request failed");
        }
        Refusal::Busy
    }
}

/// Returns whether a client's values make the request very large, or put control characters or invalid UTF-8 into it.
fn has_unusual_input(request: &Request<Vec<u8>>) -> bool {
    let uri = request.uri().to_string();
    let headers = request.headers().values().map(HeaderValue::as_bytes);
    let parts: Vec<&[u8]> = [uri.as_bytes(), request.body()].into_iter().chain(headers).collect();
    // Such characters as they appear in JSON and in percent-encoding.
    const ESCAPES: [&str; 10] = ["\\u00", "\\n", "\\r", "\\t", "\\b", "\\f", "\u{fffd}", "%0", "%1", "%EF%BF%BD"];
    let has_escape = |part: &&[u8]| ESCAPES.iter().any(|escape| String::from_utf8_lossy(part).contains(escape));
    parts.iter().map(|part| part.len()).sum::<usize>() > MAX_ORDINARY_REQUEST_BYTES || parts.iter().any(has_escape)
}

fn send_blocking(agent: &Agent, config_key: &str, request: Request<Vec<u8>>) -> Result<AuthServerResponse, WebError> {
    let response =
        if request.method() == Method::GET { web::run(agent, request.map(drop)) } else { web::run(agent, request) };
    let content_type = response.as_ref().ok().and_then(|response| response.headers().get("content-type"));
    let is_form = content_type.is_some_and(|kind| kind.as_bytes().starts_with(b"application/x-www-form-urlencoded"));
    let name = SecretUrl::from(config_key);
    let (status, body) = web::read_status_and_body(&name, response)?;
    // These statuses are failures of the server, not decisions about the client. A redirect often leads to a login
    // page, which responds with 200.
    if matches!(status, 300..400 | 500..) {
        return Err(WebError::Status { url: name, status });
    }
    Ok(AuthServerResponse { status, is_form, body })
}
