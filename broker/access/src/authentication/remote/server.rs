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
pub const FAILURES: u32 = 5;
/// Servers and proxies commonly refuse request lines and headers from about this size on.
const MAX_ORDINARY_REQUEST_BYTES: usize = 4 << 10;
/// Errors that a client can cause are logged at most this often.
const CLIENT_ERROR_LOG_INTERVAL: Duration = Duration::from_secs(10);

pub struct Server {
    agent: Agent,
    timeout: Duration,
    pause: Duration,
    at_once: Semaphore,
    health: Mutex<Health>,
    client_error_logged_at: Mutex<Option<Instant>>,
}

#[derive(Default)]
struct Health {
    failures: u32,
    paused_until: Option<Instant>,
}

/// What the server has answered.
pub struct Reply {
    pub status: u16,
    /// Whether its content type is that of a form.
    pub is_form: bool,
    pub body: Vec<u8>,
}

impl Server {
    pub fn new(config: &config::Authenticator, follows_redirects: bool) -> Self {
        Server {
            agent: if follows_redirects { web::agent(config.timeout) } else { web::agent_for(config.timeout, None, 0) },
            timeout: config.timeout,
            pause: config.pause,
            at_once: Semaphore::new(config.at_once),
            health: Mutex::default(),
            client_error_logged_at: Mutex::default(),
        }
    }

    /// `key` stands for the URL in the log, as the URL itself may hold a password.
    ///
    /// # Errors
    /// [`Refusal::Busy`] if there is no answer, or none that `read` understands.
    pub async fn ask<T>(
        &self,
        key: &'static str,
        request: Request<Vec<u8>>,
        read: impl FnOnce(Reply) -> Result<T, String>,
    ) -> Result<T, Refusal> {
        if self.health.lock().paused_until.is_some_and(|until| Instant::now() < until) {
            return Err(Refusal::Busy);
        }
        // Never closed.
        let Ok(Ok(_turn)) = timeout(self.timeout, self.at_once.acquire()).await else { return Err(Refusal::Busy) };
        let agent = self.agent.clone();
        let is_unusual = is_unusual(&request);
        let answer = match spawn_blocking(move || send(&agent, key, request)).await {
            Ok(Ok(Reply { status: 429, .. })) => {
                self.log_client_error(key, "it answers 429");
                return Err(Refusal::Busy);
            }
            Ok(Ok(reply)) => read(reply).map_err(|why| format!("{key}: {why}")),
            Ok(Err(error)) => Err(error.to_string()),
            Err(error) => Err(error.to_string()),
        };
        match answer {
            Ok(answer) => {
                *self.health.lock() = Health::default();
                Ok(answer)
            }
            // A stranger must not be able to pause the server for everybody by sending what it cannot handle.
            Err(error) if is_unusual => {
                self.log_client_error(key, &error);
                Err(Refusal::Busy)
            }
            Err(error) => Err(self.failed(&error)),
        }
    }

    /// Logs an error that concerns only one client. It does not count as a failure of the server.
    pub fn log_client_error(&self, key: &str, error: &str) {
        let mut logged_at = self.client_error_logged_at.lock();
        if logged_at.is_none_or(|at| at.elapsed() >= CLIENT_ERROR_LOG_INTERVAL) {
            *logged_at = Some(Instant::now());
            tracing::warn!(key, error, "the server of access.http rejected the request about a client");
        }
    }

    pub fn failed(&self, error: &str) -> Refusal {
        let mut health = self.health.lock();
        health.failures += 1;
        if health.failures >= FAILURES {
            // The count stays: after the pause, a single failure begins the next one.
            health.paused_until = Some(Instant::now() + self.pause);
            tracing::warn!(error, pause = ?self.pause, "clients are refused for a while: the server of access.http has failed too often");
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

fn send(agent: &Agent, key: &str, request: Request<Vec<u8>>) -> Result<Reply, WebError> {
    let answer = if request.method() == Method::GET { agent.run(request.map(drop)) } else { agent.run(request) };
    let content_type = answer.as_ref().ok().and_then(|answer| answer.headers().get("content-type"));
    let is_form = content_type.is_some_and(|kind| kind.as_bytes().starts_with(b"application/x-www-form-urlencoded"));
    let name = SecretUrl::from(key);
    let (status, body) = web::read_any(&name, answer)?;
    // None of these says anything about the client. A redirect often leads to a page for signing in, which answers 200.
    if matches!(status, 300..400 | 500..) {
        return Err(WebError::Status { url: name, status });
    }
    Ok(Reply { status, is_form, body })
}
