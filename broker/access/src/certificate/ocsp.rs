//! An OCSP client [RFC 6960], which checks with the responder named in a certificate whether it has been revoked.

use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use parking_lot::Mutex;
use ring::digest::{SHA1_FOR_LEGACY_USE_ONLY, digest};
use rollcall_config as config;
use rollcall_outbound::trust;
use rollcall_outbound::web::{self, WebError};
use rollcall_util::blocking::spawn_blocking;
use rollcall_util::cache::{LruCache, lru_cache};
use rollcall_x509::is_ocsp_response_authorized;
use ureq::Agent;
use x509_cert::der::asn1::{ObjectIdentifier, OctetString};
use x509_cert::der::{Decode as _, Encode as _, Error as DerError};
use x509_cert::serial_number::SerialNumber;
use x509_cert::spki::AlgorithmIdentifierOwned;
use x509_ocsp::{BasicOcspResponse, CertId, CertStatus, OcspRequest, OcspResponse, Request, TbsRequest};
use x509_parser::prelude::X509Certificate;

use super::{OcspResponder, PeerCertificate, parse};

/// The hash algorithm that identifies the issuer in a request. It is the only one that all responders support.
const SHA1_OID: ObjectIdentifier = ObjectIdentifier::new_unwrap("1.3.14.3.2.26");
/// The capacity of the response cache.
const MAX_CACHED_RESPONSES: usize = 100_000;
/// How long a response without `nextUpdate` is cached. A "good" response is refreshed after this time at the latest.
const DEFAULT_RESPONSE_TTL: Duration = Duration::from_secs(300);

/// The revocation status of a certificate could not be determined.
#[derive(Debug, thiserror::Error)]
pub enum OcspError {
    #[error(transparent)]
    Web(#[from] WebError),
    #[error("malformed OCSP response: {0}")]
    Der(#[from] DerError),
    #[error("the OCSP response has no current status for the certificate")]
    NoStatus,
    #[error("the OCSP responder does not know the certificate")]
    UnknownCertificate,
    #[error("the OCSP response is not signed by the certificate's authority or its delegate")]
    Unsigned,
    #[error("the certificate's authority is not known")]
    NoIssuer,
    #[error("the serial number is not hexadecimal: {0}")]
    InvalidSerial(#[from] hex::FromHexError),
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
        let sn = certificate.sn.clone();
        let result = spawn_blocking(move || request_status(&agent, &url, &sn, &issuer)).await;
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
        Err(OcspError::UnknownCertificate) => {
            cache.pop(fingerprint);
            Err(OcspError::UnknownCertificate)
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
fn request_status(agent: &Agent, url: &str, sn: &str, issuer: &[u8]) -> Result<(bool, Duration), OcspError> {
    let issuer = parse(issuer).map_err(|_| OcspError::NoIssuer)?;
    let cert_id = build_cert_id(sn, &issuer)?;
    let request = OcspRequest {
        tbs_request: TbsRequest {
            request_list: vec![Request { req_cert: cert_id.clone(), single_request_extensions: None }],
            ..TbsRequest::default()
        },
        optional_signature: None,
    };
    let head = ureq::http::Request::post(url).header("content-type", "application/ocsp-request");
    let response = web::send(agent, head, request.to_der()?);
    parse_response(&web::read_ok_body(&url.into(), response)?, &cert_id, &issuer)
}

fn build_cert_id(sn: &str, issuer: &X509Certificate<'_>) -> Result<CertId, OcspError> {
    let hash = |bytes: &[u8]| OctetString::new(digest(&SHA1_FOR_LEGACY_USE_ONLY, bytes).as_ref());
    Ok(CertId {
        hash_algorithm: AlgorithmIdentifierOwned { oid: SHA1_OID, parameters: None },
        issuer_name_hash: hash(issuer.subject().as_raw())?,
        issuer_key_hash: hash(&issuer.public_key().subject_public_key.data)?,
        serial_number: SerialNumber::new(&hex::decode(sn)?)?,
    })
}

/// Verifies a response. Returns whether the certificate is revoked, and how long the result is valid.
fn parse_response(
    signed: &[u8],
    cert_id: &CertId,
    issuer: &X509Certificate<'_>,
) -> Result<(bool, Duration), OcspError> {
    let ocsp_response = OcspResponse::from_der(signed)?.response_bytes.ok_or(OcspError::NoStatus)?;
    let ocsp_response = BasicOcspResponse::from_der(ocsp_response.response.as_bytes())?;
    if !is_ocsp_response_authorized(signed, issuer) {
        return Err(OcspError::Unsigned);
    }
    let is_requested = |serial: &SerialNumber| *serial == cert_id.serial_number;
    let mut responses = ocsp_response.tbs_response_data.responses.iter();
    let response = responses.find(|single| is_requested(&single.cert_id.serial_number)).ok_or(OcspError::NoStatus)?;
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    let ttl = response.next_update.map(|until| until.0.to_unix_duration().saturating_sub(now));
    if ttl.is_some_and(|ttl| ttl.is_zero()) {
        return Err(OcspError::NoStatus);
    }
    match response.cert_status {
        CertStatus::Good(_) => Ok((false, ttl.unwrap_or(DEFAULT_RESPONSE_TTL))),
        CertStatus::Revoked(_) => Ok((true, ttl.unwrap_or(DEFAULT_RESPONSE_TTL))),
        CertStatus::Unknown(_) => Err(OcspError::UnknownCertificate),
    }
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
        assert_eq!(update(Err(OcspError::NoStatus), 1), Some(false));
        assert_eq!(update(Err(OcspError::NoStatus), 2), None);
        assert_eq!(update(Ok((false, hour * 2)), 2), Some(false));
        assert_eq!(update(Err(OcspError::UnknownCertificate), 3), None);
        assert_eq!(update(Err(OcspError::NoStatus), 3), None);
    }
}
