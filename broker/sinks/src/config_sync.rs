//! Copies the sinks in `sinks.file` and the bridges in the configuration into the registry, as if an operator had
//! created them.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use rollcall_cluster::next_tick;
use rollcall_config::{Config, is_valid_name};
use rollcall_util::blocking::spawn_blocking;
use rollcall_util::text;
use tokio::task::JoinError;
use tracing::Instrument as _;

use super::bridge::{BridgeConfigError, sink_from_config};
use super::definition::{Sink, SinkDefinitionError};
use super::manager::{PutSinkError, SinkManager};

/// How often the files are checked for changes.
const POLL_INTERVAL: Duration = Duration::from_secs(2);

type SinksByName = BTreeMap<String, Sink>;

/// The sinks from a file or from the configuration cannot be loaded.
#[derive(Debug, thiserror::Error)]
enum LoadSinksError {
    #[error("sinks.file: {path}: {source}", path = .path.display())]
    File { path: PathBuf, source: SinksFileError },
    #[error(transparent)]
    Bridge(#[from] BridgeConfigError),
    #[error(transparent)]
    Task(JoinError),
}

/// Why `sinks.file` is unusable.
#[derive(Debug, thiserror::Error)]
enum SinksFileError {
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error("line {line}: {message}")]
    Syntax { line: usize, message: String },
    #[error("{0:?} is not a valid name: use 1 to 64 of the characters a-z A-Z 0-9 . _ -")]
    InvalidName(String),
    #[error("{name}: {source}")]
    InvalidSink { name: String, source: SinkDefinitionError },
}

/// Validates all bridges in the configuration.
///
/// # Errors
/// Returns the error of the first invalid bridge.
pub fn check_bridges(config: &Config) -> Result<(), BridgeConfigError> {
    config.bridges.iter().try_for_each(|(name, bridge)| sink_from_config(name, bridge).map(drop))
}

/// Spawns one sync task for `sinks.file`, if it is set, and one for each configured bridge.
pub fn start(config: &Config, sinks: &Arc<SinkManager>) {
    if let Some(file) = config.sinks.file.clone() {
        let read = move || read_sinks_file(&file).map_err(|source| LoadSinksError::File { path: file.clone(), source });
        sinks.supervisor().spawn("sinks file", sync_to_registry(sinks.clone(), read));
    }
    for (name, bridge) in config.bridges.clone() {
        let span = tracing::info_span!("sink", sink = name);
        let read = move || Ok([(name.clone(), sink_from_config(&name, &bridge)?)].into());
        sinks.supervisor().spawn("bridge", sync_to_registry(sinks.clone(), read).instrument(span));
    }
}

/// Polls `read`, and stores its sinks whenever the result changes. Only the roster leader does this.
async fn sync_to_registry(
    sinks: Arc<SinkManager>,
    read: impl Fn() -> Result<SinksByName, LoadSinksError> + Clone + Send + 'static,
) {
    let mut last_applied = None;
    // The same error is only logged once.
    let mut last_error = None;
    loop {
        next_tick(POLL_INTERVAL).await;
        if !sinks.is_ready_leader() {
            last_applied = None;
            last_error = None;
            continue;
        }
        match spawn_blocking(read.clone()).await.unwrap_or_else(|error| Err(LoadSinksError::Task(error))) {
            Ok(loaded) => {
                last_error = None;
                if last_applied.as_ref() != Some(&loaded) {
                    last_applied = put_all(&sinks, loaded.clone()).await.then_some(loaded);
                }
            }
            Err(error) => {
                last_applied = None;
                let error = error.to_string();
                if last_error.as_ref() != Some(&error) {
                    tracing::error!(error, "failed to load sinks from file");
                }
                last_error = Some(error);
            }
        }
    }
}

/// Stores all loaded sinks. Returns false if the cluster could not accept one right now, so that the caller must retry.
async fn put_all(sinks: &SinkManager, loaded: SinksByName) -> bool {
    let mut is_done = true;
    for (name, sink) in loaded {
        match sinks.put(&name, sink).await {
            Ok(saved) => tracing::info!(sink = name, warning = saved.warning, "stored sink from file"),
            Err(error) => {
                tracing::error!(sink = name, %error, "failed to store sink from file");
                is_done &= matches!(error, PutSinkError::Invalid(_));
            }
        }
    }
    is_done
}

fn read_sinks_file(path: &Path) -> Result<SinksByName, SinksFileError> {
    parse_sinks_file(&text::read(path)?)
}

fn parse_sinks_file(text: &str) -> Result<SinksByName, SinksFileError> {
    // The parser's full error would quote the line, which may contain a secret.
    let without_text = |error: toml::de::Error| {
        let line =
            text.bytes().take(error.span().map_or(0, |span| span.start)).filter(|byte| *byte == b'\n').count() + 1;
        SinksFileError::Syntax { line, message: error.message().to_owned() }
    };
    let sinks: SinksByName = toml::from_str(text).map_err(without_text)?;
    for (name, sink) in &sinks {
        if !is_valid_name(name) {
            return Err(SinksFileError::InvalidName(name.clone()));
        }
        sink.check().map_err(|source| SinksFileError::InvalidSink { name: name.clone(), source })?;
    }
    Ok(sinks)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sinks_file_is_rejected_if_any_sink_is_invalid() {
        let text = "[audit]\ntype = \"file\"\n[hook]\ntype = \"webhook\"\nurl = \"https://example.org\"\n";
        assert_eq!(parse_sinks_file(text).expect("invalid sinks file").keys().collect::<Vec<_>>(), ["audit", "hook"]);
        for bad in ["[a]\ntype = \"webhook\"", "[\"a/b\"]\ntype = \"file\"", "[a]\ntype = \"file\"\nsize = 1"] {
            assert!(parse_sinks_file(bad).is_err(), "{bad}");
        }
    }
}
