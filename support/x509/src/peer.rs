//! The verifiers through which rustls checks the certificate of a TLS server or client.

use std::net::IpAddr;
use std::sync::Arc;

use rustls::client::WantsClientCert;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::ring;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{
    CertificateError, ClientConfig, ConfigBuilder, DigitallySignedStruct, DistinguishedName, Error, SignatureScheme,
    SupportedProtocolVersion,
};

use crate::certificate::Certificate;
use crate::constraints::SubjectName;
use crate::path::PeerRole;
use crate::{CertificateProfile, ChainVerifier, signature_schemes, verify_tls12_signature, verify_tls13_signature};

/// Verifies the certificate of a TLS server.
#[derive(Debug)]
pub struct ServerVerifier {
    pub chain: ChainVerifier,
    /// If false, any certificate from the trusted authorities is accepted, whichever server it names.
    pub verify_hostname: bool,
}

impl ServerVerifier {
    /// Creates a verifier that also checks the server's name.
    pub fn new(chain: ChainVerifier) -> Self {
        ServerVerifier { chain, verify_hostname: true }
    }

    /// Begins the configuration of a TLS client that uses this verifier.
    ///
    /// # Errors
    /// Fails if `versions` is empty.
    pub fn into_client_config(
        self,
        versions: &[&'static SupportedProtocolVersion],
    ) -> Result<ConfigBuilder<ClientConfig, WantsClientCert>, Error> {
        let builder = ClientConfig::builder_with_provider(Arc::new(ring::default_provider()));
        Ok(builder.with_protocol_versions(versions)?.dangerous().with_custom_certificate_verifier(Arc::new(self)))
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
        let certificate = Certificate::parse(certificate)?;
        let has_name = certificate.is_valid_for(name, self.chain.profile == CertificateProfile::Legacy);
        let host = match name {
            _ if !has_name || !self.verify_hostname => None,
            ServerName::IpAddress(address) => Some(IpAddr::from(*address).into()),
            _ => Some(SubjectName::Dns(name.to_str().trim_end_matches('.').to_owned())),
        };
        self.chain.verify(&certificate, intermediates, PeerRole::Server, host, now).path?;
        if self.verify_hostname && !has_name {
            let presented = certificate.describe_hosts();
            return Err(CertificateError::NotValidForNameContext { expected: name.to_owned(), presented }.into());
        }
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls12_signature(message, certificate, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature(message, certificate, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        signature_schemes()
    }
}

/// Requires a valid certificate from every TLS client.
#[derive(Debug)]
pub struct ClientVerifier(pub ChainVerifier);

impl ClientCertVerifier for ClientVerifier {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        self.0.verify_client(certificate, intermediates, now).path?;
        Ok(ClientCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls12_signature(message, certificate, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature(message, certificate, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        signature_schemes()
    }
}
