//! Verifies the signature by which a TLS peer proves that it has the key of its certificate.

use rustls::client::danger::HandshakeSignatureValid;
use rustls::crypto::{verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::CertificateDer;
use rustls::{DigitallySignedStruct, Error, SignatureScheme};

use crate::Profile;
use crate::legacy::Normalized;

impl Profile {
    /// # Errors
    /// If the signature is not that of the certificate's key.
    pub fn verify_tls12_signature(
        self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls12_signature(message, &self.parsable(certificate)?, signature, &Self::algorithms())
    }

    /// # Errors
    /// If the signature is not that of the certificate's key.
    pub fn verify_tls13_signature(
        self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature(message, &self.parsable(certificate)?, signature, &Self::algorithms())
    }

    pub fn signature_schemes() -> Vec<SignatureScheme> {
        Self::algorithms().supported_schemes()
    }

    /// A certificate with the same key that rustls can parse.
    fn parsable(self, certificate: &[u8]) -> Result<CertificateDer<'_>, Error> {
        match self {
            Profile::Strict => Ok(certificate.into()),
            Profile::Legacy => Ok(Normalized::new(certificate)?.der),
        }
    }
}
