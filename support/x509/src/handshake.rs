//! Verifies the signature by which a TLS peer proves that it has the key of its certificate.

use std::sync::LazyLock;

use rustls::SignatureScheme::{
    ECDSA_NISTP256_SHA256, ECDSA_NISTP384_SHA384, ECDSA_NISTP521_SHA512, RSA_PKCS1_SHA256, RSA_PKCS1_SHA384,
    RSA_PKCS1_SHA512,
};
use rustls::client::danger::HandshakeSignatureValid;
use rustls::crypto::{WebPkiSupportedAlgorithms, ring};
use rustls::pki_types::alg_id::{ECDSA_P256, ECDSA_P384, ECDSA_P521, ECDSA_SHA256, ECDSA_SHA384, ECDSA_SHA512};
use rustls::pki_types::{AlgorithmIdentifier, CertificateDer};
use rustls::{CertificateError, DigitallySignedStruct, Error, PeerMisbehaved, SignatureScheme};
use x509_parser::prelude::{FromDer as _, X509Certificate};

use crate::signature::{ALGORITHMS, Algorithm, PublicKey};

static RING_ALGORITHMS: LazyLock<WebPkiSupportedAlgorithms> =
    LazyLock::new(|| ring::default_provider().signature_verification_algorithms);

/// Returns the signature schemes that a peer may use, in order of preference.
pub fn signature_schemes() -> Vec<SignatureScheme> {
    let mut schemes = RING_ALGORITHMS.supported_schemes();
    schemes.push(ECDSA_NISTP521_SHA512);
    schemes
}

/// Verifies a TLS 1.2 handshake signature. An ECDSA scheme determines only the hash there, and not the curve.
///
/// # Errors
/// Fails if the signature was not made with the certificate's key.
pub fn verify_tls12_signature(
    message: &[u8],
    certificate: &CertificateDer<'_>,
    signature: &DigitallySignedStruct,
) -> Result<HandshakeSignatureValid, Error> {
    verify(algorithms_of(signature.scheme), message, certificate, signature)
}

/// Verifies a TLS 1.3 handshake signature, which may not use PKCS #1 padding [RFC 8446 §4.4.3].
///
/// # Errors
/// Fails if the signature was not made with the certificate's key.
pub fn verify_tls13_signature(
    message: &[u8],
    certificate: &CertificateDer<'_>,
    signature: &DigitallySignedStruct,
) -> Result<HandshakeSignatureValid, Error> {
    let mut algorithms = algorithms_of(signature.scheme);
    if let Some((curve, _)) = ecdsa_curve_and_id(signature.scheme) {
        algorithms.retain(|algorithm| algorithm.public_key_alg_id() == curve);
    } else if matches!(signature.scheme, RSA_PKCS1_SHA256 | RSA_PKCS1_SHA384 | RSA_PKCS1_SHA512) {
        algorithms.clear();
    }
    verify(algorithms, message, certificate, signature)
}

fn verify(
    algorithms: Vec<Algorithm>,
    message: &[u8],
    certificate: &[u8],
    signature: &DigitallySignedStruct,
) -> Result<HandshakeSignatureValid, Error> {
    if algorithms.is_empty() {
        return Err(PeerMisbehaved::SignedHandshakeWithUnadvertisedSigScheme.into());
    }
    let (_, parsed) = X509Certificate::from_der(certificate).map_err(|_| CertificateError::BadEncoding)?;
    let is_valid = PublicKey::new(parsed.public_key())
        .is_some_and(|key| key.has_signed(algorithms.into_iter(), message, signature.signature()));
    if is_valid { Ok(HandshakeSignatureValid::assertion()) } else { Err(CertificateError::BadSignature.into()) }
}

fn algorithms_of(scheme: SignatureScheme) -> Vec<Algorithm> {
    match ecdsa_curve_and_id(scheme) {
        Some((_, id)) => ALGORITHMS.iter().copied().filter(|algorithm| algorithm.signature_alg_id() == id).collect(),
        None => {
            let found = RING_ALGORITHMS.mapping.iter().find(|(known, _)| *known == scheme);
            found.map_or_else(Vec::new, |(_, algorithms)| algorithms.to_vec())
        }
    }
}

fn ecdsa_curve_and_id(scheme: SignatureScheme) -> Option<(AlgorithmIdentifier, AlgorithmIdentifier)> {
    match scheme {
        ECDSA_NISTP256_SHA256 => Some((ECDSA_P256, ECDSA_SHA256)),
        ECDSA_NISTP384_SHA384 => Some((ECDSA_P384, ECDSA_SHA384)),
        ECDSA_NISTP521_SHA512 => Some((ECDSA_P521, ECDSA_SHA512)),
        _ => None,
    }
}
