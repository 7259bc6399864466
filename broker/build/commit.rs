//! Finds the commit that `rollcall --version` shows.

use std::path::Path;
use std::process::Command;

/// Sets `ROLLCALL_GIT_COMMIT` for the crate, if the source is a Git checkout.
pub fn export() {
    // An unpacked archive may lie inside another repository.
    if !Path::new("../.git").exists() {
        return;
    }
    // Every commit and checkout appends to this file.
    if let Some(reflog) = rev_parse(&["--git-path", "logs/HEAD"]).filter(|path| Path::new(path).exists()) {
        println!("cargo::rerun-if-changed={reflog}");
    }
    if let Some(commit) = rev_parse(&["--short=12", "HEAD"]) {
        println!("cargo::rustc-env=ROLLCALL_GIT_COMMIT={commit}");
    }
}

fn rev_parse(arguments: &[&str]) -> Option<String> {
    let output = Command::new("git").arg("rev-parse").args(arguments).output().ok()?;
    output.status.success().then(|| String::from_utf8_lossy(&output.stdout).trim().to_owned())
}
