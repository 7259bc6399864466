//! Reloads the configuration of a running node, on request or when the file changes.

use std::{sync::Arc, time::Duration};

use parking_lot::Mutex;
use rollcall_config::{Config, ConfigChanges, ConfigErrors, ConfigSources, EffectiveConfig, SettingView};
use rollcall_util::blocking::spawn_blocking;
use tokio::time::interval;

type ApplyConfigCallback = dyn Fn(&Config) -> Result<(), ConfigErrors> + Send + Sync;

/// Reloads the configuration from its sources, and applies what can change without a restart.
pub struct ConfigReloader {
    sources: ConfigSources,
    /// The configuration that is currently in effect.
    effective: Mutex<EffectiveConfig>,
    /// Passes a new configuration to the components that support reloading.
    apply: Box<ApplyConfigCallback>,
}

impl ConfigReloader {
    /// Creates a reloader for a node that runs with `effective`. `apply` is called with each new valid configuration.
    pub fn new(sources: ConfigSources, effective: EffectiveConfig, apply: Box<ApplyConfigCallback>) -> Arc<Self> {
        Arc::new(Self { sources, effective: Mutex::new(effective), apply })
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

    /// Polls the configuration file, and reloads whenever its content has changed.
    ///
    /// The first poll always reloads, because the file may have changed since the start. Returns immediately if there
    /// is no file or `poll_interval` is zero.
    pub async fn watch_file(self: Arc<Self>, poll_interval: Duration) {
        let Some(file) = self.sources.file.clone().filter(|_| !poll_interval.is_zero()) else { return };
        let mut last_content = None;
        let mut ticks = interval(poll_interval);
        loop {
            ticks.tick().await;
            let path = file.clone();
            // An unreadable file may be in the middle of being replaced.
            let Ok(Ok(content)) = spawn_blocking(move || std::fs::read(path)).await else { continue };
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
        let (next, changes) = effective.apply_reload(&EffectiveConfig::load(&self.sources)?)?;
        (self.apply)(&next.config)?;
        *effective = next;
        Ok(changes)
    }
}
