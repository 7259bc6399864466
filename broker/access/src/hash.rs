//! Parses and verifies password hashes: Rollcall's own argon2id, and the formats of other brokers and of web frameworks.

mod convert;
mod crypt;
mod frameworks;

use std::ops::RangeInclusive;

use argon2::password_hash::{PasswordVerifier as _, phc::PasswordHash};
use argon2::{Argon2, Params};
use base64::Engine as _;
use base64::prelude::BASE64_STANDARD_NO_PAD;
use pbkdf2::pbkdf2_hmac;
use ring::hmac;
use sha2::Digest as _;
use subtle::ConstantTimeEq as _;

pub use convert::{EmqxHashAlgorithm, from_go_auth};
use crypt::BcryptHash;

// Anyone who knows a username can make a node compute its hash, so the cost of a hash is limited.
const MAX_ARGON2_MEMORY_KIB: u32 = 256 << 10;
const MAX_ARGON2_PASSES: u32 = 16;
const BCRYPT_COSTS: RangeInclusive<u32> = 4..=14;
/// The limit for the iterations of all output blocks together.
const MAX_PBKDF2_ITERATIONS: u32 = 3_000_000;
/// The limit for the memory of all parallel passes together.
const MAX_SCRYPT_MEMORY_MIB: u128 = 256;
/// The allowed output lengths. A shorter hash would also match wrong passwords.
const DERIVED_KEY_BYTES: RangeInclusive<usize> = 16..=128;
const MAX_HASH_TEXT_BYTES: usize = 1_024;
/// The length from which a salt cannot be guessed.
const MIN_STRONG_SALT_BYTES: usize = 12;

const ARGON2ID_PREFIX: &str = "$argon2id$";
const HASH_PREFIXES: [&str; 13] = [
    ARGON2ID_PREFIX,
    "$argon2i$",
    "$argon2d$",
    "$bcrypt-",
    "$scrypt$",
    "$5$",
    "$6$",
    "$7$",
    "$2a$",
    "$2b$",
    "$2y$",
    "$pbkdf2-",
    "$salted-",
];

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
    Bcrypt(BcryptHash),
    ShaCrypt,
    HmacSha256 { salt: Vec<u8>, hash: Vec<u8> },
    Scrypt { params: scrypt::Params, salt: Vec<u8>, hash: Vec<u8> },
    Salted { function: &'static HashFunction, salt_scheme: SaltScheme, salt: Vec<u8>, hash: Vec<u8> },
}

const ARGON2_FORMAT_HINT: &str = "give argon2id as a PHC string, as $argon2id$v=19$m=19456,t=2,p=1$SALT$HASH";

/// Why a password hash is not accepted. The message never quotes the hash.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum HashError {
    #[error("a hash has at most {MAX_HASH_TEXT_BYTES} characters")]
    TooLong,
    #[error(
        "this is not a complete hash of a known kind; these are from Django, Spring or Werkzeug, or begin with {}",
        HASH_PREFIXES.join(" ")
    )]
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
    #[error(
        "the parameters of scrypt are invalid, or need more than {MAX_SCRYPT_MEMORY_MIB} MiB: each login costs as much"
    )]
    InvalidScryptParameters,
    #[error("the hash function is not one of md5, sha1, sha224, sha256, sha384 and sha512")]
    UnknownFunction,
    #[error("the salt or the hash is cut off, or is not base64")]
    InvalidBase64,
    #[error("the hash has {actual_bytes} bytes, but {function} gives {expected_bytes}")]
    LengthMismatch { function: &'static str, expected_bytes: usize, actual_bytes: usize },
    #[error("the hash must have {} to {} bytes", DERIVED_KEY_BYTES.start(), DERIVED_KEY_BYTES.end())]
    KeyLengthOutOfRange,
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
    parse(&normalize(text)).map(drop)
}

/// Converts the hash of a web framework to the notation in which it is stored. Other text stays as it is.
pub(super) fn normalize(text: &str) -> String {
    frameworks::convert(text).unwrap_or_else(|| text.to_owned())
}

/// Returns whether `text` starts like a hash, even a damaged one, as opposed to a plain password.
pub fn has_hash_prefix(text: &str) -> bool {
    is_argon2id(text)
        || frameworks::is_recognized(text)
        || HASH_PREFIXES.iter().any(|prefix| text.strip_prefix(prefix).is_some_and(|rest| rest.contains('$')))
}

pub(super) fn is_argon2id(text: &str) -> bool {
    text.starts_with(ARGON2ID_PREFIX)
}

/// Returns false if the hash's salt is short enough to be guessed.
pub(super) fn has_strong_salt(text: &str) -> bool {
    match parse(text) {
        Ok(ParsedHash::Salted { salt, .. } | ParsedHash::Scrypt { salt, .. } | ParsedHash::HmacSha256 { salt, .. }) => {
            salt.len() >= MIN_STRONG_SALT_BYTES
        }
        Ok(ParsedHash::ShaCrypt) => text.rsplit('$').nth(1).is_some_and(|salt| salt.len() >= MIN_STRONG_SALT_BYTES),
        Ok(ParsedHash::Argon2(_) | ParsedHash::Bcrypt(_)) | Err(_) => true,
    }
}

/// Returns the name of the hash's algorithm, such as `pbkdf2-sha512`.
pub fn algorithm(text: &str) -> &str {
    match text.split('$').nth(1).unwrap_or_default() {
        "5" => "sha256-crypt",
        // Mosquitto has the same prefix. But SHA-crypt always ends in one of these, and 64 bytes in base64 never do.
        "6" if text.ends_with(['.', '/', '0', '1']) => "sha512-crypt",
        "6" => "salted-sha512",
        "7" => "pbkdf2-sha512",
        "2a" | "2b" | "2y" => "bcrypt",
        other => other,
    }
}

