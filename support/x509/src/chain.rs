//! Decides whether a peer's certificate is trusted.
//!
//! OpenSSL verifies the chain up to the nearest listed certificate. If that one's issuers are listed too, it then checks the
//! chain against each of them, so that a root's limits also apply below an intermediate that is listed with it.

use std::sync::Arc;

use rustls::pki_types::{CertificateDer, UnixTime};

use crate::certificate::Certificate;
use crate::error::ChainError;
use crate::revocation::{IssuedSerial, RevocationLists};
use crate::trusted::TrustedCertificates;
use crate::verification::{PeerRole, Signatures, Verdict, Verification};

/// How many of the certificates that a peer sends after its own are considered.
pub(crate) const MAX_SENT_CERTIFICATES: usize = 16;
/// How many listed authorities are tried for one chain. Only those with the same name and without key identifiers add up.
pub(crate) const MAX_TRIED_AUTHORITIES: usize = 1_000;

/// Which forms of end-entity certificates are accepted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum CertificateProfile {
    /// X.509 version 3, not an authority, and a server's names in `subjectAltName`.
    #[default]
    Strict,
    /// Also version 1, certificates of authorities such as self-signed ones, and a server's name in the common name.
    Legacy,
}

impl CertificateProfile {
    /// Returns the profile that the setting `legacy_certificates` selects.
    pub fn from_setting(legacy_certificates: bool) -> Self {
        if legacy_certificates { CertificateProfile::Legacy } else { CertificateProfile::Strict }
    }

    fn check(self, certificate: &Certificate) -> Result<(), ChainError> {
        match self {
            Self::Strict if !certificate.is_version_3 => Err(ChainError::LegacyForm { form: "of X.509 version 1" }),
            Self::Strict if certificate.issued.is_authority => {
                Err(ChainError::LegacyForm { form: "that of an authority" })
            }
            Self::Strict | Self::Legacy => Ok(()),
        }
    }
}

/// Verifies certificate chains against trusted certificates and their revocation lists.
#[derive(Debug, Default)]
pub struct ChainVerifier {
    pub trusted: Arc<TrustedCertificates>,
    pub revoked: RevocationLists,
    pub profile: CertificateProfile,
}

/// The result of verifying a chain.
#[derive(Debug)]
pub struct CheckedChain<'a> {
    /// The issuer and serial number of each certificate in the valid path, or why there is none.
    pub path: Result<Vec<IssuedSerial>, ChainError>,
    /// The nearest trusted certificate that the signatures lead to, as DER. It is also set if that path is refused.
    pub authority: Option<&'a [u8]>,
}

impl ChainVerifier {
    /// Creates a verifier with the strict profile and without revocation lists.
    pub fn new(trusted: impl Into<Arc<TrustedCertificates>>) -> Self {
        ChainVerifier { trusted: trusted.into(), ..ChainVerifier::default() }
    }

    /// Verifies the certificate of a TLS client. `sent` are the certificates that followed it, in any order.
    pub fn verify_client(&self, certificate: &[u8], sent: &[CertificateDer<'_>], now: UnixTime) -> CheckedChain<'_> {
        match Certificate::parse(certificate) {
            Ok(certificate) => {
                self.verify(&Verification { certificate: &certificate, role: PeerRole::Client, now }, sent)
            }
            Err(error) => CheckedChain { path: Err(error), authority: None },
        }
    }

    pub(crate) fn verify(&self, verification: &Verification<'_>, sent: &[CertificateDer<'_>]) -> CheckedChain<'_> {
        if let Some(position) = self.trusted.position_of(verification.certificate) {
            return self.verify_with_authority(verification, &[], position);
        }
        let sent = sent.iter().take(MAX_SENT_CERTIFICATES).filter_map(|der| Certificate::parse(der).ok());
        let sent: Vec<_> = sent.filter(|issuer| self.trusted.position_of(issuer).is_none()).collect();
        let presented: Vec<_> = [verification.certificate].into_iter().chain(&sent).collect();
        let authorities = self.trusted.possible_issuers(&presented);
        let is_truncated = authorities.len() > MAX_TRIED_AUTHORITIES;
        let error = if is_truncated { ChainError::TooManyCandidates } else { ChainError::UnknownIssuer };
        let mut best = CheckedChain { path: Err(error), authority: None };
        for position in authorities.into_iter().take(MAX_TRIED_AUTHORITIES) {
            let checked = self.verify_with_authority(verification, &presented[1..], position);
            if rank(&checked.path) > rank(&best.path) {
                best = checked;
            }
            if best.path.is_ok() {
                break;
            }
        }
        best
    }

