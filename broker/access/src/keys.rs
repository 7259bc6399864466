//! Public keys for the signatures of JSON Web Tokens [RFC 7517].

use jsonwebtoken::jwk::{AlgorithmParameters, Jwk};
use jsonwebtoken::{Algorithm, DecodingKey, Header};
use serde::Deserialize;
use serde_json::Value;

pub const HMAC_ALGORITHMS: &[Algorithm] = &[Algorithm::HS256, Algorithm::HS384, Algorithm::HS512];
pub const RSA_ALGORITHMS: &[Algorithm] =
    &[Algorithm::RS256, Algorithm::RS384, Algorithm::RS512, Algorithm::PS256, Algorithm::PS384, Algorithm::PS512];
pub const ECDSA_ALGORITHMS: &[Algorithm] = &[Algorithm::ES256, Algorithm::ES384];
pub const EDDSA_ALGORITHMS: &[Algorithm] = &[Algorithm::EdDSA];

/// A key for signatures. It is only used with algorithms of its own kind, whatever the token says.
pub struct VerificationKey {
    pub id: Option<String>,
    pub algorithms: &'static [Algorithm],
    pub key: DecodingKey,
}

/// A JSON Web Key Set. Each key is read on its own, so that one of an unknown type spoils no other [RFC 7517 §5].
#[derive(Deserialize)]
pub struct JsonWebKeySet {
    pub keys: Vec<Value>,
}

impl VerificationKey {
    /// `None` if the key is of a type, curve or algorithm that is not known, or damaged.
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

    /// What a log may say of a key: never the key itself.
    pub fn describe_jwk(jwk: &Value) -> String {
        let fields = ["kid", "kty", "crv", "alg"].into_iter();
        let known: Vec<_> = fields.filter_map(|name| Some(format!("{name}={}", jwk.get(name)?.as_str()?))).collect();
        if known.is_empty() { "a key without a type".into() } else { known.join(" ") }
    }

    /// Whether a token with this header may be signed with it.
    pub fn matches_header(&self, header: &Header) -> bool {
        let matches_id = self.id.is_none() || header.kid.is_none() || self.id == header.kid;
        self.algorithms.contains(&header.alg) && matches_id
    }
}
