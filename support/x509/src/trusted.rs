//! The certificates that an operator has listed as trusted.

use std::collections::HashMap;

use rustls::pki_types::CertificateDer;

use crate::certificate::Certificate;
use crate::error::ChainError;
use crate::names::NormalizedName;

/// How many authorities are tried although a key identifier rules them out. They only improve the error message.
const MAX_RULED_OUT_AUTHORITIES: usize = 2;
/// How many chains are tried above a listed certificate. Renewed and cross-signed authorities give several.
const MAX_LISTED_CHAINS: usize = 16;

/// The certificates at which a chain may end: roots, intermediates, or the peers' own certificates.
#[derive(Debug, Default)]
pub struct TrustedCertificates {
    certificates: Vec<Certificate>,
    /// Positions in `certificates`.
    by_subject: HashMap<NormalizedName, Vec<usize>>,
    /// For each certificate, the positions of those that have issued it. A self-signed one has none.
    issuers: Vec<Vec<usize>>,
}

impl TrustedCertificates {
    /// # Errors
    /// Fails if one of them cannot be parsed.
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

    /// Returns the listed certificates that have signed `certificate`. If none has, it returns those that should have, so that
    /// the chain is refused.
    fn find_issuers(&self, certificate: &Certificate) -> Vec<usize> {
        let named = self.with_subject(&certificate.issued.issuer).filter(|issuer| self.get(*issuer) != certificate);
        if named.clone().next().is_none() || (certificate.is_self_issued() && certificate.has_signed(certificate)) {
            return Vec::new();
        }
        let signers: Vec<usize> = named.clone().filter(|issuer| self.get(*issuer).has_signed(certificate)).collect();
        if !signers.is_empty() || certificate.is_self_issued() {
            return signers;
        }
        named.filter(|issuer| !self.get(*issuer).is_ruled_out_by(certificate)).collect()
    }

    pub(crate) fn get(&self, position: usize) -> &Certificate {
        &self.certificates[position]
    }

    fn with_subject(&self, subject: &NormalizedName) -> impl Iterator<Item = usize> + Clone {
        self.by_subject.get(subject).into_iter().flatten().copied()
    }

    pub(crate) fn position_of(&self, certificate: &Certificate) -> Option<usize> {
        self.with_subject(&certificate.subject).find(|found| self.get(*found) == certificate)
    }

    /// Returns the listed certificates that may have issued one of a peer's, the nearest and likeliest first.
    pub(crate) fn possible_issuers(&self, presented: &[&Certificate]) -> Vec<usize> {
        let mut likely = Vec::new();
        let mut ruled_out = Vec::new();
        for certificate in presented {
            for position in self.with_subject(&certificate.issued.issuer) {
                if self.get(position).is_ruled_out_by(certificate) { &mut ruled_out } else { &mut likely }
                    .push(position);
            }
        }
        likely.extend(ruled_out.into_iter().take(MAX_RULED_OUT_AUTHORITIES));
        likely
    }

    /// Returns the chains of listed issuers above a listed certificate. If it has no issuer, that is one empty chain.
    pub(crate) fn chains_above(&self, position: usize) -> Vec<Vec<&Certificate>> {
        let mut complete = Vec::new();
        // Authorities that have certified each other form a cycle. It counts only if no chain leads out of it.
        let mut cyclic = Vec::new();
        let mut pending = vec![(position, vec![position])];
        while complete.len() + cyclic.len() < MAX_LISTED_CHAINS
            && let Some((last, chain)) = pending.pop()
        {
            let pending_before = pending.len();
            let issuers = self.issuers[last].iter().rev().filter(|issuer| !chain.contains(issuer));
            pending.extend(issuers.map(|issuer| (*issuer, [&chain[..], &[*issuer]].concat())));
            if self.issuers[last].is_empty() {
                complete.push(chain);
            } else if pending.len() == pending_before {
                cyclic.push(chain);
            }
        }
        let chains = if complete.is_empty() { cyclic } else { complete };
        chains.iter().map(|chain| chain[1..].iter().map(|issuer| self.get(*issuer)).collect()).collect()
    }
}