    /// Verifies a chain that ends at the listed certificate at `position`, or at its listed issuers.
    fn verify_with_authority(
        &self,
        verification: &Verification<'_>,
        sent: &[&Certificate],
        position: usize,
    ) -> CheckedChain<'_> {
        let authority = self.trusted.get(position);
        let mut verdict = verification.run(sent, authority, Signatures::Unverified);
        if let Err(error) = extend_refused_chain(&mut verdict, authority) {
            return CheckedChain { path: Err(error), authority: None };
        }
        let mut best = Err(ChainError::UnknownIssuer);
        for above in self.trusted.chains_above(position) {
            let path = self.check_path(verification, &verdict, &above);
            if rank(&path) > rank(&best) {
                best = path;
            }
            if best.is_ok() {
                break;
            }
        }
        CheckedChain { path: best, authority: Some(&authority.der) }
    }

    /// Checks the path that consists of a verdict's chain and the listed certificates `above` it.
    fn check_path(
        &self,
        verification: &Verification<'_>,
        verdict: &Verdict<'_>,
        above: &[&Certificate],
    ) -> Result<Vec<IssuedSerial>, ChainError> {
        let path = [&verdict.chain[..], above].concat();
        // Revocation comes first, because it also refuses a certificate that is trusted by its thumbprint.
        let serials = self.revoked.check(&path)?;
        verdict.result.clone()?;
        // OpenSSL takes a peer that has its issuer's name for self-signed, so only its own listing can admit it.
        let is_own_authority = verdict.chain.len() == 1 && verification.certificate.is_self_issued();
        for depth in (verdict.chain.len()..path.len()).filter(|_| !is_own_authority) {
            check_listed_issuer(verification, &path[..depth], path[depth])?;
        }
        self.profile.check(verification.certificate)?;
        Ok(serials)
    }
}

/// Applies the limits of a listed certificate to the path `below` it, which ends with a listed one that it has issued.
fn check_listed_issuer(
    verification: &Verification<'_>,
    below: &[&Certificate],
    issuer: &Certificate,
) -> Result<(), ChainError> {
    let issued = below[below.len() - 1];
    // Both are trusted, so a weak signature does no harm.
    if !issuer.has_signed(issued) {
        return Err(ChainError::BadSignature { name: issued.name.clone() });
    }
    if issuer.is_ruled_out_by(issued) {
        return Err(ChainError::OtherAuthorityCertificate { name: issued.name.clone() });
    }
    // A certificate that only changes an authority's key is exempt from its issuers' limits [RFC 5280 §6.1].
    let intermediates: Vec<_> = below[1..].iter().copied().filter(|other| !other.is_self_issued()).collect();
    verification.run(&intermediates, issuer, Signatures::Verified).result
}

/// Orders results by how much they tell: a valid path is first.
fn rank<T>(result: &Result<T, ChainError>) -> u8 {
    result.as_ref().map_or_else(ChainError::relevance, |_| u8::MAX)
}

/// Makes the chain of a refusal end at `authority`. Fails if its signatures do not lead there.
///
/// OpenSSL stops at the first fault, often before it has checked any signature. Without this, a forged certificate could be
/// reported as a faulty one of `authority`.
fn extend_refused_chain<'a>(verdict: &mut Verdict<'a>, authority: &'a Certificate) -> Result<(), ChainError> {
    let Err(error) = &mut verdict.result else { return Ok(()) };
    let unlinked = verdict.chain.last().copied().filter(|last| *last != authority);
    verdict.chain.extend(unlinked.map(|_| authority));
    // Begin at the trusted end, so that only keys that are known to be certified are used.
    let forged = verdict.chain.windows(2).rfind(|pair| !pair[1].has_signed(pair[0]));
    match (forged, unlinked) {
        (Some(pair), None) => Err(ChainError::BadSignature { name: pair[0].name.clone() }),
        // OpenSSL checks the peer's key before it builds a chain.
        (Some(_), Some(_)) if matches!(error, ChainError::WeakKey { .. }) => Err(error.clone()),
        (Some(_), Some(_)) => Err(ChainError::UnknownIssuer),
        (None, Some(last)) if *error == ChainError::UnknownIssuer => {
            *error = if authority.is_ruled_out_by(last) {
                ChainError::OtherAuthorityCertificate { name: last.name.clone() }
            } else if last.looks_self_signed() {
                ChainError::NameOfIssuer { name: last.name.clone() }
            } else {
                ChainError::BadExtension { name: authority.name.clone() }
            };
            Ok(())
        }
        (None, _) => Ok(()),
    }
}
