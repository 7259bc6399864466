//! The list of planted faults, and the copy of the source that contains them.

use std::fs;
use std::path::Path;

use serde::Deserialize;

use crate::error::{Error, Result, WithPath};
use crate::process::{self, JobLog};

const MUTANT_LIST: &str = include_str!("../../../../chaos/mutants.toml");
/// The environment variable with the name of the fault that is active.
pub const MUTANT_VARIABLE: &str = "ROLLCALL_MUTANT";

/// One planted fault. The top of `chaos/mutants.toml` explains the fields.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Mutant {
    pub name: String,
    pub promise: String,
    #[serde(default = "default_kind")]
    pub kind: String,
    #[serde(default)]
    pub procedures: String,
    #[serde(default = "default_seeds")]
    pub seeds: u64,
    file: String,
    find: String,
    replace: String,
}

fn default_kind() -> String {
    "faults".to_owned()
}

fn default_seeds() -> u64 {
    200
}

#[derive(Deserialize)]
struct MutantList {
    mutant: Vec<Mutant>,
}

pub fn load_mutants() -> Result<Vec<Mutant>> {
    let list: MutantList = toml::from_str(MUTANT_LIST).map_err(Error::MutantList)?;
    Ok(list.mutant)
}

/// Returns the content of a file of the repository, with its faults planted.
fn read_mutated(root: &Path, file: &str, mutants: &[Mutant]) -> Result<Vec<u8>> {
    let path = root.join(file);
    let mut content = fs::read(&path).with_path(&path)?;
    for mutant in mutants.iter().filter(|mutant| mutant.file == file) {
        let text = String::from_utf8_lossy(&content);
        if text.matches(&mutant.find).count() != 1 {
            return Err(Error::MutantOutdated { name: mutant.name.clone(), file: file.to_owned() });
        }
        let is_active = format!("std::env::var_os({MUTANT_VARIABLE:?}).is_some_and(|name| name == {:?})", mutant.name);
        content = text.replace(&mutant.find, &mutant.replace.replace("MUTANT", &is_active)).into_bytes();
    }
    Ok(content)
}

/// Copies the repository with all faults to `copy`. Files that are up to date stay, so that cargo need not rebuild them.
pub fn write_mutated_copy(root: &Path, copy: &Path, mutants: &[Mutant], log: &JobLog) -> Result {
    let mut git = process::command("git", root);
    let files = log.capture(git.args(["ls-files", "-z", "--cached", "--others", "--exclude-standard"]))?;
    for file in files.split('\0').filter(|file| root.join(file).is_file()) {
        let content = read_mutated(root, file, mutants)?;
        let target = copy.join(file);
        if fs::read(&target).is_ok_and(|old| old == content) {
            continue;
        }
        let write = || fs::create_dir_all(target.parent().unwrap_or(copy)).and_then(|()| fs::write(&target, content));
        write().with_path(&target)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_fault_can_be_planted_in_the_current_source() {
        let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
        let mutants = load_mutants().unwrap();
        for mutant in &mutants {
            let text = String::from_utf8(read_mutated(&root, &mutant.file, &mutants).unwrap()).unwrap();
            assert!(text.contains(&format!("name == {:?}", mutant.name)), "{} is never active", mutant.name);
        }
    }

    #[test]
    fn every_promise_has_two_faults() {
        let mutants = load_mutants().unwrap();
        for promise in (1..=20).map(|number| format!("P{number}")) {
            assert!(mutants.iter().filter(|mutant| mutant.promise == promise).count() >= 2, "{promise}");
        }
    }
}
