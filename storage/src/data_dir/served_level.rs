//! Records a feature level that the cluster of a data directory has reached.
//!
//! The level itself is in the log. But opening the log changes the directory, which a node must not do among older peers.

use std::io;
use std::path::Path;

use super::marker;

const SERVED_LEVEL_FILE: &str = "level";

/// Returns whether the node's cluster is known to have reached `level`. A missing or damaged record proves nothing.
pub fn has_served_at_level(dir: &Path, level: u32) -> bool {
    let text = marker::read(&dir.join(SERVED_LEVEL_FILE)).ok().flatten();
    text.and_then(|text| text.parse().ok()).is_some_and(|recorded: u32| recorded >= level)
}

/// Durably records that the node's cluster has reached `level`.
///
/// # Errors
/// If the disk fails.
pub fn record_served_level(dir: &Path, level: u32) -> io::Result<()> {
    if has_served_at_level(dir, level) {
        return Ok(());
    }
    marker::write(&dir.join(SERVED_LEVEL_FILE), &level.to_string())
}
