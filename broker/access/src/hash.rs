//! Parses and verifies password hashes: Rollcall's own argon2id, and the formats of Mosquitto and EMQX.

mod convert;

use std::ops::RangeInclusive;

use argon2::password_hash::{PasswordVerifier as _, phc::PasswordHash};
use argon2::{Argon2, Params};
use base64::Engine as _;
use base64::prelude::BASE64_STANDARD_NO_PAD;
use pbkdf2::pbkdf2_hmac;
use sha2::Digest as _;
use subtle::ConstantTimeEq as _;

pub use convert::{EmqxHashAlgorithm, from_go_auth};

// Anyone who knows a username can make a node compute its hash, so the cost of a hash is limited.
const MAX_ARGON2_MEMORY_KIB: u32 = 256 << 10;
const MAX_ARGON2_PASSES: u32 = 16;
const BCRYPT_COSTS: RangeInclusive<u32> = 4..=14;
/// The limit for the iterations of all output blocks together.
const MAX_PBKDF2_ITERATIONS: u32 = 1_000_000;
/// The allowed output lengths. A shorter hash would also match wrong passwords.
const PBKDF2_BYTES: RangeInclusive<usize> = 16..=128;
const MAX_HASH_TEXT_BYTES: usize = 1_024;
/// The length from which a salt cannot be guessed.
const MIN_STRONG_SALT_BYTES: usize = 12;

const ARGON2ID_PREFIX: &str = "$argon2id$";
const HASH_PREFIXES: [&str; 8] = [ARGON2ID_PREFIX, "$6$", "$7$", "$2a$", "$2b$", "$2y$", "$pbkdf2-", "$salted-"];

struct HashFunction {
    name: &'static str,
    bytes: usize,
    digest: fn(&[u8]) -> Vec<u8>,
    pbkdf2: fn(&[u8], &[u8], u32, &mut [u8]),
}

macro_rules! function {
    ($name:literal, $bytes:literal, $type:ty) => {
        HashFunction {
            name: $name,
            bytes: $bytes,
            digest: |data| <$type>::digest(data).to_vec(),
            pbkdf2: pbkdf2_hmac::<$type>,
        }
    };
}

static HASH_FUNCTIONS: [HashFunction; 6] = [
    function!("md5", 16, md5::Md5),
    function!("sha1", 20, sha1::Sha1),
    function!("sha224", 28, sha2::Sha224),
    function!("sha256", 32, sha2::Sha256),
    function!("sha384", 48, sha2::Sha384),
    function!("sha512", 64, sha2::Sha512),
];

/// How the salt and the password are combined.
#[derive(Clone, Copy)]
enum SaltScheme {
    SaltFirst,
    SaltLast,
    Pbkdf2(u32),
}

