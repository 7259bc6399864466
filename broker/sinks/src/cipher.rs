//! Encrypts the secrets of sinks in the registry, and so in backups, if the nodes have a key (`node.secrets_key`).

use std::io;
use std::path::PathBuf;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use ring::aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use ring::digest::{SHA256, digest};
use rollcall_config as config;
use rollcall_outbound::SecretUrl;
use rollcall_state::roster::level::{MAX_SUPPORTED_LEVEL, ORDERED_TAKEOVER, SEALED_TOKEN_URL};
use rollcall_util::text;

use super::definition::{REDACTED_PLACEHOLDER, Sink};

/// The prefix that marks an encrypted value.
const CIPHERTEXT_PREFIX: &str = "sealed:";
/// The minimum length of `node.secrets_key`.
const MIN_KEY_CHARS: usize = 32;

/// The key for encrypting secrets cannot be loaded.
#[derive(Debug, thiserror::Error)]
pub enum SecretsKeyError {
    #[error("node.secrets_key_file: {path}: {source}", path = .path.display())]
    File { path: PathBuf, source: io::Error },
    #[error("node.secrets_key has to have at least {MIN_KEY_CHARS} characters: `openssl rand -hex 32` makes one")]
    TooShort,
}

/// A sink's secrets cannot be decrypted with this node's key.
#[derive(Debug, thiserror::Error)]
#[error(
    "its secrets are encrypted by another key than this node has (node.secrets_key): give all nodes the same, or recreate the sink"
)]
pub struct DecryptionError;

/// Encrypts and decrypts the secrets of sinks with AES-256-GCM. Without a key, it leaves them in plaintext.
pub struct SecretCipher(Option<LessSafeKey>);

impl SecretCipher {
    /// Loads the key from `node.secrets_key` or `node.secrets_key_file`, if either is set.
    ///
    /// # Errors
    /// Fails if the file is unreadable or the key is too short.
    pub fn new(config: &config::NodeSection) -> Result<Self, SecretsKeyError> {
        let from_file =
            |path: &PathBuf| text::read(path).map_err(|source| SecretsKeyError::File { path: path.clone(), source });
        let text = match (&config.secrets_key, &config.secrets_key_file) {
            (Some(key), _) => key.to_string(),
            (None, Some(path)) => from_file(path)?,
            (None, None) => return Ok(SecretCipher(None)),
        };
        let text = text.trim();
        if text.len() < MIN_KEY_CHARS {
            return Err(SecretsKeyError::TooShort);
        }
        Ok(SecretCipher::with_key(text))
    }

    fn with_key(text: &str) -> Self {
        let key = UnboundKey::new(&AES_256_GCM, digest(&SHA256, text.as_bytes()).as_ref());
        SecretCipher(key.ok().map(LessSafeKey::new))
    }

    #[cfg(test)]
    pub fn without_key() -> Self {
        SecretCipher(None)
    }

    /// Returns whether the sink has plaintext secrets that could be encrypted. `level` is the cluster's feature level:
    /// below [`ORDERED_TAKEOVER`], some node cannot read encrypted secrets.
    pub fn needs_encryption(&self, sink: &Sink, level: u32) -> bool {
        let mut has_plaintext = false;
        let _ = for_each_secret(&mut sink.clone(), level, |text| {
            has_plaintext |= !text.starts_with(CIPHERTEXT_PREFIX);
            Ok(())
        });
        self.0.is_some() && level >= ORDERED_TAKEOVER && has_plaintext
    }

    /// Encrypts the sink's secrets, if there is a key and all nodes at feature level `level` can read them.
    pub fn encrypt(&self, mut sink: Sink, level: u32) -> Sink {
        let Some(key) = self.0.as_ref().filter(|_| level >= ORDERED_TAKEOVER) else { return sink };
        let _ = for_each_secret(&mut sink, level, |text| {
            if text.starts_with(CIPHERTEXT_PREFIX) {
                return Ok(());
            }
            let nonce: [u8; NONCE_LEN] = rand::random();
            let mut bytes = text.as_bytes().to_vec();
            let sealed = key.seal_in_place_append_tag(Nonce::assume_unique_for_key(nonce), Aad::empty(), &mut bytes);
            // This only fails for texts of several gigabytes.
            if sealed.is_ok() {
                *text = format!("{CIPHERTEXT_PREFIX}{}", BASE64_STANDARD.encode([&nonce[..], &bytes].concat()));
            }
            Ok(())
        });
        sink
    }

