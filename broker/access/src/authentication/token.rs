//! Authentication with JSON Web Tokens [RFC 7519].
//!
//! A valid token determines the client's username, attributes and policies until it expires.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use jsonwebtoken::errors::ErrorKind;
use jsonwebtoken::{Algorithm, DecodingKey, Validation, decode, decode_header};
use rollcall_config::{self as config, JwtLocation};
use rollcall_outbound::web::WebError;
use rollcall_outbound::{SecretUrl, web};
use rollcall_util::clock::wall_ms;
use rollcall_util::text;
use serde_json::{Map, Value};
use tokio::task::{JoinError, spawn_blocking};
use tokio::time::sleep;

use crate::keys::{
    ECDSA_ALGORITHMS, EDDSA_ALGORITHMS, HMAC_ALGORITHMS, JsonWebKeySet, RSA_ALGORITHMS, VerificationKey,
};
use crate::{ClientAttributes, Policy, Proof, Refusal};

/// The keys for verifying JWTs cannot be loaded.
#[derive(Debug, thiserror::Error)]
pub enum JwtKeyError {
    #[error("{path} cannot be read: {source}", path = .path.display())]
    File { path: PathBuf, source: std::io::Error },
    #[error("{path} holds no public key (PEM: RSA, EC or Ed25519)", path = .path.display())]
    PublicKey { path: PathBuf },
    #[error(
        "{path} holds a private key, which only the token issuer may have: give the public one, as `openssl pkey -in {path} -pubout` prints it",
        path = .path.display()
    )]
    PrivateKey { path: PathBuf },
    #[error("{from} has no set of JSON Web Keys: {source}")]
    InvalidKeySet { from: SecretUrl, source: serde_json::Error },
    #[error("{from} has no JSON Web Key that can be used, only {unusable}")]
    NoUsableKey { from: SecretUrl, unusable: String },
    #[error(transparent)]
    Web(#[from] WebError),
    #[error(transparent)]
    Task(JoinError),
}

#[derive(Default)]
struct LoadedKeys {
    usable: Vec<VerificationKey>,
    /// Descriptions of the keys in the key set that are not supported. Providers add new key types while the old ones
    /// are still in use.
    skipped: Vec<String>,
}

/// Verifies JWTs against the configured secret, public key and key set.
pub struct JwtVerifier {
    config: config::JwtSection,
    keys: ArcSwap<LoadedKeys>,
}

impl JwtVerifier {
    /// Creates the verifier, or returns `None` if no key is configured.
    ///
    /// A key set from a URL is not fetched here. Its tokens are refused until the first refresh succeeds.
    ///
    /// # Errors
    /// Fails if a key file is unreadable or invalid.
    pub fn new(config: &config::JwtSection) -> Result<Option<Arc<Self>>, JwtKeyError> {
        if config.secret.is_none() && config.public_key.is_none() && config.jwks.is_none() {
            return Ok(None);
        }
        let is_remote = config.jwks.as_ref().is_some_and(|from| web::is_url(from.expose()));
        let local_only = config::JwtSection { jwks: config.jwks.clone().filter(|_| !is_remote), ..config.clone() };
        let tokens = JwtVerifier { config: config.clone(), keys: ArcSwap::default() };
        tokens.replace_keys(load_keys(&local_only)?);
        Ok(Some(Arc::new(tokens)))
    }

    /// Installs new keys. Returns whether it logged a warning because the set of skipped keys has changed.
    fn replace_keys(&self, keys: LoadedKeys) -> bool {
        let is_new = !keys.skipped.is_empty() && keys.skipped != self.keys.load().skipped;
        if is_new {
            let skipped = keys.skipped.join(", ");
            tracing::warn!(skipped, "skipping unsupported keys in access.jwt.jwks; their tokens are refused");
        }
        self.keys.store(Arc::new(keys));
        is_new
    }

    /// Reloads the keys periodically. Returns at once if they come from neither a file nor a URL.
    pub async fn refresh_keys_periodically(self: Arc<Self>) {
        if self.config.public_key.is_none() && self.config.jwks.is_none() {
            return;
        }
        loop {
            let config = self.config.clone();
            let loaded = spawn_blocking(move || load_keys(&config)).await;
            let delay = match loaded.unwrap_or_else(|error| Err(JwtKeyError::Task(error))) {
                Ok(keys) => {
                    self.replace_keys(keys);
                    self.config.refresh_interval
                }
                Err(error) => {
                    tracing::error!(%error, "failed to reload JWT keys; keeping the previous ones");
                    KEY_RETRY_INTERVAL.min(self.config.refresh_interval)
                }
            };
            sleep(delay).await;
        }
    }

