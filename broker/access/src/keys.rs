//! Keys for verifying the signatures of JSON Web Tokens [RFC 7517].

use jsonwebtoken::jwk::{AlgorithmParameters, Jwk};
use jsonwebtoken::{Algorithm, DecodingKey, Header};
use serde::Deserialize;
use serde_json::Value;

pub const HMAC_ALGORITHMS: &[Algorithm] = &[Algorithm::HS256, Algorithm::HS384, Algorithm::HS512];
pub const RSA_ALGORITHMS: &[Algorithm] =
    &[Algorithm::RS256, Algorithm::RS384, Algorithm::RS512, Algorithm::PS256, Algorithm::PS384, Algorithm::PS512];
pub const ECDSA_ALGORITHMS: &[Algorithm] = &[Algorithm::ES256, Algorithm::ES384];
pub const EDDSA_ALGORITHMS: &[Algorithm] = &[Algorithm::EdDSA];

/// A key for verifying JWT signatures. It is only used with the algorithms of its own key type, whatever a token's
/// header says.
pub struct VerificationKey {
    pub id: Option<String>,
    pub algorithms: &'static [Algorithm],
    pub key: DecodingKey,
}

/// A JSON Web Key Set. Keys are parsed one by one, so that an unsupported key does not invalidate the others [RFC 7517
/// §5].
#[derive(Deserialize)]
pub struct JsonWebKeySet {
    pub keys: Vec<Value>,
}

impl VerificationKey {
    /// Parses a JSON Web Key. Returns `None` if it is malformed, or its type, curve or algorithm is unsupported.
    pub fn from_jwk(jwk: Value) -> Option<VerificationKey> {
        let jwk: Jwk = serde_json::from_value(jwk).ok()?;
        let algorithms = match &jwk.algorithm {
            AlgorithmParameters::RSA(_) => RSA_ALGORITHMS,
            AlgorithmParameters::EllipticCurve(_) => ECDSA_ALGORITHMS,
            AlgorithmParameters::OctetKeyPair(_) => EDDSA_ALGORITHMS,
            AlgorithmParameters::OctetKey(_) => HMAC_ALGORITHMS,
        };
        let key = DecodingKey::from_jwk(&jwk).ok()?;
        Some(VerificationKey { id: jwk.common.key_id, algorithms, key })
    }

    /// Describes a JSON Web Key for logs, without any key material.
    pub fn describe_jwk(jwk: &Value) -> String {
        let fields = ["kid", "kty", "crv", "alg"].into_iter();
        let known: Vec<_> = fields.filter_map(|name| Some(format!("{name}={}", jwk.get(name)?.as_str()?))).collect();
        if known.is_empty() { "a key without a type".into() } else { known.join(" ") }
    }

    /// Returns whether a token with this header may have been signed with this key.
    pub fn matches_header(&self, header: &Header) -> bool {
        let matches_id = self.id.is_none() || header.kid.is_none() || self.id == header.kid;
        self.algorithms.contains(&header.alg) && matches_id
    }
}