    /// Decrypts the sink's secrets.
    ///
    /// # Errors
    /// Fails if they were encrypted with another key.
    pub fn decrypt(&self, mut sink: Sink) -> Result<Sink, DecryptionError> {
        for_each_secret(&mut sink, MAX_SUPPORTED_LEVEL, |text| {
            if let Some(sealed) = text.strip_prefix(CIPHERTEXT_PREFIX) {
                *text = self.decrypt_text(sealed).ok_or(DecryptionError)?;
            }
            Ok(())
        })?;
        Ok(sink)
    }

    /// Returns the sink as it is shown to operators, with its secrets redacted.
    pub fn redact(&self, sink: Sink) -> Sink {
        match self.decrypt(sink.clone()) {
            Ok(decrypted) => decrypted.redacted(),
            Err(DecryptionError) => {
                let hide = |url: &Option<SecretUrl>| url.as_ref().map(|_| REDACTED_PLACEHOLDER.into());
                Sink { url: hide(&sink.url), token_url: hide(&sink.token_url), ..sink.redacted() }
            }
        }
    }

    fn decrypt_text(&self, sealed: &str) -> Option<String> {
        let bytes = BASE64_STANDARD.decode(sealed).ok()?;
        let (nonce, sealed) = bytes.split_first_chunk::<NONCE_LEN>()?;
        let mut sealed = sealed.to_vec();
        let nonce = Nonce::assume_unique_for_key(*nonce);
        let text = self.0.as_ref()?.open_in_place(nonce, Aad::empty(), &mut sealed).ok()?;
        String::from_utf8(text.to_vec()).ok()
    }
}

/// Calls `change` for each secret that nodes at feature level `level` can decrypt: header values, the secret, the
/// certificate key, and URLs that contain secrets.
fn for_each_secret(
    sink: &mut Sink,
    level: u32,
    mut change: impl FnMut(&mut String) -> Result<(), DecryptionError>,
) -> Result<(), DecryptionError> {
    let token_url = sink.token_url.as_mut().filter(|_| level >= SEALED_TOKEN_URL);
    for url in sink
        .url
        .iter_mut()
        .chain(token_url)
        .filter(|url| url.has_secrets() || url.expose().starts_with(CIPHERTEXT_PREFIX))
    {
        let mut text = url.expose().to_owned();
        change(&mut text)?;
        *url = text.into();
    }
    sink.secret.iter_mut().chain(&mut sink.cert_key).chain(sink.headers.values_mut()).try_for_each(change)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn secrets_decrypt_only_with_the_same_key() {
        let text =
            r#"{"type":"webhook","url":"https://a/b?code=1","secret":"hush","headers":{"authorization":"Bearer 1"}}"#;
        let sink: Sink = serde_json::from_str(text).expect("invalid sink definition");
        let encrypted = SecretCipher::with_key("one").encrypt(sink.clone(), ORDERED_TAKEOVER);
        let stored = serde_json::to_string(&encrypted).expect("JSON conversion failed");
        assert!(!["code=1", "hush", "Bearer"].iter().any(|secret| stored.contains(secret)), "{stored}");
        assert_eq!(SecretCipher::with_key("one").decrypt(encrypted.clone()).expect("failed to decrypt"), sink);
        assert!(
            SecretCipher::with_key("other").decrypt(encrypted.clone()).is_err()
                && SecretCipher(None).decrypt(encrypted.clone()).is_err()
        );
        assert!(
            SecretCipher::with_key("one").needs_encryption(&sink, ORDERED_TAKEOVER)
                && !SecretCipher::with_key("one").needs_encryption(&encrypted, ORDERED_TAKEOVER)
        );
        assert_eq!(
            SecretCipher::with_key("one").encrypt(sink.clone(), ORDERED_TAKEOVER - 1),
            sink,
            "some node cannot read it yet"
        );
        assert_eq!(SecretCipher(None).encrypt(sink.clone(), ORDERED_TAKEOVER), sink);
    }
}