enum ParsedHash {
    Argon2(Box<PasswordHash>),
    Bcrypt,
    Salted { function: &'static HashFunction, salt_scheme: SaltScheme, salt: Vec<u8>, hash: Vec<u8> },
}

const ARGON2_FORMAT_HINT: &str = "give argon2id as a PHC string, as $argon2id$v=19$m=19456,t=2,p=1$SALT$HASH";

/// Why a password hash is not accepted. The message never quotes the hash.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum HashError {
    #[error("a hash has at most {MAX_HASH_TEXT_BYTES} characters")]
    TooLong,
    #[error("this is not a complete hash of a known kind; these begin with {}", HASH_PREFIXES.join(" "))]
    UnknownFormat,
    #[error("the cost of bcrypt must be from {} to {}", BCRYPT_COSTS.start(), BCRYPT_COSTS.end())]
    BcryptCostOutOfRange,
    #[error("this bcrypt hash is damaged or cut off: it should have 60 characters")]
    MalformedBcrypt,
    #[error("{0}; {ARGON2_FORMAT_HINT}")]
    MalformedArgon2(argon2::password_hash::phc::Error),
    #[error("{0}; {ARGON2_FORMAT_HINT}")]
    InvalidArgon2Parameters(argon2::password_hash::Error),
    #[error("{ARGON2_FORMAT_HINT}")]
    IncompleteArgon2,
    #[error("m is at most {MAX_ARGON2_MEMORY_KIB} (KiB) and t at most {MAX_ARGON2_PASSES}: each login costs as much")]
    Argon2TooExpensive,
    #[error("the hash function is not one of md5, sha1, sha224, sha256, sha384 and sha512")]
    UnknownFunction,
    #[error("the salt or the hash is cut off, or is not base64")]
    InvalidBase64,
    #[error("the hash has {actual_bytes} bytes, but {function} gives {expected_bytes}")]
    LengthMismatch { function: &'static str, expected_bytes: usize, actual_bytes: usize },
    #[error("the hash must have {} to {} bytes", PBKDF2_BYTES.start(), PBKDF2_BYTES.end())]
    Pbkdf2LengthOutOfRange,
    #[error("the iterations of PBKDF2 must be a number")]
    MalformedIterations,
    #[error("the iterations must be from 1 to {max_iterations}: each login costs as much")]
    IterationsOutOfRange { max_iterations: u32 },
}

/// Checks that `text` is a supported hash whose cost is acceptable for every login.
///
/// # Errors
/// Returns why it is not. The error never quotes the hash.
pub fn check(text: &str) -> Result<(), HashError> {
    parse(text).map(drop)
}

/// Returns whether `text` starts like a hash, even a damaged one, as opposed to a plain password.
pub fn has_hash_prefix(text: &str) -> bool {
    is_argon2id(text)
        || HASH_PREFIXES.iter().any(|prefix| text.strip_prefix(prefix).is_some_and(|rest| rest.contains('$')))
}

pub(super) fn is_argon2id(text: &str) -> bool {
    text.starts_with(ARGON2ID_PREFIX)
}

/// Returns false if the hash's salt is short enough to be guessed.
pub(super) fn has_strong_salt(text: &str) -> bool {
    !matches!(parse(text), Ok(ParsedHash::Salted { salt, .. }) if salt.len() < MIN_STRONG_SALT_BYTES)
}

/// Returns the name of the hash's algorithm, such as `pbkdf2-sha512`.
pub fn algorithm(text: &str) -> &str {
    match text.split('$').nth(1).unwrap_or_default() {
        "6" => "salted-sha512",
        "7" => "pbkdf2-sha512",
        "2a" | "2b" | "2y" => "bcrypt",
        other => other,
    }
}

/// Returns whether `text` is a hash of `password`. This is slow.
pub(super) fn verify(text: &str, password: &[u8]) -> bool {
    match parse(text) {
        Ok(ParsedHash::Argon2(hash)) => Argon2::default().verify_password(password, &*hash).is_ok(),
        Ok(ParsedHash::Bcrypt) => bcrypt::verify(password, text).unwrap_or(false),
        Ok(ParsedHash::Salted { function, salt_scheme, salt, hash }) => {
            let computed = match salt_scheme {
                SaltScheme::SaltFirst => (function.digest)(&[&salt[..], password].concat()),
                SaltScheme::SaltLast => (function.digest)(&[password, &salt[..]].concat()),
                SaltScheme::Pbkdf2(iterations) => {
                    let mut computed = vec![0; hash.len()];
                    (function.pbkdf2)(password, &salt, iterations, &mut computed);
                    computed
                }
            };
            computed.ct_eq(&hash).into()
        }
        Err(_) => false,
    }
}

fn parse(text: &str) -> Result<ParsedHash, HashError> {
    if text.len() > MAX_HASH_TEXT_BYTES {
        return Err(HashError::TooLong);
    }
    let name = algorithm(text);
    let (scheme, function) = name.split_once('-').unwrap_or((name, ""));
    let parts: Vec<&str> = text.split('$').collect();
    match (scheme, &parts[..]) {
        ("argon2id", ["", ..]) => parse_argon2(text),
        ("bcrypt", ["", ..]) => match text.parse::<bcrypt::HashParts>() {
            Ok(parts) if BCRYPT_COSTS.contains(&parts.get_cost()) => Ok(ParsedHash::Bcrypt),
            Ok(_) => Err(HashError::BcryptCostOutOfRange),
            Err(_) => Err(HashError::MalformedBcrypt),
        },
        ("salted", ["", "6", salt, hash] | ["", _, "suffix", salt, hash]) => {
            parse_salted(function, SaltScheme::SaltLast, salt, hash, true)
        }
        ("salted", ["", _, "prefix", salt, hash]) => parse_salted(function, SaltScheme::SaltFirst, salt, hash, true),
        ("pbkdf2", ["", id, iterations, salt, hash]) => {
            let iterations = iterations.parse().map_err(|_| HashError::MalformedIterations)?;
            parse_salted(function, SaltScheme::Pbkdf2(iterations), salt, hash, *id == "7")
        }
        _ => Err(HashError::UnknownFormat),
    }
}

fn parse_argon2(text: &str) -> Result<ParsedHash, HashError> {
    let hash = PasswordHash::new(text).map_err(HashError::MalformedArgon2)?;
    if !is_argon2id(text) || hash.salt.is_none() || hash.hash.is_none() {
        return Err(HashError::IncompleteArgon2);
    }
    let params = Params::try_from(&hash).map_err(HashError::InvalidArgon2Parameters)?;
    if params.m_cost() > MAX_ARGON2_MEMORY_KIB || params.t_cost() > MAX_ARGON2_PASSES {
        return Err(HashError::Argon2TooExpensive);
    }
    Ok(ParsedHash::Argon2(Box::new(hash)))
}

/// Parses the parts of a salted or PBKDF2 hash. With `is_one_block`, the hash must be exactly as long as the function's
/// output.
fn parse_salted(
    name: &str,
    salt_scheme: SaltScheme,
    salt: &str,
    hash: &str,
    is_one_block: bool,
) -> Result<ParsedHash, HashError> {
    let function = HASH_FUNCTIONS.iter().find(|function| function.name == name);
    let function = function.ok_or(HashError::UnknownFunction)?;
    let decoded = |text: &str| {
        let bytes = BASE64_STANDARD_NO_PAD.decode(text.trim_end_matches('='));
        bytes.map_err(|_| HashError::InvalidBase64)
    };
    let salt = decoded(salt)?;
    let hash = decoded(hash)?;
    if is_one_block && hash.len() != function.bytes {
        return Err(HashError::LengthMismatch {
            function: function.name,
            expected_bytes: function.bytes,
            actual_bytes: hash.len(),
        });
    }
    if let SaltScheme::Pbkdf2(iterations) = salt_scheme {
        if !PBKDF2_BYTES.contains(&hash.len()) {
            return Err(HashError::Pbkdf2LengthOutOfRange);
        }
        let max_iterations = MAX_PBKDF2_ITERATIONS / hash.len().div_ceil(function.bytes) as u32;
        if !(1..=max_iterations).contains(&iterations) {
            return Err(HashError::IterationsOutOfRange { max_iterations });
        }
    }
    Ok(ParsedHash::Salted { function, salt_scheme, salt, hash })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_complete_and_affordable_hashes_are_accepted() {
        let parts = "c2FsdHNhbHRzYWx0$MDEyMzQ1Njc4OTAxMjM0NTY3ODkwMTIzNDU2Nzg5MDE";
        for good in ["$argon2id$v=19$m=19456,t=2,p=1", "$pbkdf2-sha256$1000000", "$salted-sha256$prefix"] {
            assert_eq!(check(&format!("{good}${parts}")), Ok(()));
        }
        let prefixes = [
            "$argon2i$v=19$m=19456,t=2,p=1",
            "$argon2id$v=19$m=4194304,t=2,p=1",
            "$argon2id$v=19$m=19456,t=99,p=1",
            "$pbkdf2-sha256$1000001",
            "$pbkdf2-sha1$500001",
            "$pbkdf2-sha256$0",
            "$pbkdf2-md4$1",
            "$salted-sha512$prefix",
            "$7$101",
            "$6",
        ];
        let others = [
            "c2Fsd".to_owned(),
            "$argon2id$v=19$m=19456,t=2,p=1$c2FsdHNhbHRzYWx0".to_owned(),
            "$pbkdf2-sha256$1$c2FsdA$".to_owned(),
            format!("$2b$15${}", ".".repeat(53)),
        ];
        for invalid in prefixes.map(|prefix| format!("{prefix}${parts}")).into_iter().chain(others) {
            assert!(!check(&invalid).expect_err(&invalid).to_string().contains("c2Fsd"));
        }
    }
}
