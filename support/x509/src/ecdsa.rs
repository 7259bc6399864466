//! The combinations of curve and hash that ring lacks: SHA-512 with any curve, and P-521 with any hash.

use p256::ecdsa::signature::hazmat::PrehashVerifier as _;
use ring::digest::{self, SHA256, SHA384, SHA512};
use rustls::pki_types::alg_id::{ECDSA_P256, ECDSA_P384, ECDSA_P521, ECDSA_SHA256, ECDSA_SHA384, ECDSA_SHA512};
use rustls::pki_types::{AlgorithmIdentifier, InvalidSignature, SignatureVerificationAlgorithm};

pub(crate) static ECDSA_ALGORITHMS: [EcdsaAlgorithm; 5] = [
    EcdsaAlgorithm { curve: Curve::P256, id: ECDSA_SHA512, hash: &SHA512 },
    EcdsaAlgorithm { curve: Curve::P384, id: ECDSA_SHA512, hash: &SHA512 },
    EcdsaAlgorithm { curve: Curve::P521, id: ECDSA_SHA256, hash: &SHA256 },
    EcdsaAlgorithm { curve: Curve::P521, id: ECDSA_SHA384, hash: &SHA384 },
    EcdsaAlgorithm { curve: Curve::P521, id: ECDSA_SHA512, hash: &SHA512 },
];

#[derive(Clone, Copy, Debug)]
enum Curve {
    P256,
    P384,
    P521,
}

/// ECDSA with one curve and one hash function.
#[derive(Debug)]
pub(crate) struct EcdsaAlgorithm {
    curve: Curve,
    id: AlgorithmIdentifier,
    hash: &'static digest::Algorithm,
}

impl Curve {
    fn verify_hash(self, key: &[u8], hash: &[u8], signature: &[u8]) -> Result<(), p256::ecdsa::Error> {
        match self {
            Curve::P256 => p256::ecdsa::VerifyingKey::from_sec1_bytes(key)?
                .verify_prehash(hash, &p256::ecdsa::Signature::from_der(signature)?),
            Curve::P384 => p384::ecdsa::VerifyingKey::from_sec1_bytes(key)?
                .verify_prehash(hash, &p384::ecdsa::Signature::from_der(signature)?),
            Curve::P521 => p521::ecdsa::VerifyingKey::from_sec1_bytes(key)?
                .verify_prehash(hash, &p521::ecdsa::Signature::from_der(signature)?),
        }
    }
}

impl SignatureVerificationAlgorithm for EcdsaAlgorithm {
    fn verify_signature(&self, public_key: &[u8], message: &[u8], signature: &[u8]) -> Result<(), InvalidSignature> {
        let hash = digest::digest(self.hash, message);
        self.curve.verify_hash(public_key, hash.as_ref(), signature).map_err(|_| InvalidSignature)
    }

    fn public_key_alg_id(&self) -> AlgorithmIdentifier {
        match self.curve {
            Curve::P256 => ECDSA_P256,
            Curve::P384 => ECDSA_P384,
            Curve::P521 => ECDSA_P521,
        }
    }

    fn signature_alg_id(&self) -> AlgorithmIdentifier {
        self.id
    }
}
