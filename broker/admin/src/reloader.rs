//! Reloads the configuration of a running node, on request or when the file changes.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use rollcall_config::{Config, ConfigChanges, ConfigErrors, ConfigSources, EffectiveConfig, SettingView};
use rollcall_util::blocking::spawn_blocking;
use rollcall_util::text;
use sha2::{Digest as _, Sha256};
use tokio::time::interval;

type ApplyConfigCallback = dyn Fn(&Config) -> Result<(), ConfigErrors> + Send + Sync;

/// Hashes of values or files, by configuration key. They would help to guess a secret, so only other nodes may see them.
pub(crate) type SettingDigests = BTreeMap<String, String>;

/// Reloads the configuration from its sources, and applies what can change without a restart.
pub struct ConfigReloader {
    sources: ConfigSources,
    /// The configuration that is currently in effect.
    effective: Mutex<EffectiveConfig>,
    /// The files of tokens and keys, as they were when the configuration took effect.
    secret_files: Mutex<SettingDigests>,
    is_last_reload_refused: AtomicBool,
    /// Passes a new configuration to the components that support reloading.
    apply: Box<ApplyConfigCallback>,
}

impl ConfigReloader {
    /// Creates a reloader for a node that runs with `effective`. `apply` is called with each new valid configuration.
    pub fn new(sources: ConfigSources, effective: EffectiveConfig, apply: Box<ApplyConfigCallback>) -> Arc<Self> {
        let secret_files = Mutex::new(digest_secret_files(&effective.config));
        Arc::new(Self {
            sources,
            effective: Mutex::new(effective),
            secret_files,
            is_last_reload_refused: false.into(),
            apply,
        })
    }

    /// Returns the settings in effect that should be the same on all nodes.
    pub(crate) fn cluster_wide_digests(&self) -> SettingDigests {
        let mut digests = self.secret_files.lock().clone();
        // The keys for secrets have a warning of their own.
        digests.retain(|key, _| key.starts_with("http."));
        digests.extend(self.effective.lock().cluster_wide_settings().map(|(key, value)| (key.clone(), digest(&value))));
        digests
    }

    pub(crate) fn listener_names(&self) -> BTreeSet<String> {
        self.effective.lock().config.listeners.keys().cloned().collect()
    }

    pub(crate) fn is_last_reload_refused(&self) -> bool {
        self.is_last_reload_refused.load(Ordering::Relaxed)
    }

    /// Returns every configuration key with the value that is in effect, without secrets.
    pub fn settings(&self) -> Vec<SettingView> {
        self.effective.lock().listing()
    }

    /// Reads the configuration from its sources again, applies the keys that can change without a restart, and logs the
    /// result.
    ///
    /// # Errors
    /// Returns all problems of an invalid configuration. Nothing is changed in that case.
    pub async fn reload(self: &Arc<Self>) -> Result<ConfigChanges, ConfigErrors> {
        let reloader = self.clone();
        // Reading the file blocks. The task can only fail by panicking.
        let reloaded = spawn_blocking(move || reloader.reload_blocking()).await;
        let reloaded = reloaded.unwrap_or_else(|panic| std::panic::resume_unwind(panic.into_panic()));
        self.is_last_reload_refused.store(reloaded.is_err(), Ordering::Relaxed);
        match &reloaded {
            Ok(ConfigChanges { applied, needs_restart, only_seeds }) => {
                let [applied, needs_restart, only_seeds] =
                    [applied, needs_restart, only_seeds].map(|keys| keys.join(", "));
                tracing::info!(applied, needs_restart, only_seeds, "reloaded configuration");
            }
            Err(problems) => {
                tracing::error!(error = %problems, "rejected invalid configuration; keeping the current one")
            }
        }
        reloaded
    }

    /// Polls the configuration file and the files of tokens and keys, and reloads whenever their content has changed.
    ///
    /// The first poll always reloads, because the file may have changed since the start. Returns immediately if
    /// `poll_interval` is zero.
    pub async fn watch_file(self: Arc<Self>, poll_interval: Duration) {
        if poll_interval.is_zero() {
            return;
        }
        let mut last_content = None;
        let mut ticks = interval(poll_interval);
        loop {
            ticks.tick().await;
            let reloader = self.clone();
            // An unreadable file may be in the middle of being replaced.
            let Ok(Ok(content)) = spawn_blocking(move || reloader.read_watched_files()).await else { continue };
            if last_content.as_ref() != Some(&content) {
                // `reload` logs the result, once per change of the file.
                let _ = self.reload().await;
                last_content = Some(content);
            }
        }
    }

    fn reload_blocking(&self) -> Result<ConfigChanges, ConfigErrors> {
        // Hold the lock throughout, so that concurrent reloads cannot partly undo each other.
        let mut effective = self.effective.lock();
        let (next, mut changes) = effective.apply_reload(&EffectiveConfig::load(&self.sources)?)?;
        let files = digest_secret_files(&next.config);
        (self.apply)(&next.config)?;
        *effective = next;
        let before = std::mem::replace(&mut *self.secret_files.lock(), files.clone());
        changes
            .applied
            .extend(files.into_iter().filter(|(key, digest)| before.get(key) != Some(digest)).map(|(key, _)| key));
        changes.applied.sort();
        changes.applied.dedup();
        Ok(changes)
    }

    fn read_watched_files(&self) -> std::io::Result<(Option<Vec<u8>>, SettingDigests)> {
        // The new configuration may name a file that is still missing, and whose arrival must cause another reload.
        let refused = self.is_last_reload_refused().then(|| EffectiveConfig::load(&self.sources).ok()).flatten();
        let config = refused.map_or_else(|| self.effective.lock().config.clone(), |refused| refused.config);
        Ok((self.sources.file.as_ref().map(std::fs::read).transpose()?, digest_secret_files(&config)))
    }
}

/// Hashes the lines of each readable file, regardless of their order and of comments.
fn digest_secret_files(config: &Config) -> SettingDigests {
    let key_files = [
        ("http.api_keys_file", config.http.api_keys_file.as_ref()),
        ("node.secrets_key_file", config.node.secrets_key_file.as_ref()),
        ("node.previous_secrets_key_file", config.node.previous_secrets_key_file.as_ref()),
    ];
    let digests = config.http.token_files().into_iter().chain(key_files).filter_map(|(key, path)| {
        let text = text::read(path?).ok()?;
        let is_comment = |line: &str| key.starts_with("http.") && line.starts_with('#');
        let lines: BTreeSet<_> =
            text.lines().map(str::trim).filter(|line| !line.is_empty() && !is_comment(line)).collect();
        Some((key.to_owned(), digest(&Vec::from_iter(lines).join("\n"))))
    });
    digests.collect()
}

fn digest(text: &str) -> String {
    hex::encode(&Sha256::digest(text)[..8])
}
