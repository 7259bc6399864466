//! The locations of the repository and of the build output.

use std::path::{Path, PathBuf};

use crate::error::{Result, WithPath};
use crate::process::{self, JobLog};

/// The repository's root and this program's output directory.
#[derive(Debug)]
pub struct Workspace {
    pub root: PathBuf,
    pub target_dir: PathBuf,
    /// `target/xtask`: logs, installed tools and other output of the steps.
    pub output_dir: PathBuf,
}

impl Workspace {
    pub fn locate() -> Result<Self> {
        let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
        let root = root.canonicalize().with_path(&root)?;
        let mut cargo = process::command("cargo", &root);
        cargo.args(["metadata", "--no-deps", "--format-version=1"]);
        let metadata: serde_json::Value = serde_json::from_str(&JobLog::terminal().capture(&mut cargo)?)?;
        let target_dir: PathBuf = serde_json::from_value(metadata["target_directory"].clone())?;
        Ok(Self { root, output_dir: target_dir.join("xtask"), target_dir })
    }

    pub fn log_path(&self, job: &str) -> PathBuf {
        self.output_dir.join("logs").join(format!("{}.log", job.replace('/', "-")))
    }
}

/// Removes a directory with its contents, if it exists.
pub fn remove_dir(path: &Path) -> Result {
    if path.exists() {
        std::fs::remove_dir_all(path).with_path(path)?;
    }
    Ok(())
}
