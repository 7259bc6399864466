//! Asks the responder that a certificate names whether it was revoked (OCSP, RFC 6960).

use std::collections::HashMap;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use parking_lot::Mutex;
use ring::digest::{SHA1_FOR_LEGACY_USE_ONLY, digest};
use rollcall_config as config;
use rollcall_outbound::web::{self, WebError};
use tokio::task::spawn_blocking;
use ureq::Agent;
use x509_cert::der::asn1::{ObjectIdentifier, OctetString};
use x509_cert::der::{Decode as _, Encode as _, Error as DerError};
use x509_cert::serial_number::SerialNumber;
use x509_cert::spki::AlgorithmIdentifierOwned;
use x509_ocsp::{BasicOcspResponse, CertId, CertStatus, OcspRequest, OcspResponse, Request, TbsRequest};
use x509_parser::prelude::{FromDer as _, X509Certificate};
use x509_parser::verify::verify_signature;
use x509_parser::x509::AlgorithmIdentifier;

use super::{Responder, Shown, parse};

/// Authorities are identified by this hash, the only one that all responders know.
const SHA1: ObjectIdentifier = ObjectIdentifier::new_unwrap("1.3.14.3.2.26");
/// Answers that are cached. When there are more, the cache is emptied.
const MOST: usize = 100_000;
/// How long an answer is valid that does not say so itself.
const LASTING: Duration = Duration::from_secs(300);

#[derive(Debug, thiserror::Error)]
pub enum OcspError {
    #[error(transparent)]
    Web(#[from] WebError),
    #[error("the responder's answer is not understood: {0}")]
    Der(#[from] DerError),
    #[error("the responder does not answer the question")]
    NoAnswer,
    #[error("the answer is not signed by the certificate's authority, or by whom it has asked to")]
    Unsigned,
    #[error("the certificate's authority is not known")]
    NoIssuer,
    #[error("the question was dropped")]
    Dropped,
}

pub struct Responders {
    pub mode: config::Ocsp,
    agent: Agent,
    /// By fingerprint: whether it is revoked, and until when the answer is valid.
    known: Mutex<HashMap<String, (bool, Instant)>>,
}

impl Responders {
    pub fn new(config: &config::Access) -> Self {
        Responders { mode: config.ocsp, agent: web::agent(config.ocsp_timeout), known: Mutex::default() }
    }

    /// Whether it is revoked.
    ///
    /// # Errors
    /// [`OcspError`]: there is no valid answer.
    pub async fn ask(&self, shown: &Shown, responder: &Responder, issuer: Vec<u8>) -> Result<bool, OcspError> {
        if let Some((revoked, until)) = self.known.lock().get(&shown.fingerprint)
            && Instant::now() < *until
        {
            return Ok(*revoked);
        }
        let agent = self.agent.clone();
        let url = responder.url.clone();
        let sn = shown.sn.clone();
        let asked = spawn_blocking(move || ask(&agent, &url, &sn, &issuer)).await;
        let (revoked, lasts) = asked.unwrap_or(Err(OcspError::Dropped))?;
        let mut known = self.known.lock();
        if known.len() >= MOST {
            known.clear();
        }
        known.insert(shown.fingerprint.clone(), (revoked, Instant::now() + lasts));
        Ok(revoked)
    }
}

fn ask(agent: &Agent, url: &str, sn: &str, issuer: &[u8]) -> Result<(bool, Duration), OcspError> {
    let issuer = parse(issuer).map_err(|_| OcspError::NoIssuer)?;
    let question = question(sn, &issuer)?;
    let request = OcspRequest {
        tbs_request: TbsRequest {
            request_list: vec![Request { req_cert: question.clone(), single_request_extensions: None }],
            ..TbsRequest::default()
        },
        optional_signature: None,
    };
    let request = agent.post(url).header("content-type", "application/ocsp-request").send(request.to_der()?);
    read(&web::read(&url.into(), request)?, &question, &issuer)
}

fn question(sn: &str, issuer: &X509Certificate<'_>) -> Result<CertId, OcspError> {
    let hash = |bytes: &[u8]| OctetString::new(digest(&SHA1_FOR_LEGACY_USE_ONLY, bytes).as_ref());
    let serial = (0..sn.len()).step_by(2).filter_map(|at| u8::from_str_radix(sn.get(at..at + 2)?, 16).ok());
    Ok(CertId {
        hash_algorithm: AlgorithmIdentifierOwned { oid: SHA1, parameters: None },
        issuer_name_hash: hash(issuer.subject().as_raw())?,
        issuer_key_hash: hash(&issuer.public_key().subject_public_key.data)?,
        serial_number: SerialNumber::new(&serial.collect::<Vec<u8>>())?,
    })
}

/// Whether the certificate is revoked, and how long this answer is valid.
fn read(answer: &[u8], question: &CertId, issuer: &X509Certificate<'_>) -> Result<(bool, Duration), OcspError> {
    let answer = OcspResponse::from_der(answer)?.response_bytes.ok_or(OcspError::NoAnswer)?;
    let answer = BasicOcspResponse::from_der(answer.response.as_bytes())?;
    if !is_signed(&answer, issuer)? {
        return Err(OcspError::Unsigned);
    }
    let about = |serial: &SerialNumber| *serial == question.serial_number;
    let mut responses = answer.tbs_response_data.responses.iter();
    let response = responses.find(|one| about(&one.cert_id.serial_number)).ok_or(OcspError::NoAnswer)?;
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    let lasts = response.next_update.map(|until| until.0.to_unix_duration().saturating_sub(now));
    if lasts.is_some_and(|lasts| lasts.is_zero()) {
        return Err(OcspError::NoAnswer);
    }
    match response.cert_status {
        CertStatus::Good(_) => Ok((false, lasts.unwrap_or(LASTING).min(LASTING))),
        CertStatus::Revoked(_) => Ok((true, lasts.unwrap_or(LASTING))),
        CertStatus::Unknown(_) => Err(OcspError::NoAnswer),
    }
}

/// Whether the answer is signed by the authority, or by a certificate that it has issued for this purpose.
fn is_signed(answer: &BasicOcspResponse, issuer: &X509Certificate<'_>) -> Result<bool, OcspError> {
    let signed = answer.tbs_response_data.to_der()?;
    let algorithm = answer.signature_algorithm.to_der()?;
    let signature = answer.signature.to_der()?;
    let (Ok((_, algorithm)), Ok((_, signature))) =
        (AlgorithmIdentifier::from_der(&algorithm), x509_parser::asn1_rs::BitString::from_der(&signature))
    else {
        return Ok(false);
    };
    let is_by =
        |signer: &X509Certificate<'_>| verify_signature(signer.public_key(), &algorithm, &signature, &signed).is_ok();
    if is_by(issuer) {
        return Ok(true);
    }
    for delegate in answer.certs.iter().flatten() {
        let delegate = delegate.to_der()?;
        let Ok(delegate) = parse(&delegate) else { continue };
        let purposes = delegate.extended_key_usage().ok().flatten();
        let is_meant = purposes.is_some_and(|purposes| purposes.value.ocsp_signing) && delegate.validity().is_valid();
        if is_meant && delegate.verify_signature(Some(issuer.public_key())).is_ok() && is_by(&delegate) {
            return Ok(true);
        }
    }
    Ok(false)
}
