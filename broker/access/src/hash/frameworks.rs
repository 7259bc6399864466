//! Converts the password hashes of Django, Spring Security, Werkzeug and passlib to our notation.

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use sha2::{Digest as _, Sha512};

/// How their hashes begin. Text with such a prefix is never taken for a password, even if it is damaged or not supported.
const FRAMEWORK_PREFIXES: [&str; 26] = [
    "pbkdf2_sha",
    "argon2$argon2",
    "bcrypt$$",
    "bcrypt_sha256$",
    "scrypt$",
    "pbkdf2:sha",
    "scrypt:",
    "$pbkdf2$",
    "{bcrypt}",
    "{argon2",
    "{pbkdf2",
    "{scrypt",
    "{sha256}",
    "{ldap}",
    "{MD4}",
    "{MD5}",
    "{SHA",
    "{SSHA",
    "{SMD5}",
    "{PBKDF2",
    "{CRYPT}",
    "$1$",
    "$apr1$",
    "$P$",
    "$H$",
    "$y$",
];
/// Shorter text with such a prefix is a password.
const MIN_HASH_BYTES: usize = 26;

/// Returns whether `text` looks like the hash of a framework.
pub(super) fn is_recognized(text: &str) -> bool {
    let has_prefix = FRAMEWORK_PREFIXES.iter().any(|prefix| text.starts_with(prefix));
    (has_prefix && text.len() >= MIN_HASH_BYTES) || convert(text).is_some()
}

/// Returns `None` if `text` is in none of their formats. The result is not validated.
pub(super) fn convert(text: &str) -> Option<String> {
    match text.as_bytes().first()? {
        b'{' => from_spring(text),
        b'$' => from_passlib(text),
        _ => from_django(text).or_else(|| from_werkzeug(text)),
    }
}

fn encode(scheme: &str, salt: impl AsRef<[u8]>, hash: &[u8]) -> String {
    format!("${scheme}${}${}", BASE64_STANDARD.encode(salt), BASE64_STANDARD.encode(hash))
}

fn scrypt_scheme(cost: &str, block_size: &str, parallelism: &str) -> Option<String> {
    let cost = cost.parse::<u64>().ok().filter(|cost| cost.is_power_of_two())?;
    Some(format!("scrypt$ln={},r={block_size},p={parallelism}", cost.ilog2()))
}

fn from_django(text: &str) -> Option<String> {
    let (algorithm, rest) = text.split_once('$')?;
    match (algorithm, &rest.split('$').collect::<Vec<_>>()[..]) {
        ("argon2", ["argon2id" | "argon2i", ..]) => Some(format!("${rest}")),
        ("bcrypt", ["", _, ..]) => Some(rest.to_owned()),
        ("bcrypt_sha256", ["", _, ..]) => Some(format!("$bcrypt-hex-sha256{rest}")),
        ("pbkdf2_sha256" | "pbkdf2_sha1", [iterations, salt, hash]) => {
            let scheme = format!("{}${iterations}", algorithm.replace('_', "-"));
            Some(encode(&scheme, salt, &BASE64_STANDARD.decode(hash).ok()?))
        }
        ("scrypt", [cost, salt, block_size, parallelism, hash]) => {
            Some(encode(&scrypt_scheme(cost, block_size, parallelism)?, salt, &BASE64_STANDARD.decode(hash).ok()?))
        }
        ("md5" | "sha1", [salt, hash]) => {
            Some(encode(&format!("salted-{algorithm}$prefix"), salt, &hex::decode(hash).ok()?))
        }
        _ => None,
    }
}

fn from_werkzeug(text: &str) -> Option<String> {
    let [method, salt, hash] = text.split('$').collect::<Vec<_>>()[..] else { return None };
    let scheme = match method.split(':').collect::<Vec<_>>()[..] {
        ["pbkdf2", function, iterations] => format!("pbkdf2-{function}${iterations}"),
        ["sha256"] => "hmac-sha256".to_owned(),
        ["scrypt", cost, block_size, parallelism] => scrypt_scheme(cost, block_size, parallelism)?,
        _ => return None,
    };
    Some(encode(&scheme, salt, &hex::decode(hash).ok()?))
}

/// passlib writes `.` for base64's `+` in PBKDF2. Its other formats are ours.
fn from_passlib(text: &str) -> Option<String> {
    let ["", scheme, iterations, salt, hash] = text.split('$').collect::<Vec<_>>()[..] else { return None };
    let function = if scheme == "pbkdf2" { "sha1" } else { scheme.strip_prefix("pbkdf2-")? };
    Some(format!("$pbkdf2-{function}${iterations}${salt}${hash}").replace('.', "+"))
}

/// Converts the output of Spring's `DelegatingPasswordEncoder`. Its PBKDF2 stores no parameters, so these are its defaults.
fn from_spring(text: &str) -> Option<String> {
    let (id, rest) = text.strip_prefix('{')?.split_once('}')?;
    let from_hex = |scheme: &str, salt_bytes: usize| {
        let bytes = hex::decode(rest).ok()?;
        bytes.split_at_checked(salt_bytes).map(|(salt, hash)| encode(scheme, salt, hash))
    };
    match id {
        "bcrypt" | "argon2" | "argon2@SpringSecurity_v5_8" => Some(rest.to_owned()),
        "pbkdf2" if rest.len() == 80 => from_hex("pbkdf2-sha1$185000", 8),
        // Applications also register the newer encoder under the old id.
        "pbkdf2" | "pbkdf2@SpringSecurity_v5_8" => from_hex("pbkdf2-sha256$310000", 16),
        "scrypt" | "scrypt@SpringSecurity_v5_8" => {
            let (parameters, salt_and_hash) = rest.strip_prefix('$')?.split_once('$')?;
            let [_, log_cost, block_size, parallelism] = u32::from_str_radix(parameters, 16).ok()?.to_be_bytes();
            Some(format!("$scrypt$ln={log_cost},r={block_size},p={parallelism}${salt_and_hash}"))
        }
        "MD5" | "SHA-1" | "SHA-256" => {
            // The braces around the salt are a part of it.
            let (salt, hash) = rest.split_at(rest.find('}').map_or(0, |end| end + 1));
            let function = id.replace('-', "").to_lowercase();
            Some(encode(&format!("salted-{function}$suffix"), salt, &hex::decode(hash).ok()?))
        }
        "noop" => Some(encode("salted-sha512$prefix", "", &Sha512::digest(rest))),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn spring_pbkdf2_gets_the_defaults_of_its_version() {
        let converted = |id: &str, bytes| convert(&format!("{{{id}}}{}", "00".repeat(bytes))).unwrap();
        assert_eq!(converted("pbkdf2", 40), encode("pbkdf2-sha1$185000", [0; 8], &[0; 32]));
        assert_eq!(converted("pbkdf2@SpringSecurity_v5_8", 48), encode("pbkdf2-sha256$310000", [0; 16], &[0; 32]));
    }

    #[test]
    fn damaged_hash_is_no_password_and_a_password_is_no_hash() {
        assert!(
            ["pbkdf2_sha256$10$salt", "{sha256}00", "$apr1$salt$"]
                .iter()
                .all(|start| is_recognized(&format!("{start:0<40}")))
        );
        assert!(!["", "{secret}", "md5$", "$P$word"].into_iter().any(is_recognized));
    }
}
