//! Encrypts the secrets of sinks in the registry, and so in backups, if the nodes have a key (`node.secrets_key`).

use std::io;
use std::path::PathBuf;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use parking_lot::RwLock;
use ring::aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use ring::digest::{SHA256, digest};
use rollcall_config::{self as config, SecretString};
use rollcall_util::text;

use super::definition::{REDACTED_PLACEHOLDER, SinkDefinition};

/// The prefix that marks an encrypted value.
const CIPHERTEXT_PREFIX: &str = "sealed:";
/// The minimum length of `node.secrets_key`.
const MIN_KEY_CHARS: usize = 32;

/// The key for encrypting secrets cannot be loaded.
#[derive(Debug, thiserror::Error)]
pub enum SecretsKeyError {
    #[error("{path}, the file of a key for secrets: {source}", path = .path.display())]
    File { path: PathBuf, source: io::Error },
    #[error(
        "node.secrets_key and its previous key have to have at least {MIN_KEY_CHARS} characters: `openssl rand -hex 32` makes one"
    )]
    TooShort,
}

/// A sink's secrets cannot be decrypted with this node's key.
#[derive(Debug, thiserror::Error)]
#[error(
    "its secrets are encrypted by another key than this node has (node.secrets_key): give all nodes the same, set node.previous_secrets_key, or recreate the sink"
)]
pub struct DecryptionError;

/// Encrypts and decrypts the secrets of sinks with AES-256-GCM. Without a key, it leaves them in plaintext.
#[derive(Default)]
pub struct SecretCipher(RwLock<KeySet>);

#[derive(Default)]
struct KeySet {
    current: Option<SecretKey>,
    previous: Option<SecretKey>,
    /// The id of the key that all nodes have as their current one.
    agreed_id: Option<String>,
}

struct SecretKey {
    aead: LessSafeKey,
    /// Identifies the key without revealing it.
    id: String,
}

impl SecretKey {
    fn load(text: Option<&SecretString>, path: Option<&PathBuf>) -> Result<Option<Self>, SecretsKeyError> {
        let text = match (text, path) {
            (Some(text), _) => text.to_string(),
            (None, Some(path)) => {
                text::read(path).map_err(|source| SecretsKeyError::File { path: path.clone(), source })?
            }
            (None, None) => return Ok(None),
        };
        if text.trim().len() < MIN_KEY_CHARS {
            return Err(SecretsKeyError::TooShort);
        }
        Ok(SecretKey::derive(text.trim()))
    }

    fn derive(text: &str) -> Option<Self> {
        let bytes = digest(&SHA256, text.as_bytes());
        let aead = LessSafeKey::new(UnboundKey::new(&AES_256_GCM, bytes.as_ref()).ok()?);
        Some(SecretKey { aead, id: hex::encode(digest(&SHA256, bytes.as_ref())) })
    }

    /// Returns `None` for plaintext, and for the ciphertext of another key.
    fn decrypt(&self, text: &str) -> Option<String> {
        let mut bytes = BASE64_STANDARD.decode(text.strip_prefix(CIPHERTEXT_PREFIX)?).ok()?;
        let (nonce, sealed) = bytes.split_first_chunk_mut::<NONCE_LEN>()?;
        let text = self.aead.open_in_place(Nonce::assume_unique_for_key(*nonce), Aad::empty(), sealed).ok()?;
        String::from_utf8(text.to_vec()).ok()
    }
}

impl KeySet {
    fn agreed_key(&self) -> Option<&SecretKey> {
        self.current.as_ref().filter(|key| self.agreed_id.as_ref() == Some(&key.id))
    }

    /// Until all nodes have the current key, only the previous one can be decrypted everywhere.
    fn encryption_key(&self) -> Option<&SecretKey> {
        self.agreed_key().or(self.previous.as_ref()).or(self.current.as_ref())
    }

    /// Decrypts a text that only the previous key can decrypt.
    fn decrypt_outdated(&self, text: &str) -> Option<String> {
        let is_other_key = |key: &&SecretKey| self.current.as_ref().is_none_or(|current| current.id != key.id);
        self.previous.as_ref().filter(is_other_key)?.decrypt(text)
    }

    /// Returns the plaintext of a secret that should be encrypted, or encrypted anew.
    fn text_to_encrypt(&self, text: &str) -> Option<String> {
        if text.starts_with(CIPHERTEXT_PREFIX) {
            self.agreed_key().and_then(|_| self.decrypt_outdated(text))
        } else {
            self.encryption_key().map(|_| text.to_owned())
        }
    }
}

impl SecretCipher {
    /// Loads `node.secrets_key` and `node.previous_secrets_key`, or their files.
    ///
    /// # Errors
    /// Fails if a file is unreadable or a key is too short.
    pub fn new(config: &config::NodeSection) -> Result<Self, SecretsKeyError> {
        let current = SecretKey::load(config.secrets_key.as_ref(), config.secrets_key_file.as_ref())?;
        let previous =
            SecretKey::load(config.previous_secrets_key.as_ref(), config.previous_secrets_key_file.as_ref())?;
        Ok(SecretCipher(RwLock::new(KeySet { current, previous, agreed_id: None })))
    }

    /// Uses the keys of `other` from now on.
    pub fn replace_keys(&self, other: SecretCipher) {
        let mut keys = self.0.write();
        *keys = KeySet { agreed_id: keys.agreed_id.take(), ..other.0.into_inner() };
    }

