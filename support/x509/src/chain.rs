//! Searches for a valid path from a peer's certificate to a trusted one.
//!
//! A path goes through the certificates that the peer has sent, and then through trusted ones for as long as one has
//! issued the previous. So a root's limits also apply to an intermediate that is listed with it.

use std::sync::Arc;

use rustls::pki_types::{CertificateDer, UnixTime};

use crate::certificate::Certificate;
use crate::constraints::SubjectName;
use crate::error::ChainError;
use crate::path::{PathRules, PeerRole};
use crate::revocation::{IssuedSerial, RevocationLists};
use crate::signature::{SignatureError, verify_signed};
use crate::trusted::TrustedCertificates;

/// How many of the certificates that a peer sends after its own are considered.
const MAX_SENT_CERTIFICATES: usize = 16;
/// The limit on candidate issuers plus signature checks for one chain. A peer can send certificates that form very many
/// paths.
const MAX_SEARCH_STEPS: usize = 100;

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
            Ok(certificate) => self.verify(&certificate, sent, PeerRole::Client, None, now),
            Err(error) => CheckedChain { path: Err(error), authority: None },
        }
    }

    pub(crate) fn verify(
        &self,
        certificate: &Certificate,
        sent: &[CertificateDer<'_>],
        role: PeerRole,
        host: Option<SubjectName>,
        now: UnixTime,
    ) -> CheckedChain<'_> {
        let sent = sent.iter().take(MAX_SENT_CERTIFICATES).filter_map(|der| Certificate::parse(der).ok());
        let sent: Vec<_> = sent.filter(|issuer| self.trusted.position_of(issuer).is_none()).collect();
        let mut search = PathSearch {
            trusted: &self.trusted,
            sent: &sent,
            rules: PathRules { role, host, now, profile: self.profile, revoked: &self.revoked },
            path: Vec::new(),
            steps: 0,
            error: ChainError::UnknownIssuer,
            authority: None,
        };
        let is_valid = match self.trusted.position_of(certificate) {
            Some(position) => search.continue_with_trusted(position, position),
            None => search.continue_with_sent(certificate),
        };
        CheckedChain {
            path: if is_valid { Ok(IssuedSerial::of_path(&search.path)) } else { Err(search.error) },
            authority: search.authority.map(|position| &*self.trusted.get(position).der),
        }
    }
}

/// A depth-first search. Its methods return whether `path` is now valid, and otherwise leave it as it was.
struct PathSearch<'a> {
    trusted: &'a TrustedCertificates,
    sent: &'a [Certificate],
    rules: PathRules<'a>,
    path: Vec<&'a Certificate>,
    steps: usize,
    /// The most relevant error so far.
    error: ChainError,
    /// The position of the first trusted certificate in the valid path, or in the one that `error` is about.
    authority: Option<usize>,
}

impl<'a> PathSearch<'a> {
    fn continue_with_sent(&mut self, certificate: &'a Certificate) -> bool {
        self.path.push(certificate);
        let issuer_name = &certificate.issuer;
        for &position in self.trusted.with_subject(issuer_name) {
            if self.verify_signatures(self.trusted.get(position)) && self.continue_with_trusted(position, position) {
                return true;
            }
        }
        for issuer in self.sent.iter().filter(|issuer| issuer.subject == *issuer_name) {
            if !self.is_in_path(issuer) && self.take_step() && self.continue_with_sent(issuer) {
                return true;
            }
        }
        self.path.pop();
        false
    }

    /// `authority` is the position of the first trusted certificate in the path.
    fn continue_with_trusted(&mut self, position: usize, authority: usize) -> bool {
        let Ok(mut issuers) = self.trusted.issuers_of(position).map_err(|error| self.note_error(error, None)) else {
            return false;
        };
        self.path.push(self.trusted.get(position));
        issuers.retain(|issuer| !self.is_in_path(self.trusted.get(*issuer)));
        let is_valid = if issuers.is_empty() {
            self.check_path(authority)
        } else {
            issuers.into_iter().any(|issuer| self.take_step() && self.continue_with_trusted(issuer, authority))
        };
        if !is_valid {
            self.path.pop();
        }
        is_valid
    }

    /// Verifies the signatures from `authority` downwards, so that no key is used before it is known to be certified.
    fn verify_signatures(&mut self, authority: &'a Certificate) -> bool {
        let mut issuer = authority;
        for certificate in self.path.clone().into_iter().rev() {
            if !self.take_step() {
                return false;
            }
            if let Err(error) = verify_signed(&certificate.der, issuer.key.as_ref()) {
                let name = certificate.name.clone();
                let error = match error {
                    SignatureError::Invalid => ChainError::BadSignature { name },
                    SignatureError::UnsupportedAlgorithm => ChainError::UnsupportedSignature { name },
                    SignatureError::UnsupportedKey => ChainError::UnsupportedKey { name: issuer.name.clone() },
                };
                self.note_error(error, None);
                return false;
            }
            issuer = certificate;
        }
        true
    }

    fn check_path(&mut self, authority: usize) -> bool {
        let checked = self.rules.check(&self.path);
        let is_valid = checked.is_ok();
        match checked {
            Ok(()) => self.authority = Some(authority),
            Err(error) => self.note_error(error, Some(authority)),
        }
        is_valid
    }

    fn is_in_path(&self, certificate: &Certificate) -> bool {
        self.path.iter().any(|earlier| earlier.der == certificate.der)
    }

    fn take_step(&mut self) -> bool {
        self.steps += 1;
        if self.steps > MAX_SEARCH_STEPS {
            self.note_error(ChainError::TooManyCandidates, None);
        }
        self.steps <= MAX_SEARCH_STEPS
    }

    fn note_error(&mut self, error: ChainError, authority: Option<usize>) {
        if error.relevance() > self.error.relevance() {
            self.error = error;
            self.authority = authority;
        }
    }
}
