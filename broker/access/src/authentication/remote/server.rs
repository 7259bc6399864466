//! Requests to the operator's server: a limited number at once, and none for a while after it has failed too often.

use std::time::{Duration, Instant};

use parking_lot::Mutex;
use rollcall_config as config;
use rollcall_outbound::web::{self, WebError};
use tokio::sync::Semaphore;
use tokio::task::spawn_blocking;
use tokio::time::timeout;
use ureq::Agent;
use ureq::http::{Method, Request, StatusCode};

use crate::Refusal;

/// After so many failures in a row, the server is not asked for a while.
pub const FAILURES: u32 = 5;

pub struct Server {
    agent: Agent,
    timeout: Duration,
    pause: Duration,
    at_once: Semaphore,
    health: Mutex<Health>,
}

#[derive(Default)]
struct Health {
    failures: u32,
    paused_until: Option<Instant>,
}

/// What the server has answered.
pub struct Reply {
    pub status: u16,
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
        let answer = match spawn_blocking(move || send(&agent, key, request)).await {
            Ok(Ok(reply)) => read(reply).map_err(|why| format!("{key}: {why}")),
            Ok(Err(error)) => Err(error.to_string()),
            Err(error) => Err(error.to_string()),
        };
        answer.inspect(|_| *self.health.lock() = Health::default()).map_err(|error| self.failed(&error))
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

fn send(agent: &Agent, key: &str, request: Request<Vec<u8>>) -> Result<Reply, WebError> {
    let answer = if request.method() == Method::GET { agent.run(request.map(drop)) } else { agent.run(request) };
    let (status, body) = web::read_any(key, answer)?;
    // None of these says anything about the client. A redirect often leads to a page for signing in, which answers 200.
    if matches!(status, 300..400 | 500..) || status == StatusCode::TOO_MANY_REQUESTS {
        return Err(WebError::Status { url: key.into(), status });
    }
    Ok(Reply { status, body })
}