/// Returns how much memory a login with this hash needs. A wrong password always costs at least the default hash.
pub(super) fn memory_mib(text: Option<&str>) -> u32 {
    let kib = match text.map(parse) {
        Some(Ok(ParsedHash::Argon2(hash))) => Params::try_from(&*hash).map_or(0, |params| params.m_cost()),
        Some(Ok(ParsedHash::Scrypt { params, .. })) => (params.n() * u64::from(params.r()) / 8) as u32,
        Some(
            Ok(
                ParsedHash::Bcrypt(_)
                | ParsedHash::ShaCrypt
                | ParsedHash::HmacSha256 { .. }
                | ParsedHash::Salted { .. },
            )
            | Err(_),
        )
        | None => 0,
    };
    kib.max(Params::DEFAULT_M_COST).div_ceil(1 << 10)
}

/// Returns whether `text` is a hash of `password`. This is slow.
pub(super) fn verify(text: &str, password: &[u8]) -> bool {
    match parse(text) {
        Ok(ParsedHash::Argon2(hash)) => Argon2::default().verify_password(password, &*hash).is_ok(),
        Ok(ParsedHash::Bcrypt(hash)) => hash.verify(password),
        Ok(ParsedHash::ShaCrypt) => crypt::verify_sha_crypt(text, password),
        Ok(ParsedHash::HmacSha256 { salt, hash }) => {
            hmac::verify(&hmac::Key::new(hmac::HMAC_SHA256, &salt), password, &hash).is_ok()
        }
        Ok(ParsedHash::Scrypt { params, salt, hash }) => {
            let mut computed = vec![0; hash.len()];
            scrypt::scrypt(password, &salt, &params, &mut computed).is_ok() && computed.ct_eq(&hash).into()
        }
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
        ("argon2id" | "argon2i" | "argon2d", ["", ..]) if function.is_empty() => parse_argon2(text),
        ("bcrypt", ["", ..]) => BcryptHash::parse(&parts).map(ParsedHash::Bcrypt),
        ("sha256" | "sha512", ["", "5" | "6", ..]) => crypt::check_sha_crypt(&parts).map(|()| ParsedHash::ShaCrypt),
        ("hmac", ["", "hmac-sha256", salt, hash]) => {
            Ok(ParsedHash::HmacSha256 { salt: decode_base64(salt)?, hash: decode_base64(hash)? })
        }
        ("scrypt", ["", _, parameters, salt, hash]) => {
            let params = parse_scrypt_parameters(parameters).ok_or(HashError::InvalidScryptParameters)?;
            let hash = decode_base64(hash)?;
            check_key_length(&hash)?;
            Ok(ParsedHash::Scrypt { params, salt: decode_base64(salt)?, hash })
        }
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
    if hash.salt.is_none() || hash.hash.is_none() {
        return Err(HashError::IncompleteArgon2);
    }
    let params = Params::try_from(&hash).map_err(HashError::InvalidArgon2Parameters)?;
    if params.m_cost() > MAX_ARGON2_MEMORY_KIB || params.t_cost() > MAX_ARGON2_PASSES {
        return Err(HashError::Argon2TooExpensive);
    }
    Ok(ParsedHash::Argon2(Box::new(hash)))
}

/// Parses `ln=…,r=…,p=…`. Returns `None` also if they cost too much.
fn parse_scrypt_parameters(text: &str) -> Option<scrypt::Params> {
    let value = |name: &str| text.split(',').find_map(|parameter| parameter.strip_prefix(name)?.parse::<u8>().ok());
    let params = scrypt::Params::new(value("ln=")?, value("r=")?.into(), value("p=")?.into()).ok()?;
    let bytes = 128 * u128::from(params.n()) * u128::from(params.r() * params.p());
    (bytes <= MAX_SCRYPT_MEMORY_MIB << 20).then_some(params)
}

fn decode_base64(text: &str) -> Result<Vec<u8>, HashError> {
    BASE64_STANDARD_NO_PAD.decode(text.trim_end_matches('=')).map_err(|_| HashError::InvalidBase64)
}

fn check_key_length(key: &[u8]) -> Result<(), HashError> {
    if DERIVED_KEY_BYTES.contains(&key.len()) { Ok(()) } else { Err(HashError::KeyLengthOutOfRange) }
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
    let salt = decode_base64(salt)?;
    let hash = decode_base64(hash)?;
    if is_one_block && hash.len() != function.bytes {
        return Err(HashError::LengthMismatch {
            function: function.name,
            expected_bytes: function.bytes,
            actual_bytes: hash.len(),
        });
    }
    if let SaltScheme::Pbkdf2(iterations) = salt_scheme {
        check_key_length(&hash)?;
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
        for good in ["$argon2id$v=19$m=19456,t=2,p=1", "$pbkdf2-sha256$3000000", "$salted-sha256$prefix"] {
            assert_eq!(check(&format!("{good}${parts}")), Ok(()));
        }
        let prefixes = [
            "$argon2x$v=19$m=19456,t=2,p=1",
            "$scrypt$ln=18,r=8,p=2",
            "$scrypt$ln=200,r=8,p=1",
            "$5$rounds=1000001",
            "$argon2id$v=19$m=4194304,t=2,p=1",
            "$argon2id$v=19$m=19456,t=99,p=1",
            "$pbkdf2-sha256$3000001",
            "$pbkdf2-sha1$1500001",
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
