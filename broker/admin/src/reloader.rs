//! Reads the configuration again while the node runs.

use std::{sync::Arc, time::Duration};

use parking_lot::Mutex;
use rollcall_config::{Changes, Config, EffectiveConfig, ConfigErrors, SettingView, ConfigSources};
use tokio::{task::spawn_blocking, time::interval};

type ApplyConfig = dyn Fn(&Config) -> Result<(), ConfigErrors> + Send + Sync;

pub struct ConfigReloader {
    sources: ConfigSources,
    /// The configuration in force.
    effective: Mutex<EffectiveConfig>,
    /// Gives a new configuration to the parts of the program that can change while they run.
    apply: Box<ApplyConfig>,
}

impl ConfigReloader {
    pub fn new(sources: ConfigSources, effective: EffectiveConfig, apply: Box<ApplyConfig>) -> Arc<Self> {
        Arc::new(Self { sources, effective: Mutex::new(effective), apply })
    }

    /// The configuration in force, without secrets.
    pub fn settings(&self) -> Vec<SettingView> {
        self.effective.lock().listing()
    }

    /// Checks the whole configuration before it changes anything.
    ///
    /// # Errors
    /// With everything that is wrong; then nothing is changed.
    pub async fn reload(self: &Arc<Self>) -> Result<Changes, ConfigErrors> {
        let reloader = self.clone();
        // It reads a file. A panic there is the only way in which this can fail.
        let reloaded = spawn_blocking(move || reloader.reload_blocking()).await;
        let reloaded = reloaded.unwrap_or_else(|panic| std::panic::resume_unwind(panic.into_panic()));
        match &reloaded {
            Ok(Changes { applied, needs_restart, only_seeds }) => {
                let [applied, needs_restart, only_seeds] =
                    [applied, needs_restart, only_seeds].map(|keys| keys.join(", "));
                tracing::info!(applied, needs_restart, only_seeds, "the configuration was reloaded");
            }
            Err(problems) => tracing::error!(%problems, "the configuration is refused, and nothing was changed"),
        }
        reloaded
    }

    /// Reloads whenever the file's content has changed since the last look, and at the first look: it may have changed since
    /// the start. Returns at once if there is no file, or `every` is zero.
    pub async fn watch_file(self: Arc<Self>, poll_interval: Duration) {
        let Some(file) = self.sources.file.clone().filter(|_| !poll_interval.is_zero()) else { return };
        let mut last_content = None;
        let mut ticks = interval(poll_interval);
        loop {
            ticks.tick().await;
            let path = file.clone();
            // A file that cannot be read may be about to be replaced.
            let Ok(Ok(content)) = spawn_blocking(move || std::fs::read(path)).await else { continue };
            if last_content.as_ref() != Some(&content) {
                // The result is logged, once for each change.
                let _ = self.reload().await;
                last_content = Some(content);
            }
        }
    }

    fn reload_blocking(&self) -> Result<Changes, ConfigErrors> {
        // Locked throughout, so that of two reloads at once neither undoes half of the other.
        let mut effective = self.effective.lock();
        let (next, changes) = effective.apply_reload(&EffectiveConfig::load(&self.sources)?)?;
        (self.apply)(&next.config)?;
        *effective = next;
        Ok(changes)
    }
}
