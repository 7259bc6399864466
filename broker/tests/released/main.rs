//! The program still offers the interface of earlier releases, and opens their data directories.
//!
//! `ROLLCALL_RELEASED` names a directory with `openapi.json`, `config.toml`, `config.schema.json`,
//! `events.schema.json`, `metrics.md.txt`, `help/*.txt`, and pairs of `data-*.tar.xz` and `data-*.json`. The tests need
//! `tar` and `xz`.

mod data;
mod interface;

use std::fs;
use std::path::{Path, PathBuf};

use serde_json::Value;

fn released_path(name: &str) -> PathBuf {
    let dir = std::env::var_os("ROLLCALL_RELEASED");
    Path::new(&dir.expect("set ROLLCALL_RELEASED to the directory with the files of the releases")).join(name)
}

fn read_text(path: &Path) -> String {
    fs::read_to_string(path).unwrap_or_else(|error| panic!("failed to read {}: {error}", path.display()))
}

fn read_json(path: &Path) -> Value {
    serde_json::from_str(&read_text(path)).unwrap_or_else(|error| panic!("failed to parse {}: {error}", path.display()))
}

/// Lists the files in `dir` whose names end with `suffix`. There must be at least one.
fn files_ending_with(dir: &Path, suffix: &str) -> Vec<PathBuf> {
    let entries = fs::read_dir(dir).unwrap_or_else(|error| panic!("failed to list {}: {error}", dir.display()));
    let paths = entries.map(|entry| entry.expect("failed to read directory entry").path());
    let files: Vec<PathBuf> = paths.filter(|path| path.to_string_lossy().ends_with(suffix)).collect();
    assert!(!files.is_empty(), "{} has no *{suffix}", dir.display());
    files
}
