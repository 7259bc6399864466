//! Certificate revocation lists from a file.
//!
//! They are parsed by x509-parser, because webpki rejects the lists of version 1 that `openssl ca -gencrl` writes by default.

use std::collections::{HashMap, HashSet};

use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, CertificateRevocationListDer};
use x509_cert::der::Decode as _;
use x509_cert::der::asn1::AnyRef;
use x509_parser::prelude::{CertificateRevocationList, FromDer as _, X509Certificate};

/// A file of certificate revocation lists is invalid.
#[derive(Debug, thiserror::Error)]
pub enum RevocationError {
    #[error("it has no revocation list in PEM")]
    Empty,
    #[error("it has a revocation list that cannot be parsed")]
    Malformed,
    #[error("the revocation list of {issuer} is not signed by that authority")]
    BadSignature { issuer: String },
}

/// The serial numbers of revoked certificates, keyed by the issuer's name without its DER header. Expired lists still
/// apply.
#[derive(Debug, Default)]
pub struct RevocationLists(HashMap<Vec<u8>, HashSet<Vec<u8>>>);

impl RevocationLists {
    /// Parses all revocation lists in a PEM text.
    ///
    /// A list's signature is verified if its issuer is among `authorities`. Other lists belong to intermediates, which
    /// only clients send. They are used unverified, which is safe because a list can only reject certificates.
    ///
    /// # Errors
    /// Fails if there is no list, or one is malformed or has a bad signature.
    pub fn parse(pem: &str, authorities: &[CertificateDer<'_>]) -> Result<Self, RevocationError> {
        let parsed = authorities.iter().filter_map(|der| X509Certificate::from_der(der).ok());
        let authorities: Vec<_> = parsed.map(|(_, authority)| authority).collect();
        let mut lists = RevocationLists::default();
        for der in CertificateRevocationListDer::pem_slice_iter(pem.as_bytes()) {
            let der = der.map_err(|_| RevocationError::Malformed)?;
            let (_, list) = CertificateRevocationList::from_der(&der).map_err(|_| RevocationError::Malformed)?;
            let issuer = list.issuer();
            let candidates: Vec<_> =
                authorities.iter().filter(|authority| authority.subject().as_raw() == issuer.as_raw()).collect();
            let is_signed = candidates.iter().any(|authority| list.verify_signature(authority.public_key()).is_ok());
            if !candidates.is_empty() && !is_signed {
                return Err(RevocationError::BadSignature { issuer: issuer.to_string() });
            }
            let name = AnyRef::from_der(issuer.as_raw()).map_err(|_| RevocationError::Malformed)?.value();
            let serials = list.iter_revoked_certificates().map(|revoked| revoked.raw_serial().to_vec());
            lists.0.entry(name.to_vec()).or_default().extend(serials);
        }
        if lists.0.is_empty() { Err(RevocationError::Empty) } else { Ok(lists) }
    }

    /// Returns whether the certificate with this issuer and serial number is revoked.
    pub(crate) fn contains(&self, issuer: &[u8], serial: &[u8]) -> bool {
        self.0.get(issuer).is_some_and(|serials| serials.contains(serial))
    }
}
