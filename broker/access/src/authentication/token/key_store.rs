//! The keys for verifying JWTs. They are loaded periodically, and when a token names an unknown key [OpenID Connect Core
//! §10.1.1].

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use arc_swap::ArcSwap;
use jsonwebtoken::DecodingKey;
use parking_lot::Mutex;
use rollcall_config as config;
use rollcall_outbound::trust::{self, CaFileError};
use rollcall_outbound::web::WebError;
use rollcall_outbound::{SecretUrl, web};
use rollcall_util::blocking::spawn_blocking;
use rollcall_util::text;
use tokio::sync::OwnedMutexGuard;
use tokio::time::sleep;

use crate::keys::{
    ECDSA_ALGORITHMS, EDDSA_ALGORITHMS, HMAC_ALGORITHMS, JsonWebKeySet, RSA_ALGORITHMS, VerificationKey,
};
use crate::{AuthenticationOutage, Refusal};

const CA_CONFIG_KEY: &str = "access.jwt.ca";
/// The delay before the next attempt after loading the keys has failed, and between two lookups of unknown keys.
const MIN_LOAD_INTERVAL: Duration = Duration::from_secs(5);

/// The keys for verifying JWTs cannot be loaded.
#[derive(Debug, thiserror::Error)]
pub enum JwtKeyError {
    #[error("{path} cannot be read: {source}", path = .path.display())]
    File { path: PathBuf, source: std::io::Error },
    #[error("{path} holds no public key (PEM: RSA, EC or Ed25519)", path = .path.display())]
    PublicKey { path: PathBuf },
    #[error(
        "{path} holds a private key, which only the token issuer may have: give the public one, as `openssl pkey -in {path} -pubout` prints it",
        path = .path.display()
    )]
    PrivateKey { path: PathBuf },
    #[error("{from} has no set of JSON Web Keys: {source}")]
    InvalidKeySet { from: SecretUrl, source: serde_json::Error },
    #[error("{from} has no JSON Web Key that can be used, only {unusable}")]
    NoUsableKey { from: SecretUrl, unusable: String },
    #[error(transparent)]
    Web(#[from] WebError),
    #[error(transparent)]
    Ca(#[from] CaFileError),
}

impl JwtKeyError {
    /// Describes the error without quoting the key set, which may hold secrets.
    fn redacted(&self) -> String {
        if let JwtKeyError::InvalidKeySet { from, .. } = self {
            return format!("{from} has no set of JSON Web Keys");
        }
        self.to_string()
    }
}

#[derive(Default)]
pub struct LoadedKeys {
    pub usable: Vec<VerificationKey>,
    /// Descriptions of the keys in the key set that are not supported. Providers add new key types while the old ones
    /// are still in use.
    pub skipped: Vec<String>,
    is_key_set_empty: bool,
}

/// When the keys were last loaded for a token, and the id of the key that it named.
pub struct KeyLookup {
    at: Instant,
    key_id: Option<String>,
}

/// The exclusive right to load the keys.
pub type LoadingGuard = OwnedMutexGuard<Option<KeyLookup>>;

/// The configured secret, public key and key set, as last loaded successfully.
pub struct JwtKeyStore {
    config: config::JwtSection,
    pub current: ArcSwap<LoadedKeys>,
    last_lookup: Arc<tokio::sync::Mutex<Option<KeyLookup>>>,
    outage: Mutex<Option<AuthenticationOutage>>,
}

impl JwtKeyStore {
    /// Loads the keys, except for a key set from a URL.
    ///
    /// # Errors
    /// Fails if a key file or the CA file is unreadable or invalid.
    pub fn new(config: &config::JwtSection) -> Result<Arc<Self>, JwtKeyError> {
        let is_remote = config.jwks.as_ref().is_some_and(|from| web::is_url(from.expose()));
        if let Some(path) = config.ca.as_deref() {
            trust::from_file(CA_CONFIG_KEY, Some(path))?;
        }
        let local_only = config::JwtSection { jwks: config.jwks.clone().filter(|_| !is_remote), ..config.clone() };
        let store = JwtKeyStore {
            config: config.clone(),
            current: ArcSwap::default(),
            last_lookup: Arc::default(),
            outage: Mutex::default(),
        };
        store.replace_keys(load_keys(&local_only)?);
        Ok(Arc::new(store))
    }

    /// Returns the outage, if the last attempt to load the keys has failed.
    pub fn outage(&self) -> Option<AuthenticationOutage> {
        self.outage.lock().clone()
    }

    fn record_failure(&self, cause: &str) {
        AuthenticationOutage::record(&mut self.outage.lock(), "access.jwt", cause);
    }

    /// Waits until no other task is loading the keys.
    pub async fn lock_for_loading(&self) -> LoadingGuard {
        self.last_lookup.clone().lock_owned().await
    }

    /// Loads the keys for a token with an unknown key, unless that was done for it a moment ago.
    ///
    /// # Errors
    /// Returns [`Refusal::Busy`] if it remains open whether the key exists: loading has failed, or the rate limit is used
    /// up for another key.
    pub async fn look_up(self: &Arc<Self>, mut guard: LoadingGuard, key_id: Option<String>) -> Result<(), Refusal> {
        match guard.as_ref().filter(|last| last.at.elapsed() < MIN_LOAD_INTERVAL) {
            Some(last) if last.key_id != key_id => return Err(Refusal::Busy),
            Some(_) => {}
            None => {
                *guard = Some(KeyLookup { at: Instant::now(), key_id });
                self.load(guard).await;
            }
        }
        if self.outage().is_some() { Err(Refusal::Busy) } else { Ok(()) }
    }

    /// Reloads the keys periodically. Returns at once if they come from neither a file nor a URL.
    pub async fn refresh_periodically(self: Arc<Self>) {
        if self.config.public_key.is_none() && self.config.jwks.is_none() {
            return;
        }
        loop {
            self.load(self.lock_for_loading().await).await;
            let due_at = Instant::now() + self.config.refresh_interval;
            while let Some(remaining) = due_at.checked_duration_since(Instant::now()) {
                sleep(remaining.min(MIN_LOAD_INTERVAL)).await;
                if self.outage().is_some() {
                    break;
                }
            }
        }
    }

    /// Loads and installs the keys. That goes on even if the caller is cancelled.
    async fn load(self: &Arc<Self>, guard: LoadingGuard) {
        let store = self.clone();
        let loading = spawn_blocking(move || {
            match load_keys(&store.config) {
                // It is installed, because the provider may have withdrawn its keys.
                Ok(keys) if keys.is_key_set_empty => {
                    tracing::error!("access.jwt.jwks has no keys");
                    store.replace_keys(keys);
                    store.record_failure("access.jwt.jwks has no keys");
                }
                Ok(keys) => {
                    store.replace_keys(keys);
                    *store.outage.lock() = None;
                }
                Err(error) => {
                    tracing::error!(%error, "failed to reload JWT keys; keeping the previous ones");
                    store.record_failure(&error.redacted());
                }
            }
            drop(guard);
        });
        if let Err(error) = loading.await {
            tracing::error!(%error, "failed to reload JWT keys; keeping the previous ones");
        }
    }

    /// Installs new keys. Returns whether it logged a warning because the set of skipped keys has changed.
    pub(super) fn replace_keys(&self, keys: LoadedKeys) -> bool {
        let is_new = !keys.skipped.is_empty() && keys.skipped != self.current.load().skipped;
        if is_new {
            let skipped = keys.skipped.join(", ");
            tracing::warn!(skipped, "skipping unsupported keys in access.jwt.jwks; their tokens are refused");
        }
        self.current.store(Arc::new(keys));
        is_new
    }
}

/// Loads all configured keys. This blocks.
pub(super) fn load_keys(config: &config::JwtSection) -> Result<LoadedKeys, JwtKeyError> {
    let mut keys = LoadedKeys::default();
    if let Some(secret) = &config.secret {
        keys.usable.push(VerificationKey {
            id: None,
            algorithms: HMAC_ALGORITHMS,
            key: DecodingKey::from_secret(secret.as_bytes()),
        });
    }
    if let Some(path) = &config.public_key {
        let pem = read_key_file(path)?;
        if String::from_utf8_lossy(&pem).contains("PRIVATE KEY-----") {
            return Err(JwtKeyError::PrivateKey { path: path.clone() });
        }
        let known = [
            (RSA_ALGORITHMS, DecodingKey::from_rsa_pem(&pem)),
            (ECDSA_ALGORITHMS, DecodingKey::from_ec_pem(&pem)),
            (EDDSA_ALGORITHMS, DecodingKey::from_ed_pem(&pem)),
        ];
        let found = known
            .into_iter()
            .find_map(|(algorithms, key)| Some(VerificationKey { id: None, algorithms, key: key.ok()? }));
        keys.usable.push(found.ok_or_else(|| JwtKeyError::PublicKey { path: path.clone() })?);
    }
    if let Some(from) = &config.jwks {
        let text = if web::is_url(from.expose()) {
            web::get(from, trust::from_file(CA_CONFIG_KEY, config.ca.as_deref())?)?
        } else {
            read_key_file(Path::new(from.expose()))?
        };
        let set: JsonWebKeySet = serde_json::from_slice(&text)
            .map_err(|source| JwtKeyError::InvalidKeySet { from: from.clone(), source })?;
        keys.is_key_set_empty = set.keys.is_empty();
        let before = keys.usable.len();
        for jwk in set.keys {
            let name = VerificationKey::describe_jwk(&jwk);
            match VerificationKey::from_jwk(jwk) {
                Some(key) => keys.usable.push(key),
                None => keys.skipped.push(name),
            }
        }
        if keys.usable.len() == before && !keys.skipped.is_empty() {
            return Err(JwtKeyError::NoUsableKey { from: from.clone(), unusable: keys.skipped.join(", ") });
        }
    }
    Ok(keys)
}

fn read_key_file(path: &Path) -> Result<Vec<u8>, JwtKeyError> {
    text::read(path).map(String::into_bytes).map_err(|source| JwtKeyError::File { path: path.into(), source })
}
