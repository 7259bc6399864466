//! Requests to the operator's server: a limited number at once, and none for a while after it has failed too often.

use std::time::{Duration, Instant};

use parking_lot::Mutex;
use rollcall_config as config;
use rollcall_outbound::SecretUrl;
use rollcall_outbound::web::{self, WebError};
use tokio::sync::Semaphore;
use tokio::task::spawn_blocking;
use tokio::time::timeout;
use ureq::Agent;
use ureq::http::{HeaderValue, Method, Request};

use crate::Refusal;

/// After so many failures in a row, the server is not asked for a while.
pub const MAX_CONSECUTIVE_FAILURES: u32 = 5;
/// Servers and proxies commonly refuse request lines and headers from about this size on.
const MAX_ORDINARY_REQUEST_BYTES: usize = 4 << 10;
/// Errors that a client can cause are logged at most this often.
const CLIENT_ERROR_LOG_INTERVAL: Duration = Duration::from_secs(10);

pub struct AuthServerClient {
    agent: Agent,
    timeout: Duration,
    open_duration: Duration,
    request_permits: Semaphore,
    breaker: Mutex<CircuitBreaker>,
    client_error_logged_at: Mutex<Option<Instant>>,
}

#[derive(Default)]
struct CircuitBreaker {
    failures: u32,
    open_until: Option<Instant>,
}

/// What the server has answered.
pub struct AuthServerResponse {
    pub status: u16,
    /// Whether its content type is that of a form.
    pub is_form: bool,
    pub body: Vec<u8>,
}

impl AuthServerClient {
    pub fn new(config: &config::HttpAuthSection, follows_redirects: bool) -> Self {
        AuthServerClient {
            agent: if follows_redirects { web::agent(config.timeout) } else { web::custom_agent(config.timeout, None, 0) },
            timeout: config.timeout,
            open_duration: config.circuit_breaker_timeout,
            request_permits: Semaphore::new(config.max_concurrent_requests),
            breaker: Mutex::default(),
            client_error_logged_at: Mutex::default(),
        }
    }

    /// `key` stands for the URL in the log, as the URL itself may hold a password.
    ///
    /// # Errors
    /// [`Refusal::Busy`] if there is no answer, or none that `read` understands.
    pub async fn request<T>(
        &self,
        config_key: &'static str,
        request: Request<Vec<u8>>,
        parse: impl FnOnce(AuthServerResponse) -> Result<T, String>,
    ) -> Result<T, Refusal> {
        if self.breaker.lock().open_until.is_some_and(|until| Instant::now() < until) {
            return Err(Refusal::Busy);
        }
        // Never closed.
        let Ok(Ok(_permit)) = timeout(self.timeout, self.request_permits.acquire()).await else { return Err(Refusal::Busy) };
        let agent = self.agent.clone();
        let is_unusual = is_unusual(&request);
        let result = match spawn_blocking(move || send_blocking(&agent, config_key, request)).await {
            Ok(Ok(AuthServerResponse { status: 429, .. })) => {
                self.log_client_error(config_key, "it answers 429");
                return Err(Refusal::Busy);
            }
            Ok(Ok(reply)) => parse(reply).map_err(|error| format!("{config_key}: {error}")),
            Ok(Err(error)) => Err(error.to_string()),
            Err(error) => Err(error.to_string()),
        };
        match result {
            Ok(parsed) => {
                *self.breaker.lock() = CircuitBreaker::default();
                Ok(parsed)
            }
            // A stranger must not be able to pause the server for everybody by sending what it cannot handle.
            Err(error) if is_unusual => {
                self.log_client_error(config_key, &error);
                Err(Refusal::Busy)
            }
            Err(error) => Err(self.record_failure(&error)),
        }
    }

    /// Logs an error that concerns only one client. It does not count as a failure of the server.
    pub fn log_client_error(&self, config_key: &str, error: &str) {
        let mut logged_at = self.client_error_logged_at.lock();
        if logged_at.is_none_or(|at| at.elapsed() >= CLIENT_ERROR_LOG_INTERVAL) {
            *logged_at = Some(Instant::now());
            tracing::warn!(config_key, error, "the server of access.http rejected the request about a client");
        }
    }

    pub fn record_failure(&self, error: &str) -> Refusal {
        let mut breaker = self.breaker.lock();
        breaker.failures += 1;
        if breaker.failures >= MAX_CONSECUTIVE_FAILURES {
            // The count stays: after the pause, a single failure begins the next one.
            breaker.open_until = Some(Instant::now() + self.open_duration);
            tracing::warn!(error, pause = ?self.open_duration, "clients are refused for a while: the server of access.http has failed too often");
        } else {
            tracing::warn!(error, "the server of access.http could not be asked about a client");
        }
        Refusal::Busy
    }
}

/// Whether a client's values make the request very large, or put control characters or invalid UTF-8 into it.
fn is_unusual(request: &Request<Vec<u8>>) -> bool {
    let uri = request.uri().to_string();
    let headers = request.headers().values().map(HeaderValue::as_bytes);
    let parts: Vec<&[u8]> = [uri.as_bytes(), request.body()].into_iter().chain(headers).collect();
    // As they appear in JSON, and percent-encoded.
    const ESCAPES: [&str; 10] = ["\\u00", "\\n", "\\r", "\\t", "\\b", "\\f", "\u{fffd}", "%0", "%1", "%EF%BF%BD"];
    let has_escape = |part: &&[u8]| ESCAPES.iter().any(|escape| String::from_utf8_lossy(part).contains(escape));
    parts.iter().map(|part| part.len()).sum::<usize>() > MAX_ORDINARY_REQUEST_BYTES || parts.iter().any(has_escape)
}

fn send_blocking(agent: &Agent, config_key: &str, request: Request<Vec<u8>>) -> Result<AuthServerResponse, WebError> {
    let response = if request.method() == Method::GET { agent.run(request.map(drop)) } else { agent.run(request) };
    let content_type = response.as_ref().ok().and_then(|response| response.headers().get("content-type"));
    let is_form = content_type.is_some_and(|kind| kind.as_bytes().starts_with(b"application/x-www-form-urlencoded"));
    let name = SecretUrl::from(config_key);
    let (status, body) = web::read_status_and_body(&name, response)?;
    // None of these says anything about the client. A redirect often leads to a page for signing in, which answers 200.
    if matches!(status, 300..400 | 500..) {
        return Err(WebError::Status { url: name, status });
    }
    Ok(AuthServerResponse { status, is_form, body })
}
