//! Converts the password hashes of EMQX and mosquitto-go-auth to our notation, for imports and database logins.

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use sha2::{Digest as _, Sha512};

/// EMQX's `password_hash_algorithm`, with `sha1` in place of `sha`.
pub struct EmqxHashAlgorithm {
    pub name: String,
    pub salt_position: String,
    pub mac: String,
    pub iterations: String,
}

impl EmqxHashAlgorithm {
    /// Converts an EMQX password hash to the notation that our API accepts. Returns `None` if it is malformed.
    pub fn encode(&self, user: &str, hash: &[u8], salt: &[u8]) -> Option<String> {
        let (kind, salt, hash) = match (self.name.as_str(), self.salt_position.as_str()) {
            ("bcrypt", _) => return String::from_utf8(hash.into()).ok(),
            ("pbkdf2", _) => (format!("pbkdf2-{}${}", self.mac, self.iterations), salt, hex::decode(hash).ok()?),
            ("plain", position) => {
                let password = match position {
                    "prefix" => hash.strip_prefix(salt)?,
                    "suffix" => hash.strip_suffix(salt)?,
                    _ => hash,
                };
                // The username is the salt, so that every run produces the same hash.
                let hash = Sha512::new_with_prefix(user).chain_update(password).finalize();
                ("salted-sha512$prefix".into(), user.as_bytes(), hash.to_vec())
            }
            (name, "disable") => (format!("salted-{name}$prefix"), &[][..], hex::decode(hash).ok()?),
            (name, position) => (format!("salted-{name}${position}"), salt, hex::decode(hash).ok()?),
        };
        Some(format!("${kind}${}${}", BASE64_STANDARD.encode(salt), BASE64_STANDARD.encode(hash)))
    }
}

/// Converts a PBKDF2 hash of mosquitto-go-auth to our notation. bcrypt and argon2id hashes already have it.
pub fn from_go_auth(hash: &str, has_text_salt: bool) -> String {
    let fields: Vec<_> = hash.split('$').filter(|field| !field.is_empty()).collect();
    let (function, iterations, salt, digest) = match fields[..] {
        ["PBKDF2", function, iterations, salt, digest] => (function, iterations, salt, digest),
        ["pbkdf2-sha512", parameters, salt, digest] => {
            let iterations = parameters.split(',').find_map(|parameter| parameter.strip_prefix("i="));
            ("sha512", iterations.unwrap_or(parameters), salt, digest)
        }
        _ => return hash.to_owned(),
    };
    let salt = if has_text_salt { BASE64_STANDARD.encode(salt) } else { salt.to_owned() };
    format!("$pbkdf2-{function}${iterations}${salt}${digest}")
}
