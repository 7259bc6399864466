//! Verifies that a certificate was issued by a trusted authority.

use std::sync::Arc;

use rustls::crypto::{WebPkiSupportedAlgorithms, ring};
use rustls::pki_types::{CertificateDer, SignatureVerificationAlgorithm, UnixTime};
use rustls::{CertificateError, Error, OtherError, RootCertStore};
use webpki::{EndEntityCert, KeyUsage};

use crate::legacy::NormalizedCertificate;
use crate::revocation::RevocationLists;

/// Which forms of end-entity certificates are accepted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum CertificateProfile {
    /// X.509 version 3, not an authority, and a server's names in `subjectAltName`.
    #[default]
    Strict,
    /// Also version 1, certificates of authorities such as self-signed ones, and a server's name in the common name.
    /// Signatures, validity, key usage and name constraints are verified as usual.
    Legacy,
}

impl CertificateProfile {
    /// Returns the profile that the setting `legacy_certificates` selects.
    pub fn from_setting(legacy_certificates: bool) -> Self {
        if legacy_certificates { CertificateProfile::Legacy } else { CertificateProfile::Strict }
    }

    pub(crate) fn default_algorithms() -> WebPkiSupportedAlgorithms {
        ring::default_provider().signature_verification_algorithms
    }
}

#[derive(Debug, thiserror::Error)]
#[error("the certificate is {0}, which needs the setting legacy_certificates")]
struct LegacyCertificateError(&'static str);

/// Verifies certificate chains against a set of trusted authorities and their revocation lists.
#[derive(Debug)]
pub struct ChainVerifier {
    roots: RootCertStore,
    revoked: RevocationLists,
    pub(crate) profile: CertificateProfile,
}

impl ChainVerifier {
    pub fn new(roots: RootCertStore, revoked: RevocationLists, profile: CertificateProfile) -> Self {
        ChainVerifier { roots, revoked, profile }
    }

    /// Verifies the certificate chain of a TLS client.
    ///
    /// # Errors
    /// Returns why the certificate is rejected.
    pub fn verify_client(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<(), Error> {
        match self.profile {
            CertificateProfile::Strict => self.verify_strict(certificate, intermediates, now, KeyUsage::client_auth()),
            CertificateProfile::Legacy => self.verify_normalized(
                &NormalizedCertificate::new(certificate)?,
                intermediates,
                now,
                KeyUsage::client_auth(),
            ),
        }
    }

    /// Verifies the chain of a certificate as it is, without accepting legacy forms.
    pub(crate) fn verify_strict(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
        usage: KeyUsage,
    ) -> Result<(), Error> {
        self.verify_with_algorithms(
            certificate,
            intermediates,
            now,
            usage,
            CertificateProfile::default_algorithms().all,
        )
    }

    /// Verifies the chain of a re-encoded legacy certificate.
    pub(crate) fn verify_normalized(
        &self,
        certificate: &NormalizedCertificate<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
        usage: KeyUsage,
    ) -> Result<(), Error> {
        let wrapped: Vec<_> = CertificateProfile::default_algorithms()
            .all
            .iter()
            .map(|inner| certificate.wrap_algorithm(*inner))
            .collect();
        let algorithms: Vec<_> =
            wrapped.iter().map(|algorithm| algorithm as &dyn SignatureVerificationAlgorithm).collect();
        self.verify_with_algorithms(&certificate.der, intermediates, now, usage, &algorithms)
    }

    fn verify_with_algorithms(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
        usage: KeyUsage,
        algorithms: &[&dyn SignatureVerificationAlgorithm],
    ) -> Result<(), Error> {
        let end_entity = EndEntityCert::try_from(certificate).map_err(to_tls_error)?;
        let check_revocation = |path: &webpki::VerifiedPath<'_>| {
            let mut chain = path.intermediate_certificates().chain([&**path.end_entity()]);
            let is_revoked = chain.any(|issued| self.revoked.contains(issued.issuer(), issued.serial()));
            if is_revoked { Err(webpki::Error::CertRevoked) } else { Ok(()) }
        };
        let roots = &self.roots.roots;
        let path =
            end_entity.verify_for_usage(algorithms, roots, intermediates, now, usage, None, Some(&check_revocation));
        path.map(drop).map_err(to_tls_error)
    }
}

/// Converts a webpki error into the rustls error that determines which alert the peer receives.
fn to_tls_error(error: webpki::Error) -> Error {
    let legacy = |form| Error::Other(OtherError(Arc::new(LegacyCertificateError(form))));
    let reason = match error {
        webpki::Error::UnsupportedCertVersion => return legacy("of X.509 version 1"),
        webpki::Error::CaUsedAsEndEntity => return legacy("that of an authority"),
        webpki::Error::BadDer | webpki::Error::BadDerTime | webpki::Error::TrailingData(_) => {
            CertificateError::BadEncoding
        }
        webpki::Error::CertExpired { time, not_after } => CertificateError::ExpiredContext { time, not_after },
        webpki::Error::CertNotValidYet { time, not_before } => {
            CertificateError::NotValidYetContext { time, not_before }
        }
        webpki::Error::InvalidCertValidity => CertificateError::Expired,
        webpki::Error::CertRevoked => CertificateError::Revoked,
        webpki::Error::UnknownIssuer => CertificateError::UnknownIssuer,
        webpki::Error::InvalidSignatureForPublicKey => CertificateError::BadSignature,
        webpki::Error::RequiredEkuNotFoundContext(_) => CertificateError::InvalidPurpose,
        other => CertificateError::Other(OtherError(Arc::new(other))),
    };
    reason.into()
}
