//! The verifiers through which rustls checks the certificate of a TLS server or client.

use std::fmt;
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
use x509_parser::prelude::{FromDer as _, GeneralName, X509Certificate};

use crate::certificate::Certificate;
use crate::handshake::{signature_schemes, verify_tls12_signature, verify_tls13_signature};
use crate::names::{attribute_text, ip_address};
use crate::verification::{PeerRole, Verification};
use crate::{CertificateProfile, ChainVerifier};

/// Verifies the certificate of a TLS server.
#[derive(Debug)]
pub struct ServerVerifier {
    pub chain: ChainVerifier,
    pub check: ServerCheck,
}

/// What a server must prove, beyond that it has the key of its certificate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ServerCheck {
    ChainAndHost,
    /// Any certificate from the trusted authorities is accepted, whichever server it names.
    Chain,
    /// The connection is encrypted, but the server is not authenticated.
    Nothing,
}

impl ServerVerifier {
    /// Creates a verifier that also checks the server's name.
    pub fn new(chain: ChainVerifier) -> Self {
        ServerVerifier { chain, check: ServerCheck::ChainAndHost }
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
        if self.check == ServerCheck::Nothing {
            return Ok(ServerCertVerified::assertion());
        }
        let certificate = Certificate::parse(certificate)?;
        let verification = Verification { certificate: &certificate, role: PeerRole::Server, now };
        let path = self.chain.verify(&verification, intermediates).path?;
        if self.check == ServerCheck::ChainAndHost {
            // OpenSSL applies name constraints only to a common name that is a host name with a dot.
            let is_constrained = path.iter().any(|issued| issued.has_name_constraints);
            let is_checked = !is_constrained
                || matches!(name, ServerName::DnsName(host) if host.as_ref().trim_end_matches('.').contains('.'));
            check_host(&certificate.der, name, self.chain.profile == CertificateProfile::Legacy && is_checked)?;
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

/// Checks that a server's certificate names `host`. With `uses_common_name`, that name counts if there is no DNS name.
fn check_host(certificate: &[u8], host: &ServerName<'_>, uses_common_name: bool) -> Result<(), CertificateError> {
    let (_, parsed) = X509Certificate::from_der(certificate).map_err(|_| CertificateError::BadEncoding)?;
    let mut dns_names = Vec::new();
    let mut addresses = Vec::new();
    for name in parsed.subject_alternative_name().ok().flatten().iter().flat_map(|names| &names.value.general_names) {
        match name {
            GeneralName::DNSName(name) => dns_names.push(*name),
            GeneralName::IPAddress(bytes) => addresses.extend(ip_address(bytes)),
            _ => {}
        }
    }
    let common_name = parsed.subject().iter_common_name().find_map(attribute_text);
    let common_name = common_name.as_deref().filter(|_| uses_common_name && dns_names.is_empty());
    let is_named = match host {
        ServerName::DnsName(host) => {
            dns_names.iter().copied().chain(common_name).any(|pattern| matches_host_pattern(pattern, host.as_ref()))
        }
        ServerName::IpAddress(address) => {
            let address = IpAddr::from(*address);
            addresses.contains(&address) || common_name.is_some_and(|name| name.parse() == Ok(address))
        }
        _ => false,
    };
    let dns_names = dns_names.iter().map(|name| name.escape_debug().to_string());
    let presented = dns_names.chain(addresses.iter().map(IpAddr::to_string)).collect();
    if is_named {
        Ok(())
    } else {
        Err(CertificateError::NotValidForNameContext { expected: host.to_owned(), presented })
    }
}

/// Compares a host with a DNS name, whose first label may be `*` if at least two labels follow [RFC 9525 §6.3].
fn matches_host_pattern(pattern: &str, host: &str) -> bool {
    let host = host.strip_suffix('.').unwrap_or(host);
    match pattern.strip_prefix("*.") {
        Some(parent) => {
            parent.contains('.') && host.split_once('.').is_some_and(|(_, rest)| rest.eq_ignore_ascii_case(parent))
        }
        None => pattern.eq_ignore_ascii_case(host),
    }
}

/// Decides whether a client's certificate is accepted.
pub trait ClientTrust: Send + Sync {
    /// Verifies a client's certificate. `sent` are the certificates that followed it.
    fn verify_certificate(
        &self,
        certificate: &CertificateDer<'_>,
        sent: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<(), Error>;
}

impl ClientTrust for ChainVerifier {
    fn verify_certificate(
        &self,
        certificate: &CertificateDer<'_>,
        sent: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<(), Error> {
        Ok(self.verify_client(certificate, sent, now).path.map(drop)?)
    }
}

/// Asks every TLS client for a certificate, and verifies it.
pub struct ClientVerifier {
    pub trust: Arc<dyn ClientTrust>,
    /// Whether a client without a certificate is refused.
    pub is_mandatory: bool,
}

impl fmt::Debug for ClientVerifier {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ClientVerifier").field("is_mandatory", &self.is_mandatory).finish_non_exhaustive()
    }
}

impl ClientCertVerifier for ClientVerifier {
    fn client_auth_mandatory(&self) -> bool {
        self.is_mandatory
    }

    /// Returns no CA names as hints for the client, because they could not be updated when the CAs change. A client
    /// then offers whatever certificate it has.
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        self.trust.verify_certificate(certificate, intermediates, now)?;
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