    pub(crate) fn current_key_id(&self) -> Option<String> {
        self.0.read().current.as_ref().map(|key| key.id.clone())
    }

    /// Records which key all nodes have as their current one.
    pub(crate) fn set_agreed_key_id(&self, id: Option<String>) {
        self.0.write().agreed_id = id;
    }

    /// Returns whether the sink's secrets could not be decrypted without the previous key.
    pub(crate) fn needs_previous_key(&self, sink: &SinkDefinition) -> bool {
        any_secret(sink, |text| self.0.read().decrypt_outdated(text).is_some())
    }

    /// Returns whether [`Self::encrypt`] would change the sink.
    pub fn needs_encryption(&self, sink: &SinkDefinition) -> bool {
        any_secret(sink, |text| self.0.read().text_to_encrypt(text).is_some())
    }

    /// Encrypts the sink's secrets, if there is a key.
    pub fn encrypt(&self, mut sink: SinkDefinition) -> SinkDefinition {
        let keys = self.0.read();
        let Some(key) = keys.encryption_key() else { return sink };
        let _ = for_each_secret(&mut sink, |text| {
            let Some(mut bytes) = keys.text_to_encrypt(text).map(String::into_bytes) else { return Ok(()) };
            let nonce: [u8; NONCE_LEN] = rand::random();
            let sealed =
                key.aead.seal_in_place_append_tag(Nonce::assume_unique_for_key(nonce), Aad::empty(), &mut bytes);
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
    pub fn decrypt(&self, mut sink: SinkDefinition) -> Result<SinkDefinition, DecryptionError> {
        let keys = self.0.read();
        for_each_secret(&mut sink, |text| {
            if text.starts_with(CIPHERTEXT_PREFIX) {
                *text = keys
                    .current
                    .iter()
                    .chain(&keys.previous)
                    .find_map(|key| key.decrypt(text))
                    .ok_or(DecryptionError)?;
            }
            Ok(())
        })?;
        Ok(sink)
    }

    /// Returns the sink as it is shown to operators, with its secrets redacted.
    pub fn redact(&self, sink: SinkDefinition) -> SinkDefinition {
        match self.decrypt(sink.clone()) {
            Ok(decrypted) => decrypted.redacted(),
            Err(DecryptionError) => {
                let mut redacted = sink.redacted();
                redacted.urls_mut().for_each(|(_, url)| *url = REDACTED_PLACEHOLDER.into());
                redacted
            }
        }
    }
}

fn any_secret(sink: &SinkDefinition, predicate: impl Fn(&str) -> bool) -> bool {
    let mut is_found = false;
    let _ = for_each_secret(&mut sink.clone(), |text| {
        is_found |= predicate(text);
        Ok(())
    });
    is_found
}

/// Calls `change` for each secret: header values, the secret, the certificate key, and URLs that contain secrets.
fn for_each_secret(
    sink: &mut SinkDefinition,
    mut change: impl FnMut(&mut String) -> Result<(), DecryptionError>,
) -> Result<(), DecryptionError> {
    for (_, url) in sink.urls_mut() {
        let is_secret = url.has_secrets() || url.expose().starts_with(CIPHERTEXT_PREFIX);
        if is_secret {
            change(url.expose_mut())?;
        }
    }
    sink.secret_texts_mut().try_for_each(change)
}

#[cfg(test)]
mod tests {

    use super::*;

    fn with_key(text: &str) -> SecretCipher {
        SecretCipher(RwLock::new(KeySet { current: SecretKey::derive(text), ..KeySet::default() }))
    }

    #[test]
    fn previous_key_encrypts_until_all_nodes_have_the_new_one() {
        let rotating = with_key("new");
        rotating.0.write().previous = SecretKey::derive("old");
        let sink = SinkDefinition { secret: Some("hush".into()), ..SinkDefinition::default() };
        let stored = rotating.encrypt(sink.clone());
        assert_eq!(with_key("old").decrypt(stored.clone()).unwrap(), sink);
        assert!(rotating.needs_previous_key(&stored) && !rotating.needs_encryption(&stored));

        rotating.set_agreed_key_id(rotating.current_key_id());
        assert!(rotating.needs_encryption(&stored));
        assert_eq!(with_key("new").decrypt(rotating.encrypt(stored)).unwrap(), sink);
    }

    #[test]
    fn secrets_decrypt_only_with_the_same_key() {
        let text =
            r#"{"type":"webhook","url":"https://a/b?code=1","secret":"hush","headers":{"authorization":"Bearer 1"}}"#;
        let sink: SinkDefinition = serde_json::from_str(text).expect("invalid sink definition");
        let encrypted = with_key("one").encrypt(sink.clone());
        let stored = serde_json::to_string(&encrypted).expect("JSON conversion failed");
        assert!(!["code=1", "hush", "Bearer"].iter().any(|secret| stored.contains(secret)), "{stored}");
        assert_eq!(with_key("one").decrypt(encrypted.clone()).expect("failed to decrypt"), sink);
        assert!(
            with_key("other").decrypt(encrypted.clone()).is_err()
                && SecretCipher::default().decrypt(encrypted.clone()).is_err()
        );
        assert!(with_key("one").needs_encryption(&sink) && !with_key("one").needs_encryption(&encrypted));
        assert_eq!(SecretCipher::default().encrypt(sink.clone()), sink);
    }
}
