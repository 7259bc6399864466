//! SCRAM-SHA-256 [RFC 5802, RFC 7677]: the client proves that it knows the password without sending it, and the server
//! that it knows the password's verifier. Without channel binding.

use std::num::NonZeroU32;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use bytes::Bytes;
use ring::digest::{SHA256, digest};
use ring::hmac::{self, HMAC_SHA256};
use ring::pbkdf2::{self, PBKDF2_HMAC_SHA256};
use serde::{Deserialize, Serialize};
use subtle::ConstantTimeEq as _;

use super::password::Account;
use crate::Refusal;

pub const METHOD: &str = "SCRAM-SHA-256";

/// The minimum of RFC 7677, as small devices have to compute as many.
const ITERATIONS: NonZeroU32 = NonZeroU32::new(4096).expect("not zero");
/// Bytes of a salt and of a nonce.
const RANDOM: usize = 18;

/// What the client's first message may begin with [RFC 5802 §7], and the same in base64, as the second one repeats it:
/// the client has no channel binding, or it has and believes that the server has none, which is true.
const HEADERS: [(&str, &str); 2] = [("n,,", "biws"), ("y,,", "eSws")];

type Digest = [u8; 32];

/// What is stored of a password for this method, in base64. Guessing the password from it is faster than from an argon2
/// hash, so it is only stored for users that need it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Verifier {
    salt: String,
    iterations: NonZeroU32,
    stored_key: String,
    server_key: String,
}

impl Verifier {
    pub fn with_password(password: &str) -> Self {
        let salt: [u8; RANDOM] = rand::random();
        let mut salted: Digest = [0; 32];
        pbkdf2::derive(PBKDF2_HMAC_SHA256, ITERATIONS, &salt, password.as_bytes(), &mut salted);
        Verifier {
            salt: BASE64_STANDARD.encode(salt),
            iterations: ITERATIONS,
            stored_key: BASE64_STANDARD.encode(digest(&SHA256, &sign(&salted, b"Client Key"))),
            server_key: BASE64_STANDARD.encode(sign(&salted, b"Server Key")),
        }
    }
}

fn sign(key: &[u8], text: &[u8]) -> Digest {
    let signed = hmac::sign(&hmac::Key::new(HMAC_SHA256, key), text);
    let mut out = [0; 32];
    out.copy_from_slice(signed.as_ref());
    out
}

/// The state after the first message of each side.
#[derive(Debug)]
pub struct Exchange {
    username: String,
    /// `None` for an unknown user. The client only learns that at the end.
    account: Option<(Bytes, Verifier)>,
    /// The header of the client's first message, in base64.
    header: &'static str,
    client_first: String,
    server_first: String,
}

/// Answers the client's first message. Salts for unknown users are derived from the key `unknown`, so that a name
/// always has the same.
///
/// # Errors
/// [`Refusal::NotAuthenticated`] if the message is not valid.
pub fn begin(
    data: &[u8],
    account: impl FnOnce(&str) -> Option<Bytes>,
    unknown: &[u8],
) -> Result<(Exchange, Bytes), Refusal> {
    let text = std::str::from_utf8(data).map_err(|_| Refusal::NotAuthenticated)?;
    let begun = HEADERS.into_iter().find_map(|(plain, header)| Some((header, text.strip_prefix(plain)?)));
    let (header, client_first) = begun.ok_or(Refusal::NotAuthenticated)?;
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
    let made_up = BASE64_STANDARD.encode(&sign(unknown, username.as_bytes())[..RANDOM]);
    let (salt, iterations) = match &account {
        Some((_, verifier)) => (verifier.salt.clone(), verifier.iterations),
        None => (made_up, ITERATIONS),
    };
    let own: [u8; RANDOM] = rand::random();
    let server_first = format!("r={nonce}{},s={salt},i={iterations}", BASE64_STANDARD.encode(own));
    let answer = Bytes::from(server_first.clone());
    Ok((Exchange { username, account, header, client_first: client_first.to_owned(), server_first }, answer))
}

impl Exchange {
    /// Checks the client's second message. Returns the username, its account and the answer.
    ///
    /// # Errors
    /// [`Refusal::NotAuthenticated`]
    pub fn finish(self, data: &[u8]) -> Result<(String, Bytes, Bytes), Refusal> {
        let text = std::str::from_utf8(data).map_err(|_| Refusal::NotAuthenticated)?;
        let (without_proof, proof) = text.rsplit_once(",p=").ok_or(Refusal::NotAuthenticated)?;
        let nonce = self.server_first.split(',').next().unwrap_or_default();
        let is_answer = without_proof == format!("c={},{nonce}", self.header);
        let (Some((account, verifier)), true) = (self.account, is_answer) else {
            return Err(Refusal::NotAuthenticated);
        };
        let decoded = |text: &str| BASE64_STANDARD.decode(text).map_err(|_| Refusal::NotAuthenticated);
        let proof = decoded(proof)?;
        let stored = decoded(&verifier.stored_key)?;
        let signed = format!("{},{},{without_proof}", self.client_first, self.server_first);
        let signature = sign(&stored, signed.as_bytes());
        let client_key: Vec<u8> = signature.iter().zip(&proof).map(|(one, other)| one ^ other).collect();
        if proof.len() != signature.len() || !bool::from(digest(&SHA256, &client_key).as_ref().ct_eq(&stored)) {
            return Err(Refusal::NotAuthenticated);
        }
        let answer = BASE64_STANDARD.encode(sign(&decoded(&verifier.server_key)?, signed.as_bytes()));
        Ok((self.username, account, format!("v={answer}").into()))
    }
}
