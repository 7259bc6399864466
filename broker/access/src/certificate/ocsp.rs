//! An OCSP client [RFC 6960], which checks with the responder named in a certificate whether it has been revoked.

use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use rollcall_config as config;
use rollcall_outbound::trust;
use rollcall_outbound::web::{self, WebError};
use rollcall_util::blocking::spawn_blocking;
use rollcall_util::cache::{LruCache, lru_cache};
use rollcall_x509::{OcspQuery, OcspQueryError};
use ureq::Agent;

use super::{OcspResponder, PeerCertificate};

/// The capacity of the response cache.
const MAX_CACHED_RESPONSES: usize = 100_000;
/// How long a response without `nextUpdate` is cached. A "good" response is refreshed after this time at the latest.
const DEFAULT_RESPONSE_TTL: Duration = Duration::from_secs(300);

/// The revocation status of a certificate could not be determined.
#[derive(Debug, thiserror::Error)]
pub enum OcspError {
    #[error(transparent)]
    Web(#[from] WebError),
    #[error(transparent)]
    Query(#[from] OcspQueryError),
    #[error("the certificate's authority is not known")]
    NoIssuer,
    #[error("the OCSP request was cancelled")]
    Cancelled,
}

#[derive(Clone, Copy)]
struct CachedStatus {
    is_revoked: bool,
    refresh_at: Instant,
    /// Until then, the status stays in use if it cannot be refreshed.
    expires_at: Instant,
}

/// Queries OCSP responders and caches their responses.
pub struct OcspClient {
    pub mode: config::OcspMode,
    agent: Agent,
    /// Maps a certificate's fingerprint to its last status.
    cache: Mutex<LruCache<String, CachedStatus>>,
}

impl OcspClient {
    pub fn new(config: &config::AccessSection) -> Self {
        let cache = Mutex::new(lru_cache(MAX_CACHED_RESPONSES));
        // The file is also checked at startup, where an error stops the node.
        let trusted = trust::from_file("access.ocsp_ca", config.ocsp_ca.as_deref()).unwrap_or_else(|error| {
            tracing::error!(%error, "failed to read the CAs of OCSP responders; trusting none");
            Arc::default()
        });
        let agent = web::pooling_agent(config.ocsp_timeout, trusted, web::MAX_REDIRECTS);
        OcspClient { mode: config.ocsp, agent, cache }
    }

    /// Returns whether the certificate is revoked. `issuer` is the DER certificate of its CA.
    ///
    /// # Errors
    /// Fails if the responder gives no valid, signed status, and the previous one has expired.
    pub async fn is_revoked(
        &self,
        certificate: &PeerCertificate,
        responder: &OcspResponder,
        issuer: Vec<u8>,
    ) -> Result<bool, OcspError> {
        if let Some(cached) = self.cache.lock().get(&certificate.fingerprint)
            && Instant::now() < cached.refresh_at
        {
            return Ok(cached.is_revoked);
        }
        let agent = self.agent.clone();
        let url = responder.url.clone();
        let query = OcspQuery::new(&responder.certificate, &issuer)?;
        let result = spawn_blocking(move || request_status(&agent, &url, &query)).await;
        let result = result.unwrap_or(Err(OcspError::Cancelled));
        update_cache(&mut self.cache.lock(), &certificate.fingerprint, result, Instant::now())
    }
}

/// Caches the result of a request, and returns whether the certificate is revoked.
fn update_cache(
    cache: &mut LruCache<String, CachedStatus>,
    fingerprint: &str,
    result: Result<(bool, Duration), OcspError>,
    now: Instant,
) -> Result<bool, OcspError> {
    match result {
        Ok((is_revoked, ttl)) => {
            let refresh_at = now + if is_revoked { ttl } else { ttl.min(DEFAULT_RESPONSE_TTL) };
            cache.put(fingerprint.to_owned(), CachedStatus { is_revoked, refresh_at, expires_at: now + ttl });
            Ok(is_revoked)
        }
        Err(error @ OcspError::Query(OcspQueryError::UnknownCertificate)) => {
            cache.pop(fingerprint);
            Err(error)
        }
        Err(error) => {
            let Some(cached) = cache.get(fingerprint).filter(|cached| now < cached.expires_at) else {
                return Err(error);
            };
            tracing::warn!(%error, "failed to refresh OCSP status; using the previous one");
            Ok(cached.is_revoked)
        }
    }
}

/// Queries the responder at `url`. Returns whether the certificate is revoked, and how long the result is valid.
/// This blocks.
fn request_status(agent: &Agent, url: &str, query: &OcspQuery) -> Result<(bool, Duration), OcspError> {
    let head = ureq::http::Request::post(url).header("content-type", "application/ocsp-request");
    let response = web::send(agent, head, query.request()?);
    let status = query.read_response(&web::read_ok_body(&url.into(), response)?)?;
    Ok((status.is_revoked, status.ttl.unwrap_or(DEFAULT_RESPONSE_TTL)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn status_outlasts_failed_refreshes_until_it_expires_or_is_withdrawn() {
        let mut cache = lru_cache(1);
        let start = Instant::now();
        let hour = Duration::from_secs(3_600);
        let mut update = |result, hours: u32| update_cache(&mut cache, "a", result, start + hour * hours).ok();
        assert_eq!(update(Ok((false, hour * 2)), 0), Some(false));
        assert_eq!(update(Err(OcspQueryError::NoStatus.into()), 1), Some(false));
        assert_eq!(update(Err(OcspQueryError::NoStatus.into()), 2), None);
        assert_eq!(update(Ok((false, hour * 2)), 2), Some(false));
        assert_eq!(update(Err(OcspQueryError::UnknownCertificate.into()), 3), None);
        assert_eq!(update(Err(OcspQueryError::NoStatus.into()), 3), None);
    }
}
