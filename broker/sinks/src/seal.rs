//! Encrypts the secrets of sinks in the registry, and so in backups, if the nodes have a key (`node.secrets_key`).

use std::io;
use std::path::PathBuf;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use ring::aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use ring::digest::{SHA256, digest};
use rollcall_config as config;
use rollcall_outbound::SecretUrl;
use rollcall_state::roster::level::{LAST_WORD, LEVEL, SEALED_TOKEN_URL};
use rollcall_util::text;

use super::definition::{HIDDEN, Sink};

/// What an encrypted text begins with.
const MARK: &str = "sealed:";
/// The fewest characters that a key may have.
const SHORTEST: usize = 32;

#[derive(Debug, thiserror::Error)]
pub enum KeyError {
    #[error("node.secrets_key_file: {path}: {source}", path = .path.display())]
    File { path: PathBuf, source: io::Error },
    #[error("node.secrets_key has to have at least {SHORTEST} characters: `openssl rand -hex 32` makes one")]
    Short,
}

#[derive(Debug, thiserror::Error)]
#[error(
    "its secrets are encrypted by another key than this node has (node.secrets_key): give all nodes the same, or enter the sink anew"
)]
pub struct Sealed;

/// Holds the key, if there is one.
pub struct Seal(Option<LessSafeKey>);

impl Seal {
    /// # Errors
    /// [`KeyError`]
    pub fn new(config: &config::Node) -> Result<Self, KeyError> {
        let from_file =
            |path: &PathBuf| text::read(path).map_err(|source| KeyError::File { path: path.clone(), source });
        let text = match (&config.secrets_key, &config.secrets_key_file) {
            (Some(key), _) => key.to_string(),
            (None, Some(path)) => from_file(path)?,
            (None, None) => return Ok(Seal(None)),
        };
        let text = text.trim();
        if text.len() < SHORTEST {
            return Err(KeyError::Short);
        }
        Ok(Seal::with_key(text))
    }

    fn with_key(text: &str) -> Self {
        let key = UnboundKey::new(&AES_256_GCM, digest(&SHA256, text.as_bytes()).as_ref());
        Seal(key.ok().map(LessSafeKey::new))
    }

    #[cfg(test)]
    pub fn none() -> Self {
        Seal(None)
    }

    /// Whether the sink has secrets that are not encrypted but could be. `level` is the cluster's feature level: below
    /// [`LAST_WORD`], some node's version cannot read encrypted secrets.
    pub fn is_wanted(&self, sink: &Sink, level: u32) -> bool {
        let mut is_clear = false;
        let _ = each_secret(&mut sink.clone(), level, |text| {
            is_clear |= !text.starts_with(MARK);
            Ok(())
        });
        self.0.is_some() && level >= LAST_WORD && is_clear
    }

    /// Encrypts the secrets, if there is a key and every node can read them.
    pub fn close(&self, mut sink: Sink, level: u32) -> Sink {
        let Some(key) = self.0.as_ref().filter(|_| level >= LAST_WORD) else { return sink };
        let _ = each_secret(&mut sink, level, |text| {
            if text.starts_with(MARK) {
                return Ok(());
            }
            let nonce: [u8; NONCE_LEN] = rand::random();
            let mut bytes = text.as_bytes().to_vec();
            let sealed = key.seal_in_place_append_tag(Nonce::assume_unique_for_key(nonce), Aad::empty(), &mut bytes);
            // This only fails for texts of several gigabytes.
            if sealed.is_ok() {
                *text = format!("{MARK}{}", BASE64_STANDARD.encode([&nonce[..], &bytes].concat()));
            }
            Ok(())
        });
        sink
    }

    /// Decrypts the secrets.
    ///
    /// # Errors
    /// [`Sealed`] if they were encrypted by another key.
    pub fn open(&self, mut sink: Sink) -> Result<Sink, Sealed> {
        each_secret(&mut sink, LEVEL, |text| {
            if let Some(sealed) = text.strip_prefix(MARK) {
                *text = self.opened(sealed).ok_or(Sealed)?;
            }
            Ok(())
        })?;
        Ok(sink)
    }

    /// The sink as operators see it, without its secrets.
    pub fn shown(&self, sink: Sink) -> Sink {
        match self.open(sink.clone()) {
            Ok(opened) => opened.hidden(),
            Err(Sealed) => {
                let hide = |url: &Option<SecretUrl>| url.as_ref().map(|_| HIDDEN.into());
                Sink { url: hide(&sink.url), token_url: hide(&sink.token_url), ..sink.hidden() }
            }
        }
    }

    fn opened(&self, sealed: &str) -> Option<String> {
        let bytes = BASE64_STANDARD.decode(sealed).ok()?;
        let (nonce, sealed) = bytes.split_first_chunk::<NONCE_LEN>()?;
        let mut sealed = sealed.to_vec();
        let nonce = Nonce::assume_unique_for_key(*nonce);
        let text = self.0.as_ref()?.open_in_place(nonce, Aad::empty(), &mut sealed).ok()?;
        String::from_utf8(text.to_vec()).ok()
    }
}

/// Headers, the secret, the key of a certificate, and URLs with secrets, as far as all nodes of that feature level can decrypt them.
fn each_secret(
    sink: &mut Sink,
    level: u32,
    mut change: impl FnMut(&mut String) -> Result<(), Sealed>,
) -> Result<(), Sealed> {
    let token_url = sink.token_url.as_mut().filter(|_| level >= SEALED_TOKEN_URL);
    for url in sink.url.iter_mut().chain(token_url).filter(|url| url.has_secrets() || url.expose().starts_with(MARK)) {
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
    fn what_is_secret_in_a_sink_is_read_with_its_key_alone() {
        let text =
            r#"{"type":"webhook","url":"https://a/b?code=1","secret":"hush","headers":{"authorization":"Bearer 1"}}"#;
        let sink: Sink = serde_json::from_str(text).expect("a sink");
        let closed = Seal::with_key("one").close(sink.clone(), LAST_WORD);
        let kept = serde_json::to_string(&closed).expect("JSON");
        assert!(!["code=1", "hush", "Bearer"].iter().any(|secret| kept.contains(secret)), "{kept}");
        assert_eq!(Seal::with_key("one").open(closed.clone()).expect("it has the key"), sink);
        assert!(Seal::with_key("other").open(closed.clone()).is_err() && Seal(None).open(closed.clone()).is_err());
        assert!(
            Seal::with_key("one").is_wanted(&sink, LAST_WORD) && !Seal::with_key("one").is_wanted(&closed, LAST_WORD)
        );
        assert_eq!(Seal::with_key("one").close(sink.clone(), LAST_WORD - 1), sink, "some node cannot read it yet");
        assert_eq!(Seal(None).close(sink.clone(), LAST_WORD), sink);
    }
}
