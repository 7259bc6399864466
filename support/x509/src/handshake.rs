//! Verifies the signature by which a TLS peer proves that it has the key of its certificate.
//!
//! OpenSSL does this too, because rustls' own verifier refuses certificates of version 1 and the curve P-521.

use openssl::error::ErrorStack;
use openssl::hash::MessageDigest;
use openssl::nid::Nid;
use openssl::pkey::{Id, PKey, Public};
use openssl::rsa::Padding;
use openssl::sign::{RsaPssSaltlen, Verifier};
use rustls::client::danger::HandshakeSignatureValid;
use rustls::pki_types::CertificateDer;
use rustls::{CertificateError, DigitallySignedStruct, Error, PeerMisbehaved, SignatureScheme};

use crate::certificate::parse_with_openssl;

/// The strength that chains need too. A certificate that is trusted by its thumbprint has no chain.
const MIN_KEY_SECURITY_BITS: u32 = 112;

#[derive(Clone, Copy, PartialEq, Eq)]
enum SignatureAlgorithm {
    /// The curve is binding only in TLS 1.3.
    Ecdsa {
        curve: Nid,
        hash: Nid,
    },
    Ed25519,
    RsaPss {
        hash: Nid,
    },
    RsaPkcs1 {
        hash: Nid,
    },
}

/// The schemes that a peer may use, in order of preference.
const SIGNATURE_SCHEMES: [(SignatureScheme, SignatureAlgorithm); 10] = {
    use SignatureAlgorithm::{Ecdsa, Ed25519, RsaPkcs1, RsaPss};
    [
        (SignatureScheme::ECDSA_NISTP384_SHA384, Ecdsa { curve: Nid::SECP384R1, hash: Nid::SHA384 }),
        (SignatureScheme::ECDSA_NISTP256_SHA256, Ecdsa { curve: Nid::X9_62_PRIME256V1, hash: Nid::SHA256 }),
        (SignatureScheme::ED25519, Ed25519),
        (SignatureScheme::RSA_PSS_SHA512, RsaPss { hash: Nid::SHA512 }),
        (SignatureScheme::RSA_PSS_SHA384, RsaPss { hash: Nid::SHA384 }),
        (SignatureScheme::RSA_PSS_SHA256, RsaPss { hash: Nid::SHA256 }),
        (SignatureScheme::RSA_PKCS1_SHA512, RsaPkcs1 { hash: Nid::SHA512 }),
        (SignatureScheme::RSA_PKCS1_SHA384, RsaPkcs1 { hash: Nid::SHA384 }),
        (SignatureScheme::RSA_PKCS1_SHA256, RsaPkcs1 { hash: Nid::SHA256 }),
        (SignatureScheme::ECDSA_NISTP521_SHA512, Ecdsa { curve: Nid::SECP521R1, hash: Nid::SHA512 }),
    ]
};

/// Returns the signature schemes that a peer may use, in order of preference.
pub(crate) fn signature_schemes() -> Vec<SignatureScheme> {
    SIGNATURE_SCHEMES.iter().map(|(scheme, _)| *scheme).collect()
}

/// Verifies a TLS 1.2 handshake signature.
///
/// # Errors
/// Fails if the signature was not made with the certificate's key.
pub(crate) fn verify_tls12_signature(
    message: &[u8],
    certificate: &CertificateDer<'_>,
    signature: &DigitallySignedStruct,
) -> Result<HandshakeSignatureValid, Error> {
    SignatureAlgorithm::of(signature.scheme)?.verify(&public_key(certificate)?, message, signature.signature())
}

/// Verifies a TLS 1.3 handshake signature, which may not use PKCS #1 padding [RFC 8446 §4.4.3].
///
/// # Errors
/// Fails if the signature was not made with the certificate's key.
pub(crate) fn verify_tls13_signature(
    message: &[u8],
    certificate: &CertificateDer<'_>,
    signature: &DigitallySignedStruct,
) -> Result<HandshakeSignatureValid, Error> {
    let key = public_key(certificate)?;
    match SignatureAlgorithm::of(signature.scheme)? {
        SignatureAlgorithm::RsaPkcs1 { .. } => Err(PeerMisbehaved::SignedHandshakeWithUnadvertisedSigScheme.into()),
        SignatureAlgorithm::Ecdsa { curve, .. } if curve_of(&key) != Some(curve) => {
            Err(CertificateError::BadSignature.into())
        }
        algorithm => algorithm.verify(&key, message, signature.signature()),
    }
}

fn public_key(certificate: &[u8]) -> Result<PKey<Public>, Error> {
    Ok(parse_with_openssl(certificate)?.public_key().map_err(|_| CertificateError::BadEncoding)?)
}

fn curve_of(key: &PKey<Public>) -> Option<Nid> {
    key.ec_key().ok()?.group().curve_name()
}

impl SignatureAlgorithm {
    fn of(scheme: SignatureScheme) -> Result<Self, PeerMisbehaved> {
        let found = SIGNATURE_SCHEMES.iter().find(|(known, _)| *known == scheme);
        found.map(|(_, algorithm)| *algorithm).ok_or(PeerMisbehaved::SignedHandshakeWithUnadvertisedSigScheme)
    }

    fn verify(self, key: &PKey<Public>, message: &[u8], signature: &[u8]) -> Result<HandshakeSignatureValid, Error> {
        let is_valid = key.security_bits() >= MIN_KEY_SECURITY_BITS
            && self.verify_with_openssl(key, message, signature).unwrap_or(false);
        if is_valid { Ok(HandshakeSignatureValid::assertion()) } else { Err(CertificateError::BadSignature.into()) }
    }

    fn verify_with_openssl(self, key: &PKey<Public>, message: &[u8], signature: &[u8]) -> Result<bool, ErrorStack> {
        let (key_type, hash) = match self {
            Self::Ecdsa { hash, .. } => (Id::EC, Some(hash)),
            Self::Ed25519 => (Id::ED25519, None),
            Self::RsaPss { hash } | Self::RsaPkcs1 { hash } => (Id::RSA, Some(hash)),
        };
        if key.id() != key_type {
            return Ok(false);
        }
        let mut verifier = match hash.and_then(MessageDigest::from_nid) {
            Some(digest) => Verifier::new(digest, key)?,
            None => Verifier::new_without_digest(key)?,
        };
        if let Self::RsaPss { .. } = self {
            verifier.set_rsa_padding(Padding::PKCS1_PSS)?;
            verifier.set_rsa_pss_saltlen(RsaPssSaltlen::DIGEST_LENGTH)?;
        }
        verifier.verify_oneshot(signature, message)
    }
}
