//! Blocking HTTP requests to other servers. From async code, call these functions through `spawn_blocking`.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use rollcall_x509::TrustedCertificates;
use ureq::config::Config;
use ureq::http::request::Builder;
use ureq::http::{Request, Response, Uri};
use ureq::unversioned::transport::{ConnectProxyConnector, Connector};
use ureq::{Agent, AsSendBody, Body};

use crate::https::HttpsConnector;
use crate::resolver::SharedResolver;
use crate::reuse::{ReuseConnector, is_stale_connection};
use crate::tcp::DialingConnector;
use crate::{SecretUrl, trust};

/// An HTTP request has failed. URLs are displayed with their secrets redacted.
#[derive(Debug, thiserror::Error)]
pub enum WebError {
    #[error("{url} does not answer: {source}")]
    NoResponse { url: SecretUrl, source: Box<ureq::Error> },
    #[error("{url} answers {status}")]
    Status { url: SecretUrl, status: u16 },
    #[error("{url} has no readable answer: {source}")]
    Unreadable { url: SecretUrl, source: Box<ureq::Error> },
    #[error("{url} returned invalid JSON: {source}")]
    InvalidJson { url: SecretUrl, source: serde_json::Error },
}

/// The timeout of [`get`].
const GET_TIMEOUT: Duration = Duration::from_secs(10);
/// The limit for clients that follow redirects.
pub const MAX_REDIRECTS: u32 = 5;
/// The number of idle connections that a client keeps for reuse.
const MAX_IDLE_CONNECTIONS: usize = 16;
/// The size limit of a response body.
const MAX_RESPONSE_BYTES: u64 = 1 << 20;

type RequestResult = Result<Response<Body>, ureq::Error>;

/// Returns whether `text` starts with `http://` or `https://`.
pub fn is_url(text: &str) -> bool {
    text.starts_with("http://") || text.starts_with("https://")
}

/// Returns whether requests to `url` are safe from eavesdropping, because it uses HTTPS or a loopback address.
pub fn is_confidential(url: &str) -> bool {
    let Ok(url) = url.parse::<Uri>() else { return false };
    let host = url.host().unwrap_or_default();
    let address = host.trim_matches(['[', ']']).parse::<IpAddr>();
    url.scheme_str() == Some("https") || host == "localhost" || address.is_ok_and(|address| address.is_loopback())
}

/// Creates an HTTP client that opens a connection for each request. A redirect beyond `max_redirects` is returned as the
/// response.
pub fn agent(timeout: Duration, trusted: Arc<TrustedCertificates>, max_redirects: u32) -> Agent {
    agent_with_trust(agent_config(timeout, max_redirects, 0), trusted)
}

/// Like [`agent`], but keeps connections for reuse. Make its requests with [`send`] or [`run`].
pub fn pooling_agent(timeout: Duration, trusted: Arc<TrustedCertificates>, max_redirects: u32) -> Agent {
    agent_with_trust(agent_config(timeout, max_redirects, MAX_IDLE_CONNECTIONS), trusted)
}

fn agent_config(timeout: Duration, max_redirects: u32, max_idle_connections: usize) -> Config {
    Agent::config_builder()
        .timeout_global(Some(timeout))
        .http_status_as_error(false)
        .max_redirects(max_redirects)
        .max_redirects_will_error(false)
        .max_idle_connections(max_idle_connections)
        .max_idle_connections_per_host(max_idle_connections)
        .build()
}

/// Like [`agent_with_trust`], with the CAs in `ca_pem`, or the system's if it is `None`.
pub fn configured_agent(config: Config, ca_pem: Option<&str>) -> Agent {
    agent_with_trust(config, trust::from_pem(ca_pem))
}

/// Creates an HTTP client from `config`, whose TLS settings are not used.
pub fn agent_with_trust(config: Config, trusted: Arc<TrustedCertificates>) -> Agent {
    let plain = Connector::<()>::chain(ConnectProxyConnector::default(), DialingConnector);
    let connector = plain.chain(HttpsConnector::new(trusted)).chain(ReuseConnector::default());
    Agent::with_parts(config, connector, SharedResolver)
}

/// Builds a request and passes it to [`run`].
pub fn send(agent: &Agent, request: Builder, body: impl AsSendBody + Clone) -> RequestResult {
    run(agent, request.body(body)?)
}

/// Sends a request that is safe to repeat. If the server has closed the kept connection, it is sent once more on a new
/// one, within the same timeout.
pub fn run(agent: &Agent, request: Request<impl AsSendBody + Clone>) -> RequestResult {
    let started_at = Instant::now();
    match agent.run(request.clone()) {
        Err(error) if is_stale_connection(&error) => {
            let time_left = agent.config().timeouts().global.map(|limit| limit.saturating_sub(started_at.elapsed()));
            // No kept connection is young enough, so ureq opens a new one.
            let request = agent.configure_request(request).max_idle_age(Duration::ZERO).timeout_global(time_left);
            agent.run(request.build())
        }
        result => result,
    }
}

/// Fetches `url` and returns the response body.
///
/// # Errors
/// Fails unless the server responds with status 200.
pub fn get(url: &SecretUrl, trusted: Arc<TrustedCertificates>) -> Result<Vec<u8>, WebError> {
    let response = agent(GET_TIMEOUT, trusted, MAX_REDIRECTS).get(url.expose()).call();
    read_ok_body(url, response)
}

/// Reads the body of a response, and fails unless its status is 200.
pub fn read_ok_body(url: &SecretUrl, response: RequestResult) -> Result<Vec<u8>, WebError> {
    let response = require_response(url, response)?;
    match response.status().as_u16() {
        200 => read_body(url, response),
        status => Err(WebError::Status { url: url.clone(), status }),
    }
}

/// Reads the status and the body of a response, whatever the status is.
pub fn read_status_and_body(url: &SecretUrl, response: RequestResult) -> Result<(u16, Vec<u8>), WebError> {
    let response = require_response(url, response)?;
    Ok((response.status().as_u16(), read_body(url, response)?))
}

fn require_response(url: &SecretUrl, response: RequestResult) -> Result<Response<Body>, WebError> {
    response.map_err(|source| WebError::NoResponse { url: url.clone(), source: Box::new(redact_url_in_error(source)) })
}

/// Returns the error without the URL, if it would quote the URL with its secrets.
pub fn redact_url_in_error(error: ureq::Error) -> ureq::Error {
    match error {
        ureq::Error::BadUri(_) => ureq::Error::BadUri("the URL is not valid".into()),
        // This can quote the target of a redirect.
        ureq::Error::Protocol(cause) if cause.to_string().contains("location") => ureq::Error::RedirectFailed,
        other => other,
    }
}

fn read_body(url: &SecretUrl, mut response: Response<Body>) -> Result<Vec<u8>, WebError> {
    let body = response.body_mut().with_config().limit(MAX_RESPONSE_BYTES).read_to_vec();
    body.map_err(|source| WebError::Unreadable { url: url.clone(), source: Box::new(source) })
}
