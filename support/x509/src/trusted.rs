//! The certificates that an operator has listed as trusted.

use std::collections::HashMap;

use rustls::pki_types::CertificateDer;

use crate::certificate::Certificate;
use crate::error::ChainError;
use crate::names::NormalizedName;
use crate::signature::{SignatureError, verify_signed};

/// The certificates at which a chain may end: roots, intermediates, or the peers' own certificates.
#[derive(Debug, Default)]
pub struct TrustedCertificates {
    certificates: Vec<Certificate>,
    /// Positions in `certificates`.
    by_subject: HashMap<NormalizedName, Vec<usize>>,
    /// For each certificate, the positions of those that have issued it. A self-issued one has none.
    issuers: Vec<Result<Vec<usize>, ChainError>>,
}

impl TrustedCertificates {
    /// # Errors
    /// Returns [`ChainError::Malformed`] if one of them cannot be parsed.
    pub fn parse(certificates: &[CertificateDer<'_>]) -> Result<Self, ChainError> {
        certificates.iter().map(|der| Certificate::parse(der)).collect::<Result<_, _>>().map(Self::new)
    }

    /// Like [`Self::parse`], but skips the malformed ones, which a system's trust store may have.
    pub fn parse_valid(certificates: &[CertificateDer<'_>]) -> Self {
        Self::new(certificates.iter().filter_map(|der| Certificate::parse(der).ok()).collect())
    }

    fn new(certificates: Vec<Certificate>) -> Self {
        let mut trusted = TrustedCertificates { certificates, ..TrustedCertificates::default() };
        for (position, certificate) in trusted.certificates.iter().enumerate() {
            trusted.by_subject.entry(certificate.subject.clone()).or_default().push(position);
        }
        trusted.issuers = trusted.certificates.iter().map(|certificate| trusted.find_issuers(certificate)).collect();
        trusted
    }

    /// Fails if the authority that a certificate names is listed, but has not signed it.
    fn find_issuers(&self, certificate: &Certificate) -> Result<Vec<usize>, ChainError> {
        if certificate.is_self_issued() {
            return Ok(Vec::new());
        }
        // Both certificates are trusted, so a signature that cannot be verified does not separate them.
        let has_signed = |position: &usize| {
            verify_signed(&certificate.der, self.get(*position).key.as_ref()) != Err(SignatureError::Invalid)
        };
        let named = self.with_subject(&certificate.issuer);
        let issuers: Vec<usize> = named.iter().copied().filter(has_signed).collect();
        if issuers.is_empty() && named.iter().any(|position| certificate.may_be_issued_by(self.get(*position))) {
            return Err(ChainError::BadSignature { name: certificate.name.clone() });
        }
        Ok(issuers)
    }

    pub(crate) fn get(&self, position: usize) -> &Certificate {
        &self.certificates[position]
    }

    pub(crate) fn with_subject(&self, subject: &NormalizedName) -> &[usize] {
        self.by_subject.get(subject).map_or(&[], Vec::as_slice)
    }

    pub(crate) fn issuers_of(&self, position: usize) -> Result<Vec<usize>, ChainError> {
        self.issuers[position].clone()
    }

    pub(crate) fn position_of(&self, certificate: &Certificate) -> Option<usize> {
        self.with_subject(&certificate.subject).iter().copied().find(|found| self.get(*found).der == certificate.der)
    }
}
