//! Public keys, and the signatures on certificates, revocation lists and OCSP responses.

use std::ops::RangeInclusive;
use std::sync::LazyLock;

use rustls::crypto::ring;
use rustls::pki_types::SignatureVerificationAlgorithm;
use rustls::pki_types::alg_id::{ED25519, RSA_ENCRYPTION};
use x509_parser::asn1_rs::{Any, BitString};
use x509_parser::prelude::{FromDer as _, X509Certificate};
use x509_parser::x509::{AlgorithmIdentifier, SubjectPublicKeyInfo};

use crate::ecdsa::ECDSA_ALGORITHMS;

pub(crate) type Algorithm = &'static dyn SignatureVerificationAlgorithm;

/// Every supported combination of a key type and a signature algorithm.
pub(crate) static ALGORITHMS: LazyLock<Vec<Algorithm>> = LazyLock::new(|| {
    let of_ring = ring::default_provider().signature_verification_algorithms.all.iter().copied();
    of_ring.chain(ECDSA_ALGORITHMS.iter().map(|algorithm| algorithm as Algorithm)).collect()
});

/// The sizes of the RSA moduli that ring accepts.
const RSA_MODULUS_BYTES: RangeInclusive<usize> = 256..=1_024;
/// The first byte of an elliptic curve point with both coordinates. ring accepts no other form.
const UNCOMPRESSED_POINT: u8 = 4;

/// Why a signature is not accepted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SignatureError {
    Invalid,
    UnsupportedAlgorithm,
    UnsupportedKey,
}

/// One DER element, with and without its header.
#[derive(Clone, Copy)]
struct DerElement<'a> {
    encoded: &'a [u8],
    contents: &'a [u8],
}

/// Returns the first `N` elements of a DER sequence.
fn leading_elements<const N: usize>(sequence: &[u8]) -> Option<[DerElement<'_>; N]> {
    let mut rest = Any::from_der(sequence).ok()?.1.data;
    let mut elements = [DerElement { encoded: &[], contents: &[] }; N];
    for element in &mut elements {
        let (after, any) = Any::from_der(rest).ok()?;
        *element = DerElement { encoded: &rest[..rest.len() - after.len()], contents: any.data };
        rest = after;
    }
    Some(elements)
}

/// Returns the bytes of a bit string that has no unused bits.
fn whole_bytes(bit_string: DerElement<'_>) -> Option<&[u8]> {
    bit_string.contents.strip_prefix(&[0])
}

/// A public key of a supported type and size.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct PublicKey {
    /// The contents of its `AlgorithmIdentifier`.
    algorithm_id: Vec<u8>,
    bytes: Vec<u8>,
}

impl PublicKey {
    /// Returns `None` if the key is not supported.
    pub fn new(info: &SubjectPublicKeyInfo<'_>) -> Option<Self> {
        let [algorithm, key] = leading_elements(info.raw)?;
        let algorithm_id = algorithm.contents;
        let bytes = whole_bytes(key)?;
        let is_supported = if *algorithm_id == *RSA_ENCRYPTION {
            let [modulus] = leading_elements(bytes)?;
            RSA_MODULUS_BYTES.contains(&modulus.contents.iter().skip_while(|byte| **byte == 0).count())
        } else {
            ALGORITHMS.iter().any(|known| *known.public_key_alg_id() == *algorithm_id)
                && (*algorithm_id == *ED25519 || bytes.first() == Some(&UNCOMPRESSED_POINT))
        };
        is_supported.then(|| PublicKey { algorithm_id: algorithm_id.to_vec(), bytes: bytes.to_vec() })
    }

    /// Returns whether this key has made the signature, with the first of `algorithms` that is for its type.
    pub fn has_signed(
        &self,
        mut algorithms: impl Iterator<Item = Algorithm>,
        message: &[u8],
        signature: &[u8],
    ) -> bool {
        let algorithm = algorithms.find(|algorithm| *algorithm.public_key_alg_id() == *self.algorithm_id);
        algorithm.is_some_and(|algorithm| algorithm.verify_signature(&self.bytes, message, signature).is_ok())
    }
}

/// Verifies a DER sequence that begins with a body, an algorithm and a signature. `key` is `None` if it is unsupported.
pub(crate) fn verify_signed(der: &[u8], key: Option<&PublicKey>) -> Result<(), SignatureError> {
    let [body, algorithm, signature] = leading_elements(der).ok_or(SignatureError::Invalid)?;
    let mut algorithms =
        ALGORITHMS.iter().copied().filter(|known| *known.signature_alg_id() == *algorithm.contents).peekable();
    let key = key.ok_or(SignatureError::UnsupportedKey)?;
    algorithms.peek().ok_or(SignatureError::UnsupportedAlgorithm)?;
    let signature = whole_bytes(signature).ok_or(SignatureError::Invalid)?;
    if key.has_signed(algorithms, body.encoded, signature) { Ok(()) } else { Err(SignatureError::Invalid) }
}

/// Returns whether the key of `signer` has signed a certificate, a revocation list or an OCSP response.
///
/// Unlike the verification of a chain, it also accepts RSA with SHA-1, which revocation lists and responders still use.
pub fn is_signed_by(der: &[u8], signer: &X509Certificate<'_>) -> bool {
    match verify_signed(der, PublicKey::new(signer.public_key()).as_ref()) {
        Ok(()) => true,
        Err(SignatureError::Invalid) => false,
        Err(SignatureError::UnsupportedAlgorithm | SignatureError::UnsupportedKey) => {
            verify_with_older_algorithms(der, signer).is_some()
        }
    }
}

fn verify_with_older_algorithms(der: &[u8], signer: &X509Certificate<'_>) -> Option<()> {
    let [body, algorithm, signature] = leading_elements(der)?;
    let (_, algorithm) = AlgorithmIdentifier::from_der(algorithm.encoded).ok()?;
    let (_, signature) = BitString::from_der(signature.encoded).ok()?;
    x509_parser::verify::verify_signature(signer.public_key(), &algorithm, &signature, body.encoded).ok()
}