    /// Returns the token in a CONNECT's username or password, if there is one.
    pub fn extract_token<'a>(&self, username: Option<&'a str>, password: Option<&'a [u8]>) -> Option<&'a str> {
        let candidate = match self.config.from {
            JwtLocation::Username => username,
            JwtLocation::Password => password.and_then(|password| std::str::from_utf8(password).ok()),
        };
        candidate.filter(|text| is_token(text))
    }

    /// Returns whether the username is a token, and therefore a secret.
    pub fn is_token_in_username(&self, username: Option<&str>) -> bool {
        self.config.from == JwtLocation::Username && username.is_some_and(is_token)
    }

    /// Verifies a token and converts its claims into a [`Proof`].
    ///
    /// # Errors
    /// Returns [`Refusal::Expired`] or [`Refusal::NotAuthenticated`].
    pub fn verify(&self, token: &str, client_id: &str) -> Result<Proof, Refusal> {
        let claims = self.decode_claims(token)?;
        let text = |name: &Option<String>| name.as_ref().and_then(|name| claims.get(name)).and_then(Value::as_str);
        if self.config.client_id_claim.is_some() && text(&self.config.client_id_claim) != Some(client_id) {
            tracing::debug!(client_id, "refusing JWT that was issued for another client id");
            return Err(Refusal::NotAuthenticated);
        }
        let leeway_ms = self.config.leeway.as_secs() * 1000;
        let expires_at = claims.get("exp").and_then(Value::as_f64).map(|seconds| (seconds * 1000.0) as u64 + leeway_ms);
        // The library compares whole seconds, so a client that was just disconnected for expiry could otherwise
        // reconnect with the same token.
        if expires_at.is_some_and(|expires_at_ms| expires_at_ms <= wall_ms()) {
            return Err(Refusal::Expired);
        }
        let policies = match claims.get("policies") {
            Some(policies) => parse_policies_claim(policies)?,
            None => Vec::new(),
        };
        Ok(Proof {
            username: text(&self.config.username_claim).map(str::to_owned),
            attributes: claim_attributes(&claims),
            policies: policies.into(),
            expires_at_ms: expires_at,
            ..Proof::of_bearer()
        })
    }

    fn decode_claims(&self, token: &str) -> Result<Map<String, Value>, Refusal> {
        let header = decode_header(token).map_err(|_| Refusal::NotAuthenticated)?;
        let keys = self.keys.load();
        let matches_header = |key: &&VerificationKey| key.matches_header(&header);
        let mut refusal = Refusal::NotAuthenticated;
        for key in keys.usable.iter().filter(matches_header) {
            match decode(token, &key.key, &self.validation(key.algorithms)) {
                Ok(decoded) => return Ok(decoded.claims),
                Err(error) if *error.kind() == ErrorKind::ExpiredSignature => refusal = Refusal::Expired,
                Err(error) => tracing::debug!(%error, "invalid JWT"),
            }
        }
        Err(refusal)
    }

    fn validation(&self, algorithms: &[Algorithm]) -> Validation {
        let mut validation = Validation::default();
        validation.algorithms = algorithms.to_vec();
        validation.leeway = self.config.leeway.as_secs();
        validation.validate_nbf = true;
        validation.required_spec_claims.clear();
        validation.validate_aud = self.config.audience.is_some();
        if let Some(audience) = &self.config.audience {
            validation.set_audience(&[audience]);
            validation.required_spec_claims.insert("aud".into());
        }
        if let Some(issuer) = &self.config.issuer {
            validation.set_issuer(&[issuer]);
            validation.required_spec_claims.insert("iss".into());
        }
        validation
    }
}

/// The delay before the next attempt after loading the keys has failed.
const KEY_RETRY_INTERVAL: Duration = Duration::from_secs(5);

/// Returns whether the text looks like a JWT: three parts, of which the first is a base64-encoded JSON object.
fn is_token(text: &str) -> bool {
    text.starts_with("eyJ") && text.bytes().filter(|byte| *byte == b'.').count() == 2
}

