//! Verifies the certificate of a TLS server.

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::verify_server_name;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{DigitallySignedStruct, Error, SignatureScheme};
use webpki::KeyUsage;

use crate::legacy::NormalizedCertificate;
use crate::{CertificateProfile, ChainVerifier};

/// A rustls verifier for server certificates that supports the legacy profile and optional host name verification.
#[derive(Debug)]
pub struct ServerVerifier {
    pub chain: ChainVerifier,
    /// If false, any certificate from the trusted authorities is accepted, whichever server it names.
    pub verify_hostname: bool,
}

impl ServerVerifier {
    fn verify_name(&self, certificate: &CertificateDer<'_>, name: &ServerName<'_>) -> Result<(), Error> {
        if !self.verify_hostname {
            return Ok(());
        }
        verify_server_name(&ParsedCertificate::try_from(certificate)?, name)
    }
}

impl ServerCertVerifier for ServerVerifier {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let usage = KeyUsage::server_auth();
        match self.chain.profile {
            CertificateProfile::Strict => {
                self.chain.verify_strict(certificate, intermediates, now, usage)?;
                self.verify_name(certificate, name)?;
            }
            CertificateProfile::Legacy => {
                let normalized = NormalizedCertificate::new(certificate)?;
                self.chain.verify_normalized(&normalized, intermediates, now, usage)?;
                self.verify_name(&normalized.der, name)?;
            }
        }
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.chain.profile.verify_tls12_signature(message, certificate, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.chain.profile.verify_tls13_signature(message, certificate, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        CertificateProfile::signature_schemes()
    }
}
