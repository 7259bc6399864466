//! Blocking HTTP requests to other servers. From async code, call these functions through `spawn_blocking`.

use std::net::IpAddr;
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use rollcall_x509::TrustedCertificates;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;
use ureq::config::Config;
use ureq::http::{Response, Uri};
use ureq::unversioned::transport::{ConnectProxyConnector, Connector, TcpConnector};
use ureq::{Agent, Body};

use crate::SecretUrl;
use crate::https::HttpsConnector;
use crate::resolver::SharedResolver;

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
const MAX_REDIRECTS: u32 = 5;
/// The number of idle connections to one server that are kept for reuse.
const MAX_IDLE_CONNECTIONS_PER_HOST: usize = 16;
/// The size limit of a response body.
const MAX_RESPONSE_BYTES: u64 = 1 << 20;

/// The root certificates in the system's trust store.
pub static SYSTEM_ROOT_CERTIFICATES: LazyLock<Vec<CertificateDer<'static>>> = LazyLock::new(|| {
    let found = rustls_native_certs::load_native_certs();
    for error in &found.errors {
        tracing::warn!(%error, "failed to load some of the system's root certificates");
    }
    found.certs
});

/// [`SYSTEM_ROOT_CERTIFICATES`], parsed once.
pub static SYSTEM_TRUST_STORE: LazyLock<Arc<TrustedCertificates>> =
    LazyLock::new(|| Arc::new(TrustedCertificates::parse_valid(&SYSTEM_ROOT_CERTIFICATES)));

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

/// Creates an HTTP client that trusts the system's root certificates and follows redirects.
pub fn agent(timeout: Duration) -> Agent {
    custom_agent(timeout, None, MAX_REDIRECTS)
}

/// Creates an HTTP client from `config`, whose TLS settings are not used. It trusts only the certificates in `ca_pem`, or
/// the system's root certificates if it is `None`.
pub fn configured_agent(config: Config, ca_pem: Option<&str>) -> Agent {
    let trusted = match ca_pem {
        // The PEM was validated when it was stored. Anything that is unreadable nevertheless is not trusted.
        Some(pem) => {
            let certificates: Vec<_> = CertificateDer::pem_slice_iter(pem.as_bytes()).flatten().collect();
            Arc::new(TrustedCertificates::parse_valid(&certificates))
        }
        None => SYSTEM_TRUST_STORE.clone(),
    };
    let plain = Connector::<()>::chain(ConnectProxyConnector::default(), TcpConnector::default());
    Agent::with_parts(config, plain.chain(HttpsConnector::new(trusted)), SharedResolver)
}

/// Creates an HTTP client with its own trust and redirect settings. For `ca_pem`, see [`configured_agent`]. A redirect beyond
/// `max_redirects` is returned as the response.
pub fn custom_agent(timeout: Duration, ca_pem: Option<&str>, max_redirects: u32) -> Agent {
    let config = Agent::config_builder()
        .timeout_global(Some(timeout))
        .http_status_as_error(false)
        .max_redirects(max_redirects)
        .max_redirects_will_error(false)
        .max_idle_connections_per_host(MAX_IDLE_CONNECTIONS_PER_HOST);
    configured_agent(config.build(), ca_pem)
}

/// Fetches `url` and returns the response body.
///
/// # Errors
/// Fails unless the server responds with status 200.
pub fn get(url: &SecretUrl) -> Result<Vec<u8>, WebError> {
    let response = agent(GET_TIMEOUT).get(url.expose()).call();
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
        other => other,
    }
}

fn read_body(url: &SecretUrl, mut response: Response<Body>) -> Result<Vec<u8>, WebError> {
    let body = response.body_mut().with_config().limit(MAX_RESPONSE_BYTES).read_to_vec();
    body.map_err(|source| WebError::Unreadable { url: url.clone(), source: Box::new(source) })
}
