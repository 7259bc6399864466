//! Parses and verifies the hashes in the notation of `crypt(3)`: bcrypt with its variants, and SHA-crypt.

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use ring::hmac;
use sha_crypt::{PasswordVerifier as _, ShaCrypt};
use sha2::{Digest as _, Sha256};

use super::{BCRYPT_COSTS, HashError};

const MAX_SHA_CRYPT_ROUNDS: u32 = 1_000_000;
/// Every round of SHA-crypt hashes the whole password, so a client could choose the cost.
const MAX_SHA_CRYPT_PASSWORD_BYTES: usize = 256;

pub(super) struct BcryptHash {
    /// In the form `$2b$COST$…`.
    text: String,
    input: BcryptInput,
}

/// What bcrypt is given. It reads only 72 bytes, so some libraries hash the password first.
enum BcryptInput {
    Password,
    HexSha256,
    Base64Sha256,
    Base64HmacSha256 { key: String },
}

impl BcryptHash {
    /// Parses a hash that was split at each `$`.
    pub fn parse(parts: &[&str]) -> Result<Self, HashError> {
        let (text, input) = match parts {
            ["", "bcrypt-hex-sha256", rest @ ..] => (format!("${}", rest.join("$")), BcryptInput::HexSha256),
            ["", "bcrypt-sha256", parameters, salt, hash] => {
                let (cost, input) = match parameters.strip_prefix("v=2,t=2b,r=") {
                    Some(cost) => (cost, BcryptInput::Base64HmacSha256 { key: (*salt).to_owned() }),
                    None => (parameters.split_once(',').unwrap_or_default().1, BcryptInput::Base64Sha256),
                };
                (format!("$2b${cost:0>2}${salt}{hash}"), input)
            }
            _ => (parts.join("$"), BcryptInput::Password),
        };
        match text.parse::<bcrypt::HashParts>() {
            Ok(parts) if BCRYPT_COSTS.contains(&parts.get_cost()) => Ok(BcryptHash { text, input }),
            Ok(_) => Err(HashError::BcryptCostOutOfRange),
            Err(_) => Err(HashError::MalformedBcrypt),
        }
    }

    pub fn verify(&self, password: &[u8]) -> bool {
        let input: Vec<u8> = match &self.input {
            BcryptInput::Password => password.into(),
            BcryptInput::HexSha256 => hex::encode(Sha256::digest(password)).into(),
            BcryptInput::Base64Sha256 => BASE64_STANDARD.encode(Sha256::digest(password)).into(),
            BcryptInput::Base64HmacSha256 { key } => {
                BASE64_STANDARD.encode(hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, key.as_bytes()), password)).into()
            }
        };
        bcrypt::verify(input, &self.text).unwrap_or(false)
    }
}

/// Validates a SHA-crypt hash that was split at each `$`.
pub(super) fn check_sha_crypt(parts: &[&str]) -> Result<(), HashError> {
    let (["", id, _, hash] | ["", id, _, _, hash]) = parts else { return Err(HashError::UnknownFormat) };
    if parts[1..].contains(&"") || hash.len() != if *id == "5" { 43 } else { 86 } {
        return Err(HashError::InvalidBase64);
    }
    let Some(rounds) = parts[2].strip_prefix("rounds=") else { return Ok(()) };
    let is_affordable = rounds.parse().is_ok_and(|rounds: u32| rounds <= MAX_SHA_CRYPT_ROUNDS);
    is_affordable.then_some(()).ok_or(HashError::IterationsOutOfRange { max_iterations: MAX_SHA_CRYPT_ROUNDS })
}

pub(super) fn verify_sha_crypt(text: &str, password: &[u8]) -> bool {
    password.len() <= MAX_SHA_CRYPT_PASSWORD_BYTES && ShaCrypt::SHA512.verify_password(password, text).is_ok()
}
