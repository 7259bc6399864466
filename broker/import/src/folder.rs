//! `--write`: our configuration, and the files that it names.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io::ErrorKind;
use std::path::Path;

use rollcall_certs::{self as certs, Readers};
use rollcall_config::{Effective, Sources};
use rollcall_core::node::check_files;
use rollcall_sinks::listed::check_bridges;

use super::error::Error;
use super::plan::Plan;

const CONFIGURATION: &str = "rollcall.toml";
const HEADER: &str = "# Written by `rollcall import`. For a cluster, add `node.name` and `[cluster]` on each node.\n";

/// Replaces no file: somebody may have edited it since an earlier run.
pub fn write(plan: &Plan, folder: &Path) -> Result<(), Error> {
    let failed = |path: &Path, source| certs::Error::File { path: path.into(), source };
    let folder = std::path::absolute(folder).map_err(|source| failed(folder, source))?;
    let configuration = (CONFIGURATION.to_owned(), configuration(plan, &folder));
    let mut missing = Vec::new();
    // Several keys may name one file.
    let files: BTreeSet<_> = plan.files.values().collect();
    for (name, text) in files.into_iter().chain([&configuration]) {
        let path = folder.join(name);
        match fs::read(&path) {
            Ok(present) if present == text.as_bytes() => println!("{} is up to date", path.display()),
            Ok(_) => return Err(Error::Exists(path)),
            Err(source) if source.kind() == ErrorKind::NotFound => missing.push((path, text)),
            Err(source) => return Err(failed(&path, source).into()),
        }
    }
    fs::create_dir_all(&folder).map_err(|source| failed(&folder, source))?;
    for (path, text) in missing {
        certs::write(&path, text, Readers::Owner)?;
        println!("{} was written", path.display());
    }
    for path in &plan.referenced_files {
        println!("{} is used in place: the user that runs a node must be able to read it", path.display());
    }
    validate(&folder.join(CONFIGURATION))
}

/// Runs the checks that a node runs when it starts.
fn validate(file: &Path) -> Result<(), Error> {
    let Effective { config, .. } = Effective::load(&Sources { file: Some(file.into()), ..Sources::default() })?;
    check_files(&config)?;
    check_bridges(&config).map_err(|reason| Error::Bridge { reason })
}

fn configuration(plan: &Plan, folder: &Path) -> String {
    let paths = plan.files.iter().map(|(key, (name, _))| (key, folder.join(name).display().to_string().into()));
    let mut sections = BTreeMap::<&str, String>::new();
    for (key, value) in plan.settings.iter().map(|(key, value)| (key, value.clone())).chain(paths) {
        let (section, name) = key.rsplit_once('.').unwrap_or_default();
        sections.entry(section).or_default().push_str(&format!("{name} = {value}\n"));
    }
    sections.iter().fold(HEADER.to_owned(), |text, (section, lines)| format!("{text}\n[{section}]\n{lines}"))
}