/// Loads all configured keys. This blocks.
fn load_keys(config: &config::JwtSection) -> Result<LoadedKeys, JwtKeyError> {
    let mut keys = LoadedKeys::default();
    if let Some(secret) = &config.secret {
        keys.usable.push(VerificationKey {
            id: None,
            algorithms: HMAC_ALGORITHMS,
            key: DecodingKey::from_secret(secret.as_bytes()),
        });
    }
    if let Some(path) = &config.public_key {
        let pem = read_key_file(path)?;
        if String::from_utf8_lossy(&pem).contains("PRIVATE KEY-----") {
            return Err(JwtKeyError::PrivateKey { path: path.clone() });
        }
        let known = [
            (RSA_ALGORITHMS, DecodingKey::from_rsa_pem(&pem)),
            (ECDSA_ALGORITHMS, DecodingKey::from_ec_pem(&pem)),
            (EDDSA_ALGORITHMS, DecodingKey::from_ed_pem(&pem)),
        ];
        let found = known
            .into_iter()
            .find_map(|(algorithms, key)| Some(VerificationKey { id: None, algorithms, key: key.ok()? }));
        keys.usable.push(found.ok_or_else(|| JwtKeyError::PublicKey { path: path.clone() })?);
    }
    if let Some(from) = &config.jwks {
        let text = if web::is_url(from.expose()) { web::get(from)? } else { read_key_file(Path::new(from.expose()))? };
        let set: JsonWebKeySet = serde_json::from_slice(&text)
            .map_err(|source| JwtKeyError::InvalidKeySet { from: from.clone(), source })?;
        let before = keys.usable.len();
        for jwk in set.keys {
            let name = VerificationKey::describe_jwk(&jwk);
            match VerificationKey::from_jwk(jwk) {
                Some(key) => keys.usable.push(key),
                None => keys.skipped.push(name),
            }
        }
        if keys.usable.len() == before && !keys.skipped.is_empty() {
            return Err(JwtKeyError::NoUsableKey { from: from.clone(), unusable: keys.skipped.join(", ") });
        }
    }
    Ok(keys)
}

fn read_key_file(path: &Path) -> Result<Vec<u8>, JwtKeyError> {
    text::read(path).map(String::into_bytes).map_err(|source| JwtKeyError::File { path: path.into(), source })
}

/// Returns the values for `${Claim.…}` in policies: all claims that are strings, numbers or booleans.
fn claim_attributes(claims: &Map<String, Value>) -> ClientAttributes {
    let attributes = claims.iter().filter_map(|(name, value)| {
        let text = match value {
            Value::String(text) => text.clone(),
            Value::Number(number) => number.to_string(),
            Value::Bool(value) => value.to_string(),
            Value::Null | Value::Array(_) | Value::Object(_) => return None,
        };
        Some((format!("Claim.{name}"), text))
    });
    attributes.collect()
}

/// Parses the `policies` claim. A token with invalid policies is refused, because they might deny something.
fn parse_policies_claim(claim: &Value) -> Result<Vec<Policy>, Refusal> {
    let refuse = |error: &dyn std::error::Error| {
        tracing::warn!(%error, "refusing JWT with an invalid policies claim");
        Refusal::NotAuthenticated
    };
    let policies: Vec<Policy> = serde_json::from_value(claim.clone()).map_err(|error| refuse(&error))?;
    policies.iter().try_for_each(Policy::check).map_err(|error| refuse(&error))?;
    Ok(policies)
}

#[cfg(test)]
mod tests {
    use jsonwebtoken::{EncodingKey, Header, encode};
    use serde_json::json;

    use super::*;

    fn test_config() -> config::JwtSection {
        let username_claim = Some("sub".to_owned());
        let refresh_interval = Duration::from_secs(300);
        let leeway = Duration::from_secs(60);
        let from = JwtLocation::Password;
        let secret = Some("secret".into());
        config::JwtSection {
            secret,
            from,
            refresh_interval,
            leeway,
            username_claim,
            public_key: None,
            jwks: None,
            issuer: None,
            audience: None,
            client_id_claim: None,
        }
    }

    fn new_verifier(config: config::JwtSection) -> Arc<JwtVerifier> {
        JwtVerifier::new(&config).expect("failed to load keys").expect("a key is configured")
    }

    fn sign_token(claims: &Value) -> String {
        encode(&Header::default(), claims, &EncodingKey::from_secret(b"secret")).expect("failed to encode token")
    }

    #[test]
    fn token_supplies_username_expiry_attributes_and_policies() {
        let claims = json!({
            "sub": "eve", "exp": 4_000_000_000_u64, "tenant": 7, "groups": ["a"],
            "policies": [{ "effect": "allow", "actions": ["pub"], "resources": ["${Claim.tenant}/#"] }],
        });
        let proof = new_verifier(test_config()).verify(&sign_token(&claims), "c").expect("input should be valid");
        assert_eq!((proof.username.as_deref(), proof.expires_at_ms), (Some("eve"), Some(4_000_000_060_000)));
        assert_eq!((&*proof.attributes["Claim.tenant"], proof.policies.len()), ("7", 1));
        assert!(!proof.attributes.contains_key("Claim.groups"));
    }

