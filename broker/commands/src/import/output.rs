//! Implements `--write`: writes `rollcall.toml` and the files that it references.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io::ErrorKind;
use std::path::Path;

use rollcall_config::{ConfigSources, EffectiveConfig};
use rollcall_core::node::check_files;
use rollcall_sinks::config_sync::check_bridges;

use super::error::ImportError;
use super::plan::ImportPlan;
use crate::certs::{self, FileVisibility};

const CONFIG_FILE_NAME: &str = "rollcall.toml";
const CONFIG_HEADER: &str =
    "# Written by `rollcall import`. For a cluster, add `node.name` and `[cluster]` on each node.\n";

/// Writes the plan's configuration and files to `dir`, and validates them. Existing files are never overwritten,
/// because they may have been edited since an earlier run.
pub fn write(plan: &ImportPlan, dir: &Path) -> Result<(), ImportError> {
    let io_error = |path: &Path, source| certs::CertsError::Io { path: path.into(), source };
    let dir = std::path::absolute(dir).map_err(|source| io_error(dir, source))?;
    let configuration = (CONFIG_FILE_NAME.to_owned(), render_config(plan, &dir));
    let mut missing = Vec::new();
    // Several keys may name one file.
    let files: BTreeSet<_> = plan.files.values().collect();
    for (name, text) in files.into_iter().chain([&configuration]) {
        let path = dir.join(name);
        match fs::read(&path) {
            Ok(present) if present == text.as_bytes() => println!("{} is up to date", path.display()),
            Ok(_) => return Err(ImportError::OutputExists(path)),
            Err(source) if source.kind() == ErrorKind::NotFound => missing.push((path, text)),
            Err(source) => return Err(io_error(&path, source).into()),
        }
    }
    fs::create_dir_all(&dir).map_err(|source| io_error(&dir, source))?;
    for (path, text) in missing {
        certs::write_atomically(&path, text, FileVisibility::Owner)?;
        println!("{} was written", path.display());
    }
    for path in &plan.referenced_files {
        println!("{} is used in place: the user that runs a node must be able to read it", path.display());
    }
    validate(&dir.join(CONFIG_FILE_NAME))
}

/// Runs the checks that a node runs at startup.
fn validate(file: &Path) -> Result<(), ImportError> {
    let EffectiveConfig { config, .. } =
        EffectiveConfig::load(&ConfigSources { file: Some(file.into()), ..ConfigSources::default() })?;
    check_files(&config)?;
    check_bridges(&config).map_err(ImportError::Bridge)
}

fn render_config(plan: &ImportPlan, dir: &Path) -> String {
    let paths = plan.files.iter().map(|(key, (name, _))| (key, dir.join(name).display().to_string().into()));
    let mut sections = BTreeMap::<&str, String>::new();
    for (key, value) in plan.settings.iter().map(|(key, value)| (key, value.clone())).chain(paths) {
        let (section, name) = key.rsplit_once('.').unwrap_or_default();
        sections.entry(section).or_default().push_str(&format!("{name} = {value}\n"));
    }
    sections.iter().fold(CONFIG_HEADER.to_owned(), |text, (section, lines)| format!("{text}\n[{section}]\n{lines}"))
}
