//! Verifies the signature by which a TLS peer proves that it has the key of its certificate.

use rustls::client::danger::HandshakeSignatureValid;
use rustls::crypto::{verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::CertificateDer;
use rustls::{DigitallySignedStruct, Error, SignatureScheme};

use crate::CertificateProfile;
use crate::legacy::NormalizedCertificate;

impl CertificateProfile {
    /// Verifies a TLS 1.2 handshake signature.
    ///
    /// # Errors
    /// Fails if the signature was not made with the certificate's key.
    pub fn verify_tls12_signature(
        self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls12_signature(message, &self.to_parsable(certificate)?, signature, &Self::default_algorithms())
    }

    /// Verifies a TLS 1.3 handshake signature.
    ///
    /// # Errors
    /// Fails if the signature was not made with the certificate's key.
    pub fn verify_tls13_signature(
        self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature(message, &self.to_parsable(certificate)?, signature, &Self::default_algorithms())
    }

    pub fn signature_schemes() -> Vec<SignatureScheme> {
        Self::default_algorithms().supported_schemes()
    }

    /// Returns a certificate with the same key, in a form that rustls can parse.
    fn to_parsable(self, certificate: &[u8]) -> Result<CertificateDer<'_>, Error> {
        match self {
            CertificateProfile::Strict => Ok(certificate.into()),
            CertificateProfile::Legacy => Ok(NormalizedCertificate::new(certificate)?.der),
        }
    }
}
