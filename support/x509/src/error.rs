//! The reasons for refusing a certificate chain.

use std::sync::Arc;

use rustls::pki_types::UnixTime;
use rustls::{CertificateError, OtherError};

use crate::certificate::MAX_CERTIFICATE_BYTES;

/// Why a certificate chain is refused. `name` is the subject of the certificate at fault.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ChainError {
    #[error("OpenSSL has no usable algorithms: correct the providers in openssl.cnf, or set OPENSSL_CONF=/dev/null")]
    OpensslMisconfigured,
    #[error("not a valid X.509 certificate")]
    Malformed,
    #[error("a certificate is larger than {MAX_CERTIFICATE_BYTES} bytes")]
    TooLarge,
    #[error("unknown issuer")]
    UnknownIssuer,
    #[error("too many trusted authorities have the name of its issuer: it needs an authorityKeyIdentifier")]
    TooManyCandidates,
    #[error("{name} has not been signed by the authority that it names")]
    BadSignature { name: String },
    #[error("{name} is signed with a weak algorithm: use SHA-256, SHA-384 or SHA-512")]
    WeakSignature { name: String },
    #[error("{name} has a weak or unsupported key: use RSA with at least 2,048 bits, P-256, P-384, P-521 or Ed25519")]
    WeakKey { name: String },
    #[error("{name} has the name of its issuer, and lacks the key identifiers that would tell them apart")]
    NameOfIssuer { name: String },
    #[error("expired")]
    Expired { now: UnixTime, not_after: UnixTime },
    #[error("not valid yet")]
    NotValidYet { now: UnixTime, not_before: UnixTime },
    #[error("the authority {name} has expired")]
    AuthorityExpired { name: String },
    #[error("the authority {name} is not valid yet")]
    AuthorityNotValidYet { name: String },
    #[error("on its authority's list")]
    Revoked,
    #[error("the authority {name} is revoked")]
    AuthorityRevoked { name: String },
    #[error("{name} has signed a certificate, but is not an authority (basicConstraints)")]
    NotAnAuthority { name: String },
    #[error("the authorityKeyIdentifier of {name} is for another certificate of its authority")]
    OtherAuthorityCertificate { name: String },
    #[error("the chain has more intermediates than {name} allows (pathlen)")]
    PathTooLong { name: String },
    #[error("the {extension} of {name} does not allow {usage}")]
    UsageNotAllowed { name: String, extension: &'static str, usage: &'static str },
    #[error("{name} has a name outside the nameConstraints of an authority above it")]
    NameNotPermitted { name: String },
    #[error("{name} has an extension that is damaged, repeated, or critical and unsupported")]
    BadExtension { name: String },
    #[error("{name}: {reason}")]
    Other { name: String, reason: &'static str },
    #[error("the certificate is {form}, which needs the setting legacy_certificates")]
    LegacyForm { form: &'static str },
}

impl ChainError {
    pub fn is_revocation(&self) -> bool {
        matches!(self, ChainError::Revoked | ChainError::AuthorityRevoked { .. })
    }

    /// Ranks the errors of several candidate paths. The highest one is reported.
    pub(crate) fn relevance(&self) -> u8 {
        match self {
            ChainError::UnknownIssuer => 0,
            ChainError::BadSignature { .. } | ChainError::OtherAuthorityCertificate { .. } => 1,
            ChainError::TooManyCandidates => 2,
            _ if self.is_revocation() => 4,
            _ => 3,
        }
    }
}

/// The rustls error determines which alert the peer receives.
impl From<ChainError> for rustls::Error {
    fn from(error: ChainError) -> Self {
        let reason = match error {
            ChainError::Malformed => CertificateError::BadEncoding,
            ChainError::UnknownIssuer => CertificateError::UnknownIssuer,
            ChainError::BadSignature { .. } => CertificateError::BadSignature,
            ChainError::Expired { now, not_after } => CertificateError::ExpiredContext { time: now, not_after },
            ChainError::NotValidYet { now, not_before } => {
                CertificateError::NotValidYetContext { time: now, not_before }
            }
            ChainError::Revoked | ChainError::AuthorityRevoked { .. } => CertificateError::Revoked,
            // Unlike `CertificateError::Other`, this variant displays the message.
            other => return rustls::Error::Other(OtherError(Arc::new(other))),
        };
        reason.into()
    }
}
