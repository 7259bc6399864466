//! Copies the sinks in `sinks.file` and the bridges in the configuration into the registry, as if an operator had
//! created them.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use rollcall_cluster::next_tick;
use rollcall_config::{Config, is_valid_name};
use rollcall_util::text;
use tokio::task::spawn_blocking;

use super::bridge::sink_from_config;
use super::definition::Sink;
use super::manager::{PutSinkError, SinkManager};

/// How often the files are checked for changes.
const POLL_INTERVAL: Duration = Duration::from_secs(2);

type LoadResult = Result<BTreeMap<String, Sink>, String>;

/// Validates all bridges in the configuration.
///
/// # Errors
/// Returns the error of the first invalid bridge.
pub fn check_bridges(config: &Config) -> Result<(), String> {
    config.bridges.iter().try_for_each(|(name, bridge)| sink_from_config(name, bridge).map(drop))
}

/// Spawns one sync task for `sinks.file`, if it is set, and one for each configured bridge.
pub fn start(config: &Config, sinks: &Arc<SinkManager>) {
    if let Some(file) = config.sinks.file.clone() {
        let read = move || {
            let loaded = text::read(&file).map_err(|error| error.to_string()).and_then(|text| parse_sinks_file(&text));
            loaded.map_err(|error| format!("sinks.file: {}: {error}", file.display()))
        };
        sinks.supervisor().spawn("sinks file", sync_to_registry(sinks.clone(), read));
    }
    for (name, bridge) in config.bridges.clone() {
        let read = move || Ok([(name.clone(), sink_from_config(&name, &bridge)?)].into());
        sinks.supervisor().spawn("bridge", sync_to_registry(sinks.clone(), read));
    }
}

/// Polls `read`, and stores its sinks whenever the result changes. Only the roster leader does this.
async fn sync_to_registry(sinks: Arc<SinkManager>, read: impl Fn() -> LoadResult + Clone + Send + 'static) {
    let mut last_applied = None;
    loop {
        next_tick(POLL_INTERVAL).await;
        if !sinks.is_ready_leader() {
            last_applied = None;
            continue;
        }
        let loaded = spawn_blocking(read.clone()).await.unwrap_or_else(|error| Err(error.to_string()));
        if last_applied.as_ref() != Some(&loaded) {
            last_applied = put_all(&sinks, loaded.clone()).await.then_some(loaded);
        }
    }
}

/// Stores all loaded sinks. Returns false if the cluster could not accept one right now, so that the caller must retry.
async fn put_all(sinks: &SinkManager, loaded: LoadResult) -> bool {
    let loaded = loaded.inspect_err(|error| tracing::error!(error, "the sinks of a file are not entered"));
    let mut is_done = true;
    for (name, sink) in loaded.unwrap_or_default() {
        match sinks.put(&name, sink).await {
            Ok(_) => tracing::info!(sink = name, "a sink from a file was entered"),
            Err(error) => {
                tracing::error!(sink = name, %error, "a sink from a file is not entered");
                is_done &= matches!(error, PutSinkError::Invalid(_));
            }
        }
    }
    is_done
}

fn parse_sinks_file(text: &str) -> LoadResult {
    // The parser's full error would quote the line, which may contain a secret.
    let without_text = |error: toml::de::Error| {
        let line =
            text.bytes().take(error.span().map_or(0, |span| span.start)).filter(|byte| *byte == b'\n').count() + 1;
        format!("line {line}: {}", error.message())
    };
    let sinks: BTreeMap<String, Sink> = toml::from_str(text).map_err(without_text)?;
    for (name, sink) in &sinks {
        if !is_valid_name(name) {
            return Err(format!("{name:?} is no name: it has 1 to 64 of the characters a-z A-Z 0-9 . _ -"));
        }
        sink.check().map_err(|error| format!("{name}: {error}"))?;
    }
    Ok(sinks)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sinks_file_is_rejected_if_any_sink_is_invalid() {
        let text = "[audit]\ntype = \"file\"\n[hook]\ntype = \"webhook\"\nurl = \"https://example.org\"\n";
        assert_eq!(parse_sinks_file(text).expect("two").keys().collect::<Vec<_>>(), ["audit", "hook"]);
        for bad in ["[a]\ntype = \"webhook\"", "[\"a/b\"]\ntype = \"file\"", "[a]\ntype = \"file\"\nsize = 1"] {
            assert!(parse_sinks_file(bad).is_err(), "{bad}");
        }
    }
}
