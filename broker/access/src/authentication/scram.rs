//! SCRAM-SHA-256 [RFC 5802, RFC 7677], without channel binding.
//!
//! The client proves that it knows the password without sending it, and the server proves that it knows the password's
//! verifier.

use std::num::NonZeroU32;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use bytes::Bytes;
use ring::digest::{SHA256, digest};
use ring::hmac::{self, HMAC_SHA256};
use ring::pbkdf2::{self, PBKDF2_HMAC_SHA256};
use serde::{Deserialize, Serialize};
use subtle::ConstantTimeEq as _;

use super::account::Account;
use crate::Refusal;

/// The MQTT 5 authentication method that selects SCRAM.
pub const METHOD_NAME: &str = "SCRAM-SHA-256";

/// The iteration count of new verifiers. It is the minimum that RFC 7677 allows, because small devices have to compute
/// as many.
const PBKDF2_ITERATIONS: NonZeroU32 = NonZeroU32::new(4096).expect("4096 is not zero");
/// The length of a salt or a nonce.
const RANDOM_BYTES: usize = 18;

/// The accepted prefixes of the client's first message [RFC 5802 §7], each with its base64 form, which the second
/// message repeats.
///
/// With `n` the client does not support channel binding. With `y` it does, but correctly assumes that the server does
/// not.
const GS2_HEADERS: [(&str, &str); 2] = [("n,,", "biws"), ("y,,", "eSws")];

type Sha256Digest = [u8; 32];

/// The stored SCRAM credentials of a user, in base64.
///
/// They are faster to brute-force than an argon2 hash, so they are only stored for users that need them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ScramVerifier {
    salt: String,
    iterations: NonZeroU32,
    stored_key: String,
    server_key: String,
}

impl ScramVerifier {
    pub fn with_password(password: &str) -> Self {
        let salt: [u8; RANDOM_BYTES] = rand::random();
        let mut salted: Sha256Digest = [0; 32];
        pbkdf2::derive(PBKDF2_HMAC_SHA256, PBKDF2_ITERATIONS, &salt, password.as_bytes(), &mut salted);
        ScramVerifier {
            salt: BASE64_STANDARD.encode(salt),
            iterations: PBKDF2_ITERATIONS,
            stored_key: BASE64_STANDARD.encode(digest(&SHA256, &hmac_sha256(&salted, b"Client Key"))),
            server_key: BASE64_STANDARD.encode(hmac_sha256(&salted, b"Server Key")),
        }
    }
}

fn hmac_sha256(key: &[u8], text: &[u8]) -> Sha256Digest {
    let signed = hmac::sign(&hmac::Key::new(HMAC_SHA256, key), text);
    let mut out = [0; 32];
    out.copy_from_slice(signed.as_ref());
    out
}

/// The state of a SCRAM authentication between the server's challenge and the client's response.
#[derive(Debug)]
pub struct ScramExchange {
    /// The user that the client claims to be.
    pub username: String,
    /// The serialized account and its verifier, or `None` for an unknown user, which the client only learns at the end.
    account: Option<(Bytes, ScramVerifier)>,
    /// The header of the client's first message, in base64.
    header: &'static str,
    client_first: String,
    server_first: String,
}

/// Parses the client's first message and returns the challenge.
///
/// Unknown users get a salt derived from `dummy_salt_key`, so that a name always has the same salt, like a real user.
///
/// # Errors
/// Returns [`Refusal::NotAuthenticated`] if the message is malformed.
pub fn begin(
    data: &[u8],
    account: impl FnOnce(&str) -> Option<Bytes>,
    dummy_salt_key: &[u8],
) -> Result<(ScramExchange, Bytes), Refusal> {
    let text = std::str::from_utf8(data).map_err(|_| Refusal::NotAuthenticated)?;
    let parsed = GS2_HEADERS.into_iter().find_map(|(plain, header)| Some((header, text.strip_prefix(plain)?)));
    let (header, client_first) = parsed.ok_or(Refusal::NotAuthenticated)?;
    let attribute = |name: &str| client_first.split(',').find_map(|part| part.strip_prefix(name)?.strip_prefix('='));
    let (Some(username), Some(nonce)) = (attribute("n"), attribute("r")) else {
        return Err(Refusal::NotAuthenticated);
    };
    let username = username.replace("=2C", ",").replace("=3D", "=");
    let account = account(&username).and_then(|account| {
        let Account { scram, .. } = serde_json::from_slice(&account).ok()?;
        Some((account, scram?))
    });
    // Also computed for users that exist, so that both take the same time.
    let dummy_salt = BASE64_STANDARD.encode(&hmac_sha256(dummy_salt_key, username.as_bytes())[..RANDOM_BYTES]);
    let (salt, iterations) = match &account {
        Some((_, verifier)) => (verifier.salt.clone(), verifier.iterations),
        None => (dummy_salt, PBKDF2_ITERATIONS),
    };
    let server_nonce: [u8; RANDOM_BYTES] = rand::random();
    let server_first = format!("r={nonce}{},s={salt},i={iterations}", BASE64_STANDARD.encode(server_nonce));
    let challenge = Bytes::from(server_first.clone());
    Ok((ScramExchange { username, account, header, client_first: client_first.to_owned(), server_first }, challenge))
}

impl ScramExchange {
    /// Verifies the client's final message. Returns the username, its serialized account and the server's final
    /// message.
    ///
    /// # Errors
    /// Returns [`Refusal::NotAuthenticated`] if the proof is invalid or the user is unknown.
    pub fn finish(self, data: &[u8]) -> Result<(String, Bytes, Bytes), Refusal> {
        let text = std::str::from_utf8(data).map_err(|_| Refusal::NotAuthenticated)?;
        let (without_proof, proof) = text.rsplit_once(",p=").ok_or(Refusal::NotAuthenticated)?;
        let nonce = self.server_first.split(',').next().unwrap_or_default();
        let matches_challenge = without_proof == format!("c={},{nonce}", self.header);
        let (Some((account, verifier)), true) = (self.account, matches_challenge) else {
            return Err(Refusal::NotAuthenticated);
        };
        let decoded = |text: &str| BASE64_STANDARD.decode(text).map_err(|_| Refusal::NotAuthenticated);
        let proof = decoded(proof)?;
        let stored = decoded(&verifier.stored_key)?;
        let signed = format!("{},{},{without_proof}", self.client_first, self.server_first);
        let signature = hmac_sha256(&stored, signed.as_bytes());
        let client_key: Vec<u8> = signature.iter().zip(&proof).map(|(one, other)| one ^ other).collect();
        if proof.len() != signature.len() || !bool::from(digest(&SHA256, &client_key).as_ref().ct_eq(&stored)) {
            return Err(Refusal::NotAuthenticated);
        }
        let server_signature = BASE64_STANDARD.encode(hmac_sha256(&decoded(&verifier.server_key)?, signed.as_bytes()));
        Ok((self.username, account, format!("v={server_signature}").into()))
    }
}