    #[test]
    fn invalid_and_expired_tokens_are_rejected() {
        let strict = config::JwtSection {
            issuer: Some("us".into()),
            audience: Some("broker".into()),
            client_id_claim: Some("client".into()),
            ..test_config()
        };
        let good = json!({ "iss": "us", "aud": "broker", "client": "c" });
        assert!(new_verifier(strict.clone()).verify(&sign_token(&good), "c").is_ok());
        for (name, value) in
            [("iss", json!("them")), ("aud", json!("web")), ("client", json!("d")), ("nbf", json!(4e9))]
        {
            let mut claims = good.clone();
            claims[name] = value;
            assert_eq!(
                new_verifier(strict.clone()).verify(&sign_token(&claims), "c").err(),
                Some(Refusal::NotAuthenticated),
                "{name}"
            );
        }
        assert!(new_verifier(strict).verify(&sign_token(&json!({})), "c").is_err(), "required claims must be present");
        let old = sign_token(&json!({ "exp": 1_000_000_000 }));
        assert_eq!(new_verifier(test_config()).verify(&old, "c").err(), Some(Refusal::Expired));
        let forged = format!("{}x", sign_token(&json!({})));
        assert_eq!(new_verifier(test_config()).verify(&forged, "c").err(), Some(Refusal::NotAuthenticated));
        let unreadable = sign_token(&json!({ "policies": [{ "effect": "deny" }] }));
        assert_eq!(new_verifier(test_config()).verify(&unreadable, "c").err(), Some(Refusal::NotAuthenticated));
    }

    #[test]
    fn public_key_is_not_accepted_as_hmac_secret() {
        let key = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).expect("failed to create key");
        let file = tempfile::NamedTempFile::new().expect("failed to create temp file");
        std::fs::write(file.path(), key.public_key_pem()).expect("failed to write file");
        let public = config::JwtSection { secret: None, public_key: Some(file.path().into()), ..test_config() };
        let tokens = new_verifier(public);
        let header = Header::new(Algorithm::ES256);
        let signer = EncodingKey::from_ec_der(key.serialized_der());
        let good = encode(&header, &json!({ "sub": "eve" }), &signer).expect("failed to encode token");
        assert!(tokens.verify(&good, "c").is_ok());
        let forger = EncodingKey::from_secret(key.public_key_pem().as_bytes());
        let forged = encode(&Header::default(), &json!({ "sub": "eve" }), &forger).expect("failed to encode token");
        assert_eq!(tokens.verify(&forged, "c").err(), Some(Refusal::NotAuthenticated));
    }
    #[test]
    fn clock_skew_is_tolerated_up_to_the_leeway() {
        let now = wall_ms() / 1000;
        for (claims, refusal) in [
            (json!({ "exp": now - 30 }), None),
            (json!({ "exp": now - 90 }), Some(Refusal::Expired)),
            (json!({ "nbf": now + 30 }), None),
            (json!({ "nbf": now + 90 }), Some(Refusal::NotAuthenticated)),
        ] {
            assert_eq!(new_verifier(test_config()).verify(&sign_token(&claims), "c").err(), refusal, "{claims}");
        }
        let exact = config::JwtSection { leeway: Duration::ZERO, ..test_config() };
        assert_eq!(new_verifier(exact).verify(&sign_token(&json!({ "exp": now })), "c").err(), Some(Refusal::Expired));
    }

    #[test]
    fn unsupported_key_is_skipped_and_logged_once() {
        let file = tempfile::NamedTempFile::new().expect("failed to create temp file");
        let write = |keys: Value| {
            std::fs::write(file.path(), json!({ "keys": keys }).to_string()).expect("failed to write file")
        };
        let jwks_config =
            config::JwtSection { secret: None, jwks: Some(file.path().display().to_string().into()), ..test_config() };
        // `known` is "secret" in base64url. The unsupported keys are from RFC 9964, RFC 8037 and a provider that signs
        // with secp256k1.
        let known = json!({ "kty": "oct", "kid": "old", "k": "c2VjcmV0" });
        let newest = json!({ "kty": "AKP", "kid": "new", "alg": "ML-DSA-65", "pub": "AAAA" });
        let agreement = json!({ "kty": "OKP", "crv": "X25519", "x": "AAAA" });
        write(json!([newest, known, agreement]));
        let tokens = new_verifier(jwks_config.clone());
        assert!(tokens.verify(&sign_token(&json!({ "sub": "eve" })), "c").is_ok());
        assert_eq!(tokens.keys.load().skipped, ["kid=new kty=AKP alg=ML-DSA-65", "kty=OKP crv=X25519"]);
        let reload_logs_warning = || tokens.replace_keys(load_keys(&jwks_config).expect("one key should be usable"));
        assert!(!reload_logs_warning(), "the skipped keys were already logged");
        write(json!([known, { "kty": "EC", "crv": "secp256k1", "x": "AAAA", "y": "AAAA" }]));
        assert!(reload_logs_warning() && !reload_logs_warning());
        write(json!([newest]));
        let none = load_keys(&jwks_config).err().expect("key set should be unusable").to_string();
        assert!(none.ends_with("only kid=new kty=AKP alg=ML-DSA-65"), "{none}");
    }
}
