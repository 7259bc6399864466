//! Encodes OCSP requests and verifies their responses [RFC 6960].

use std::time::Duration;

use foreign_types::ForeignTypeRef as _;
use openssl::asn1::{Asn1GeneralizedTimeRef, Asn1Time, Asn1TimeRef};
use openssl::error::ErrorStack;
use openssl::hash::MessageDigest;
use openssl::ocsp::{
    OcspBasicResponse, OcspCertId, OcspCertStatus, OcspFlag, OcspRequest, OcspResponse, OcspResponseStatus,
};
use openssl::stack::Stack;
use openssl::x509::X509;
use openssl::x509::store::X509StoreBuilder;
use openssl::x509::verify::X509VerifyFlags;

use crate::certificate::parse_with_openssl;
use crate::error::ChainError;

/// An OCSP query has given no status.
#[derive(Debug, thiserror::Error)]
pub enum OcspQueryError {
    #[error(transparent)]
    Certificate(#[from] ChainError),
    #[error("malformed OCSP message: {0}")]
    Malformed(#[from] ErrorStack),
    #[error("the OCSP response has no current status for the certificate")]
    NoStatus,
    #[error("the OCSP responder does not know the certificate")]
    UnknownCertificate,
    #[error("the OCSP response is not signed by the certificate's authority or its delegate")]
    Unsigned,
}

/// What a responder says about a certificate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OcspStatus {
    pub is_revoked: bool,
    /// The time until the response's `nextUpdate`, if it has one.
    pub ttl: Option<Duration>,
}

/// A query for the status of one certificate.
pub struct OcspQuery {
    certificate: X509,
    issuer: X509,
}

impl OcspQuery {
    /// Takes a certificate and that of its issuer, both as DER.
    ///
    /// # Errors
    /// Fails if either is malformed.
    pub fn new(certificate: &[u8], issuer: &[u8]) -> Result<Self, OcspQueryError> {
        Ok(OcspQuery { certificate: parse_with_openssl(certificate)?, issuer: parse_with_openssl(issuer)? })
    }

    /// Returns the request as DER. It identifies the issuer with SHA-1, the only hash that all responders support.
    ///
    /// # Errors
    /// Fails if OpenSSL is configured without SHA-1.
    pub fn request(&self) -> Result<Vec<u8>, OcspQueryError> {
        let mut request = OcspRequest::new()?;
        request.add_id(self.certificate_id(MessageDigest::sha1())?)?;
        Ok(request.to_der()?)
    }

    /// Verifies a DER response, and returns the status in it.
    ///
    /// # Errors
    /// Fails unless the issuer, or a certificate that it has issued for this purpose, has signed a current status.
    pub fn read_response(&self, response: &[u8]) -> Result<OcspStatus, OcspQueryError> {
        let response = OcspResponse::from_der(response)?;
        if response.status() != OcspResponseStatus::SUCCESSFUL {
            return Err(OcspQueryError::NoStatus);
        }
        let response = response.basic()?;
        self.verify_signature(&response).map_err(|_| OcspQueryError::Unsigned)?;
        // A response that was signed in advance may identify the issuer with another hash than the request.
        let ids = [self.certificate_id(MessageDigest::sha1())?, self.certificate_id(MessageDigest::sha256())?];
        let found = ids.iter().find_map(|id| response.find_status(id)).ok_or(OcspQueryError::NoStatus)?;
        let ttl = found.next_update().map(time_until).transpose()?;
        if ttl.is_some_and(|ttl| ttl.is_zero()) {
            return Err(OcspQueryError::NoStatus);
        }
        match found.status {
            OcspCertStatus::GOOD => Ok(OcspStatus { is_revoked: false, ttl }),
            OcspCertStatus::REVOKED => Ok(OcspStatus { is_revoked: true, ttl }),
            _ => Err(OcspQueryError::UnknownCertificate),
        }
    }

    fn certificate_id(&self, digest: MessageDigest) -> Result<OcspCertId, ErrorStack> {
        OcspCertId::from_cert(digest, &self.certificate, &self.issuer)
    }

    /// Unlike the verification of a chain, this accepts SHA-1, which responders still use.
    fn verify_signature(&self, response: &OcspBasicResponse) -> Result<(), ErrorStack> {
        let mut store = X509StoreBuilder::new()?;
        store.set_flags(X509VerifyFlags::PARTIAL_CHAIN)?;
        store.add_cert(self.issuer.clone())?;
        let mut signers = Stack::new()?;
        signers.push(self.issuer.clone())?;
        response.verify(&signers, &store.build(), OcspFlag::NO_EXPLICIT)
    }
}

/// Returns zero for a time in the past.
#[expect(unsafe_code, reason = "the crate `openssl` can only print a generalized time")]
fn time_until(time: &Asn1GeneralizedTimeRef) -> Result<Duration, ErrorStack> {
    const SECONDS_PER_DAY: i64 = 86_400;
    // SAFETY: both types are OpenSSL's `ASN1_STRING`, and an `ASN1_TIME` may hold a generalized time.
    let time = unsafe { Asn1TimeRef::from_ptr(time.as_ptr().cast()) };
    let left = Asn1Time::days_from_now(0)?.diff(time)?;
    let seconds = i64::from(left.days) * SECONDS_PER_DAY + i64::from(left.secs);
    Ok(Duration::from_secs(seconds.try_into().unwrap_or(0)))
}

#[cfg(test)]
mod tests {
    use std::time::UNIX_EPOCH;

    use openssl::asn1::Asn1GeneralizedTime;

    use super::*;

    #[test]
    fn next_update_becomes_the_time_that_is_left() {
        let left = |time| time_until(&Asn1GeneralizedTime::from_str(time).unwrap()).unwrap();
        assert_eq!(left("20200101000000Z"), Duration::ZERO);
        let now = || UNIX_EPOCH.elapsed().unwrap().as_secs();
        let before = now();
        let measured_at = 4_102_444_800 - left("21000101000000Z").as_secs();
        // OpenSSL reads a coarser clock, which can be a tick behind.
        assert!((before - 1..=now()).contains(&measured_at), "{measured_at}");
    }
}
