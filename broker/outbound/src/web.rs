//! HTTP requests to other servers. They block, so call them on threads that may block.

use std::net::IpAddr;
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use rustls::crypto::ring;
use rustls::pki_types::CertificateDer;
use ureq::http::{Response, Uri};
use ureq::tls::{Certificate, PemItem, RootCerts, TlsConfig, parse_pem};
use ureq::{Agent, Body};

use crate::SecretUrl;

#[derive(Debug, thiserror::Error)]
pub enum WebError {
    #[error("{url} does not answer: {source}")]
    Silent { url: SecretUrl, source: Box<ureq::Error> },
    #[error("{url} answers {status}")]
    Status { url: SecretUrl, status: u16 },
    #[error("{url} has no readable answer: {source}")]
    Unreadable { url: SecretUrl, source: Box<ureq::Error> },
    #[error("{url} answers what is not understood: {source}")]
    NotUnderstood { url: SecretUrl, source: serde_json::Error },
}

/// How long [`get`] may take.
const PATIENCE: Duration = Duration::from_secs(10);
const REDIRECTS: u32 = 5;
/// Idle connections to one server that are kept for further requests.
const IDLE: usize = 16;
/// The most bytes that a response may have.
const LONGEST: u64 = 1 << 20;

/// The authorities that the system trusts.
pub static SYSTEM_AUTHORITIES: LazyLock<Vec<CertificateDer<'static>>> = LazyLock::new(|| {
    let found = rustls_native_certs::load_native_certs();
    for error in &found.errors {
        tracing::warn!(%error, "the system's certificates cannot all be read");
    }
    found.certs
});

type Answer = Result<Response<Body>, ureq::Error>;

pub fn is_url(text: &str) -> bool {
    text.starts_with("http://") || text.starts_with("https://")
}

/// Whether nobody can read on the way what is sent to this URL.
pub fn is_private(url: &str) -> bool {
    let Ok(url) = url.parse::<Uri>() else { return false };
    let host = url.host().unwrap_or_default();
    let address = host.trim_matches(['[', ']']).parse::<IpAddr>();
    url.scheme_str() == Some("https") || host == "localhost" || address.is_ok_and(|address| address.is_loopback())
}

/// A client that trusts the certificates that the system trusts.
pub fn agent(patience: Duration) -> Agent {
    agent_for(patience, None, REDIRECTS)
}

/// `issuer`: in PEM, the only authorities that are trusted. Without it, those that the system trusts.
pub fn tls(issuer: Option<&str>) -> TlsConfig {
    static TRUSTED: LazyLock<RootCerts> =
        LazyLock::new(|| SYSTEM_AUTHORITIES.iter().map(|der| Certificate::from_der(der).to_owned()).into());
    let certificate = |item| if let Ok(PemItem::Certificate(found)) = item { Some(found) } else { None };
    let trusted = match issuer {
        // It was checked when it was entered. What cannot be read all the same is not trusted.
        Some(pem) => parse_pem(pem.as_bytes()).filter_map(certificate).collect::<Vec<_>>().into(),
        None => TRUSTED.clone(),
    };
    let provider = Arc::new(ring::default_provider());
    TlsConfig::builder().root_certs(trusted).unversioned_rustls_crypto_provider(provider).build()
}

/// `issuer`: as for [`tls`]. After more than `redirects` redirects, the last one is the response.
pub fn agent_for(patience: Duration, issuer: Option<&str>, redirects: u32) -> Agent {
    let config = Agent::config_builder()
        .timeout_global(Some(patience))
        .http_status_as_error(false)
        .max_redirects(redirects)
        .max_redirects_will_error(false)
        .max_idle_connections_per_host(IDLE)
        .tls_config(tls(issuer));
    config.build().into()
}

/// # Errors
/// [`WebError`], which names the URL.
pub fn get(url: &SecretUrl) -> Result<Vec<u8>, WebError> {
    let answer = agent(PATIENCE).get(url.expose()).call();
    read(url, answer)
}

pub fn read(url: &SecretUrl, answer: Answer) -> Result<Vec<u8>, WebError> {
    let answer = answered(url, answer)?;
    match answer.status().as_u16() {
        200 => body(url, answer),
        status => Err(WebError::Status { url: url.clone(), status }),
    }
}

/// The status and the body, also of a refusal.
pub fn read_any(url: &SecretUrl, answer: Answer) -> Result<(u16, Vec<u8>), WebError> {
    let answer = answered(url, answer)?;
    Ok((answer.status().as_u16(), body(url, answer)?))
}

/// The text as a part of a URL or a form.
pub fn encoded(text: &str) -> String {
    const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_');
    utf8_percent_encode(text, ESCAPED).to_string()
}

fn answered(url: &SecretUrl, answer: Answer) -> Result<Response<Body>, WebError> {
    answer.map_err(|source| WebError::Silent { url: url.clone(), source: Box::new(without_url(source)) })
}

/// Some errors quote the URL, with its secrets.
pub fn without_url(error: ureq::Error) -> ureq::Error {
    match error {
        ureq::Error::BadUri(_) => ureq::Error::BadUri("the URL is not valid".into()),
        other => other,
    }
}

fn body(url: &SecretUrl, mut answer: Response<Body>) -> Result<Vec<u8>, WebError> {
    let text = answer.body_mut().with_config().limit(LONGEST).read_to_vec();
    text.map_err(|source| WebError::Unreadable { url: url.clone(), source: Box::new(source) })
}
